"""What is done to a node's processes for a while: to all that run, and to those that come meanwhile."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

import psutil

from seatrial.harness.cluster.shield import to_the_end

AGAIN_S = 0.05


def family(pid: int) -> list[int]:
    """The process and what it has started; empty when it has ended, and for 0."""
    with suppress(psutil.NoSuchProcess):
        return [pid, *(child.pid for child in psutil.Process(pid).children(recursive=True))]
    return []


@asynccontextmanager
async def kept_up(act: Callable[[], None]) -> AsyncIterator[None]:
    """Call this before, and again and again until the end; in a thread, for it may wait for processes."""
    over = asyncio.Event()

    async def keep_up() -> None:
        while not over.is_set():
            with suppress(TimeoutError):
                await asyncio.wait_for(over.wait(), AGAIN_S)
                return
            await asyncio.to_thread(act)

    await to_the_end(asyncio.to_thread(act))
    keeping = asyncio.ensure_future(keep_up())
    try:
        yield
    finally:
        over.set()
        await to_the_end(asyncio.wait_for(keeping, None))
