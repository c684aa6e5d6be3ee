"""Groups a history's log operations by partition. Keys have the form "topic/partition".

    append           a unique value v; ok: [offset, v], with a null offset if the client received none
    poll             ok: the [offset, v] pairs that the consumer received
    final-read       ok: all pairs on the node; an `error` means that the read is incomplete
    assign           the consumer's position was reset for its key, or for all keys if there is none
    delete-records   the offset to delete up to; ok: the new log start offset
    log-start        ok: the log start offset

Times are positions in the history, so each record identifies its operations.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeAlias

from seatrial.checkers.linear.columns import NEVER, MalformedHistory
from seatrial.checkers.notation import whole
from seatrial.checkers.schemas import APPENDED, OFFSET, RECORDS, Shape
from seatrial.history import History, Op, OpType

LOG_OPERATIONS: Final = frozenset({"append", "poll", "final-read", "assign", "delete-records", "log-start"})

Offset: TypeAlias = int
Value: TypeAlias = int | str
_VALUE: Final = Shape(Value | bool, "a number or text")
_PAIRS: Final = RECORDS._replace(kind=tuple[tuple[Offset, Value | bool], ...] | None)


class Append(NamedTuple):
    """One sent record. `offset` is set if the acknowledgement had one."""

    value: Value
    client: int
    start: int  # x completed before y began exactly when x.end < y.start
    end: int  # NEVER if the outcome is unknown
    outcome: OpType
    offset: Offset | None


class Read(NamedTuple):
    """The response to a poll or final read."""

    client: int
    node: int | None
    start: int
    end: int
    pairs: tuple[tuple[Offset, Value], ...]
    final: bool
    complete: bool  # for a final read: it returned everything on the node
    continues: bool  # for a poll: the consumer's position was not reset since its last poll


@dataclass(slots=True)
class PartitionRecords:
    """All operations on one partition. Reads are in completion order."""

    key: str
    appends: dict[Value, Append] = field(default_factory=dict)
    reads: list[Read] = field(default_factory=list)
    unread_nodes: dict[int, int] = field(default_factory=dict)  # node -> its incomplete final read
    log_start: Offset = 0  # the highest reported log start; earlier records may be deleted
    log_start_op: int | None = None  # the operation that reported it
    asked_start: Offset = 0  # the highest offset up to which deletion was requested


def partitions(history: History) -> tuple[dict[str, PartitionRecords], dict[str | None, str]]:
    """Return the records of each well-formed partition, and the error of each malformed one."""
    collector, malformed, pending = _Collector(), dict[str | None, str](), dict[int, Op]()

    def add(invoked: Op, completed: Op | None) -> None:
        try:
            collector.enter(invoked, completed)
        except MalformedHistory as error:
            malformed.setdefault(invoked.key, str(error))

    for op, invoked in history.answered():
        if invoked is not None:
            if pending.pop(invoked.index, None) is not None:
                add(invoked, op)
        elif op.type is OpType.INVOKE and op.f in LOG_OPERATIONS:
            pending[op.index] = op
            if op.f == "assign":  # the position is reset at the invocation, and again at the completion
                add(op, None)
    for invoked in pending.values():
        add(invoked, None)
    return {key: records for key, records in collector.found.items() if key not in malformed}, malformed


class _Collector:
    def __init__(self) -> None:
        self.found: dict[str, PartitionRecords] = {}
        self.positioned: set[tuple[int, str]] = set()  # (client, key) of consumers with a position

    def enter(self, invoked: Op, completed: Op | None) -> None:
        if invoked.f == "assign":
            self.positioned -= {(invoked.client, key) for key in (self.found if invoked.key is None else [invoked.key])}
            return
        if invoked.key is None:
            raise MalformedHistory(f'{invoked.place}: {invoked.f} needs a key, "topic/partition"')
        records = self.found.setdefault(invoked.key, PartitionRecords(invoked.key))
        if invoked.f == "append":
            self._add_append(records, invoked, completed)
        elif invoked.f in ("delete-records", "log-start"):
            _add_start(records, invoked, completed)
        else:
            self._add_read(records, invoked, completed)

    def _add_append(self, records: PartitionRecords, invoked: Op, completed: Op | None) -> None:
        value = _VALUE.parse(invoked)
        if value in records.appends:
            raise MalformedHistory(
                f"{invoked.place}: {whole(value)} was sent to {records.key} before. Give each append its own value, "
                "so that duplicated records can be detected"
            )
        outcome = OpType.INFO if completed is None else completed.type
        offset = APPENDED.parse(completed)[0] if completed and outcome is OpType.OK else None
        if offset is not None and offset < 0:  # Clients report -1 if the broker returned no offset (acks=0).
            offset = None
        end = NEVER if completed is None or outcome is OpType.INFO else completed.index
        records.appends[value] = Append(value, invoked.client, invoked.index, end, outcome, offset)

    def _add_read(self, records: PartitionRecords, invoked: Op, completed: Op | None) -> None:
        final = invoked.f == "final-read"
        node = invoked.node if completed is None or completed.node is None else completed.node
        complete = final and completed is not None and completed.type is OpType.OK and completed.error is None
        if complete and node is not None:
            records.unread_nodes.pop(node, None)
        elif final and node is not None:
            records.unread_nodes.setdefault(node, invoked.index)
        if completed is None or completed.type is not OpType.OK:
            return
        consumer = (invoked.client, records.key)
        continues = not final and consumer in self.positioned
        pairs = _PAIRS.parse(completed) or ()
        if final and records.reads and records.reads[-1].pairs == pairs:
            pairs = records.reads[-1].pairs  # the nodes usually return the same log, and one copy of it is enough
        if pairs and not final:
            self.positioned.add(consumer)
        records.reads.append(
            Read(invoked.client, node, invoked.index, completed.index, pairs, final, complete, continues)
        )


def _add_start(records: PartitionRecords, invoked: Op, completed: Op | None) -> None:
    if invoked.f == "delete-records":
        records.asked_start = max(records.asked_start, OFFSET.parse(invoked))
    if completed is not None and completed.type is OpType.OK and OFFSET.parse(completed) > records.log_start:
        records.log_start, records.log_start_op = OFFSET.parse(completed), completed.index
