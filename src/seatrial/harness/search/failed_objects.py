"""Chooses which of the objects that failed in a search's cohorts are shrunk next.

One bug can fail dozens of objects. An object is not shrunk if it contains a known sequence that affects the same field.
"""

from __future__ import annotations

from itertools import chain, zip_longest
from pathlib import Path
from typing import Final, NamedTuple

from seatrial.checkers.problems import Signature
from seatrial.harness.search.finding_set import Finding, FindingSet
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt
from seatrial.harness.trial.shrinking.sequences import Case, cases_of, is_explained

CASES_MAX: Final = 4


class Batch(NamedTuple):
    """Some cases of one trial. It `is_new` if it has a signature that no batch has had, and no sequence explains."""

    trial: Trial
    cases: list[Case]
    is_new: bool


class FailedObjects:
    """The failed objects of a search's findings, each of which gets at most one turn."""

    def __init__(self, findings: FindingSet) -> None:
        self._findings = findings
        self._taken: list[Case] = []
        self._exhausted: set[tuple[Signature, Path]] = set()

    def next_batch(self) -> Batch | None:
        """Return cases of the run with the rarest open signature. Its signatures take turns."""
        known = self._findings.known_sequences()
        seen = {case.signature.error for case in (*known, *self._taken)}
        findings = self._findings.of_cohorts()
        findings.sort(
            key=lambda finding: (finding.signature.error in seen, finding.signature.anomaly, finding.failed_objects)
        )
        for finding in findings:
            is_new = finding.signature.error not in seen
            for run in finding.cohorts:
                if self._open_cases(finding, run, known):
                    of_run = [one for one in findings if run in one.cohorts]
                    return Batch(run.trial, _of_distinct_objects(self._in_turns(of_run, run, known)), is_new)
        return None

    def _in_turns(self, findings: list[Finding], run: Attempt, known: list[Case]) -> list[Case]:
        """Return the open cases. A field that differs only along with a more frequent one may be a mere side effect."""
        cases = {finding: some for finding in findings if (some := self._open_cases(finding, run, known))}
        keys = {finding: set(run.problem(finding.signature).keys) for finding in cases}
        main: list[list[Case]] = []
        side_effects: list[list[Case]] = []
        for finding, of_finding in cases.items():
            is_side_effect = any(keys[finding] < others for others in keys.values())
            (side_effects if is_side_effect else main).append(of_finding)
        return list(filter(None, chain(*zip_longest(*main), *zip_longest(*side_effects))))

    def take(self, batch: Batch) -> None:
        self._taken += batch.cases

    def _open_cases(self, finding: Finding, run: Attempt, known: list[Case]) -> list[Case]:
        if (finding.signature, run.directory) in self._exhausted:
            return []
        # An object gets a turn for a further field only while that field has no sequence.
        has_sequence = any(case.signature.error == finding.signature.error for case in known)
        taken = [case.sequence for case in self._taken if has_sequence or case.signature == finding.signature]
        cases = [case for case in cases_of(run.problem(finding.signature)) if case.sequence not in taken]
        unexplained = [case for case in cases if not is_explained(case, known)]
        if not unexplained:
            self._exhausted.add((finding.signature, run.directory))
        return unexplained


def _of_distinct_objects(cases: list[Case]) -> list[Case]:
    """Return one case for each of a few objects, alternating between losses and other differences."""
    cases = [case for case in cases if not case.is_slow] or cases
    losses = [case for case in cases if case.has_lost]
    others = [case for case in cases if not case.has_lost]
    firsts: list[Case] = []
    for case in filter(None, chain(*zip_longest(losses, others))):
        if not any(case.sequence == other.sequence for other in firsts):
            firsts.append(case)
    return firsts[:CASES_MAX]
