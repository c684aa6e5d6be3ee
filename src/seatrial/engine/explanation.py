"""Gives the source lines at which the threads of a command were held, were stuck, or crashed."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple

from seatrial.engine.command import Ending, Outcome
from seatrial.engine.schedules import LOOPBACK, Hold, Where, frames_of_lines
from seatrial.engine.stacks import Occasion, Stack, Symbols, crashed_frame
from seatrial.frames import LOCK, Frame

COMMAND_NODE: Final = 1
FRAMES_KEPT: Final = 8


def _name(frame: Frame) -> str:
    return frame.location if frame.file else frame.function


class HeldAt(NamedTuple):
    """A hold, with the calls in the program's own code. The innermost is first, and that of the test is last."""

    hold: Hold
    frames: tuple[Frame, ...]

    @property
    def frame(self) -> Frame | None:
        return self.frames[0] if self.frames else None

    @property
    def call(self) -> str:
        is_at_call = self.hold.place.where in (Where.BEFORE_CALL, Where.AFTER_CALL)
        return self.hold.place.name if is_at_call else ""

    @property
    def text(self) -> str:
        if self.hold.place.where is Where.LOOPBACK:
            return "in the delivery of data on loopback"
        if not self.call:
            return f"at {_name(self.frame)}" if self.frame else "in a library"
        when = self.hold.place.where.value
        return (
            f"{when} its call of {self.call} at {_name(self.frame)}" if self.frame else f"{when} a call of {self.call}"
        )


class Stuck(NamedTuple):
    """The threads or goroutines that were at one place when a run was ended.

    Attributes:
        frames: The calls in the program's own code, the innermost first.
        waits_for: "a lock" or the like, or "" if that is not known.
        call: The system call in which they were, or "".
    """

    frames: tuple[Frame, ...]
    waits_for: str
    call: str
    count: int = 1  # type: ignore[assignment]

    @property
    def text(self) -> str:
        subject = "a thread waits" if self.count == 1 else f"{self.count} threads wait"
        what = f" for {self.waits_for}" if self.waits_for else f" in a call of {self.call}" if self.call else ""
        calls = [f"{one.function} ({one.location})" if one.file else one.function for one in self.frames]
        return subject + what + (f" in {', called from '.join(calls)}" if calls else "")


class Explanation:
    """The places of one run. `find_file` returns the file that the run saw at a path."""

    def __init__(self, outcome: Outcome, find_file: Callable[[str], Path | None] = Path) -> None:
        self._outcome = outcome
        self._stacks = outcome.execution.stacks
        self._lines = frames_of_lines(outcome.execution)
        own_files = {line.file for line in self._lines.values()}
        self._symbols = Symbols(self._stacks, outcome.execution.coverage.programs, find_file, own_files)

    @cached_property
    def holds(self) -> list[HeldAt]:
        stacks = [stack for stack in self._stacks if stack.occasion is Occasion.HOLD]
        pairs = zip(self._outcome.holds, stacks, strict=True)
        return [HeldAt(hold, self._frames_of(hold, stack)) for hold, stack in pairs]

    def _frames_of(self, hold: Hold, stack: Stack) -> tuple[Frame, ...]:
        if hold.place == LOOPBACK:
            return ()
        calls = self._symbols.own_calls(stack)
        if line := self._lines.get(hold.place):  # The stack may be missing, or begin in the runtime.
            return calls[calls.index(line) :] if line in calls else (line,)
        return calls

    @cached_property
    def stuck(self) -> list[Stuck]:
        """The threads at a deadlock or a timeout. Those that wait for a lock are first."""
        if self._outcome.ending not in (Ending.DEADLOCK, Ending.TIMEOUT):
            return []
        calls = self._outcome.execution.waiting
        threads = [self._symbols.thread_of(stack) for stack in self._stacks if stack.occasion is Occasion.END]
        groups = Counter(
            Stuck(thread.frames[:FRAMES_KEPT], thread.waits_for, calls.get(thread.stack.thread, ""))
            for thread in threads
            if thread.frames
        )
        # Beside the program's own threads, those of its runtime say nothing.
        groups = groups or Counter(Stuck((), "", call) for call in calls.values())
        counted = [group._replace(count=count) for group, count in groups.items()]
        return sorted(counted, key=lambda group: (group.waits_for != LOCK, not group.waits_for))

    @cached_property
    def crash(self) -> Frame | None:
        """The place at which the signal arose that ended the command."""
        if self._outcome.status == 0:
            return None
        frames = (
            crashed_frame(self._stacks, self._symbols, COMMAND_NODE, self._outcome.elapsed_ns, occasion)
            for occasion in (Occasion.CAUSE, Occasion.SIGNAL)
        )
        return next(filter(None, frames), None)
