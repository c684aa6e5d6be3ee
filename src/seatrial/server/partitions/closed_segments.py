"""Compute where Kafka would have rolled a partition's segments, because only closed segments are compacted.

Partitions have no Kafka-style segments here, so the boundaries are derived from record sizes and timestamps.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from seatrial.server.kafka.topic_configs import CompactionRule

KEPT: Final = 1_000  # the limit on tracked segments; further ones are merged into the last one


class _Segment(NamedTuple):
    """A closed segment. Times are in ms."""

    end: int  # offset
    size: int
    first_time: int
    latest_time: int


class ClosedSegments:
    """The Kafka-style segments of a partition's uncompacted records. The newest records form the active segment."""

    def __init__(self) -> None:
        self._closed: list[_Segment] = []
        self._size = 0
        self._first_time = self._latest_time = 0

    def add(self, base_offset: int, size: int, time_ms: int, rule: CompactionRule) -> None:
        """Add the next batch, which may start a new segment."""
        is_late = time_ms - self._first_time > min(rule.segment_ms, rule.max_lag_ms)
        if self._size and (self._size + size > rule.segment_bytes or is_late):
            closed = _Segment(base_offset, self._size, self._first_time, self._latest_time)
            if len(self._closed) >= KEPT:
                last = self._closed.pop()
                closed = _Segment(
                    base_offset,
                    last.size + self._size,
                    min(last.first_time, self._first_time),
                    max(last.latest_time, self._latest_time),
                )
            self._closed.append(closed)
            self._size = 0
        if not self._size:
            self._first_time = self._latest_time = time_ms
        self._size += size
        self._latest_time = max(self._latest_time, time_ms)

    def forget_before(self, log_start_offset: int) -> None:
        """Drop the segments that lie entirely before `log_start_offset`."""
        while self._closed and self._closed[0].end <= log_start_offset:
            del self._closed[0]

    def due(self, rule: CompactionRule, now_ms: int, *, compacted_bytes: int) -> int | None:
        """Return the offset up to which the partition should be compacted now, or None if compaction is not due.

        Compaction is due if the uncompacted share of the partition or the age of its records exceeds the limit in
        `rule`. `compacted_bytes` is the size of the part that is already compacted.
        """
        size, end, earliest = 0, None, now_ms
        for segment in self._closed:
            if rule.min_lag_ms and segment.latest_time > now_ms - rule.min_lag_ms:
                break
            size += segment.size
            end = segment.end
            earliest = min(earliest, segment.first_time)
        if end is None:
            return None
        is_overdue = earliest < now_ms - rule.max_lag_ms
        return end if is_overdue or size > rule.dirty_ratio * (size + compacted_bytes) else None
