"""The changes of one object, placed between the episodes of a plan. Trials and findings store them in this form."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from enum import IntEnum, StrEnum
from itertools import groupby
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from seatrial.fault_traits import Trait

MANY: Final = 8  # repetitions of one operation
EpisodeIndex = Annotated[int, Meta(ge=0)]
Uses = Counter[tuple[str, ...]]


class Timing(StrEnum):
    """The moments at which a change can be sent, relative to the first fault of an episode."""

    BEFORE = "before"  # to the healthy cluster, which is then read
    RACING = "racing"  # after those reads, while the fault is being injected
    DURING = "during"  # to the nodes that the fault has spared


class Severity(IntEnum):
    """How much a fault takes from a node. A bug that a milder fault shows usually follows a harsher one too."""

    MILD = 0
    CRASH = 1
    LOSS = 2

    @classmethod
    def of(cls, traits: Collection[Trait]) -> Severity:
        if Trait.LOSES_UNSYNCED_DATA in traits or Trait.ERASES_DATA in traits:
            return cls.LOSS
        return cls.CRASH if Trait.STOPS_PROCESS in traits and Trait.GRACEFUL not in traits else cls.MILD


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
    """The changes of one object. It is read until `episodes` of the plan have ended, or by default until all have."""

    changes: Annotated[tuple[Step, ...], Meta(min_length=1)]
    episodes: EpisodeIndex | None = None

    @property
    def name(self) -> str:
        """Its operations with the names of their arguments. Order, values and a few repetitions do not matter."""
        names: dict[str, set[str]] = {}
        first, *others = self.changes
        for step in (first, *sorted(others, key=lambda step: step.operation)):
            names.setdefault(step.operation, set()).update(step.argument_names)
        counts = Counter(step.operation for step in self.changes)
        parts = []
        for name, arguments in names.items():
            call = f"{name}({', '.join(sorted(arguments))})" if arguments else name
            parts.append(f"many {call}" if counts[name] >= MANY else call)
        return " + ".join(parts)

    @property
    def ends_in_race(self) -> bool:
        return self.changes[-1].timing is Timing.RACING

    def contains(self, other: ChangeSequence) -> bool:
        """Return whether it has the operations, races and arguments of another, at least as often and as large."""
        return uses_of(self.changes) >= uses_of(other.changes)


def uses_of(steps: Iterable[Step], earlier: Uses | None = None) -> Uses:
    """Count the operations, races and sizes of arguments in some changes, together with those of earlier ones."""
    uses: Uses = Counter(earlier)
    for step in steps:
        uses[(step.operation,)] += 1
        uses["timing", step.timing] = step.timing is not Timing.BEFORE
        uses["timing", "overlap"] |= step.overlaps
        arguments = step.arguments if isinstance(step.arguments, dict) else {"": step.arguments}
        for name, value in arguments.items():
            argument = "argument", step.operation, name
            if isinstance(value, list):
                uses[argument] += len(value)
            else:
                uses[argument] = max(uses[argument], _size(value))
    return uses


def _size(argument: Any) -> int:
    """Return a number above 0 that grows with an integer, or with the length of a text."""
    if isinstance(argument, dict):
        argument = argument.get("text")
    return 1 + max(0, argument) if type(argument) is int else 1


class FailedObject(Struct, frozen=True):
    """An object that showed a problem, with its timeline until then.

    It `has_lost` if most of its values fell. That is None if the problem's own field went the other way.
    """

    key: str
    sequence: ChangeSequence
    has_lost: bool | None = False
    severity: Severity = Severity.MILD  # of the faults that it has met


def only_one_of(sequences: Sequence[ChangeSequence]) -> ChangeSequence | None:
    """Return the sequence of which all of these are copies, if there is one."""
    if not sequences:
        return None
    first = sequences[0]
    return first if all(one == first for one in sequences) else None


def without_repeats(texts: Iterable[str]) -> Iterator[str]:
    """Yield the descriptions of some changes, and write equal neighbors as "add 17 times"."""
    for text, equal in groupby(texts):
        count = len(list(equal))
        yield text if count == 1 else f"{text} {count} times"
