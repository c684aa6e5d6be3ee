"""The zeros of a node that has stopped itself are no values, and all other zeros are."""

import pytest

from seatrial.checkers.base import Evidence
from seatrial.checkers.catch_up import CatchUp
from seatrial.checkers.raft_invariants import RaftInvariants
from seatrial.history import FaultEvent, History, StatusSample

SECOND = 10**9
TERM, APPLIED = "term-went-back", "applied-index-went-back"


def evidence(later, *, target=1, fault_s=1, others=()):
    """Node 1 begins in term 3 at index 5. Each later status is (incarnation, term, applied index)."""
    statuses = [
        StatusSample(
            time_ns=2 * n * SECOND, node=1, group="g", role="replica", incarnation=life, term=term, last_applied=index
        )
        for n, (life, term, index) in enumerate([(later[0][0] and 1, 3, 5), *later])
    ]
    fault = FaultEvent(
        time_ns=fault_s * SECOND, type="inject", id=0, fault="fail-call", description="", targets=(target,)
    )
    return Evidence(history=History(), statuses=[*statuses, *others], faults=[fault])


@pytest.mark.parametrize(
    ("later", "settings", "expected"),
    [
        pytest.param([(1, 0, 0), (1, 0, 0)], {}, set(), id="stops"),
        pytest.param([(1, 0, 0), (2, 3, 0)], {}, set(), id="stops and restarts with its term"),
        pytest.param([(1, 0, 0), (2, 0, 0)], {}, {TERM}, id="stops and restarts without its term"),
        pytest.param([(1, 0, 0), (2, 2, 0)], {}, {TERM}, id="stops and restarts with an old term"),
        pytest.param([(2, 0, 0)], {}, {TERM}, id="restarts without its term"),
        pytest.param([(None, 0, 0)], {}, {TERM}, id="may have restarted"),
        pytest.param([(1, 0, 0), (1, 3, 9)], {}, {TERM, APPLIED}, id="resets and continues"),
        pytest.param([(1, 0, 5)], {}, {TERM}, id="loses only its term"),
        pytest.param([(1, 3, 0)], {}, {APPLIED}, id="loses only its index"),
        pytest.param([(1, 0, 0)], {"target": 2}, {TERM, APPLIED}, id="without a fault"),
        pytest.param([(1, 0, 0), (1, 0, 0)], {"fault_s": 3}, {TERM, APPLIED}, id="before the fault"),
    ],
)
def test_only_the_last_zeros_of_a_process_after_a_fault_are_ignored(later, settings, expected):
    assert {anomaly.name for anomaly in RaftInvariants().check(evidence(later, **settings)).anomalies} == expected


def test_a_node_that_stays_stopped_is_stuck():
    leader = [
        StatusSample(time_ns=second * SECOND, node=2, group="g", role="leader", term=3, last_applied=9)
        for second in range(41)
    ]
    verdict = CatchUp().check(evidence(20 * [(1, 0, 0)], others=leader))
    assert [(anomaly.name, anomaly.node) for anomaly in verdict.anomalies] == [("replica-stuck", 1)]
