"""Chooses schedules that hold where those of stored failures did, in a build whose lines may have moved."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final

from seatrial.engine.command import Outcome
from seatrial.engine.schedules import Hold, Planner, Schedule
from seatrial.frames import Frame
from seatrial.stress.result import Place
from seatrial.stress.sources import lines_with

FOCUSED_SCHEDULES: Final = 30  # for each failure

Script = Sequence[tuple[Frame | None, Hold]]  # the holds of a failure, each with its place in today's source


class Focus:
    """A source of schedules that begins with `first`, or in which every other one is that of a stored failure.

    Each of `repeats` runs once, since the build may be unchanged. The `scripts` then take turns.

    Attributes:
        held: The number of the schedules that have held at the places of a script.
    """

    def __init__(
        self,
        planner: Planner,
        *,
        first: Schedule | None = None,
        repeats: Sequence[Schedule] = (),
        scripts: Sequence[Script] = (),
    ) -> None:
        self._planner = planner
        self._first = first
        self._repeats = deque(repeats)
        self._scripts = deque(scripts)
        self._is_focused: list[bool] = []
        self._left = FOCUSED_SCHEDULES * len(scripts)
        self._learned = 0
        self.held = 0

    @property
    def is_concurrent(self) -> bool:
        return self._planner.is_concurrent

    def next(self) -> Schedule:
        if self._first and not self._is_focused:
            return self._noted(self._first, is_focused=False)
        return self._stored() or self._noted(self._planner.next(), is_focused=False)

    def next_delayed(self, longest_ns: int) -> Schedule | None:
        if stored := self._stored():
            return stored
        delayed = self._planner.next_delayed(longest_ns)
        return delayed and self._noted(delayed, is_focused=False)

    def _stored(self) -> Schedule | None:
        if len(self._is_focused) % 2 == 0:
            return None
        if self._repeats:
            return self._noted(self._repeats.popleft(), is_focused=False)
        return self._near_places() if self._left else None

    def _near_places(self) -> Schedule | None:
        self._scripts.rotate()
        near = [one for frame, hold in self._scripts[0] if (one := self._planner.near(frame, hold))]
        if not near:
            return None
        self._left -= 1
        holds = tuple(hold for one in near for hold in one.holds)
        return self._noted(Schedule(seed=near[0].seed, holds=holds), is_focused=True)

    def _noted(self, schedule: Schedule, *, is_focused: bool) -> Schedule:
        self._is_focused.append(is_focused)
        return schedule

    def learn(self, outcome: Outcome) -> None:
        self.held += self._is_focused[self._learned] and bool(outcome.holds)
        self._learned += 1
        self._planner.learn(outcome)


def todays_frame(place: Place, source: str, directory: str) -> Frame | None:
    """Return today's place of a hold: the nearest line that has its text, or else the line that has its number."""
    if not place.function and not place.line:
        return None
    line = next(iter(lines_with(source, place, directory)), place.line)
    return Frame(place.function, place.file, str(line or ""))
