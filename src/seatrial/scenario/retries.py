"""Retries an operation until it succeeds or times out, tracking whether it may have taken effect.

Invariant: if an attempt got no response, a later rejection is not a definite failure, because the earlier attempt may
still take effect.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from seatrial.harness.scripted.errors import Refused, Unavailable
from seatrial.harness.scripted.waiting import PAUSE_S, PAUSE_S_MAX

T = TypeVar("T")


class AttemptFailed(Exception):
    """An attempt did not complete. `definite` means that it had no effect."""

    def __init__(self, message: str, *, definite: bool) -> None:
        super().__init__(message)
        self.definite = definite


async def until_done(
    what: str,
    attempt: Callable[[int, float], Awaitable[T]],
    *,
    timeout: float,
    attempt_s: float,
    retries: bool = True,
    again: bool = True,
) -> T:
    """Call `attempt(number, seconds)` until it succeeds, and return its result.

    `number` counts the attempts from 0, and `seconds` is that attempt's time limit. An attempt is retried only if it
    raises AttemptFailed.

    Args:
        what: The operation's name, for error messages.
        timeout: The time limit in seconds for all attempts together.
        attempt_s: The time limit of the first attempt. The limit doubles whenever an attempt times out.
        retries: If false, there is only one attempt, which gets the whole timeout.
        again: Whether an attempt with an unknown outcome may be repeated. If false, each attempt gets all of the
            remaining time.

    Raises:
        Refused: The system rejected the operation, and no earlier attempt can have taken effect.
        Unavailable: No attempt succeeded, and no further attempt is allowed.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout
    attempts, unknown, reason = 0, False, ""
    while True:
        begun = loop.time()
        seconds = max(0.001, min(attempt_s, deadline - begun) if retries and again else deadline - begun)
        try:
            return await attempt(attempts, seconds)
        except Refused as error:
            if unknown:
                raise Unavailable(
                    f"{what}: {error}; an earlier attempt has an unknown outcome and may have taken effect",
                    definite=False,
                ) from error
            raise Refused(f"{what}: {error}", code=error.code) from error
        except AttemptFailed as error:
            attempts += 1
            if loop.time() >= begun + seconds:
                attempt_s *= 2
            unknown = unknown or not error.definite
            if seconds >= PAUSE_S or not reason:  # An attempt without time would hide the real cause.
                reason = str(error)
            left = deadline - loop.time()
            if not retries or left <= 0 or (unknown and not again):
                tried = "" if attempts == 1 else f" ({attempts} attempts in {timeout:g} s)"
                raise Unavailable(f"{what}: {reason}{tried}", definite=not unknown) from error
        await asyncio.sleep(min(PAUSE_S * attempts, PAUSE_S_MAX, left))
