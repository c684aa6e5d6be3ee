from __future__ import annotations

import asyncio
import contextlib

import pytest

from seatrial.lifetimes import cancellation
from seatrial.lifetimes.cancellation import cancel_and_wait


def test_a_task_that_loses_a_cancellation_ends_all_the_same(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cancellation, "AGAIN_S", 0.01)
    closed = []

    async def deaf() -> None:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(100)
        try:
            await asyncio.sleep(100)
        finally:
            closed.append(True)

    async def broken() -> None:
        raise OSError

    async def whole() -> None:
        tasks = [asyncio.ensure_future(deaf()), asyncio.ensure_future(broken())]
        await asyncio.sleep(0)
        await cancel_and_wait(tasks)
        assert [task.done() for task in tasks] == [True, True]

    asyncio.run(asyncio.wait_for(whole(), 30))
    assert closed == [True]
