"""The changes of one object, placed between the episodes of a plan. Trials and findings store them in this form."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from enum import StrEnum
from itertools import groupby
from typing import Annotated, Any

from msgspec import Meta, Struct

EpisodeIndex = Annotated[int, Meta(ge=0)]


class Timing(StrEnum):
    """The moments at which a change can be sent, relative to the first fault of an episode."""

    BEFORE = "before"  # to the healthy cluster, which is then read
    RACING = "racing"  # after those reads, while the fault is being injected
    DURING = "during"  # to the nodes that the fault has spared


class Step(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """One change of a sequence.

    Attributes:
        episode: The number of episodes that precede it.
        overlaps: Whether it is sent without waiting for the response to the previous change.
    """

    operation: str
    arguments: Any
    episode: EpisodeIndex = 0
    timing: Timing = Timing.BEFORE
    overlaps: bool = False

    @property
    def moment(self) -> tuple[int, int]:
        return moment_of(self.episode, self.timing)

    @property
    def argument_names(self) -> list[str]:
        return list(self.arguments) if isinstance(self.arguments, dict) else []


def moment_of(episode: int, timing: Timing) -> tuple[int, int]:
    """Return a key that sorts changes in the order in which they are due."""
    return episode, list(Timing).index(timing)


class ChangeSequence(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The life of one object. It is read until `episodes` of the plan have ended, or by default until all have."""

    changes: Annotated[tuple[Step, ...], Meta(min_length=1)]
    episodes: EpisodeIndex | None = None

    @property
    def name(self) -> str:
        """Its operations with the names of their arguments. Order, repetitions and values do not affect it."""
        names: dict[str, set[str]] = {}
        first, *others = self.changes
        for step in (first, *sorted(others, key=lambda step: step.operation)):
            names.setdefault(step.operation, set()).update(step.argument_names)
        return " + ".join(f"{name}({', '.join(sorted(some))})" if some else name for name, some in names.items())

    @property
    def ends_in_race(self) -> bool:
        return self.changes[-1].timing is Timing.RACING

    def contains(self, other: ChangeSequence) -> bool:
        """Return whether it uses each operation and each argument of another sequence, at least as often."""
        return self._uses() >= other._uses()

    def _uses(self) -> Counter[tuple[str, str]]:
        return Counter((step.operation, name) for step in self.changes for name in ("", *step.argument_names))


class FailedObject(Struct, frozen=True):
    """An object that showed a problem, with its life until then. It `has_lost` if most of its values fell."""

    key: str
    sequence: ChangeSequence
    has_lost: bool = False


def only_one_of(sequences: Sequence[ChangeSequence]) -> ChangeSequence | None:
    """Return the sequence of which all of these are copies, if there is one."""
    return sequences[0] if sequences and all(one == sequences[0] for one in sequences) else None


def without_repeats(texts: Iterable[str]) -> Iterator[str]:
    """Yield the descriptions of some changes, and write equal neighbors as "add 17 times"."""
    for text, equal in groupby(texts):
        count = len(list(equal))
        yield text if count == 1 else f"{text} {count} times"
