"""Leaves requests out of the workload that precedes a fault, for shorter experiments and shorter bug reports.

Requests are numbered from 1. Only those of the register workload with one client are independent of each other.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import groupby
from typing import Final

import msgspec

from seatrial.harness.environments.local.persistence import Operation
from seatrial.harness.explore.records import Incarnation, Injection, Point
from seatrial.harness.explore.registers import DELETE_EVERY

STRETCH: Final = DELETE_EVERY + 2  # So many consecutive requests create, overwrite and delete a key.


class Omissions:
    """The requests of a recording, with the file operations of each."""

    def __init__(self, recorded: Incarnation) -> None:
        self._operations = recorded.operations
        self._positions = {point: index for index, point in recorded.points().items()}
        steps = [step for step in recorded.steps if step.scripted]
        # A rejected request is followed by an extra one, so the numbers would differ in another run.
        steps = steps if all(step.ok for step in steps) else []
        self._spans = {number: range(step.sent, step.answered) for number, step in enumerate(steps, 1)}
        self.numbers = frozenset(self._spans)

    def before(self, fault: Injection) -> list[int]:
        """Return the requests that are sent before a fault."""
        position = self._positions.get(fault.at, -2) + (not fault.is_error)
        return [number for number, span in self._spans.items() if span.start <= position]

    def _during(self, number: int) -> list[Operation]:
        return [self._operations[index] for index in self._spans[number]]

    def repetitive(self) -> set[int]:
        """Return all but the last requests of each phase, if each request only repeats the calls of the first ones.

        A store that rotates or compacts its files needs its whole workload, so the result is then empty.
        """
        calls = {number: {one[:2] for one in self._during(number)} for number in self._spans}
        usual = [calls[number] for number in calls if number <= STRETCH]
        if not all(one and one in usual for one in calls.values()):
            return set()
        stretches = groupby(self._spans, key=lambda number: self._during(number)[0].phase)
        return {number for _, numbers in stretches for number in list(numbers)[:-STRETCH]}

    def applied(self, fault: Injection, omitted: Collection[int]) -> Injection | None:
        """Return the same fault in a run without these requests, or None if its operation would not occur."""
        at = self._moved(fault.at, omitted, self._positions[fault.at] + 1)
        following = fault.following and self._moved(fault.following, omitted, self._positions.get(fault.following, 0))
        if at.nth < 1:
            return None
        return msgspec.structs.replace(fault, at=at, following=following, omitted=tuple(sorted(omitted)))

    def _moved(self, point: Point, omitted: Collection[int], end: int) -> Point:
        skipped = (self._operations[index] for number in omitted for index in self._spans[number] if index < end)
        return point._replace(nth=point.nth - sum((one.phase, one.label) == point[:2] for one in skipped))
