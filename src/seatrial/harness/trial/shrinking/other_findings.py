"""Compares how often a script meets other findings on the old build and on the new one.

Such a run neither passes nor fails. But a wrong fix may leave the bug in the shape of another finding. Then that
finding has become more frequent, or else it has always come with the bug. Either way, no more runs pass than before.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from seatrial.checkers.problems import Signature
from seatrial.harness.trial.shrinking.reproduction import RUNS_MAX, SIGNIFICANCE, Outcome, Reproduction

# The chances at most that two equal rates differ so much. It takes more to speak for a fix than to doubt one.
CLEAR_AGAINST_FIX: Final = 0.05
CLEAR_FOR_FIX: Final = 0.02
COMPARED_RUNS_MIN: Final = 30  # of each build. They show a rise from none of the runs to a sixth of them.
COMPARED_FAILURES: Final = 20  # Each build gets enough runs for the old one to fail about so often.
NOTABLE_RISE: Final = 0.15  # A smaller one would not become clear in so few runs.
MISSED_HITS: Final = 2  # A few runs may miss a finding by chance, so it is taken as if so many more had met it.


class Share(NamedTuple):
    """The number of runs that had something, and the number of all runs."""

    hits: int
    runs: int

    @property
    def fraction(self) -> float:
        return self.hits / self.runs if self.runs else 0.0

    def chance_of_exceeding(self, other: Share) -> float:
        """Return the chance of so many hits or more if both have the same rate (Fisher's exact test, one-sided)."""
        all_hits = self.hits + other.hits
        as_many = range(self.hits, min(self.runs, all_hits) + 1)
        placements = sum(math.comb(self.runs, hits) * math.comb(other.runs, all_hits - hits) for hits in as_many)
        return placements / math.comb(self.runs + other.runs, all_hits)

    def describe(self) -> str:
        return f"{self.hits} of {self.runs}"


class OtherFinding(NamedTuple):
    """The runs of the script that have met one other finding, on the old build and on the new one."""

    name: str
    before: Share
    now: Share

    @property
    def has_become_frequent(self) -> bool:
        return self.now.chance_of_exceeding(self.before) <= CLEAR_AGAINST_FIX

    @property
    def may_have_become_frequent(self) -> bool:
        return (self.now.hits + MISSED_HITS) / self.now.runs >= self.before.fraction + NOTABLE_RISE

    def describe(self) -> str:
        before = f" now, and {self.before.describe()} times before" if self.before.runs else ""
        return f"the script gave it {self.now.describe()} times{before}"


@dataclass(frozen=True, slots=True)
class Comparison:
    """The runs of a script on both builds. `name_of` returns the finding of a signature."""

    old: Reproduction
    new: Reproduction
    name_of: Callable[[Signature], str]

    @property
    def findings(self) -> list[OtherFinding]:
        """The findings that the new build has met, the most frequent first."""

        def compared(name: str) -> OtherFinding:
            def has_it(outcome: Outcome) -> bool:
                return name in map(self.name_of, outcome.others)

            return OtherFinding(name, before=_share_of(self.old, has_it), now=_share_of(self.new, has_it))

        names = {self.name_of(signature) for outcome in self.new.known_outcomes for signature in outcome.others}
        return sorted(map(compared, names), key=lambda finding: (-finding.now.hits, finding.name))

    @property
    def old_runs_missing(self) -> int:
        return max(0, self._full_size - self.old.known_runs) if self._is_open else 0

    @property
    def new_runs_missing(self) -> int:
        return max(0, self._full_size - self.new.runs) if self._is_open else 0

    def objection(self) -> str:
        """Return why another finding may be what is left of the bug, or ""."""
        findings = self.findings
        if frequent := [finding for finding in findings if finding.has_become_frequent]:
            return f"{frequent[0].name} has become more frequent, so the fix may only have moved the bug"
        if not findings or self._chance_of_as_many_passes <= CLEAR_FOR_FIX:
            return ""
        if self.old_runs_missing:
            return f"the bug may have turned into {findings[0].name}, and the old build has too few runs to compare"
        if not self._has_failed_alone:
            return f"the failure came with {findings[0].name}, which is still as frequent and may be the same bug"
        return ""

    def objection_from(self, varied: Reproduction) -> str:
        """Return why the bug may be left in the variations, whose recurrences are similar findings, or ""."""
        similar = {signature for outcome in varied.known_outcomes for signature in outcome.recurrences}

        def has_similar(outcome: Outcome) -> bool:
            return not similar.isdisjoint(outcome.others)

        before, now = _share_of(self.old, has_similar), _share_of(self.new, has_similar)
        of_script = Share(before.hits + now.hits, before.runs + now.runs)
        of_variations = Share(varied.failed, varied.runs)
        if of_variations.chance_of_exceeding(of_script) > CLEAR_AGAINST_FIX:
            return ""
        return (
            f"{of_variations.describe()} variations gave {self.name_of(min(similar))}, but only {of_script.describe()} "
            "runs of the script, so the fix may cover only the script"
        )

    @property
    def _full_size(self) -> int:
        """The number of runs of each build in which a bug that has only moved would stand out."""
        for_failures = math.ceil(COMPARED_FAILURES * self.old.runs / max(1, self.old.failed))
        return max(COMPARED_RUNS_MIN, min(for_failures, RUNS_MAX))

    @property
    def _is_open(self) -> bool:
        """Whether the runs so far suggest that the bug has moved, or do not yet rule it out."""
        findings = self.findings
        if any(finding.may_have_become_frequent for finding in findings):
            return True
        return bool(findings) and self._chance_of_as_many_passes > SIGNIFICANCE

    @property
    def _chance_of_as_many_passes(self) -> float:
        """The chance that so many new runs have no problem, if no more of them do than on the old build."""
        only_others = _share_of(self.old, lambda outcome: bool(outcome.others) and not outcome.recurrences)
        before = Share(max(0, self.old.runs - self.old.failed - only_others.hits), self.old.runs)
        return _share_of(self.new, _has_no_others).chance_of_exceeding(before)

    @property
    def _has_failed_alone(self) -> bool:
        """Whether the old build clearly failed also in runs like the passing ones, which meet no other finding."""
        alone = _share_of(self.old, lambda outcome: bool(outcome.recurrences) and not outcome.others)
        before = Share(alone.hits, _share_of(self.old, _has_no_others).hits)
        now = Share(0, _share_of(self.new, _has_no_others).hits)
        return before.chance_of_exceeding(now) <= CLEAR_FOR_FIX


def _has_no_others(outcome: Outcome) -> bool:
    return not outcome.others


def _share_of(measured: Reproduction, holds: Callable[[Outcome], bool]) -> Share:
    hits = sum(outcome.runs for outcome in measured.known_outcomes if holds(outcome))
    return Share(hits, measured.known_runs)
