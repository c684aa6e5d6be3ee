"""Stores each partition's appends and reads as arrays of integers, so that long logs can be checked quickly.

If a partition has other data, such as values that are not integers, its `odd` flag is set. It is then checked from the
slower representation in `log_records`.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from seatrial.checkers.kafka.log_records import LOG_OPERATIONS
from seatrial.checkers.linear.columns import FAIL, INFO, NEVER, OK
from seatrial.history import History, Op, OpType

NOWHERE: Final = -1  # an unknown offset
APPEND_FIELDS: Final = ("value", "client", "start", "end", "status", "offset")
READ_FIELDS: Final = ("start", "end", "length", "previous", "complete")

_OK: Final = OpType.OK  # an enum lookup would dominate the cost per event
_INFO: Final = OpType.INFO
# The errors that a value raises if it is not an integer or a pair, or exceeds 64 bits.
_DOES_NOT_FIT: Final = (TypeError, ValueError, OverflowError)


def _integers() -> array[int]:
    return array("q")


@dataclass(slots=True)
class LogColumns:
    """The appends and reads of one partition, as flat arrays of integers.

    `appends` has one integer per name in APPEND_FIELDS for each append. `reads` does the same with READ_FIELDS.
    """

    appends: array[int] = field(default_factory=_integers)
    reads: array[int] = field(default_factory=_integers)
    # The records of all reads, flattened: offset, value, offset, value, …
    pairs: array[int] = field(default_factory=_integers)
    positions: dict[int, int] = field(default_factory=dict)  # by client: the last offset that it polled
    unread: set[int | None] = field(default_factory=set)  # nodes without a complete final read
    odd: bool = False

    @property
    def sent(self) -> int:
        return len(self.appends) // len(APPEND_FIELDS)

    @property
    def answered(self) -> int:
        """The number of successful reads."""
        return len(self.reads) // len(READ_FIELDS)

    @property
    def acknowledged(self) -> int:
        return self.appends[APPEND_FIELDS.index("status") :: len(APPEND_FIELDS)].count(OK)

    def add(self, invoked: Op, completed: Op | None) -> None:
        """Add an operation other than an append.

        Raises TypeError, ValueError or OverflowError if its data cannot be stored as 64-bit integers.
        """
        if invoked.f == "assign":
            self.positions.pop(invoked.client, None)
        elif invoked.f in ("poll", "final-read"):
            self._add_read(invoked, completed)
        else:
            self.odd = True

    def _add_read(self, invoked: Op, completed: Op | None) -> None:
        is_final = invoked.f == "final-read"
        answered = completed is not None and completed.type is _OK
        is_complete = is_final and answered and completed is not None and completed.error is None
        if is_final:
            node = invoked.node if completed is None or completed.node is None else completed.node
            if is_complete:
                self.unread.discard(node)
            elif node is not None:
                self.unread.add(node)
        if completed is None or not answered:
            return
        records = [] if completed.value is None else completed.value
        if type(records) is not list:
            raise TypeError
        previous = NOWHERE if is_final else self.positions.get(invoked.client, NOWHERE)
        self.reads.fromlist([invoked.index, completed.index, len(records), previous, is_complete])
        if records:
            numbers: list[int] = []
            for offset, value in records:
                numbers += offset, value
            self.pairs.fromlist(numbers)
            if not is_final:
                self.positions[invoked.client] = offset


class LogHistory(History):
    """A history whose logs were converted to columns while it was read."""

    __slots__ = ("logs",)

    logs: Mapping[str, LogColumns]


def logs_of(operations: Iterable[tuple[Op, Op | None]]) -> dict[str, LogColumns]:
    """Build the columns of each partition from operations in completion order."""
    found: dict[str, LogColumns] = {}
    for invoked, completed in operations:
        f = invoked.f
        log = found.get(invoked.key)  # type: ignore[arg-type]
        if log is None:
            if f not in LOG_OPERATIONS or f == "assign" or invoked.key is None:
                continue
            log = found[invoked.key] = LogColumns()
        try:
            # Appends are inlined and use `fromlist`, because a method call or `extend` would dominate the cost.
            if f != "append":
                if f in LOG_OPERATIONS:
                    log.add(invoked, completed)
            elif completed is None or completed.type is _INFO:
                log.appends.fromlist([invoked.value, invoked.client, invoked.index, NEVER, INFO, NOWHERE])
            elif completed.type is _OK:
                offset, _ = completed.value
                offset = NOWHERE if offset is None or offset < 0 else offset
                log.appends.fromlist([invoked.value, invoked.client, invoked.index, completed.index, OK, offset])
            else:
                log.appends.fromlist([invoked.value, invoked.client, invoked.index, completed.index, FAIL, NOWHERE])
        except _DOES_NOT_FIT:
            log.odd = True
    return found
