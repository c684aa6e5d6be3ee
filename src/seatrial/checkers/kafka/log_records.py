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

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeAlias

from seatrial.checkers.linear.columns import NEVER, MalformedHistory
from seatrial.checkers.notation import whole
from seatrial.history import History, Json, Op, OpType

LOG_OPERATIONS: Final = frozenset({"append", "poll", "final-read", "assign", "delete-records", "log-start"})

Offset: TypeAlias = int
Value: TypeAlias = int | str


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


def partitions(ops: Iterable[Op]) -> tuple[dict[str, PartitionRecords], dict[str | None, str]]:
    """Return the records of each well-formed partition, and the error of each malformed one."""
    collector = _Collector()
    collector.collect(ops)
    return {key: it for key, it in collector.found.items() if key not in collector.malformed}, collector.malformed


class _Collector:
    def __init__(self) -> None:
        self.found: dict[str, PartitionRecords] = {}
        self.malformed: dict[str | None, str] = {}  # by key: the error of its first malformed operation
        self.positioned: set[tuple[int, str]] = set()  # (client, key) of consumers with a position

    def collect(self, ops: Iterable[Op]) -> None:
        pending: dict[int, Op] = {}
        for op, invoked in (ops if isinstance(ops, History) else History(ops)).answered():
            if invoked is not None:
                if pending.pop(invoked.index, None) is not None:
                    self._add(invoked, op)
            elif op.type is OpType.INVOKE and op.f in LOG_OPERATIONS:
                pending[op.index] = op
                if op.f == "assign":
                    self._forget_position(op)
        for invoked in pending.values():
            self._add(invoked, None)

    def _add(self, invoked: Op, completed: Op | None) -> None:
        try:
            self._enter(invoked, completed)
        except MalformedHistory as error:
            self.malformed.setdefault(invoked.key, str(error))

    def _enter(self, invoked: Op, completed: Op | None) -> None:
        if invoked.f == "assign":
            self._forget_position(invoked)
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

    def _forget_position(self, assign: Op) -> None:
        self.positioned = {
            (client, key) for client, key in self.positioned if client != assign.client or assign.key not in (None, key)
        }

    def _add_append(self, records: PartitionRecords, invoked: Op, completed: Op | None) -> None:
        value = invoked.value
        if not isinstance(value, int | str):
            raise MalformedHistory(
                f"{invoked.place}: an append needs a number or text as its value, not {whole(value)}"
            )
        if value in records.appends:
            raise MalformedHistory(
                f"{invoked.place}: {whole(value)} was sent to {records.key} before. Give each append its own value, "
                "so that duplicated records can be detected"
            )
        outcome = OpType.INFO if completed is None else completed.type
        offset = None
        if completed is not None and outcome is OpType.OK:
            offset = _acknowledged_offset(completed)
        end = NEVER if completed is None or outcome is OpType.INFO else completed.index
        records.appends[value] = Append(value, invoked.client, invoked.index, end, outcome, offset)

    def _add_read(self, records: PartitionRecords, invoked: Op, completed: Op | None) -> None:
        final = invoked.f == "final-read"
        node = invoked.node if completed is None or completed.node is None else completed.node
        if completed is None or completed.type is not OpType.OK:
            if final and node is not None:
                records.unread_nodes.setdefault(node, invoked.index)
            return
        complete = final and completed.error is None
        if complete and node is not None:
            records.unread_nodes.pop(node, None)
        elif final and node is not None:
            records.unread_nodes.setdefault(node, invoked.index)
        consumer = (invoked.client, records.key)
        continues = not final and consumer in self.positioned
        pairs = _pairs(completed)
        if final and records.reads and records.reads[-1].pairs == pairs:
            pairs = records.reads[-1].pairs  # the nodes usually return the same log, and one copy of it is enough
        if pairs and not final:
            self.positioned.add(consumer)
        records.reads.append(
            Read(invoked.client, node, invoked.index, completed.index, pairs, final, complete, continues)
        )


def _add_start(records: PartitionRecords, invoked: Op, completed: Op | None) -> None:
    if invoked.f == "delete-records":
        records.asked_start = max(records.asked_start, _offset(invoked))
    if completed is not None and completed.type is OpType.OK and _offset(completed) > records.log_start:
        records.log_start, records.log_start_op = _offset(completed), completed.index


def _offset(op: Op) -> Offset:
    if type(op.value) is not int:
        raise MalformedHistory(f"{op.place}: the value of {op.f} must be an offset, not {whole(op.value)}")
    return op.value


def _acknowledged_offset(completed: Op) -> Offset | None:
    answer = completed.value
    if not isinstance(answer, list | tuple) or len(answer) != 2 or not isinstance(answer[0], int | None):
        raise MalformedHistory(f"{completed.place}: an acknowledged append needs [offset, value], not {whole(answer)}")
    # Clients report -1 if the broker returned no offset (acks=0).
    return answer[0] if answer[0] is not None and answer[0] >= 0 else None


def _pairs(completed: Op) -> tuple[tuple[Offset, Value], ...]:
    answer: Json = completed.value if completed.value is not None else []
    try:
        pairs = tuple((offset, value) for offset, value in answer)
    except (TypeError, ValueError):
        pairs = None
    if pairs is None or not all(type(offset) is int and isinstance(value, int | str) for offset, value in pairs):
        raise MalformedHistory(f"{completed.place}: the response to a read must be a list of [offset, value]")
    return pairs
