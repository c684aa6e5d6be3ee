"""Chooses which of the objects that failed in a search's cohorts are shrunk next.

One bug can fail dozens of objects. An object is not shrunk if it contains a known sequence that affects the same field.
Of the others, those that look least like the objects of earlier turns come first.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from seatrial.checkers.problems import Signature
from seatrial.harness.search.findings.finding_set import FindingSet
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt
from seatrial.harness.trial.shrinking.sequences import Case, is_explained

CASES_MAX: Final = 4


class Batch(NamedTuple):
    """Some cases of one trial."""

    trial: Trial
    cases: list[Case]


class _Symptom(NamedTuple):
    """All that an object showed. The objects of one bug tend to show the same."""

    signatures: frozenset[Signature]
    has_lost: bool


@dataclass(slots=True, eq=False)
class _Object:
    """A failed object.

    Attributes:
        cases: Its open cases. That of the most frequent field comes first, because it needs the fewest changes.
        is_partly_known: Whether another of its cases is closed. The open ones may be side effects of that.
        tried: The case of its latest turn.
    """

    trial: Trial
    symptom: _Symptom
    cases: list[Case]
    is_partly_known: bool = False
    tried: Case | None = None

    def keep(self, cases: list[Case]) -> None:
        self.is_partly_known |= len(cases) < len(self.cases)
        self.cases = cases

    @property
    def is_slow(self) -> bool:
        return self.cases[0].is_slow


class FailedObjects:
    """The failed objects of a search's findings. Each gets at most one turn for each of its fields."""

    def __init__(self, findings: FindingSet) -> None:
        self._findings = findings
        self._objects: list[_Object] = []
        self._runs: set[Path] = set()
        self._turns: Counter[_Symptom] = Counter()
        self._tried_fields: set[str] = set()

    def has_open(self) -> bool:
        return bool(self._open_objects())

    def take_batch(self) -> Batch:
        """Return cases of a few objects that can share a cluster. There must be an open one."""
        objects = list(self._open_objects())
        first = min(objects, key=self._rank)
        objects = [one for one in objects if one.trial is first.trial and one.is_slow == first.is_slow]
        batch = Batch(first.trial, [])
        while objects and len(batch.cases) < CASES_MAX:
            chosen = min(objects, key=self._rank)
            objects.remove(chosen)
            batch.cases.append(self._take_case(chosen))
        return batch

    def _rank(self, one: _Object) -> tuple[int, ...]:
        """Among equally unfamiliar objects, losses come first, and then those that are cheap to shrink."""
        changes = len(one.cases[0].sequence.changes)
        return one.is_partly_known, self._turns[one.symptom], one.is_slow, not one.symptom.has_lost, changes

    def _take_case(self, one: _Object) -> Case:
        case, *others = one.cases
        one.keep(others)
        one.tried = case
        self._turns[one.symptom] += 1
        self._tried_fields.add(case.signature.error)
        return case

    def _open_objects(self) -> list[_Object]:
        self._add_new_runs()
        known = self._findings.known_sequences()
        known_fields = {case.signature.error for case in known}
        seen_fields = known_fields | self._tried_fields
        for one in self._objects:
            if one.tried and not is_explained(one.tried, known):  # It is unlikely to recur in another field.
                one.keep(_outside(seen_fields, one.cases))
            one.keep([case for case in one.cases if not is_explained(case, known)])
        self._objects = [one for one in self._objects if one.cases]
        return self._objects

    def _add_new_runs(self) -> None:
        findings = self._findings.of_cohorts()
        signatures = {finding.signature for finding in findings}
        for run in (run for finding in findings for run in finding.cohorts):
            if run.directory not in self._runs:
                self._runs.add(run.directory)
                self._objects += _objects_of(run, signatures)


def _outside(fields: Collection[str], cases: Sequence[Case]) -> list[Case]:
    return [case for case in cases if case.signature.error not in fields]


def _objects_of(run: Attempt, signatures: Collection[Signature]) -> Iterator[_Object]:
    """Yield the objects with these signatures. A problem has the keys of all its objects, but only a few sequences."""
    problems = [problem for problem in run.problems if problem.signature in signatures]
    problems.sort(key=lambda problem: len(problem.keys), reverse=True)
    listed = {one.key: one for problem in problems for one in problem.objects}
    for key, failed in listed.items():
        cases = []
        for problem in (problem for problem in problems if key in problem.keys):
            own = next((one for one in problem.objects if one.key == key), failed)
            cases.append(Case(problem.signature, own.sequence, own.has_lost, own.severity))
        has_lost = any(key in problem.lost_keys for problem in problems)
        yield _Object(run.trial, _Symptom(frozenset(case.signature for case in cases), has_lost), cases)
