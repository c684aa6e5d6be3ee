"""Track which replica each consumer was directed to, so that a leader can balance reads.

Only this node's own redirects are tracked. Each is forgotten when the consumer would ask again (after 5 minutes in
librdkafka, `metadata.max.age.ms` in the Java client). Readers beyond READERS_MAX are not counted.
"""

from __future__ import annotations

from collections import Counter
from typing import Final, TypeAlias

KEPT_US: Final = 300_000_000
READERS_MAX: Final = 100_000

Reader: TypeAlias = tuple[str, str, int]  # client, topic, partition


class Readers:
    """Counts the consumers that this node, as a partition leader, has directed to read from each node."""

    __slots__ = ("_counts", "_told")

    def __init__(self) -> None:
        self._told: dict[Reader, tuple[int, int]] = {}  # reader: (node, when), the oldest first
        self._counts: Counter[int] = Counter()

    def record_redirect(self, reader: Reader, node: int, now_us: int) -> None:
        """Record that `reader`, a (client, topic, partition) triple, was directed to fetch from `node`."""
        self._forget(reader)
        self._expire(now_us)
        if len(self._told) < READERS_MAX:
            self._told[reader] = (node, now_us)
            self._counts[node] += 1

    def count(self, node: int, *, besides: Reader) -> int:
        """Return the number of consumers that were directed to fetch from `node`.

        The consumer `besides` is excluded from the count.
        """
        own = self._told.get(besides)
        return self._counts[node] - (own is not None and own[0] == node)

    def _forget(self, reader: Reader) -> None:
        before = self._told.pop(reader, None)
        if before is not None:
            self._counts[before[0]] -= 1

    def _expire(self, now_us: int) -> None:
        while self._told:
            reader, (_, at_us) = next(iter(self._told.items()))
            if now_us - at_us < KEPT_US:
                return
            self._forget(reader)
