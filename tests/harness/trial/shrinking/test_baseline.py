"""A passing run must establish about as much as the least of the failing ones."""

from functools import partial

import pytest

from seatrial.checkers.counts import Count, CountKind
from seatrial.checkers.problems import Problem, Signature
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.shrinking.baseline import baseline_of, shortfalls_of_all, shortfalls_of_run


def failing(anomaly="lost-write", kind=CountKind.ACKNOWLEDGED, **counts):
    established = tuple(Count(kind, *item) for item in counts.items())
    return RunSummary(problems=(Problem(signature=Signature(anomaly), message=""),), established=established)


def test_only_what_every_failure_had_is_required():
    baseline = baseline_of(failing(write=9, read=8, cas=1), baseline_of(failing(write=5, read=20, delete=1)))
    assert baseline == {CountKind.ACKNOWLEDGED: {"write": 5, "read": 8}}


def test_the_effects_of_the_bug_are_not_required():
    assert baseline_of(failing(kind=CountKind.FAILOVERS, kv=3)) == {}
    assert baseline_of(failing("no-recovery", write=50, read=900)) == {CountKind.ACKNOWLEDGED: {"write": 50, "read": 1}}


@pytest.mark.parametrize(
    ("kind", "before", "in_run", "in_all"),
    [
        (CountKind.ACKNOWLEDGED, 100, 40, 100),
        (CountKind.ACKNOWLEDGED, 3, 0, 3),
        (CountKind.STATUS_FIELDS, 100, 1, 1),
        (CountKind.LAST_STATUSES, 3, 3, 3),
        (CountKind.ROUNDS, 3, 3, 3),
        (CountKind.CUES, 2, 1, 2),
        (CountKind.ANSWER_FIELDS, 5, 0, 5),
        (CountKind.FAULTS, 2, 2, 2),
        (CountKind.FAULTS, 12, 3, 12),
    ],
)
def test_the_least_that_is_enough(kind, before, in_run, in_all):
    for shortfalls, least in ((partial(shortfalls_of_run, planned={"a": 3}), in_run), (shortfalls_of_all, in_all)):
        enough = (now for now in range(200) if not shortfalls([Count(kind, "a", now)], {kind: {"a": before}}))
        assert next(enough) == least
