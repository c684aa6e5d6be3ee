"""Iterate over a large collection in slices, so that periodic work does not block the event loop."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, Generic, TypeVar

T = TypeVar("T")
AT_ONCE: Final = 512


class Sweep(Generic[T]):
    """An iterator that visits a collection repeatedly, a batch at a time.

    `everything` lists the items at the start of each round, so an item that is removed mid-round is still returned.
    """

    def __init__(self, everything: Callable[[], Iterable[T]], at_once: int = AT_ONCE) -> None:
        self._everything = everything
        self._at_once = at_once
        self._round: list[T] = []
        self._next = 0

    def some(self) -> list[T]:
        """Return the next batch of items to visit. A small collection is returned in a single batch."""
        if self._next >= len(self._round):
            self._round, self._next = list(self._everything()), 0
        first, self._next = self._next, self._next + self._at_once
        return self._round[first : self._next]
