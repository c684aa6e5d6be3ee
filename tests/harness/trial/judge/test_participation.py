"""A node is an outsider only if nothing shows that it belongs to its cluster."""

from dataclasses import replace

import pytest
from msgspec import structs
from tests.harness.search.made_up import finished, searched

from seatrial.checkers.base import Evidence
from seatrial.checkers.counts import Count
from seatrial.checkers.problems import Omission
from seatrial.harness.trial.judge.participation import Participation, account_of_nodes
from seatrial.history import History, Op, OpType, StatusSample


def run(silent=(1, 2), servers=(1,), field="term", **seen):
    """Return a run of two nodes, in which one field of node 2's status changes."""
    ops = [Op(index=i, time_ns=i, client=i, type=OpType.OK, f="read", node=node) for i, node in enumerate(servers)]
    statuses = [
        StatusSample(time_ns=i, node=2, group="g", role="follower", incarnation=1, **{field: i}) for i in (1, 2)
    ]
    evidence = Evidence(history=History(ops), statuses=statuses, nodes=(1, 2))
    accounts = list(account_of_nodes(Participation(silent=silent, **seen), evidence))
    made = finished(counts=[one for one in accounts if isinstance(one, Count)])
    omissions = tuple(one for one in accounts if isinstance(one, Omission))
    return replace(made, summary=structs.replace(made.summary, not_tested=omissions))


@pytest.mark.parametrize("sign", [{"silent": ()}, {"servers": (1, 2)}, {"writing": [2]}, {"field": "last_applied"}])
def test_one_sign_in_any_trial_shows_that_a_node_takes_part(sign):
    result = searched(run(), run(**sign)).result()
    assert result.validity == "VALID" and "node 2" not in str(result.not_tested)


@pytest.mark.parametrize("unclear", [{"servers": (None,)}, {"writing": [2], "restarted": [2]}])
def test_an_unclear_trial_neither_accuses_nor_clears_a_node(unclear):
    assert searched(run(**unclear)).result().validity == "VALID"
    result = searched(run(**unclear), run()).result()
    assert result.validity == "UNKNOWN" and result.reason.startswith("node 2 never served")
