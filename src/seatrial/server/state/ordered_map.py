"""A sorted map with cheap copy-on-write snapshots.

Items are stored in leaves of a few hundred. `items` copies only the list of leaves, and a writer copies a shared leaf
before changing it. A snapshot can therefore be read slowly, even on another thread, while writes continue.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from typing import Final, Generic, TypeVar

V = TypeVar("V")
LEAF_ITEMS_MAX: Final = 512


class OrderedMap(Generic[V]):
    """A sorted map from bytes to immutable values."""

    __slots__ = ("_floors", "_is_shared", "_leaves", "_length")

    def __init__(self) -> None:
        self._floors = [b""]  # a lower bound for the keys of each leaf
        self._leaves: list[dict[bytes, V]] = [{}]  # each leaf is unsorted
        self._is_shared = [False]  # whether a snapshot may reference the leaf
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def get(self, key: bytes) -> V | None:
        return self._leaves[bisect_right(self._floors, key) - 1].get(key)

    def put(self, key: bytes, value: V) -> None:
        at = bisect_right(self._floors, key) - 1
        leaf = self._writable(at)
        before = len(leaf)
        leaf[key] = value
        self._length += len(leaf) - before
        if len(leaf) > LEAF_ITEMS_MAX:
            self._split(at)

    def remove(self, key: bytes) -> None:
        """Remove a key, which must exist."""
        at = bisect_right(self._floors, key) - 1
        del self._writable(at)[key]
        self._length -= 1
        if at > 0 and not self._leaves[at]:
            del self._floors[at], self._leaves[at], self._is_shared[at]

    def _writable(self, at: int) -> dict[bytes, V]:
        if self._is_shared[at]:
            self._leaves[at] = self._leaves[at].copy()
            self._is_shared[at] = False
        return self._leaves[at]

    def _split(self, at: int) -> None:
        leaf = self._leaves[at]
        upper = sorted(leaf)[len(leaf) // 2 :]
        self._floors.insert(at + 1, upper[0])
        self._leaves.insert(at + 1, {key: leaf.pop(key) for key in upper})
        self._is_shared.insert(at + 1, False)

    def items(self) -> Iterator[tuple[bytes, V]]:
        """Iterate over the current items in key order, unaffected by later writes."""
        leaves = self._leaves.copy()
        self._is_shared = [True] * len(leaves)
        return ((key, leaf[key]) for leaf in leaves for key in sorted(leaf))
