"""A crash may lose a term that a held thread was about to store, and no other term."""

import pytest

from seatrial.checkers.base import Evidence
from seatrial.checkers.raft_invariants import RaftInvariants
from seatrial.history import FaultEvent, StatusSample

HELD = "a thread of node 1 was held at: site file:36609b13, write meta"


def event(fault, trigger="", *, type="inject", **facts):
    evidence = {"trigger": trigger, **facts} if trigger else None
    number = ["kill", "latency"].index(fault)
    return {"type": type, "id": number, "fault": fault, "description": "", "targets": (1,), "evidence": evidence}


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        ([event("kill", HELD)], []),
        ([event("latency", HELD), event("kill")], []),
        ([event("kill"), event("latency", HELD, triggered_ns=1)], []),
        ([event("kill"), event("latency", HELD, triggered_ns=3)], ["term-went-back"]),
        ([event("kill", "node 1 logged: elected")], ["term-went-back"]),
        ([event("kill", HELD.replace("node 1", "node 2"))], ["term-went-back"]),
        ([event("latency", HELD)], ["term-went-back"]),
        ([event("latency", HELD), event("latency", HELD, type="heal"), event("kill")], ["term-went-back"]),
    ],
)
def test_only_the_crash_of_a_held_node_may_lower_its_term(events, expected):
    statuses = [
        StatusSample(time_ns=time, node=1, group="g", role="follower", term=term, incarnation=time)
        for time, term in ((1, 3), (9, 2))
    ]
    faults = [FaultEvent(time_ns=time, **fields) for time, fields in enumerate(events, start=2)]
    verdict = RaftInvariants().check(Evidence(history=[], statuses=statuses, faults=faults))
    assert [anomaly.name for anomaly in verdict.anomalies] == expected
