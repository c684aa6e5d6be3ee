"""Without a status, the leader is the only node that acknowledges writes."""

import asyncio

import pytest

from seatrial.harness.cluster import sole_writer
from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.cluster.sole_writer import Attempt, SeveralWriters, wait_for_sole_writer

NODES = (1, 2, 3)
REFUSES, HANGS = None, 0


def leader_of(*rounds, allowed=NODES, timeout=30):
    """Each round has the node that acknowledges the write to each node. The last round is repeated."""
    sent = dict.fromkeys(NODES, 0)

    async def write(node):
        outcome = rounds[min(sent[node], len(rounds) - 1)][node - 1]
        sent[node] += 1
        if outcome == HANGS:
            await asyncio.Event().wait()
        return Attempt(outcome, "not the leader")

    return asyncio.run(wait_for_sole_writer(write, lambda: NODES, allowed, timeout))


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch):
    monkeypatch.setattr(sole_writer, "GRACE_S", 0.001)
    monkeypatch.setattr(sole_writer, "PAUSE_S", 0)


@pytest.mark.parametrize("others", [REFUSES, 2, HANGS])
def test_the_other_nodes_may_refuse_redirect_or_hang(others):
    assert leader_of((others, 2, others)) == 2


def test_a_node_that_was_only_the_first_to_pass_writes_on_is_no_leader():
    with pytest.raises(SeveralWriters, match=r"nodes \[1, 2, 3\] all acknowledge"):
        leader_of((REFUSES, 2, REFUSES), (1, 2, 3))


def test_a_change_of_leader_within_one_round_is_not_several_writers():
    assert leader_of((1, 3, 3), (3, 3, 3)) == 3


def test_a_timeout_reports_each_node():
    with pytest.raises(DeadlineExceeded, match=r"(?s)among \[1, 3\].*not the leader.*node 2 acknowledged"):
        leader_of((REFUSES, 2, 2), allowed=(1, 3), timeout=0)
