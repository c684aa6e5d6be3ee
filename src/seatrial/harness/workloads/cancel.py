"""Cancels tasks so that they end.

`asyncio.wait_for` of Python 3.11 loses a cancellation that comes together with its result, and so do libraries: a task
that was asked once may go on for ever.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Any, Final

AGAIN_S: Final = 10.0  # by then a task has closed what it had open


async def ended(tasks: Iterable[asyncio.Future[Any]]) -> None:
    """When all of them have ended; they are asked to, again and again.  Whoever cares looks at their errors."""
    tasks = set(tasks)
    left = {task for task in tasks if not task.done()}
    while left:
        for task in left:
            task.cancel()
        _, left = await asyncio.wait(left, timeout=AGAIN_S)
    for task in tasks:
        if not task.cancelled():
            task.exception()  # or Python tells of it as one that nobody saw
