"""Compares what passing runs established with what the failing runs of the same script did.

A build that refuses most writes, or no longer reports its term, passes without being fixed.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated, Final, NamedTuple

import msgspec

from seatrial.checkers.access import is_read_name
from seatrial.checkers.counts import Count, CountKind, total
from seatrial.checkers.problems import Harm, OmissionKind
from seatrial.harness.output.report.summary import RunSummary

# The least that every failing run established, by kind and subject.
Baseline = dict[CountKind, dict[str, Annotated[int, msgspec.Meta(ge=1)]]]

SHARE_MIN: Final = 0.5  # of the acknowledged operations of each kind, apart from chance
LUCKY_REQUESTS: Final = (
    2  # A few requests may all succeed by chance, so their share is taken as if so many more failed.
)
# The kinds that are compared. Failovers and reads after crashes are not, because the bug itself may have caused them.
NOUNS: Final = {
    CountKind.ACKNOWLEDGED: "acknowledged `{}` operation{s}",
    CountKind.CUES: "fault{s} triggered by the event `{}`",
    CountKind.STATUS_FIELDS: "comparison{s} of the status field `{}`",
    CountKind.LAST_STATUSES: "node{s} whose last status had `{}`",
    CountKind.FAULTS: "`{}` fault{s} that took effect",
    CountKind.ROUNDS: "fault-and-write step{s} that took place",
    CountKind.SNAPSHOTS: "fault{s} that lasted until a snapshot",
    CountKind.CHECKS: "completed `{}` check{s}",
    CountKind.ANSWER_FIELDS: "comparison{s} of the answer field `{}`",
    CountKind.ANSWERS_COMPARED: "answer{s} to `{}` compared between nodes",
    CountKind.ANSWERS_RECALLED: "answer{s} to `{}` compared across a restart",
}
# Whether a run has the other kinds depends on its seed.
IN_EACH_RUN: Final = (CountKind.CUES, CountKind.STATUS_FIELDS, CountKind.SNAPSHOTS)


class Shortfall(NamedTuple):
    """A count of the failing runs, and the smaller number of today's build."""

    before: Count
    now: int

    def describe(self) -> str:
        noun = NOUNS[self.before.kind].format(self.before.subject, s="" if self.now == 1 else "s")
        return f"{self.now or 'no'} {noun} ({self.before.count} before)"


def baseline_of(failure: RunSummary, earlier: Baseline | None = None) -> Baseline:
    """Return the least that a failing run, and the `earlier` ones if there are any, have all established."""
    had_outage = any(problem.signature.harm is Harm.OUTAGE for problem in failure.problems)
    baseline: Baseline = {}
    for one in failure.established:
        count = one.count
        if had_outage and is_read_name(one.subject):  # The clients kept reading while the run waited for the cluster.
            count = 1
        if earlier is not None:
            count = min(count, earlier.get(one.kind, {}).get(one.subject, 0))
        if count and one.kind in (*NOUNS, CountKind.REQUESTED):
            baseline.setdefault(one.kind, {})[one.subject] = count
    return baseline


def omissions_of(run: RunSummary, baseline: Baseline) -> dict[str, str]:
    """Return the texts of the omissions that depend on the build and not on the seed, by their subjects.

    If the failing runs ended before they compared any answer, it is unknown which fields they would have omitted.
    """
    kinds = {OmissionKind.ASSUMPTION}
    if CountKind.ANSWER_FIELDS in baseline:
        kinds.add(OmissionKind.FIELD)
    return {one.subject: one.text for one in run.not_tested if one.subject and one.kind in kinds}


def shortfalls_of_run(established: Sequence[Count], baseline: Baseline, planned: Mapping[str, int]) -> list[Shortfall]:
    """Return the reasons why one passing run is no evidence of a fix. `planned` counts the script's faults by kind."""
    return [one for one in _compared(established, baseline) if one.now < _needed_in_run(one.before, planned)]


def shortfalls_of_all(established: Sequence[Count], baseline: Baseline) -> list[Shortfall]:
    """Return what all passing runs together lack. This covers the things that are too rare to require of each."""
    return [one for one in _compared(established, baseline) if one.now < _needed_in_all(one.before)]


def refusals_in(established: Sequence[Count], baseline: Baseline, scripts: int) -> Iterator[str]:
    """Describe each kind of operation of which so many executions of a script had both a low number and a low share.

    A short script has too few operations to judge a single run. The share alone would reject a right fix too, because
    clients quickly repeat the requests that a deposed leader now refuses.
    """
    for name, requested_before in baseline.get(CountKind.REQUESTED, {}).items():
        before = baseline.get(CountKind.ACKNOWLEDGED, {}).get(name, 0)
        now, requested = (total(established, kind, name) for kind in (CountKind.ACKNOWLEDGED, CountKind.REQUESTED))
        at_earlier_share = requested * before / (requested_before + LUCKY_REQUESTS)
        if now < SHARE_MIN * min(at_earlier_share, scripts * before):
            yield f"only {now} of {requested} `{name}` operations succeeded ({before} of {requested_before} before)"


def _needed_in_run(before: Count, planned: Mapping[str, int]) -> float:
    if before.kind is CountKind.FAULTS:  # The run must have come as far in the script as every failing run did.
        return min(before.count, planned.get(before.subject, 0))
    if before.kind is CountKind.ACKNOWLEDGED:
        return SHARE_MIN * before.count - math.sqrt(before.count)  # The root is the deviation of a random count.
    if before.kind in (CountKind.LAST_STATUSES, CountKind.ROUNDS):
        return before.count
    return 1 if before.kind in IN_EACH_RUN else 0


def _needed_in_all(before: Count) -> int:
    """A failing run that waits for its cluster samples the statuses for much longer than a passing one."""
    return 1 if before.kind is CountKind.STATUS_FIELDS else before.count


def _compared(established: Sequence[Count], baseline: Baseline) -> Iterator[Shortfall]:
    for kind in NOUNS:
        for subject, count in baseline.get(kind, {}).items():
            yield Shortfall(Count(kind, subject, count), total(established, kind, subject))
