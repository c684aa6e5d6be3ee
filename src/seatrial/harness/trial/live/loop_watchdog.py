"""Detects a call that blocks the harness's event loop, which stops all timeouts and the healing of faults.

A watchdog thread reports where the call is blocked, and eventually interrupts it. The thread counts its own checks
instead of reading a clock, so that a suspended process is not mistaken for a blocked one.
"""

from __future__ import annotations

import asyncio
import signal
import sys
import threading
import traceback
from collections.abc import Coroutine
from pathlib import Path
from typing import Any, Final, TypeVar

from seatrial.exit_status import INTERRUPTED, print_error
from seatrial.harness.environments.exact.event_loop import EngineLoop
from seatrial.inputs import plugins

T = TypeVar("T")
LOOK_S: Final = 1.0
IDLE_LOOK_S: Final = 4.0  # under the engine, where each look costs system calls
SAMPLES_PER_LOOK: Final = 5
LOOKS_UNTIL_REPORTED: Final = 10
LOOKS_UNTIL_GIVEN_UP: Final = 300  # Equal to the longest time that injecting a fault may take.
LOOKS_WHEN_INTERRUPTED: Final = 3
ADVICE: Final = "move blocking calls to asyncio.to_thread, or write the client's method as a plain `def`"
_SIGNAL: Final = signal.SIGURG  # This signal is harmless if no handler is installed.
_seen: list[str] = []  # the user's method that was last seen running in the main thread


def take_users_method() -> str | None:
    """Return the user's method that was seen running on the event loop since the last call, if any."""
    return _seen.pop() if _seen else None


class Blocked(KeyboardInterrupt):
    """Raised in the blocking call. As a KeyboardInterrupt, it bypasses libraries' handlers and exits the event loop."""


async def watched(work: Coroutine[Any, Any, T]) -> T:
    """Run `work` under the watchdog, if this is the main thread.

    Await this from the loop's main task. The loop's `run` may then raise Blocked.
    """
    if threading.current_thread() is not threading.main_thread():
        return await work
    watch = _Watch()
    before = signal.signal(_SIGNAL, watch.interrupt)
    watch.start()
    try:
        # Use a separate task, so that a timeout inside `work` does not look like an interrupt of this task.
        return await asyncio.create_task(work)
    finally:
        watch.over.set()
        watch.join(LOOK_S)
        signal.signal(_SIGNAL, before)


class _Watch(threading.Thread):
    def __init__(self) -> None:
        super().__init__(name="blocking calls", daemon=True)
        task = asyncio.current_task()
        assert task is not None
        self.over = threading.Event()
        self._task = task
        self._main = threading.get_ident()
        self._looks = 0  # watchdog checks since the loop last ran
        self._reason = ""  # the first reason is kept, because the cleanup may block too

    def run(self) -> None:
        loop = self._task.get_loop()
        while self._sample():
            if isinstance(loop, EngineLoop) and loop.is_waiting:
                if not plugins.has_users_code():
                    self.over.wait(IDLE_LOOK_S)
                continue
            looks, self._looks = self._looks, self._looks + 1
            try:
                loop.call_soon_threadsafe(setattr, self, "_looks", 0)
            except RuntimeError:  # the loop is closed
                return
            if looks:
                self._check(looks)

    def _sample(self) -> bool:
        """Sample the main thread's stack until the next check is due. Return False if the watch is over."""
        samples = SAMPLES_PER_LOOK if plugins.has_users_code() else 1
        for _ in range(samples):
            if self.over.wait(LOOK_S / samples):
                return False
            if method := plugins.users_method(sys._current_frames().get(self._main)):
                _seen[:] = [method]
        return True

    def _check(self, looks: int) -> None:
        stack = traceback.extract_stack(sys._current_frames()[self._main])
        if any(Path(frame.filename).name == "bdb.py" for frame in stack):  # stopped at a breakpoint
            return
        place = plugins.users_line(stack) or f"{stack[-1].filename}:{stack[-1].lineno}"
        found = f"{place} has blocked the harness for {looks * LOOK_S:g} s: {ADVICE}"
        is_interrupted = self._task.cancelling() > 0
        if looks >= (LOOKS_WHEN_INTERRUPTED if is_interrupted else LOOKS_UNTIL_GIVEN_UP):
            self._reason = self._reason or (f"{INTERRUPTED}; {found}" if is_interrupted else found)
            signal.pthread_kill(self._main, _SIGNAL)
        elif looks == LOOKS_UNTIL_REPORTED:
            print_error(found)

    def interrupt(self, *_: object) -> None:
        if self._reason:
            self._looks = 0
            raise Blocked(self._reason)
