"""An event loop for a harness under the engine, where each system call costs as much as a short callback."""

from __future__ import annotations

import asyncio
import selectors
from typing import Final

SKIPS_MAX: Final = 16


class _SparingSelector(selectors.EpollSelector):
    """Skips most polls while callbacks are ready. No virtual time passes meanwhile, so they would find nothing new."""

    _skipped = 0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Poll the descriptors. A poll that would not wait is skipped, up to SKIPS_MAX times in a row."""
        if timeout == 0 and self._skipped < SKIPS_MAX:
            self._skipped += 1
            return []
        self._skipped = 0
        return super().select(timeout)


def new_event_loop() -> asyncio.AbstractEventLoop:
    return asyncio.SelectorEventLoop(_SparingSelector())
