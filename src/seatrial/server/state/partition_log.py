"""The state machine for one partition, which maps committed entries to offsets and tracks the log start offset.

Record batches stay opaque in their entries. The machine keeps only the metadata needed to find them: the next offset, a
sparse offset index, the rejected entries, each idempotent producer's last batches, and the start of each term. Entries
without records consume no offsets. The log start offset is advanced by a replicated command (`encode_trim`), so it
changes at the same point on every replica. Transactional batches and markers have their own commands
(`partition_transactions`), as do compacted records, which replace their original entries (`compacted_log`).

Invariant: an offset depends only on the log prefix.

**A snapshot holds no records.** If it covered entries that are still needed, the replica that installs it would lose
them. A lagging replica is therefore sent the state just before the first retained entry (`base`), and then receives the
retained entries themselves.

That replica cannot repeat the sequence checks on the retained entries, because no node keeps the producer state from
before them. The snapshot therefore also carries the outcomes of all entries that its sender had applied (up to the
index `known_to`): which batches were rejected, what each producer has written, and which transactions are open or
aborted.
"""

from __future__ import annotations

import struct
from array import array
from bisect import bisect_right
from collections.abc import Iterator
from enum import IntEnum
from itertools import chain as iter_chain
from typing import Final, NamedTuple

from seatrial.server.raft.ids import Index, Term
from seatrial.server.raft.messages import COMMAND, CONFIGURATION, ENTRY_BYTES_MAX, Entry
from seatrial.server.state.commands import MalformedCommand
from seatrial.server.state.compacted_log import PIECE_HEAD_BYTES, PIECE_KIND, SWITCH_KIND, Compacted
from seatrial.server.state.digest import AppliedDigest, Fingerprinted
from seatrial.server.state.offset_index import NO_TIMESTAMP, POINT_BYTES, POINT_ENTRIES, LogPoint, OffsetIndex
from seatrial.server.state.partition_transactions import TransactionsHere
from seatrial.server.state.producers import ID_BITS, ID_MASK, SEQUENCE_MASK, AppendError, ProducerTable
from seatrial.server.state.snapshot_chunks import pack_column, unpack_column

__all__ = [
    "BATCH_BYTES_MAX",
    "POINT_BYTES",
    "POINT_ENTRIES",
    "AppendError",
    "AppendOutcome",
    "CommandKind",
    "LogBase",
    "LogPoint",
    "PartitionLog",
    "ProducerView",
    "TrimOutcome",
    "batch_view",
    "encode_append",
    "encode_end",
    "encode_trim",
    "holds_records",
]

# kind, format version, producer epoch, record count, producer id, base sequence, max timestamp
COMMAND_HEAD: Final = struct.Struct(">BBhiqiq")
NUMBER: Final = struct.Struct(">q")  # the transaction number, which follows the header of a transactional command
BATCH_BYTES_MAX: Final = ENTRY_BYTES_MAX - max(COMMAND_HEAD.size + NUMBER.size, PIECE_HEAD_BYTES)
TRIM: Final = struct.Struct(">BBq")  # kind, format version, offset
FORMAT_VERSION: Final = 1


class CommandKind(IntEnum):
    """The first byte of a command."""

    APPEND = 1
    TRIM = 2
    APPEND_IN_TRANSACTION = 3
    COMMIT = 4
    ABORT = 5
    COMPACTED = PIECE_KIND
    COMPACTED_SWITCH = SWITCH_KIND


_TRIMS: Final = bytes([CommandKind.TRIM])
_APPENDS: Final = bytes([CommandKind.APPEND])
_COMPACTS: Final = (bytes([CommandKind.COMPACTED]), bytes([CommandKind.COMPACTED_SWITCH]))
_WITHOUT_OFFSETS: Final = (_TRIMS, *_COMPACTS)
_RECORDS: Final = (_APPENDS, bytes([CommandKind.APPEND_IN_TRANSACTION]), bytes([CommandKind.COMPACTED]))
_BATCH_AT: Final = (0, COMMAND_HEAD.size, 0, *(3 * (COMMAND_HEAD.size + NUMBER.size,)))  # by the command's kind


def holds_records(command: bytes) -> bool:
    """Return whether a command carries records, and so may be rejected when the disk is nearly full.

    The other commands must always be accepted, because they free disk space or end transactions that block readers.
    """
    return command[:1] in _RECORDS


class AppendOutcome(NamedTuple):
    """The result of an append. `base_offset` is the offset of its first record, or -1 if it was rejected."""

    base_offset: int
    error: AppendError
    duplicate: bool


class TrimOutcome(NamedTuple):
    """The log start offset after a trim."""

    log_start_offset: int


class ProducerView(NamedTuple):
    """A summary of a producer. `transaction_began_at` is the first offset of its open transaction, or -1."""

    producer_id: int
    epoch: int
    last_sequence: int
    transaction_began_at: int


class LogBase(NamedTuple):
    """The index, term and configuration of the log just before its first retained entry.

    `configuration` is the data of the last configuration entry up to that point, or None if there was none.
    """

    entry_index: Index
    term: Term
    configuration: bytes | None


def encode_append(
    batch: bytes | bytearray | memoryview,
    *,
    record_count: int,
    producer_id: int = -1,
    producer_epoch: int = -1,
    base_sequence: int = -1,
    max_timestamp: int = NO_TIMESTAMP,
    transaction: int = 0,
) -> bytes:
    """Encode the command that appends one record batch, copying the batch once.

    `producer_id` is -1 for a non-idempotent producer. `max_timestamp` is Unix time in milliseconds. `transaction` is
    the number that the coordinator gave the producer's transaction, or 0 if the batch is not transactional.
    """
    kind = CommandKind.APPEND_IN_TRANSACTION if transaction else CommandKind.APPEND
    head = COMMAND_HEAD.pack(
        kind, FORMAT_VERSION, producer_epoch, record_count, producer_id, base_sequence, max_timestamp
    )
    return b"".join((head, NUMBER.pack(transaction), batch) if transaction else (head, batch))


def encode_end(
    marker: bytes, *, producer_id: int, producer_epoch: int, transaction: int, commits: bool, timestamp: int
) -> bytes:
    """Encode the command that commits or aborts a producer's transaction in this partition.

    The command also fences the producer's older epochs. `marker` is the control batch that consumers see, and
    `transaction` is the number that the coordinator gave the transaction.
    """
    kind = CommandKind.COMMIT if commits else CommandKind.ABORT
    head = COMMAND_HEAD.pack(kind, FORMAT_VERSION, producer_epoch, 1, producer_id, -1, timestamp)
    return b"".join((head, NUMBER.pack(transaction), marker))


def encode_trim(offset: int) -> bytes:
    """Encode the command that advances the log start offset to `offset`, or at most to the end of the log."""
    return TRIM.pack(CommandKind.TRIM, FORMAT_VERSION, offset)


def batch_view(entry: Entry) -> memoryview:
    """Return a zero-copy view of the record batch in an entry that consumes offsets."""
    return memoryview(entry.data)[_BATCH_AT[entry.data[0]] :]


class PartitionLog(Fingerprinted):
    """The `StateMachine` for one partition.

    Offsets are 0-based, and `high_watermark` is the offset after the last applied record.
    """

    __slots__ = (
        "_compacted",
        "_configurations",
        "_epoch_indexes",
        "_epoch_starts",
        "_epochs",
        "_known_to",
        "_log_start_offset",
        "_next_offset",
        "_points",
        "_producers",
        "_refused",
        "_transactions",
        "_trimmed_at",
    )

    # version, index, digest chain, next offset, log start offset, `known_to`, and the counts of rejected entries, terms
    # and configurations
    _SNAPSHOT = struct.Struct(">Bq8sqqqIII")
    _CONFIGURATION = struct.Struct(">qI")  # index, bytes
    _SNAPSHOT_VERSION = 2
    _SNAPSHOT_COMPACTED = 3  # used for a log with compacted records, which older releases cannot read

    def __init__(self) -> None:
        super().__init__()
        self._next_offset = 0
        self._log_start_offset = 0
        self._trimmed_at = Index(0)
        self._points = OffsetIndex()
        self._refused: set[int] = set()  # indexes of rejected batches, including unapplied ones up to `_known_to`
        # A snapshot supplied the outcomes of the entries up to this index; 0 if there are none to apply.
        self._known_to = 0
        self._epochs = array("q")
        self._epoch_starts = array("q")  # offsets
        self._epoch_indexes = array("q")
        self._configurations: list[tuple[int, bytes]] = []
        self._producers = ProducerTable()
        self._transactions = TransactionsHere()
        self._compacted = Compacted()

    @property
    def producers(self) -> ProducerTable:
        """The producer table. Callers must not modify it."""
        return self._producers

    @property
    def transactions(self) -> TransactionsHere:
        """The transaction state. Callers must not modify it."""
        return self._transactions

    @property
    def compacted(self) -> Compacted:
        """The compaction state. Callers must not modify it."""
        return self._compacted

    @property
    def high_watermark(self) -> int:
        return self._next_offset

    @property
    def last_stable_offset(self) -> int:
        """The offset before which no record belongs to an open transaction."""
        end = self._next_offset
        return min(max(self._transactions.stable_before(end), self._log_start_offset), end)

    @property
    def log_start_offset(self) -> int:
        """The first offset that is kept."""
        return self._log_start_offset

    @property
    def uncompacted_from(self) -> int:
        """The first offset that has been neither deleted nor rewritten by log compaction."""
        return max(self._log_start_offset, self._compacted.end)

    @property
    def kept_bytes(self) -> int:
        """The size of the entries that hold retained records."""
        return self._points.kept_bytes + (self._compacted.size if self._compacted else 0)

    @property
    def deleted_bytes(self) -> int:
        """The size of the entries whose records were deleted or compacted."""
        return self._points.dropped_bytes

    @property
    def last_epoch(self) -> Term:
        """Term of the last applied entry; 0 before the first."""
        return Term(self._epochs[-1]) if self._epochs else Term(0)

    def apply(self, entry: Entry) -> AppendOutcome | TrimOutcome | None:
        """Apply the next committed entry. Return None if it is not an append, a marker or a trim.

        Raises MalformedCommand if the data is not in any known format.
        """
        chain = self._digest.chain
        self._digest.absorb(entry)
        if not self._epochs or entry.term > self._epochs[-1]:
            self._epochs.append(entry.term)
            self._epoch_starts.append(self._next_offset)
            self._epoch_indexes.append(entry.index)
        if entry.kind == CONFIGURATION:
            self._configurations.append((entry.index, entry.data))
        if entry.kind != COMMAND:
            return None
        data = entry.data
        if not data.startswith(_APPENDS):
            if data.startswith(_COMPACTS):
                self._compact(entry)
                return None
            return self._trim(data) if data.startswith(_TRIMS) else self._apply_in_transaction(entry, chain)
        epoch, count, producer_id, sequence, timestamp = self._unpack(data)
        if self._known_to >= entry.index:
            if entry.index in self._refused:
                return AppendOutcome(-1, AppendError.NONE, True)
        elif producer_id >= 0:
            error, duplicate_of = self._producers.check(producer_id, epoch, sequence, count)
            if error or duplicate_of >= 0:
                self._refused.add(entry.index)
                return AppendOutcome(duplicate_of, error, duplicate_of >= 0)
            self._producers.remember(
                producer_id, epoch, sequence, count, self._next_offset, kept=self._transactions.producers
            )
        base_offset = self._next_offset
        self._next_offset = base_offset + count
        self._points.note(entry.index, base_offset, timestamp, len(data), chain)
        return AppendOutcome(base_offset, AppendError.NONE, False)

    def _apply_in_transaction(self, entry: Entry, chain: bytes) -> AppendOutcome:
        """Apply a transactional batch or a transaction marker. `chain` is the running hash of all earlier entries."""
        data = entry.data
        epoch, count, producer_id, sequence, timestamp = self._unpack(data)
        (number,) = NUMBER.unpack_from(data, COMMAND_HEAD.size)
        offset = self._next_offset
        if self._known_to >= entry.index:
            refused = AppendOutcome(-1, AppendError.NONE, True) if entry.index in self._refused else None
        elif data[0] == CommandKind.APPEND_IN_TRANSACTION:
            refused = self._take(producer_id, epoch, number, sequence, count)
        elif self._transactions.has_ended(producer_id, number):
            refused = AppendOutcome(-1, AppendError.NONE, True)
        else:
            refused = None
            commits = data[0] == CommandKind.COMMIT
            self._transactions.end(producer_id, epoch, number, commits=commits, offset=offset)
        if refused is not None:
            self._refused.add(entry.index)
            return refused
        self._next_offset = offset + count
        self._points.note(entry.index, offset, timestamp, len(data), chain)
        return AppendOutcome(offset, AppendError.NONE, False)

    def _take(self, producer_id: int, epoch: int, number: int, sequence: int, count: int) -> AppendOutcome | None:
        """Validate a transactional batch, and record it in the producer and transaction state if it is accepted.

        Return None if it is accepted. For a rejected or duplicate batch, return the outcome to report to the producer.
        """
        error, duplicate_of = self._transactions.check(producer_id & ID_MASK, epoch, number), -1
        if not error:
            error, duplicate_of = self._producers.check(producer_id, epoch, sequence, count)
        if error or duplicate_of >= 0:
            return AppendOutcome(duplicate_of, error, duplicate_of >= 0)
        kept = self._transactions.producers
        self._producers.remember(producer_id, epoch, sequence, count, self._next_offset, kept=kept)
        self._transactions.appended(producer_id & ID_MASK, epoch, number, self._next_offset)
        return None

    @staticmethod
    def _unpack(data: bytes) -> tuple[int, int, int, int, int]:
        batch_at = _BATCH_AT[data[0]] if data and data[0] < len(_BATCH_AT) else 0
        if not batch_at or len(data) < batch_at or data[1] != FORMAT_VERSION:
            raise MalformedCommand(
                f"the entry is not a partition log command: it has {len(data)} bytes and begins with hex "
                f"{data[:2].hex()!r}"
            )
        _, _, epoch, count, producer_id, sequence, timestamp = COMMAND_HEAD.unpack_from(data)
        return epoch, count, producer_id, sequence, timestamp

    # ---- where the log starts --------------------------------------------------------------------------------------

    def _trim(self, data: bytes) -> TrimOutcome:
        if len(data) != TRIM.size or data[1] != FORMAT_VERSION:
            raise MalformedCommand(
                f"the entry is not a trim command: it has {len(data)} bytes and begins with hex {data[:2].hex()!r}"
            )
        _, _, offset = TRIM.unpack(data)
        start = min(offset, self._next_offset)
        if start > self._log_start_offset:
            self._log_start_offset = start
            self._trimmed_at = self.applied_index
            self._forget()
        return TrimOutcome(self._log_start_offset)

    def _compact(self, entry: Entry) -> None:
        """Apply a compaction command, which either stores compacted records or switches the partition over to them."""
        known = self._compacted
        if self._known_to < entry.index and known.apply(entry, self._next_offset, self._log_start_offset):
            self._trimmed_at = self.applied_index
            self._forget()

    def _forget(self) -> None:
        """Drop the metadata of entries that are no longer needed."""
        points, start = self._points, self.uncompacted_from
        points.drop(len(points) if start == self._next_offset else points.position_of(start))
        self._compacted.forget_before(self._log_start_offset)
        base = self.base()
        self._refused = {index for index in self._refused if index > base.entry_index}
        self._transactions.forget_before(start)
        older = [at for at, (index, _) in enumerate(self._configurations) if index <= base.entry_index]
        del self._configurations[: max(len(older) - 1, 0)]

    @property
    def trimmed_at(self) -> Index:
        """The Raft index of the latest record deletion or compaction, or 0 if there was none since the last restore."""
        return self._trimmed_at

    def producers_shown(self) -> list[ProducerView]:
        """Return a summary of each producer, sorted by id."""
        opened = dict(self._transactions.open())
        shown: dict[int, ProducerView] = {}
        for known_as, epoch, last_sequence in self._producers.last_written():
            producer_id = known_as & ID_MASK
            began_at = opened[producer_id].first_offset if producer_id in opened else -1
            sequence = (last_sequence + (known_as >> ID_BITS)) & SEQUENCE_MASK
            if producer_id not in shown or shown[producer_id].epoch <= epoch:
                shown[producer_id] = ProducerView(producer_id, epoch, sequence, began_at)
        return [shown[producer_id] for producer_id in sorted(shown)]

    def base(self) -> LogBase:
        """Return the log position just before the first entry that is still needed.

        All entries up to and including that position may be deleted from disk.
        """
        first = self._points.at(0)
        index = self.applied_index if first is None else Index(first.entry_index - 1)
        term = bisect_right(self._epoch_indexes, index)
        members = [data for at, data in self._configurations if at <= index]
        return LogBase(index, Term(self._epochs[term - 1] if term else 0), members[-1] if members else None)

    def due(self, *, before_ms: int | None, bytes_max: int | None) -> int:
        """Return the offset to which retention should advance the log start offset.

        Records expire if they are older than the timestamp `before_ms`, or in excess of the size limit `bytes_max`. A
        limit of None is not applied. The result is rounded down to a point in the sparse index, so slightly more may be
        retained than the limits require.
        """
        points, drop, compacted = self._points, 0, self._compacted
        start = self._log_start_offset
        if len(compacted):
            left = None if bytes_max is None else max(bytes_max - points.kept_bytes, 0)
            start = max(compacted.due(before_ms=before_ms, bytes_max=left), start)
            if start < compacted.end:
                return start
        if before_ms is not None:
            drop = points.expired(before_ms)
        if bytes_max is not None:
            drop = max(drop, points.beyond(bytes_max))
        kept = points.at(drop)
        return start if drop == 0 and kept is not None else max(kept.base_offset if kept else self._next_offset, start)

    # ---- finding records -------------------------------------------------------------------------------------------

    def records_of(self, entry: Entry) -> int:
        """Return the number of offsets that an entry consumes. The entry must be applied and still retained.

        No-ops, duplicates, rejected batches and record deletions consume none. Neither do compacted records, which keep
        their original offsets.
        """
        assert entry.index <= self._digest.index, f"entry {entry.index} is not applied yet"
        if entry.kind != COMMAND or entry.index in self._refused:
            return 0
        if entry.data.startswith(_WITHOUT_OFFSETS):
            return 0
        count: int = COMMAND_HEAD.unpack_from(entry.data)[3]
        return count

    def locate(self, offset: int) -> LogPoint:
        """Return the entry from which a reader should scan forward to find `offset`, with that entry's first offset.

        An offset before the log start maps to the first retained entry. If the log is empty, the result is the position
        of the next entry to be applied.
        """
        return self._point(self._points.position_of(offset))

    def locate_time(self, timestamp: int) -> LogPoint | None:
        """Return the entry from which a reader should scan forward to find the first record at or after `timestamp`.

        `timestamp` is in ms. Return None if all records are older.
        """
        position = self._points.position_of_time(timestamp, 0)
        return None if position is None else self._point(position)

    def locate_max_timestamp(self, *, first: int = 0) -> tuple[LogPoint, int] | None:
        """Return the entry from which to scan for the greatest record timestamp, together with that timestamp in ms.

        The record is within `POINT_ENTRIES` entries of the returned one. Return None if there are no records to search.

        `first` is the number of sparse index points to skip. This is useful because the first point may cover records
        that have already been deleted.
        """
        found = self._points.latest(first)
        return None if found is None else (self._point(found[0]), found[1])

    def _point(self, position: int) -> LogPoint:
        return self._points.at(position) or LogPoint(Index(self._digest.index + 1), self._next_offset)

    def end_offset_for_epoch(self, epoch: int) -> tuple[int, int]:
        """Return (epoch, end offset) of the last term at or below `epoch` (KIP-101, KIP-320).

        The newest applied term ends at the high watermark, and a newer epoch returns (-1, -1). An epoch before the
        first term returns (`epoch`, start of the first term), like Kafka's LeaderEpochFileCache.
        """
        if not self._epochs or epoch > self._epochs[-1] or epoch < 0:
            return -1, -1
        if epoch == self._epochs[-1]:
            return epoch, self._next_offset
        after = bisect_right(self._epochs, epoch)
        found = self._epochs[after - 1] if after > 0 else epoch
        return found, self._epoch_starts[after]

    def epoch_at(self, offset: int) -> int:
        """Return the leader epoch (Raft term) of the record at `offset`, or -1 if the offset precedes all known terms.

        An offset that has not been written yet belongs to the latest term.
        """
        found = bisect_right(self._epoch_starts, offset)
        return self._epochs[found - 1] if found > 0 else -1

    # ---- snapshots -------------------------------------------------------------------------------------------------

    def snapshot_parts(self) -> Iterator[bytes]:
        """Serialize the whole state, which contains no records."""
        return self._packed(self._digest.index, self._digest.chain, self._next_offset, at_base=False)

    def snapshot_at_base(self) -> bytes:
        """Serialize the state as it was just before the first retained entry, to be sent to a lagging replica.

        The snapshot also records the outcomes of the later entries, such as which batches were rejected. The replica
        receives those entries afterwards, and could not validate them itself.
        """
        first = self._points.at(0)
        if first is None:
            return self.snapshot()
        index, offset = first.entry_index - 1, first.base_offset
        return b"".join(self._packed(index, self._points.first_chain, offset, at_base=True))

    def _packed(self, index: int, chain: bytes, next_offset: int, *, at_base: bool) -> Iterator[bytes]:
        known_to = max(self._known_to, self._digest.index)
        refused = array("q", sorted(self._refused))
        terms = bisect_right(self._epoch_indexes, index)
        configurations = [known for known in self._configurations if known[0] <= index]
        head = self._SNAPSHOT.pack(
            self._SNAPSHOT_COMPACTED if self._compacted else self._SNAPSHOT_VERSION,
            index,
            chain,
            next_offset,
            self._log_start_offset,
            known_to if known_to > index else 0,
            len(refused),
            terms,
            len(configurations),
        )
        columns = (refused, self._epochs[:terms], self._epoch_starts[:terms], self._epoch_indexes[:terms])
        members = b"".join(self._CONFIGURATION.pack(at, len(data)) + data for at, data in configurations)
        points = self._points.pack(with_points=not at_base)
        compacted = self._compacted.pack() if self._compacted else b""
        first = (head, members, points, *map(pack_column, columns), compacted)
        return iter_chain(first, self._producers.parts(), self._transactions.parts())

    def restore(self, data: bytes) -> None:
        """Replace the state with a snapshot. Raises MalformedCommand for an unknown version."""
        if len(data) < self._SNAPSHOT.size or data[0] not in (self._SNAPSHOT_VERSION, self._SNAPSHOT_COMPACTED):
            raise MalformedCommand(
                f"the data ({len(data)} bytes) is not a partition log's snapshot in an expected format (version "
                f"{self._SNAPSHOT_VERSION} or {self._SNAPSHOT_COMPACTED})"
            )
        _, index, chain, next_offset, start, known_to, refused, terms, members = self._SNAPSHOT.unpack_from(data)
        position = self._SNAPSHOT.size
        self._digest = AppliedDigest(index, chain)
        self._next_offset, self._log_start_offset, self._known_to = next_offset, start, known_to
        self._trimmed_at = Index(0)
        self._configurations = []
        for _ in range(members):
            at, size = self._CONFIGURATION.unpack_from(data, position)
            position += self._CONFIGURATION.size
            self._configurations.append((at, data[position : position + size]))
            position += size
        self._points = OffsetIndex()
        position = self._points.unpack(data, position)
        columns: list[array[int]] = []
        for length in (refused, terms, terms, terms):
            columns.append(unpack_column("q", data[position : position + 8 * length]))
            position += 8 * length
        self._refused, self._epochs, self._epoch_starts, self._epoch_indexes = set(columns[0]), *columns[1:]
        self._compacted = Compacted()
        if data[0] == self._SNAPSHOT_COMPACTED:
            position = self._compacted.unpack(data, position)
        producers, transactions = ProducerTable(), TransactionsHere()
        transactions.unpack(data, producers.unpack(data, position))
        self._producers, self._transactions = producers, transactions
