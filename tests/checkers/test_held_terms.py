"""A crash may lose a term that a held thread was about to store, and no other term."""

import pytest

from seatrial.checkers.base import Evidence
from seatrial.checkers.raft_invariants import RaftInvariants
from seatrial.history import FaultEvent, StatusSample

HELD = "a thread of node 1 was held at: site file:36609b13, write meta"


@pytest.mark.parametrize(
    ("fault", "trigger", "expected"),
    [("kill", HELD, []), ("kill", "node 1 logged: elected", ["term-went-back"]), ("latency", HELD, ["term-went-back"])],
)
def test_only_the_crash_of_a_held_node_may_lower_its_term(fault, trigger, expected):
    statuses = [
        StatusSample(time_ns=time, node=1, group="g", role="follower", term=term, incarnation=time)
        for time, term in ((1, 3), (3, 2))
    ]
    event = FaultEvent(
        time_ns=2, type="inject", id=0, fault=fault, description="", targets=(1,), evidence={"trigger": trigger}
    )
    verdict = RaftInvariants().check(Evidence(history=[], statuses=statuses, faults=[event]))
    assert [anomaly.name for anomaly in verdict.anomalies] == expected
