"""Run user coroutines and event loops so that none of them can block the harness indefinitely.

Cancellation is only a request. Some libraries treat it as an error and retry, and `asyncio.wait_for` in Python 3.11 can
lose it. `asyncio.timeout` and the shutdown of `asyncio.run` cancel once and then wait without a deadline.

Here a task is cancelled a few times and then abandoned, with a log message that shows where it is waiting.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from contextvars import Context
from threading import Thread
from typing import Any, Final, TypeVar

T = TypeVar("T")
TIMES_ASKED: Final = 3
PATIENCE_S: Final = 1.0  # the wait after each cancellation
UNDO_S: Final = 120.0  # the wait for an interrupted run, which must undo faults and stop nodes
AGAIN_S: Final = 10.0  # between cancellations in `cancel_and_wait`; enough for a task to close its connections

log = logging.getLogger(__name__)
# Abandoned tasks are kept alive, because freeing them would run their cleanup code without a loop.
_left_behind: set[asyncio.Task[Any]] = set()


async def await_user_code(answer: Awaitable[T], context: Context | None = None) -> T:
    """Await user code in a separate task, and return its result.

    The caller can therefore be cancelled even if the user code ignores cancellation. If `context` is given, the task
    runs in that `contextvars` context.
    """
    work = answer if asyncio.iscoroutine(answer) else _as_coroutine(answer)
    task: asyncio.Task[T] = asyncio.create_task(work, context=context)
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        await cancel_or_abandon([task])
        raise
    try:
        return task.result()
    except asyncio.CancelledError as error:  # Propagating the task's own cancellation would end the caller silently.
        raise RuntimeError("the awaited task or future was cancelled").with_traceback(error.__traceback__) from None


async def _as_coroutine(answer: Awaitable[T]) -> T:
    return await answer


async def cancel_or_abandon(tasks: Collection[asyncio.Task[Any]]) -> None:
    """Cancel tasks whose results are no longer needed. This returns within seconds even if they keep running."""
    for task in tasks:
        task.add_done_callback(_forget)
    left = list(tasks)
    for _ in range(TIMES_ASKED):
        if left := [task for task in left if task.cancel()]:
            await asyncio.wait(left, timeout=PATIENCE_S)
    for task in left:
        if not task.done() and task not in _left_behind:
            _left_behind.add(task)
            log.warning("abandoned a task that ignores cancellation: %r", task)


def _forget(task: asyncio.Task[Any]) -> None:
    _left_behind.discard(task)
    if not task.cancelled():
        task.exception()  # otherwise asyncio logs that it was never retrieved


async def cancel_and_wait(tasks: Iterable[asyncio.Future[Any]]) -> None:
    """Cancel the tasks repeatedly until all have ended. Their exceptions are not raised."""
    tasks = set(tasks)
    left = {task for task in tasks if not task.done()}
    while left:
        for task in left:
            task.cancel()
        _, left = await asyncio.wait(left, timeout=AGAIN_S)
    for task in tasks:
        if not task.cancelled():
            task.exception()  # otherwise asyncio logs it as never retrieved


async def gather_or_cancel(works: Iterable[Awaitable[T]]) -> list[T]:
    """Like `asyncio.gather`, but after an error or a cancellation, cancel the other works and wait until they end."""
    tasks = [asyncio.ensure_future(work) for work in works]
    try:
        return await asyncio.gather(*tasks)
    finally:
        await cancel_and_wait(tasks)


async def finish_all(works: Iterable[Awaitable[T]]) -> list[T]:
    """Like `asyncio.gather`, but raise the first error only once all the works have ended."""
    tasks = [asyncio.ensure_future(work) for work in works]
    await asyncio.gather(*tasks, return_exceptions=True)
    return [task.result() for task in tasks]


async def run_shielded(work: Coroutine[Any, Any, T]) -> T:
    """Await `work` to its end, and defer any cancellation of the caller until then.

    `work` must have a deadline of its own. If it fails after the caller was cancelled, its error becomes the cause of
    the CancelledError.
    """
    task = asyncio.ensure_future(work)
    cancelled: asyncio.CancelledError | None = None
    while not task.done():
        try:
            await asyncio.shield(task)
        except asyncio.CancelledError as error:
            # Unless the work itself was cancelled, the caller was. That can happen even after the work has finished.
            if not task.cancelled():
                cancelled = error
        except BaseException:  # The work's own exception is raised by `result()` below.
            break
    if cancelled is not None:
        raise cancelled from (None if task.cancelled() else task.exception())
    return task.result()


class Runner:
    """Like `asyncio.Runner`, but every wait in `close` has a deadline."""

    def __init__(self, loop_factory: Callable[[], asyncio.AbstractEventLoop] | None = None) -> None:
        self._runner = asyncio.Runner(loop_factory=loop_factory)
        self._threads = ThreadPoolExecutor(thread_name_prefix="asyncio")
        self._begun: list[Coroutine[Any, Any, Any]] = []  # started and not known to have finished
        self.loop = self._runner.get_loop()
        asyncio.set_event_loop(self.loop)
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
        await cancel_or_abandon(_other_tasks())
        await asyncio.wait([asyncio.create_task(self.loop.shutdown_asyncgens())], timeout=PATIENCE_S)
        await cancel_or_abandon(
            _other_tasks() - _left_behind
        )  # the generator shutdown, and tasks started during cleanup


def _other_tasks() -> set[asyncio.Task[Any]]:
    return asyncio.all_tasks() - {asyncio.current_task()}


def run(main: Coroutine[Any, Any, T], loop_factory: Callable[[], asyncio.AbstractEventLoop] | None = None) -> T:
    """Like `asyncio.run`, with the bounded shutdown of `Runner`."""
    with closing(Runner(loop_factory)) as runner:
        return runner.run(main)
