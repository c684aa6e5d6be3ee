"""The live checks that a run planned, and their outcomes.

Invariant: a check counts as made only if the record says so. The judge reports every other planned check, so the code
that gives up on one has nothing to report.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from seatrial.checkers.counts import Count, CountKind, counted
from seatrial.checkers.problems import Omission, OmissionKind
from seatrial.checkers.stops import Stop, StopKind
from seatrial.text.wording import plural

ENDED_EARLY: Final = "the run ended early"


class Round(msgspec.Struct, kw_only=True):
    """The checks after one episode, or at the end of a run, by name.

    Attributes:
        skipped: The reason why each of these checks could not be made, as a clause that can follow "because".
    """

    is_final: bool
    planned: list[str]
    made: list[str] = []
    skipped: dict[str, str] = {}

    @property
    def without_outcome(self) -> list[str]:
        return [name for name in self.planned if name not in self.made and name not in self.skipped]


def account_of_rounds(rounds: Sequence[Round]) -> Iterator[Count | Omission]:
    """Yield the final checks that were made, and the omissions.

    The checks after episodes are not counted, because a bug can decide which of them apply.
    """
    yield from counted(CountKind.CHECKS, (name for one in rounds if one.is_final for name in one.made))
    yield from omitted_checks(rounds)


def omitted_checks(rounds: Sequence[Round]) -> Iterator[Omission]:
    """Yield an omission for each set of planned checks that one reason has prevented."""
    episodes = [one for one in rounds if not one.is_final]
    gaps = Counter(gap for episode in episodes for gap in _gaps(episode))
    for (names, reason), count in gaps.items():
        text = f"not tested after {plural(count, 'group')} of faults: {names}, because {reason}"
        yield Omission(text, OmissionKind.CHECK, f"{names} after an episode")
    for final in (one for one in rounds if one.is_final):
        for names, reason in _gaps(final):
            yield Omission(f"not tested at the end: {names}, because {reason}", OmissionKind.CHECK, names)


def _gaps(one: Round) -> list[tuple[str, str]]:
    """Return the names of the checks that were not made, with their common reason."""
    names_by_reason: defaultdict[str, list[str]] = defaultdict(list)
    for name in one.planned:
        if name not in one.made:
            names_by_reason[one.skipped.get(name, ENDED_EARLY)].append(name)
    return [(", ".join(names), reason) for reason, names in names_by_reason.items()]


def unreported_stops(rounds: Sequence[Round]) -> list[Stop]:
    """Return a stop if final checks have no outcome. This is for a run that has recorded no stop of its own."""
    names = [name for one in rounds if one.is_final for name in one.without_outcome]
    if not names:
        return []
    return [Stop(StopKind.HARNESS_FAILED, f"the run ended without these checks: {', '.join(names)}")]
