"""The loops without progress that the engine has seen (`native/threads/loops.c`)."""

from __future__ import annotations

from typing import NamedTuple

from seatrial.engine.coverage import Block


class Loop(NamedTuple):
    """A loop that was still running when its process ended.

    Attributes:
        seen_ns: The last time at which it was seen running.
        call: The system call that failed in each round, or "" if the thread's state repeated without any call.
        block: The innermost place in the user's code, if that is known.
    """

    node: int
    began_ns: int
    seen_ns: int
    call: str
    block: Block | None
