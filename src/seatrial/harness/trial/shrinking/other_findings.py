"""Compares how often a script and its variations meet other findings on the old build and on the new one.

Such a run neither passes nor fails. But a wrong fix may leave the bug in the shape of another finding. If all of the
bug is left, no more runs pass than before. If a part is left, that finding has become more frequent.

The answer is `cannot tell` if nearly every run of the script meets the other finding, if it has become clearly more
frequent, or if hardly more runs pass than before. The same holds if it does the same harm and the variations meet it
clearly more often, because the fix may cover only the script.

Invariant: while the runs suggest either of these, the builds get further runs. If they cannot, the doubt is reported.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

from seatrial.checkers.problems import Signature
from seatrial.harness.trial.shrinking.reproduction import RUNS_MIN, Outcome, Reproduction

# The chances at most that two equal rates differ so much. It takes more to speak for a fix than to doubt one.
CLEAR_AGAINST_FIX: Final = 0.05
CLEAR_FOR_FIX: Final = 0.02
CLEAR_AT_ONCE: Final = 0.002  # The rates are compared after every run, which gives chance many tries.
# The runs of each build grow in these steps. The first shows a rise from none of the runs to a sixth of them.
SIZES_FOR_RISE: Final = (30, 60)
SIZES_FOR_PASSES: Final = (30, 60, 120, 240)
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
        placements = math.comb(self.runs, self.hits) * math.comb(other.runs, other.hits)
        with_as_many = 0
        for hits in range(self.hits, min(self.runs, all_hits) + 1):
            with_as_many += placements
            other_hits = all_hits - hits
            placements *= (self.runs - hits) * other_hits  # This moves one hit from the other runs to these.
            placements //= (hits + 1) * (other.runs - other_hits + 1)
        return with_as_many / math.comb(self.runs + other.runs, all_hits)

    def may_exceed(self, other: Share) -> bool:
        """Return whether the runs leave room for a rate that is notably above the other's. Too few count as none."""
        other_fraction = other.fraction if other.runs >= RUNS_MIN else 0.0
        return (self.hits + MISSED_HITS) / self.runs >= other_fraction + NOTABLE_RISE

    def describe(self) -> str:
        return f"{self.hits} of {self.runs}"


class OtherFinding(NamedTuple):
    """The runs that have met one other finding, on the old build and on the new one."""

    name: str
    before: Share
    now: Share

    @property
    def chance_of_rise(self) -> float:
        return self.now.chance_of_exceeding(self.before)

    @property
    def has_become_frequent(self) -> bool:
        return self.chance_of_rise <= CLEAR_AGAINST_FIX

    @property
    def may_have_become_frequent(self) -> bool:
        return self.now.may_exceed(self.before)

    def describe(self) -> str:
        before = f" now, and {self.before.describe()} times before" if self.before.runs else ""
        return f"the script gave it {self.now.describe()} times{before}"


@dataclass(frozen=True, kw_only=True)
class _Comparison(ABC):
    """Runs of one kind on both builds.

    Attributes:
        name_of: Returns the finding of a signature.
        can_run_old: Whether the old build can get further runs.
        has_time: Whether the budget allows further runs. If not, the fewest runs that can show a rise are enough.
    """

    old: Reproduction
    new: Reproduction
    name_of: Callable[[Signature], str]
    can_run_old: bool
    has_time: bool

    @property
    @abstractmethod
    def findings(self) -> list[OtherFinding]:
        """The findings that the new build has met, the most frequent first."""

    @property
    def old_runs_missing(self) -> int:
        return max(0, self._next_size - self.old.known_runs) if self.can_run_old else 0

    @property
    def new_runs_missing(self) -> int:
        return max(0, self._next_size - self.new.runs)

    @cached_property
    def _next_size(self) -> int:
        """The number of runs that each build should reach next, or 0 if further ones would not change the answer."""
        if any(finding.chance_of_rise <= CLEAR_AT_ONCE for finding in self.findings):
            return 0
        runs = min(self.old.known_runs, self.new.runs) if self.can_run_old else self.new.runs
        return next((size for size in self._sizes() if size > runs), 0)

    def _sizes(self) -> Sequence[int]:
        if not any(finding.may_have_become_frequent for finding in self.findings):
            return ()
        return SIZES_FOR_RISE if self.has_time else SIZES_FOR_RISE[:1]

    def _suspect(self) -> OtherFinding | None:
        """Return a finding that has become more frequent, or that may have while the old build has too few runs."""
        suspects = [finding for finding in self.findings if finding.has_become_frequent]
        if self._lacks_old_runs:
            suspects += [finding for finding in self.findings if finding.may_have_become_frequent]
        return suspects[0] if suspects else None

    @property
    def _lacks_old_runs(self) -> bool:
        return self.old.known_runs < SIZES_FOR_RISE[0]

    def _findings_among(self, signatures_of: Callable[[Outcome], Sequence[Signature]]) -> list[OtherFinding]:
        def compared(name: str) -> OtherFinding:
            def has_it(outcome: Outcome) -> bool:
                return name in map(self.name_of, signatures_of(outcome))

            return OtherFinding(name, before=_share_of(self.old, has_it), now=_share_of(self.new, has_it))

        names = {self.name_of(signature) for outcome in self.new.known_outcomes for signature in signatures_of(outcome)}
        return sorted(map(compared, names), key=lambda finding: (-finding.now.hits, finding.name))


class ScriptComparison(_Comparison):
    """The runs of a finding's script on both builds."""

    @cached_property
    def findings(self) -> list[OtherFinding]:
        return self._findings_among(lambda outcome: outcome.others)

    def objection(self) -> str:
        """Return why another finding may be what is left of the bug, or ""."""
        suspect = self._suspect()
        if suspect and suspect.has_become_frequent:
            return f"{suspect.name} has become more frequent, so the fix may only have moved the bug"
        if not suspect and self._has_more_passes(CLEAR_FOR_FIX):
            return ""
        name = (suspect or self.findings[0]).name
        if self._lacks_old_runs:
            return f"the bug may have turned into {name}, and the old build has too few runs to compare"
        if not self._has_failed_alone:
            return f"the failure came with {name}, which is still as frequent and may be the same bug"
        return f"hardly more runs pass than before, so the bug may have turned into {name}"

    def share_on_both_builds(self, name: str) -> Share:
        """Return the runs that have met a finding, whichever build they had."""

        def has_it(outcome: Outcome) -> bool:
            return name in map(self.name_of, outcome.others)

        before, now = _share_of(self.old, has_it), _share_of(self.new, has_it)
        return Share(before.hits + now.hits, before.runs + now.runs)

    def _sizes(self) -> Sequence[int]:
        if self._has_more_passes(CLEAR_AT_ONCE if self.has_time else CLEAR_FOR_FIX):
            return super()._sizes()
        return SIZES_FOR_PASSES if self.can_run_old and self._has_failed_alone else SIZES_FOR_RISE

    def _has_more_passes(self, chance_max: float) -> bool:
        """Return whether more runs have no problem at all than on the old build, beyond chance."""
        if not self.findings:  # Then the number of passes that the finding needs shows that.
            return True
        only_others = _share_of(self.old, lambda outcome: bool(outcome.others) and not outcome.recurrences)
        before = Share(max(0, self.old.runs - self.old.failed - only_others.hits), self.old.runs)
        now = _share_of(self.new, lambda outcome: not outcome.others)
        return now.chance_of_exceeding(before) <= chance_max

    @property
    def _has_failed_alone(self) -> bool:
        """Whether the old build has failed in a run that met no other finding. Only such runs can turn into passes."""
        return any(outcome.recurrences and not outcome.others for outcome in self.old.known_outcomes)


@dataclass(frozen=True, kw_only=True)
class VariationComparison(_Comparison):
    """The variations of a script on both builds. Their recurrences are the problems that may be the same bug."""

    script: ScriptComparison

    @cached_property
    def findings(self) -> list[OtherFinding]:
        """Omit the findings that the script meets about as often, because its own comparison covers them."""
        similar = self._findings_among(lambda outcome: outcome.recurrences)
        return [one for one in similar if one.now.may_exceed(self.script.share_on_both_builds(one.name))]

    def objection(self) -> str:
        """Return why the bug may be left in the variations, or ""."""
        suspect = self._suspect()
        if suspect is None:
            return ""
        if suspect.has_become_frequent:
            reason = f"and only {suspect.before.describe()} before"
        else:
            reason = "and the old build has too few variations to compare"
        seen = f"{suspect.now.describe()} variations gave {suspect.name}"
        return f"{seen}, {reason}, so the fix may cover only the script"


def _share_of(measured: Reproduction, holds: Callable[[Outcome], bool]) -> Share:
    hits = sum(outcome.runs for outcome in measured.known_outcomes if holds(outcome))
    return Share(hits, measured.known_runs)
