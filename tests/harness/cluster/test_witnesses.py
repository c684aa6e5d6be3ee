"""A declared witness need not keep up with the replicas, and it excuses no other node."""

import asyncio
from dataclasses import asdict, replace
from itertools import product
from types import SimpleNamespace

import pytest

from seatrial.api import Driver, Status
from seatrial.checkers.base import Evidence
from seatrial.checkers.catch_up import CatchUp
from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.cluster.driver_calls import statuses_of
from seatrial.harness.cluster.status import agreed_leader, disagreement
from seatrial.harness.drivers.toml_schema import StatusQuery
from seatrial.harness.drivers.toml_status import StatusReader
from seatrial.history import History, StatusSample

NODES = (1, 2, 3)


def statuses_with(declared, empty):
    class System(Driver):
        witnesses = declared

        def status(self, node):
            return Status(leader=1, term=2, applied=0 if node.id in empty else 9)

    def ask(node):
        return asyncio.run(statuses_of(None, System(), SimpleNamespace(id=node), NODES, digest=True))

    return {node: ask(node) for node in NODES}


@pytest.mark.parametrize(("declared", "empty"), list(product([set(), {3}, {1, 3}], [set(), {1}, {2}, {3}])), ids=str)
def test_only_a_witness_that_does_not_lead_may_stay_empty(declared, empty):
    statuses, is_sound = statuses_with(declared, empty), empty <= declared - {1}
    assert (disagreement(statuses, NODES) is None) == is_sound
    samples = [StatusSample(time_ns=at * 10**9, **asdict(one)) for at in range(40) for (one,) in statuses.values()]
    verdict = CatchUp().check(Evidence(history=History(), statuses=samples, nodes=NODES))
    assert verdict.validity.name == ("VALID" if is_sound else "INVALID")


@pytest.mark.parametrize(
    ("leader", "term", "agrees"), [(1, 2, True), (None, 0, True), (None, 90, False), (2, 2, False)]
)
def test_a_witness_must_follow_the_leader_unless_it_is_a_spare(leader, term, agrees):
    statuses = statuses_with({3}, {3})
    statuses[3] = (witness := replace(statuses[3][0], leader=leader, term=term),)
    assert (disagreement(statuses, NODES) is None) == agrees
    assert agreed_leader(statuses | {2: ()}, witness.group, NODES) == (1 if leader == 1 else None)


def test_only_the_answer_of_a_witness_may_lack_the_index():
    reader = StatusReader(StatusQuery(leader="leader", last_applied="applied"), witnesses=[3])
    assert reader.statuses('{"leader": 1}', 3, {"1": 1}) == [Status(leader=1)]
    with pytest.raises(NoAnswer, match="applied"):
        reader.statuses('{"leader": 1}', 2, {"1": 1})
