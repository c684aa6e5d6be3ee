"""An event loop for a harness under the engine, where each system call costs as much as a short callback."""

from __future__ import annotations

import asyncio
import selectors
import time
from collections.abc import Callable
from typing import Final

SKIPS_MAX: Final = 16


class _SparingSelector(selectors.EpollSelector):
    """Skips most polls while callbacks are ready. No virtual time passes meanwhile, so they would find nothing new."""

    def __init__(self) -> None:
        super().__init__()
        self.dozing: dict[asyncio.Future[None], float] = {}  # with the time from which each may be woken
        self.on_turn: Callable[[float], None] | None = None
        self.is_waiting = False
        self._skipped = 0
        self._turn_began = time.monotonic()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Poll the descriptors. A poll that would not wait is skipped, up to SKIPS_MAX times in a row."""
        now = time.monotonic()
        if self.on_turn is not None:
            self.on_turn(now - self._turn_began)
        self._turn_began = now
        if timeout != 0 and self._wake_dozers(now):
            timeout = 0
        if timeout == 0 and self._skipped < SKIPS_MAX:
            self._skipped += 1
            return []
        self._skipped = 0
        self.is_waiting = True
        events = super().select(timeout)
        self.is_waiting = False
        self._turn_began = time.monotonic()
        return events

    def _wake_dozers(self, now: float) -> bool:
        due = [future for future, earliest in self.dozing.items() if earliest <= now]
        for future in due:
            del self.dozing[future]
            _wake(future)
        return bool(due)


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


class EngineLoop(asyncio.SelectorEventLoop):
    """A loop that need not wake up to watch itself, or for work that can wait."""

    def __init__(self) -> None:
        self._sparing = _SparingSelector()
        super().__init__(self._sparing)

    @property
    def is_waiting(self) -> bool:
        """Whether the loop waits for events, which another thread may ask."""
        return self._sparing.is_waiting

    def watch_turns(self, on_turn: Callable[[float], None] | None) -> None:
        """After each turn of the loop, pass the seconds that its callbacks took to `on_turn`."""
        self._sparing.on_turn = on_turn

    async def doze(self, at_least_s: float, at_most_s: float) -> None:
        future = self.create_future()
        self._sparing.dozing[future] = self.time() + at_least_s
        timer = self.call_later(at_most_s, _wake, future)
        try:
            await future
        finally:
            timer.cancel()
            self._sparing.dozing.pop(future, None)


async def doze(seconds: float, *, at_most_s: float) -> None:
    """Sleep for `seconds`. Under the engine, go on until the loop is awake anyway, or `at_most_s` have passed."""
    loop = asyncio.get_running_loop()
    if isinstance(loop, EngineLoop):
        await loop.doze(seconds, at_most_s)
    else:
        await asyncio.sleep(seconds)


def new_event_loop() -> asyncio.AbstractEventLoop:
    return EngineLoop()
