"""One compaction of one partition.

The surviving records are appended to the Raft log again, in a series of entries called pieces (see
`state.compacted_log`). A final entry switches the partition from the original records to the pieces. Each piece is
written only after the previous one is committed, so that a client's append waits behind at most one piece.

Invariant: a compaction belongs to a single Raft term, so the pieces of two leaders are never mixed. Nothing changes
until the final entry is committed, so a compaction may be interrupted at any point.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, NamedTuple

from seatrial.marks import reached
from seatrial.server.kafka.compaction import Compaction, Kept
from seatrial.server.kafka.protocol.records import HEAD
from seatrial.server.partitions.log_iterator import LogMoved, LogWalk, PlacedEntry
from seatrial.server.partitions.partition import HostedPartition
from seatrial.server.raft.ids import Index, Term
from seatrial.server.state.compacted_log import NEVER, encode_piece, encode_switch, kept_batches
from seatrial.server.state.partition_log import batch_view

STEP_BYTES: Final = 256 << 10  # read and examined per step
PIECE_BYTES: Final = 256 << 10
PAUSE_S_MAX: Final = 0.1
KEYS_MAX: Final = 500_000  # a run ends early after this many keys (about 100 MB)


class Interrupted(Exception):
    """The run was interrupted, because leadership or the term changed or another run started."""


class Done(NamedTuple):
    """The statistics of a completed compaction. `end` is the first offset that it did not cover."""

    end: int
    records: int
    records_kept: int
    bytes_kept: int


class _Batch(NamedTuple):
    """A stored batch that is about to be filtered by compaction.

    `tombstones_until` is the time after which its tombstones may be removed, or NEVER if that is not set.
    """

    base_offset: int
    leader_epoch: int
    batch: memoryview
    tombstones_until: int


class CompactionRun:
    """One compaction of the partition `hosted`, up to the offset `end`, by the leader of `term`.

    `work` is an async function that runs a callable on a worker thread and returns its result.
    """

    def __init__(
        self,
        hosted: HostedPartition,
        *,
        term: Term,
        end: int,
        now_ms: int,
        tombstones_ms: int,
        work: Callable[[Callable[[], Any]], Awaitable[Any]],
    ) -> None:
        self._hosted = hosted
        self._term = term
        self._end = end
        self._work = work
        machine = hosted.machine
        aborted = machine.transactions.aborted(machine.log_start_offset, end)
        self._compaction = Compaction(aborted, now_ms=now_ms, tombstones_ms=tombstones_ms)
        self._kept: list[tuple[int, Kept]] = []  # (base offset, batch) pairs not yet written
        self._kept_bytes = self._written_bytes = 0
        self._pieces = 0

    async def carry_out(self) -> Done:
        """Run the compaction. Raises Interrupted, LogMoved, BackendError or StorageError if it cannot finish."""
        machine, compaction = self._hosted.machine, self._compaction
        before = [piece.entry_index for piece in machine.compacted.pieces()]
        first_new = machine.uncompacted_from
        await self._note_keys(first_new)
        for index in before:
            await self._keep(self._compacted(index))
        walk = self._walk(first_new)
        while placed := walk.take(STEP_BYTES, self._end):
            await self._keep(list(map(_as_stored, placed)))
        await self._write_piece()
        await self._put(encode_switch(run=self._term, pieces=self._pieces, end=self._end))
        if machine.compacted.end < self._end:
            raise Interrupted(
                "the partition did not switch to the compacted records, although the entry for the switch was applied"
            )
        reached("a partition was compacted")
        return Done(self._end, compaction.records_seen, compaction.records_kept, self._written_bytes)

    async def _note_keys(self, first: int) -> None:
        """Index the keys of the uncompacted records, starting at the offset `first`.

        If there are more than KEYS_MAX keys, stop early and limit this compaction to the records indexed so far.
        """
        walk, compaction = self._walk(first), self._compaction
        while placed := walk.take(STEP_BYTES, self._end):
            await self._work(partial(compaction.note_all, [(at, batch_view(entry)) for entry, at in placed]))
            self._check()
            if compaction.keys > KEYS_MAX:
                reached("a compaction ended early, because it had met as many keys as it may note")
                self._end = min(walk.offset, self._end)

    def _walk(self, first: int) -> LogWalk:
        return LogWalk(self._hosted.machine, self._hosted.replica.storage, first)

    def _compacted(self, index: Index) -> list[_Batch]:
        """Read the batches that an earlier compaction wrote to the log entry at `index`."""
        storage = self._hosted.replica.storage
        if index < storage.first_index:
            raise LogMoved(f"entry {index} has been deleted")
        (entry,) = storage.entries(index, index, 0)
        found = []
        for until, batch in kept_batches(entry):
            base_offset, _, epoch = HEAD.unpack_from(batch)
            found.append(_Batch(base_offset, epoch, batch, until))
        return found

    async def _keep(self, batches: list[_Batch]) -> None:
        """Remove the superseded records from `batches`, and buffer the rest.

        The buffer is written to the log as one entry whenever it would exceed PIECE_BYTES.
        """
        compaction = self._compaction
        found = await self._work(lambda: [(one.base_offset, compaction.kept(*one)) for one in batches])
        self._check()
        for base_offset, kept in found:
            if kept is None:
                continue
            size = sum(map(len, kept.buffers))
            if self._kept_bytes + size > PIECE_BYTES:
                await self._write_piece()  # flush first, because one batch may be as large as an entry can be
            self._kept.append((base_offset, kept))
            self._kept_bytes += size

    async def _write_piece(self) -> None:
        if not self._kept:
            return
        command = encode_piece(
            [(kept.tombstones_until, kept.buffers) for _, kept in self._kept],
            run=self._term,
            number=self._pieces,
            base_offset=self._kept[0][0],
            max_timestamp=max(kept.max_timestamp for _, kept in self._kept),
        )
        self._written_bytes += len(command)
        self._pieces += 1
        self._kept, self._kept_bytes = [], 0
        await self._put(command)

    async def _put(self, command: bytes) -> None:
        """Replicate a command, then pause for as long as that took to leave disk and network capacity to clients."""
        self._check()
        loop = self._hosted.replica.host.loop
        begun_s = loop.time()
        await self._hosted.rewrite(command)
        await asyncio.sleep(min(loop.time() - begun_s, PAUSE_S_MAX))

    def _check(self) -> None:
        replica = self._hosted.replica
        if replica.closed or not replica.node.is_leader or replica.node.term != self._term:
            raise Interrupted("leadership changed or the replica was closed")


def _as_stored(placed: PlacedEntry) -> _Batch:
    return _Batch(placed.base_offset, placed.entry.term, batch_view(placed.entry), NEVER)
