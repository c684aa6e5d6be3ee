"""Proposes simpler versions of an object's sequence of changes, and combines those that still fail.

Invariant: a change keeps its number in every version, so that edits of one version can be merged.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import zip_longest
from typing import Final, NamedTuple

from msgspec import structs

from seatrial.checkers.answers.sequences import ChangeSequence, Step, Timing
from seatrial.harness.operations.declaration import Operation
from seatrial.history import Json

SHORT: Final = 9  # A longer sequence first loses whole stretches.
LONG: Final = 30  # A longer one loses only those.


class Complexity(NamedTuple):
    """The counts by which one sequence is simpler than another, the most important first."""

    episodes: int
    changes: int
    races: int
    arguments: int
    magnitude: float


class Edit(NamedTuple):
    """The deletion of the change with this number, or a new value for one of its parts."""

    number: int
    part: str = ""
    value: str = ""

    @property
    def is_deletion(self) -> bool:
        return not self.part


@dataclass(frozen=True, slots=True)
class Draft:
    """A version of a sequence. It is read until so many `episodes` have ended."""

    steps: Mapping[int, Step]
    episodes: int

    @property
    def sequence(self) -> ChangeSequence:
        return ChangeSequence(tuple(self.steps.values()), self.episodes)

    @property
    def span(self) -> range:
        """The episodes that it meets."""
        return range(min(step.episode for step in self.steps.values()), self.episodes)

    @property
    def is_valid(self) -> bool:
        moments = [step.moment for step in self.steps.values()]
        return bool(moments) and moments == sorted(moments)

    @property
    def complexity(self) -> Complexity:
        steps = self.steps.values()
        return Complexity(
            episodes=len(self.span),
            changes=len(steps),
            races=sum(step.overlaps + (step.timing is not Timing.BEFORE) for step in steps),
            arguments=sum(len(step.argument_names) for step in steps),
            magnitude=sum(_magnitude(step.arguments) for step in steps),
        )

    def without(self, numbers: Collection[int]) -> Draft:
        return replace(self, steps={number: step for number, step in self.steps.items() if number not in numbers})

    def changed(self, numbers: Collection[int], **fields: Json) -> Draft:
        changed = {number: structs.replace(self.steps[number], **fields) for number in numbers}
        return replace(self, steps={**self.steps, **changed})

    def edits_since(self, base: Draft) -> frozenset[Edit]:
        edits = {Edit(number) for number in base.steps.keys() - self.steps.keys()}
        for number, step in self.steps.items():
            if step != base.steps[number]:
                before, after = _parts_of(base.steps[number]), _parts_of(step)
                edits |= {
                    Edit(number, name, repr(after.get(name))) for name in before if before[name] != after.get(name)
                }
        if self.episodes != base.episodes:
            edits.add(Edit(0, "the last episode", str(self.episodes)))
        return frozenset(edits)

    def merged(self, other: Draft, base: Draft) -> Draft:
        """Add the deletions and the arguments by which another version differs from their common base."""
        steps = {}
        for number, step in self.steps.items():
            if number in other.steps:
                arguments = _merged(step.arguments, other.steps[number].arguments, base.steps[number].arguments)
                steps[number] = structs.replace(step, arguments=arguments)
        return replace(self, steps=steps)


def _parts_of(step: Step) -> dict[str, Json]:
    arguments = step.arguments if isinstance(step.arguments, dict) else {"the number": step.arguments}
    return {"the moment": (step.moment, step.overlaps), **arguments}


def _merged(ours: Json, theirs: Json, base: Json) -> Json:
    if ours == base:
        return theirs
    if not isinstance(ours, dict):
        return ours
    return {name: theirs[name] if value == base[name] else value for name, value in ours.items() if name in theirs}


def _magnitude(value: Json) -> float:
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list):
        return len(value) + sum(map(_magnitude, value))
    return math.log1p(abs(value)) if isinstance(value, int | float) else 0


def simpler_drafts(draft: Draft, operations: Mapping[str, Operation]) -> Iterator[Draft]:
    """Yield versions with one edit each, the most promising first."""
    # A change without a key acts on all candidates in a cluster, so none of them could show that it is needless.
    numbers = [number for number, step in draft.steps.items() if operations[step.operation].has_key]
    by_operation: dict[str, list[int]] = {}
    for number in numbers:
        by_operation.setdefault(draft.steps[number].operation, []).append(number)
    yield from _with_plainer_timing(draft)
    yield from (draft.without(set(of_operation) - {numbers[0]}) for of_operation in by_operation.values())
    if len(numbers) > SHORT:
        yield from _without_stretches(draft, numbers)
    else:
        yield from (draft.without({number}) for number in numbers[1:])
    for name, of_operation in by_operation.items():
        yield from _with_fewer_arguments(draft, of_operation, operations[name])
    if len(numbers) > LONG:
        return
    yield from (draft.without({number}) for number in numbers)
    of_each_step = [_with_simpler_arguments(draft, number, operations) for number in numbers[:SHORT]]
    for drafts in zip_longest(*of_each_step):
        yield from filter(None, drafts)


def _without_stretches(draft: Draft, numbers: Sequence[int]) -> Iterator[Draft]:
    """Yield it without the last or the first half, quarter and so on. The first change usually creates the object."""
    length = len(numbers) // 2
    while length:
        yield draft.without(set(numbers[-length:]))
        yield draft.without(set(numbers[1 : length + 1]))
        length //= 2
    length = len(numbers) // 4
    yield from (draft.without(set(numbers[first : first + length])) for first in (length, 2 * length))


def _with_fewer_arguments(draft: Draft, numbers: Sequence[int], operation: Operation) -> Iterator[Draft]:
    """Yield it with one argument of an operation omitted, or as simple as possible, in all of these changes."""
    simplest = _simplest(operation, draft.steps[numbers[0]].arguments)
    if not isinstance(simplest, dict):
        yield draft.changed(numbers, arguments=simplest)
        return
    for name in dict.fromkeys(name for number in numbers for name in draft.steps[number].arguments):
        steps = dict(draft.steps)
        for number in numbers:
            arguments = steps[number].arguments | {name: simplest.get(name)}
            present = {name: value for name, value in arguments.items() if value is not None}
            steps[number] = structs.replace(steps[number], arguments=present)
        yield replace(draft, steps=steps)


def _with_plainer_timing(draft: Draft) -> Iterator[Draft]:
    """Yield it without a fault, with only one of its episodes, without the first one, and without races."""
    calm = draft.changed(draft.steps, timing=Timing.BEFORE)
    if draft.span:
        yield calm.changed(draft.steps, episode=draft.episodes)
    if len(draft.span) > 1:
        for episode in draft.span:
            yield replace(calm.changed(draft.steps, episode=episode), episodes=episode + 1)
        first = [number for number, step in draft.steps.items() if step.episode == draft.span[0]]
        yield draft.changed(first, episode=draft.span[1], timing=Timing.BEFORE)
    yield calm
    yield draft.changed(draft.steps, overlaps=False)


def _simplest(operation: Operation, arguments: Json) -> Json:
    while simpler := operation.simpler(arguments):
        arguments = simpler[0]
    return arguments


def _with_simpler_arguments(draft: Draft, number: int, operations: Mapping[str, Operation]) -> list[Draft]:
    step = draft.steps[number]
    return [draft.changed([number], arguments=one) for one in operations[step.operation].simpler(step.arguments)]
