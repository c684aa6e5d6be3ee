"""Decides what a free worker does next.

Every case begins its first schedule before anything else. The follow-up of a failure comes next, then the first
schedules that are long and may hang, and then the cases take turns. A case whose schedules cost four times as much gets
half as many, so that slow tests cannot starve the rest.

With `fails_fast`, a failure is followed up at once, and only its own case gets further schedules meanwhile.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, replace

from seatrial.engine.schedules import Schedule
from seatrial.stress.judging import doubt_about
from seatrial.stress.runs import Run
from seatrial.stress.timeouts import Durations, is_cut
from seatrial.stress.tracks import Suspect, Track


@dataclass(frozen=True, slots=True)
class Drawn:
    """A schedule of a case. `begun` is the run of a first schedule that was cut, and must be finished."""

    track: Track
    number: int
    schedule: Schedule
    durations: Durations
    begun: Run | None = None


@dataclass(frozen=True, slots=True, eq=False)
class FollowUp:
    track: Track
    suspect: Suspect


Task = Drawn | FollowUp


class Agenda:
    """The work that remains. `runs` limits the drawn schedules of each case."""

    def __init__(self, tracks: Sequence[Track], *, runs: int | None, fails_fast: bool) -> None:
        self._unstarted = deque(tracks)
        self._turns: list[Track] = []
        self._unfinished = deque[Drawn]()
        self._waiting: list[FollowUp] = []
        self._following: list[FollowUp] = []
        self._runs = runs
        self._fails_fast = fails_fast
        self.has_failed_fast = False

    @property
    def open_suspects(self) -> int:
        return len(self._waiting) + len(self._following)

    def next_task(self, *, may_repeat: bool) -> Task | None:
        """Return a task, or None if there is none now. Without `may_repeat`, no case gets a further schedule."""
        is_focused = self._fails_fast and self.open_suspects > 0
        if self._unstarted and not is_focused and not self.has_failed_fast:
            self._turns.append(self._unstarted.popleft())
            return Drawn(self._turns[-1], *self._turns[-1].begin())
        busy = [task.track for task in self._following]  # The follow-ups of one case share their controls.
        if task := next((task for task in self._waiting if task.track not in busy), None):
            self._waiting.remove(task)
            self._following.append(task)
            return task
        if self._unfinished and not is_focused and not self.has_failed_fast:
            return self._unfinished.popleft()
        if self.has_failed_fast or not may_repeat or (is_focused and self._unstarted):
            return None
        return self._next_turn(busy if is_focused else None)

    def _next_turn(self, among: Sequence[Track] | None) -> Drawn | None:
        for track in sorted(self._turns, key=lambda track: track.started * track.wall_s):
            if track.is_settled or track.started == self._runs:
                self._turns.remove(track)
            elif track.is_ready and (among is None or track in among):
                return Drawn(track, *track.begin())
        return None

    def add_run(self, task: Drawn, run: Run) -> None:
        if task.number == 0 and task.begun is None and is_cut(task.track.runner, run):
            self._unfinished.append(replace(task, begun=run))
        else:
            self._waiting += [FollowUp(task.track, suspect) for suspect in task.track.add(task.number, run)]

    def end_follow_up(self, task: FollowUp) -> None:
        self._following.remove(task)
        self.has_failed_fast |= self._fails_fast and not doubt_about(task.track, task.suspect)
