"""Encodes the position of a linearizability search compactly, in a few machine words.

The search walks through the operations' returns (completions) in order. At each return, it chooses only among the
operations that are open, that is, in flight. Each open operation is therefore assigned one bit, its slot, which is
reused after the operation returns.

A position is the number of returns passed, plus a bit mask of the open operations that are already linearized. Its size
depends on the number of clients and not on the length of the history.

Invariant: an operation is open at a return exactly when it was invoked before that return and returns at or after it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass


class Schedule:
    """Assigns each operation a bit (its slot) in the search's bit mask, so that concurrent operations never share one.

    It covers the operations that definitely took effect. They are numbered in the order of their completions.
    """

    __slots__ = ("bit", "entering", "full", "previous")

    def __init__(self, starts: Sequence[int], ends: Sequence[int]) -> None:
        """Assign a bit to each operation.

        Operation i is invoked at `starts[i]` and completes at `ends[i]`. `ends` must be ascending.
        """
        count = len(ends)
        self.entering: list[Sequence[int]] = [()] * count  # by return: the operations that become open
        self.bit = [0] * count  # by operation: its slot
        self.previous = [-1] * count  # by operation: the previous holder of its slot, or -1
        bits, previous, entering = self.bit, self.previous, self.entering
        calls = sorted(range(count), key=starts.__getitem__)
        free: list[int] = []
        slots = called = 0
        last: dict[int, int] = {}
        for returning, end in enumerate(ends):
            new = []
            while called < count and starts[calls[called]] <= end:
                operation = calls[called]
                called += 1
                if free:
                    bit = free.pop()
                else:
                    bit = 1 << slots
                    slots += 1
                bits[operation] = bit
                previous[operation] = last.get(bit, -1)
                last[bit] = operation
                new.append(operation)
            if new:
                entering[returning] = new
            free.append(bits[returning])
        self.full = (1 << slots) - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The limits of a search. Each stored configuration takes about 300 bytes, so they also bound memory."""

    configurations: int
    deadline: float  # on `clock`
    clock: Callable[[], float]
    stall: int | None = None  # maximum configurations without passing another return

    def exceeded(self, explored: int, since_progress: int) -> str | None:
        """Return the reason to give up, or None."""
        if explored > self.configurations:
            return f"more than {self.configurations:,} configurations"
        if self.stall is not None and since_progress > self.stall:
            return f"{self.stall:,} configurations without progress"
        # Reading the clock at each configuration would cost as much as the configuration.
        if explored % 256 == 1 and self.clock() > self.deadline:
            return "out of time"
        return None
