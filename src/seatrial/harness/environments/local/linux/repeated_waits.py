"""Repeats a wait that an ignored signal has failed with EINTR. Only a traced thread is woken by such a signal.

The timeout of a wait such as `epoll_wait` then begins again. That must happen only once, so the ignored signals are
blocked until the wait ends. A transfer that the signal has cut short is not continued, because a second call would
consume an error that Linux keeps for the program's next one.

Invariant: `RepeatedWait.finish` undoes every change to the thread, at whichever stop follows.
"""

from __future__ import annotations

import signal
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from seatrial.harness.environments.local.linux.seccomp_calls import signals_in
from seatrial.harness.environments.local.linux.traced_threads import (
    ERESTARTNOHAND,
    StoppedCall,
    mask_of,
    set_mask,
    set_result,
)

# The fifth argument of epoll_pwait, io_uring_enter and epoll_pwait2 can replace the signal mask.
MASKING_WAITS: Final = (281, 426, 441)
IGNORED_BY_DEFAULT: Final = frozenset({signal.SIGCHLD, signal.SIGURG, signal.SIGWINCH})


@dataclass(frozen=True, slots=True)
class RepeatedWait:
    """A waiting thread, its own signal mask, and the signals that are blocked meanwhile."""

    thread: int
    mask: int
    blocked: int

    @classmethod
    def begin(cls, thread: int, call: StoppedCall, signal_number: int) -> RepeatedWait | None:
        """Have a thread repeat its call when it continues, if this signal is ignored and has failed that."""
        has_own_mask = call.number in MASKING_WAITS and call.arguments[4]  # It asks for signals, so it expects EINTR.
        if has_own_mask or not call.is_interrupted_wait:
            return None
        ignored = _ignored_signals(thread)
        if signal_number not in ignored:
            return None
        mask = mask_of(thread)
        set_mask(thread, mask | _as_mask(ignored))
        set_result(thread, -ERESTARTNOHAND)
        return cls(thread, mask, _as_mask(ignored) & ~mask)

    def finish(self) -> None:
        set_mask(self.thread, self.mask)

    def withholds_signal(self) -> bool:
        """Return whether one of the blocked signals is pending, and is no longer ignored."""
        pending = signals_in(self.thread, "SigPnd") | signals_in(self.thread, "ShdPnd")
        return bool(pending and self.blocked & _as_mask(pending - _ignored_signals(self.thread)))


def _ignored_signals(thread: int) -> set[int]:
    return signals_in(thread, "SigIgn") | (IGNORED_BY_DEFAULT - signals_in(thread, "SigCgt"))


def _as_mask(signals: Iterable[int]) -> int:
    return sum(1 << (number - 1) for number in signals)
