"""A simulated disk that stores Raft records, with save latency and the loss of in-flight saves in a crash.

    save ──► queue ──► sync (one for all waiting saves: group commit) ──► durable, `done` in order

After a crash, recovery finds the durable log plus the part of the in-flight saves that `Disk.unsynced` allows. A log is
read only up to its first hole, so the surviving records always form a prefix. A snapshot is a separate file.

Invariant: `done` is called only when the whole save is durable, and saves complete in submission order.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappush
from typing import TypeAlias

from seatrial.env import Rng
from seatrial.server.raft.ids import Index, Term
from seatrial.server.raft.messages import CONFIGURATION, Entry, HardState, Snapshot, SnapshotMeta
from seatrial.sim.case import Disk
from seatrial.sim.world import World

_NO_STATE = HardState(Term(0), None, Index(0))


class ReadFailed(Exception):
    """A read failed with EIO, which stopped the node in the middle of its work."""


class Records:
    """A Raft log, hard state and snapshot.

    A disk keeps two instances: one for the state that the node reads, and one for the state that is durable.
    """

    __slots__ = ("entries", "first", "hard_state", "snapshot")

    def __init__(self) -> None:
        self.hard_state = _NO_STATE
        self.entries: list[Entry] = []
        self.first = 1  # index of entries[0]
        self.snapshot: Snapshot | None = None

    def last_index(self) -> int:
        return self.first + len(self.entries) - 1

    def term(self, index: int) -> Term | None:
        at = index - self.first
        if 0 <= at < len(self.entries):
            return self.entries[at].term
        if self.snapshot is not None and self.snapshot.meta.last_included_index == index:
            return self.snapshot.meta.last_included_term
        return None

    def write_entries(self, entries: list[Entry]) -> None:
        """Append entries, replacing any existing ones from the first entry's index."""
        kept = self.entries
        at = entries[0].index - self.first
        if at != len(kept):
            assert 0 <= at < len(kept), f"entry {entries[0].index} does not fit [{self.first}, {self.last_index()}]"
            del kept[at:]
        kept.extend(entries)

    def install(self, snapshot: Snapshot) -> None:
        """Install a snapshot from the leader, and discard the entries that it covers.

        Later entries are kept only if the log contains the snapshot's last entry, with the same index and term.
        """
        last = snapshot.meta.last_included_index
        fits = last >= self.first and self.term(last) == snapshot.meta.last_included_term
        self.entries = self.entries[last + 1 - self.first :] if fits else []
        self.first = last + 1
        self.snapshot = snapshot

    def compact(self, first_kept: int) -> None:
        kept = min(max(first_kept, self.first), self.last_index() + 1)
        del self.entries[: kept - self.first]
        self.first = kept

    def copy(self) -> Records:
        other = Records()
        other.hard_state = self.hard_state
        other.entries = list(self.entries)
        other.first = self.first
        other.snapshot = self.snapshot
        return other


# An in-flight save: hard state, entries, snapshot, whether the snapshot is local (which leaves the log unchanged), and
# the completion callback. It is a plain tuple because one is created for every entry on every node.
Save: TypeAlias = tuple[HardState | None, list[Entry], Snapshot | None, bool, Callable[[], None]]


def _write(save: Save, records: Records) -> None:
    hard_state, entries, snapshot, made_here, _ = save
    if hard_state is not None:
        records.hard_state = hard_state
    if snapshot is not None:
        if not made_here:
            records.install(snapshot)
        elif records.snapshot is None or records.snapshot.meta.last_included_index < snapshot.meta.last_included_index:
            records.snapshot = snapshot
    if entries:
        records.write_entries(entries)


def _records_count(save: Save) -> int:
    hard_state, entries, snapshot, _, _ = save
    return (hard_state is not None) + (snapshot is not None) + len(entries)


class RecordDisk:
    """A node's simulated Raft storage (`StableLog`), which queues saves and completes them after a sync delay.

    Attributes:
        failed: A callback that is called once if an operation fails with EIO or ENOSPC. A failed save never reports
            completion, and the node cannot continue.
        sync_more_us: The extra time that each sync takes because of a fault.
        stalled: Whether a fault currently prevents syncs from completing.
        fault: The next operation to fail ("read", "write", "sync" or "full"), or "".
    """

    def __init__(self, world: World, stream: Rng, settings: Disk) -> None:
        self._world = world
        self._stream = stream
        self._random = stream.random
        low, high = settings.sync_us
        self._sync_low = low
        self._sync_spread = high - low
        self.durable = Records()
        self._seen = Records()
        self._queue: list[Save] = []
        self._batch: list[Save] | None = None  # the saves being synced
        self._stalled_batch: list[Save] | None = None
        self.failed: Callable[[str], None] | None = None
        self.fault = ""
        self.stalled = False
        self.sync_more_us = 0
        self.syncs = self.held_syncs = self.slow_syncs = self.failures = self.lost_records = 0

    # -- reading -----------------------------------------------------------------------------------------------------

    @property
    def hard_state(self) -> HardState:
        return self._seen.hard_state

    @property
    def snapshot_meta(self) -> SnapshotMeta | None:
        snapshot = self._seen.snapshot
        return None if snapshot is None else snapshot.meta

    @property
    def first_index(self) -> Index:
        return Index(self._seen.first)

    @property
    def last_index(self) -> Index:
        return Index(self._seen.last_index())

    def term(self, index: Index) -> Term | None:
        return self._seen.term(index)

    def entries(self, first: Index, last: Index, max_bytes: int) -> list[Entry]:
        self._check_read()
        seen = self._seen
        assert seen.first <= first <= last <= seen.last_index(), f"[{first}, {last}] of {seen.first}.."
        found: list[Entry] = []
        for entry in seen.entries[first - seen.first : last - seen.first + 1]:
            max_bytes -= len(entry.data)
            if max_bytes < 0 and found:
                break
            found.append(entry)
        return found

    def configuration_indexes(self) -> list[Index]:
        return [entry.index for entry in self.configurations()]

    def configurations(self) -> list[Entry]:
        """Return the configuration entries in order."""
        return [entry for entry in self._seen.entries if entry.kind == CONFIGURATION]

    def read_snapshot(self) -> Snapshot | None:
        self._check_read()
        return self._seen.snapshot

    def _check_read(self) -> None:
        if self.fault == "read":
            self._fail("EIO")
            raise ReadFailed

    # -- writing -----------------------------------------------------------------------------------------------------

    def save(
        self,
        hard_state: HardState | None,
        entries: list[Entry],
        snapshot: Snapshot | None,
        done: Callable[[], None],
    ) -> None:
        """Queue a save after the earlier ones. Reads see it immediately."""
        seen = self._seen
        if hard_state is not None:
            seen.hard_state = hard_state
        if snapshot is not None:
            seen.install(snapshot)
        if entries:
            seen.write_entries(entries)
        self._enqueue((hard_state, entries, snapshot, False, done))

    def save_snapshot(self, snapshot: Snapshot, done: Callable[[], None]) -> None:
        """Save a snapshot of the local state machine. Reads see it once it is durable."""
        self._enqueue((None, [], snapshot, True, done))

    def compact(self, first_kept: int) -> None:
        """Discard the entries before `first_kept`, which the snapshot must cover."""
        snapshot = self.durable.snapshot
        covered = 0 if snapshot is None else snapshot.meta.last_included_index
        assert first_kept <= covered + 1, f"entries to {first_kept - 1} dropped, but the snapshot is at {covered}"
        self._seen.compact(first_kept)
        self.durable.compact(first_kept)

    def _enqueue(self, save: Save) -> None:
        if self.fault and self.fault not in ("sync", "read"):
            self._fail("EIO" if self.fault == "write" else "ENOSPC")
        elif self._batch is None:
            self._begin_sync([save])
        else:
            self._queue.append(save)

    def _begin_sync(self, batch: list[Save]) -> None:
        self._batch = batch
        delay = self._sync_low + int(self._random() * self._sync_spread)
        if self.sync_more_us:
            delay += self.sync_more_us
            self.slow_syncs += 1
        world = self._world
        world.sequence = number = world.sequence + 1
        heappush(world.queue, (world.now_us + delay, number, self._synced, batch))

    def _synced(self, batch: list[Save]) -> None:
        if batch is not self._batch:
            return  # it belongs to an incarnation that has crashed
        if self.stalled:
            self.held_syncs += 1
            self._stalled_batch = batch
            return
        if self.fault == "sync":
            self._fail("EIO")
            return
        self.syncs += 1
        durable = self.durable
        for save in batch:
            hard_state, entries, snapshot, made_here, _ = save
            if snapshot is None:
                if hard_state is not None:
                    durable.hard_state = hard_state
                if entries:
                    durable.write_entries(entries)
            else:
                _write(save, durable)
                if made_here:
                    _write(save, self._seen)
        queue = self._queue
        if queue:
            self._queue = []
            self._begin_sync(queue)
        else:
            self._batch = None
        for _, _, _, _, done in batch:
            done()

    def resume(self) -> None:
        """End an injected stall, so that syncs complete again."""
        self.stalled = False
        batch, self._stalled_batch = self._stalled_batch, None
        if batch is not None:
            self._synced(batch)

    def _fail(self, error: str) -> None:
        self.fault = ""
        self.failures += 1
        assert self.failed is not None, "a failing disk must belong to a node"
        self.failed(error)

    # -- crashes -----------------------------------------------------------------------------------------------------

    def unsynced(self) -> int:
        """Return the number of log entries, hard states and snapshots that were submitted but are not yet durable."""
        return sum(_records_count(save) for save in self._under_way())

    def _under_way(self) -> list[Save]:
        return [*(self._batch or ()), *self._queue]

    def crash(self, mode: str) -> None:
        """Simulate a crash, after which only some of the unsynced records may remain.

        `mode` selects the survivors: none ("lost"), all ("kept", as when only the process is killed) or a random prefix
        ("prefix"). "some" is like "prefix", but each local snapshot survives or not independently.
        """
        saves = self._under_way()
        total = sum(_records_count(save) for save in saves)
        left = {"lost": 0, "kept": total}.get(mode)
        if left is None:
            left = self._stream.integer(0, total)
        kept = 0
        for save in saves:
            made_here = save[3]
            if mode == "some" and made_here:
                written = self._write_some(save, 1 if self._stream.chance(0.5) else 0)
            else:
                written = self._write_some(save, left)
                left = left - written if written == _records_count(save) else 0
            kept += written
        self.lost_records += total - kept
        self._queue = []
        self._batch = self._stalled_batch = None
        self._seen = self.durable.copy()
        self.failed = None
        self.fault = ""

    def _write_some(self, save: Save, most: int) -> int:
        """Persist up to `most` records from the start of a save, and return how many were written.

        The hard state, a snapshot and each log entry count as one record each. A snapshot is never written in part.
        """
        if most >= _records_count(save):
            _write(save, self.durable)
            return _records_count(save)
        hard_state, entries, snapshot, _, _ = save
        written = 0
        if most and hard_state is not None:
            self.durable.hard_state = hard_state
            written = 1
        if most > written and snapshot is None and entries:
            self.durable.write_entries(entries[: most - written])
            written = most
        return written

    def wipe(self) -> None:
        assert self._batch is None, "a disk can be wiped only while its node is down"
        self.durable = Records()
        self._seen = Records()
