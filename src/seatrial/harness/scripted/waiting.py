"""Polling and retrying on the running event loop, in virtual time if the loop is simulated.

Invariant: every wait has a deadline and reports its last observation when it expires.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar, overload

from seatrial.harness.scripted.errors import OperationError
from seatrial.text.wording import plural

T = TypeVar("T")
TIMEOUT_S = 10.0  # the default for every wait of a scenario
PAUSE_S = 0.04
PAUSE_S_MAX = 0.2


class WaitTimeout(AssertionError, TimeoutError):
    """The awaited condition did not become true in time."""


@overload
async def eventually(condition: Callable[[], Awaitable[T]], timeout: float = ..., *, every: float = ...) -> T: ...


@overload
async def eventually(condition: Callable[[], T], timeout: float = ..., *, every: float = ...) -> T: ...


async def eventually(condition: Callable[[], Any], timeout: float = TIMEOUT_S, *, every: float = PAUSE_S) -> Any:
    """Call `condition` until its result is true, and return that result.

    Args:
        condition: A function or coroutine function. An AssertionError or OperationError counts as a false result.
        timeout: The seconds to keep trying.
        every: The seconds between calls.

    Raises:
        WaitTimeout: The time ran out. It includes the last result or error.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout
    while True:
        error: Exception | None = None
        try:
            answer = condition()
            if inspect.isawaitable(answer):
                answer = await answer
            if answer:
                return answer
        except (AssertionError, OperationError) as not_yet:
            error = not_yet
        if loop.time() >= deadline:
            seen = f"the last error was: {error}" if error is not None else f"the last value was {answer!r}"
            raise WaitTimeout(f"the condition was not met within {timeout:g} s; {seen}") from error
        await asyncio.sleep(every)


@overload
async def retry(
    action: Callable[[], Awaitable[T]],
    on: type[Exception] | tuple[type[Exception], ...] = ...,
    timeout: float = ...,
    *,
    pause: float = ...,
) -> T: ...


@overload
async def retry(
    action: Callable[[], T],
    on: type[Exception] | tuple[type[Exception], ...] = ...,
    timeout: float = ...,
    *,
    pause: float = ...,
) -> T: ...


async def retry(
    action: Callable[[], Any],
    on: type[Exception] | tuple[type[Exception], ...] = OperationError,
    timeout: float = TIMEOUT_S,
    *,
    pause: float = PAUSE_S,
) -> Any:
    """Call a function until it succeeds.

    Args:
        action: The function to call.
        on: The errors to retry. Other errors are raised immediately.
        timeout: The time limit in seconds. When it expires, the last error is raised with a note.
        pause: The first pause in seconds. Later pauses grow to 0.2 s.

    Returns:
        The result of `action`.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout
    attempts = 0
    while True:
        attempts += 1
        try:
            result = action()
            return await result if inspect.isawaitable(result) else result
        except on as error:
            if loop.time() >= deadline:
                error.add_note(f"tried {plural(attempts, 'time')} in {timeout:g} s")
                raise
        await asyncio.sleep(min(pause * attempts, PAUSE_S_MAX))
