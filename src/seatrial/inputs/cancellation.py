"""Runs users' coroutines, and event loops with such on them, so that none keeps the harness waiting.

To cancel a task is to ask it: libraries take that for an error and try again, and `asyncio.wait_for` of Python 3.11
loses it.  `asyncio.timeout` and the end of `asyncio.run` ask once, and then wait without a deadline.

Rule: a task is asked a few times, then left behind; the log says where it waits.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Collection, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from contextvars import Context
from threading import Thread
from typing import Any, Final, TypeVar

T = TypeVar("T")
TIMES_ASKED: Final = 3
PATIENCE_S: Final = 1.0  # after each time
UNDO_S: Final = 120.0  # for what was interrupted: it has faults to undo and nodes to stop

log = logging.getLogger(__name__)
_left_behind: set[asyncio.Task[Any]] = set()  # were they freed, they would run once more, on no loop


async def awaited(answer: Awaitable[T], context: Context | None = None) -> T:
    """What a user's coroutine gives; its caller can be cancelled, whatever it does.  context: of its variables."""
    work = answer if asyncio.iscoroutine(answer) else _as_coroutine(answer)
    task: asyncio.Task[T] = asyncio.create_task(work, context=context)
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        await dismiss([task])
        raise
    try:
        return task.result()
    except asyncio.CancelledError as error:  # which would end its caller in silence
        raise RuntimeError("what it waited for was cancelled").with_traceback(error.__traceback__) from None


async def _as_coroutine(answer: Awaitable[T]) -> T:
    return await answer


async def dismiss(tasks: Collection[asyncio.Task[Any]]) -> None:
    """Cancel tasks whose results are of no use any more; returns within a few seconds, whether they end or not."""
    for task in tasks:
        task.add_done_callback(_forget)
    left = list(tasks)
    for _ in range(TIMES_ASKED):
        if left := [task for task in left if task.cancel()]:
            await asyncio.wait(left, timeout=PATIENCE_S)
    for task in left:
        if not task.done() and task not in _left_behind:
            _left_behind.add(task)
            log.warning("left behind, since it goes on when it is cancelled: %r", task)


def _forget(task: asyncio.Task[Any]) -> None:
    _left_behind.discard(task)
    if not task.cancelled():
        task.exception()  # or Python tells of it as one that nobody saw


class Runner:
    """As `asyncio.Runner`, with a deadline for all that `close` waits for."""

    def __init__(self) -> None:
        self._runner = asyncio.Runner()
        self._threads = ThreadPoolExecutor(thread_name_prefix="asyncio")
        self._begun: list[Coroutine[Any, Any, Any]] = []  # and not known to have ended
        self.loop = self._runner.get_loop()
        self.loop.set_default_executor(self._threads)

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        self._begun.append(coroutine)
        result = self._runner.run(coroutine)
        self._begun.remove(coroutine)
        return result

    def close(self) -> None:
        if self.loop.is_closed():
            return
        try:
            self.loop.run_until_complete(self._end_tasks())
            joining = Thread(target=self._threads.shutdown, daemon=True)
            joining.start()
            joining.join(PATIENCE_S)
        finally:
            asyncio.set_event_loop(None)
            self.loop.close()

    async def _end_tasks(self) -> None:
        if interrupted := [task for task in _other_tasks() if task.get_coro() in self._begun]:
            for task in _other_tasks():
                task.cancel()
            await asyncio.wait(interrupted, timeout=UNDO_S)
        await dismiss(_other_tasks())
        await asyncio.wait([asyncio.create_task(self.loop.shutdown_asyncgens())], timeout=PATIENCE_S)
        await dismiss(_other_tasks() - _left_behind)  # those, and what tasks began as they ended


def _other_tasks() -> set[asyncio.Task[Any]]:
    return asyncio.all_tasks() - {asyncio.current_task()}


def run(main: Coroutine[Any, Any, T]) -> T:
    """As `asyncio.run`."""
    with closing(Runner()) as runner:
        return runner.run(main)
