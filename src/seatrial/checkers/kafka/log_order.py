"""The version order of one partition, inferred from acknowledgements and reads.

It records contradictions, such as two values at one offset or two offsets for one value, for the checker to report.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Self

from seatrial.checkers.kafka.log_records import Append, Offset, PartitionRecords, Value
from seatrial.history import OpType


@dataclass(slots=True)
class VersionOrder:
    """The mapping between a partition's values and offsets.

    It also records the operation that first reported each pair.
    """

    by_offset: dict[Offset, dict[Value, int]] = field(default_factory=dict)
    by_value: dict[Value, dict[Offset, int]] = field(default_factory=dict)
    rank: dict[Offset, int] = field(default_factory=dict)  # each offset's index among the known offsets

    @classmethod
    def of(cls, records: PartitionRecords) -> Self:
        """Build the order from the appends that were acknowledged with an offset and from all reads."""
        order = cls()
        for append in records.appends.values():
            if append.outcome is OpType.OK and append.offset is not None:
                order._enter(append.offset, append.value, append.end)
        for read in records.reads:
            for offset, value in read.pairs:
                order._enter(offset, value, read.end)
        order.rank = {offset: index for index, offset in enumerate(sorted(order.by_offset))}
        return order

    def _enter(self, offset: Offset, value: Value, op: int) -> None:
        self.by_offset.setdefault(offset, {}).setdefault(value, op)
        self.by_value.setdefault(value, {}).setdefault(offset, op)

    def delta(self, before: Offset | None, after: Offset | None) -> int:
        """Return the distance between two known offsets in records, where 1 means adjacent."""
        assert before is not None and after is not None, "an unknown offset has no place in the order"
        return self.rank[after] - self.rank[before]

    def first_index(self, value: Value) -> int | None:
        """Return the value's position among the partition's known offsets, or None if its offset is unknown.

        If the value was seen at several offsets, the lowest one is used.
        """
        offsets = self.by_value.get(value)
        return None if not offsets else self.rank[min(offsets)]

    def last_index(self, value: Value) -> int | None:
        """Return the value's position among the partition's known offsets, or None if its offset is unknown.

        If the value was seen at several offsets, the highest one is used.
        """
        offsets = self.by_value.get(value)
        return None if not offsets else self.rank[max(offsets)]

    def in_offset_order(self, records: PartitionRecords) -> list[Append]:
        """Return the appends whose offset is known, in offset order. Failed appends are omitted.

        If a value was seen at several offsets, the lowest one is used.
        """
        placed = [(min(offsets), value) for value, offsets in self.by_value.items() if value in records.appends]
        appends = (records.appends[value] for _, value in sorted(placed, key=lambda pair: pair[0]))
        return [append for append in appends if append.outcome is not OpType.FAIL]
