"""A doubt names a problem only if it follows from that problem."""

from dataclasses import replace

import pytest

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.checkers.stops import Stop, StopKind
from seatrial.harness.trial.judge.causes import with_causes
from seatrial.harness.trial.judge.conditions import doubt_of_stop
from seatrial.harness.trial.judge.result import Result
from seatrial.history import History


def causes(anomaly, stop, *others):
    found = Verdict(checker="any", validity=Validity.INVALID, anomalies=(Anomaly(name=anomaly, message="", node=2),))
    result = Result.of([found, *others], History())
    result = replace(result, doubts=[doubt_of_stop(stop), *result.doubts])
    return [doubt.caused_by and doubt.caused_by.anomaly for doubt in with_causes(result, [stop], ["log"]).doubts]


@pytest.mark.parametrize(
    ("anomaly", "kind", "lost_nodes", "is_cause"),
    [
        ("process-crashed", StopKind.NODE_LOST, (2,), True),
        ("process-crashed", StopKind.OUTAGE, (2,), True),
        ("process-crashed", StopKind.OUTAGE, (), False),
        ("process-crashed", StopKind.NODE_LOST, (3,), False),
        ("process-crashed", StopKind.DIVERGED, (2,), False),
        ("process-crashed", StopKind.HARNESS_FAILED, (2,), False),
        ("thread-died", StopKind.NOT_CONVERGED, (), False),
        ("replica-stuck", StopKind.NOT_CONVERGED, (), True),
        ("replica-divergence", StopKind.DIVERGED, (), True),
        ("no-recovery", StopKind.READS_UNANSWERED, (), True),
        ("lost-write", StopKind.VIOLATION, (), True),
        ("lost-write", StopKind.OUTAGE, (), False),
    ],
)
def test_the_cause_of_a_stop(anomaly, kind, lost_nodes, is_cause):
    assert causes(anomaly, Stop(kind, "text", lost_nodes)) == [anomaly if is_cause else None]


@pytest.mark.parametrize(
    ("checker", "crashed", "kind", "is_cause"),
    [
        ("catch-up", False, StopKind.OUTAGE, True),
        ("catch-up", True, StopKind.OUTAGE, False),
        ("log", False, StopKind.READS_UNANSWERED, True),
        ("log", False, StopKind.OUTAGE, False),
        ("replay", False, StopKind.READS_UNANSWERED, False),
    ],
)
def test_the_cause_of_an_undecided_checker(checker, crashed, kind, is_cause):
    undecided = Verdict(checker=checker, validity=Validity.UNKNOWN, reason="unclear", crashed=crashed)
    assert bool(causes("no-recovery", Stop(kind, "text"), undecided)[-1]) is is_cause
