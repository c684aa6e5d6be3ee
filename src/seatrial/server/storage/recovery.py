"""Recover a group from its directory: restore the acknowledged log, truncate a torn tail, and reject other damage.

**Torn write or corruption.** A damaged frame at the end of the log is either a write interrupted by a power loss, which
was never acknowledged and can be truncated, or a synced and acknowledged write that was corrupted later, whose
truncation would lose a vote or a committed entry. A checksum cannot distinguish the two, so the durable position must
be recorded elsewhere (Protocol-Aware Recovery, FAST '18, §3.3.3). Three sources are used, and none costs a sync:
1. Every batch frame records the durable position at the time of writing, so each write proves that the previous one was
   synced.
2. Batch frames *after* the damage are found by searching for their magic, and count too.
3. The watermark file covers the last batch (see `watermarks`).
If the log ends before the furthest of these positions, DamagedLog is raised. Otherwise the damage is a torn tail. One
case remains ambiguous and is treated as torn: the last batch of a log whose watermark was lost in the same power loss.
With durability "os", only a clean shutdown marks data as durable, so all damage from a power loss is a torn tail.

Invariant: nothing on disk is changed until the whole group has been read and validated. Data that was read but is not
known to be durable is rewritten and synced before it is used, because the writer may have died before or during its
sync (after a failed fsync, pages are clean but not on disk).

The only Raft rules checked here are that indexes are contiguous and that terms never decrease.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from seatrial.env import Files
from seatrial.server.raft.ids import GroupId, Index, Term
from seatrial.server.raft.messages import CONFIGURATION, HardState, Snapshot
from seatrial.server.storage.errors import DamagedLog
from seatrial.server.storage.frames import (
    BATCH_KIND,
    BATCH_SIZE,
    NOWHERE,
    Batch,
    Frame,
    FrameScan,
    Place,
    first_batch,
    whole_batches,
)
from seatrial.server.storage.log_index import LogIndex
from seatrial.server.storage.snapshots import StoredData, load_snapshot, snapshot_indexes, snapshot_name

_SEGMENT: Final = re.compile(r"segment-(\d{8})-(\d{20})\.log")
_REWRITE_BYTES: Final = 1 << 20


def segment_name(sequence: int, first_index: int) -> str:
    """Return a segment's file name. The sequence comes first, because after a conflict the first index can decrease."""
    return f"segment-{sequence:08d}-{first_index:020d}.log"


def segments_in(names: Sequence[str]) -> dict[int, str]:
    """Map the sequence numbers of the segment files in `names` to their names, in order."""
    found = {int(match[1]): name for name in names if (match := _SEGMENT.fullmatch(name))}
    return dict(sorted(found.items()))


@dataclass(slots=True, kw_only=True)
class RecoveredLog:
    """The state of a group as recovered from disk."""

    index: LogIndex
    hard_state: HardState
    snapshot: Snapshot | None
    stored: StoredData | None  # the snapshot's location
    segments: dict[int, str]  # sequence to file name, without a gap
    end: Place  # where the next batch goes
    durable: Place  # the position up to which the log is proven durable
    obsolete: bool  # the snapshot supersedes the log, which must restart after it


@dataclass(slots=True)
class _Replay:
    """The state accumulated while replaying segments in order."""

    index: LogIndex = field(default_factory=LogIndex)
    hard_state: HardState = field(default_factory=lambda: HardState(Term(0), None, Index(0)))
    end: Place = NOWHERE
    durable: Place = NOWHERE
    problem: str | None = None
    started: bool = False


class Recovery:
    """The recovery of one group. `reports` collects a message for each torn tail that was removed."""

    def __init__(self, files: Files, directory: str, group: GroupId, watermark: tuple[Place, int]) -> None:
        self._files = files
        self._directory = directory
        self._group = group
        self._watermark, self._watermark_index = watermark
        self.reports: list[str] = []

    def recover(self, *, settle: bool) -> RecoveredLog | None:
        """Recover the group's log from disk, or return None if it was never written.

        If `settle` is true, as it is for durability "fsync", all recovered data is made durable before this returns.
        Raises DamagedLog without changing anything on disk.
        """
        names = self._files.list_directory(self._directory)
        snapshots = snapshot_indexes(names)
        segments = segments_in(names)
        snapshot = stored = None
        if snapshots:
            path = f"{self._directory}/{snapshot_name(snapshots[-1])}"
            snapshot, stored = load_snapshot(self._files, path, self._group, snapshots[-1])
        run = self._run_to_read(segments)
        replay = self._replay(run)
        self._refuse_lost_durable(replay, run)
        if not replay.started and snapshot is None:
            self._cut(replay, run)
            return None
        self._refuse_missing_entries(replay, run, snapshot)
        self._cut(replay, run)
        if settle:
            self._settle(replay, run)
            if snapshots:
                self._files.sync_directory(self._directory)  # the directory entry may only be in the page cache
        self._remove_leftovers(names, keep={*run.values(), *map(snapshot_name, snapshots[-1:])})
        kept = {sequence: name for sequence, name in run.items() if sequence <= replay.end.sequence}
        return RecoveredLog(
            index=replay.index,
            hard_state=_consistent(replay, snapshot),
            snapshot=snapshot,
            stored=stored,
            segments=kept,
            end=replay.end,
            durable=replay.end if settle else self._proven(replay),
            obsolete=_is_obsolete(replay.index, snapshot),
        )

    def _run_to_read(self, segments: dict[int, str]) -> dict[int, str]:
        """Return the segments that make up the current log, as file names by sequence number.

        Segments before the last gap in the sequence numbers are ignored. So are those before the last segment whose
        first batch resets the log.
        """
        gaps = [after for before, after in pairwise(segments) if after != before + 1]
        first = gaps[-1] if gaps else 0
        for sequence in sorted(segments, reverse=True):
            if sequence < first:
                break
            batch = first_batch(self._read(segments[sequence], BATCH_SIZE), self._group, sequence)
            if batch is not None and batch.resets:
                first = sequence
                break
        return {sequence: name for sequence, name in segments.items() if sequence >= first}

    def _replay(self, run: dict[int, str]) -> _Replay:
        replay = _Replay()
        for sequence, name in run.items():
            content = self._read(name)
            if replay.problem is not None and self._goes_on(replay, sequence, content):
                replay.problem = None
            if replay.problem is None:
                self._replay_segment(replay, sequence, content)
                behind = replay.end.offset if replay.end.sequence == sequence else 0
            else:
                behind = 0
            if replay.problem is not None:
                for batch in whole_batches(content, self._group, sequence, behind):
                    replay.durable = max(replay.durable, batch.durable)
        return replay

    def _goes_on(self, replay: _Replay, sequence: int, content: bytes) -> bool:
        """Return whether this segment continues directly after the previous segment's last intact frame.

        If it does, any damage after that frame is harmless.
        """
        batch = first_batch(content, self._group, sequence)
        return batch is not None and replay.end == Place(sequence - 1, batch.previous_end)

    def _replay_segment(self, replay: _Replay, sequence: int, content: bytes) -> None:
        scan = FrameScan(content, self._group, sequence)
        for frame in scan:
            if frame.offset == 0:
                if frame.batch is None:
                    replay.problem = "the segment does not begin with a batch frame"
                    break
                if replay.started and frame.batch.previous_end != replay.end.offset:
                    # The previous segment is missing its end, so the log ends there.
                    replay.problem = f"frames up to byte {frame.batch.previous_end} are missing"
                    replay.durable = max(replay.durable, frame.batch.durable)
                    return
            if frame.kind == BATCH_KIND and frame.batch is not None:
                self._apply_batch(replay, sequence, frame, frame.batch)
            else:
                self._apply_entry(replay, sequence, frame)
        if scan.end == 0 and replay.problem is None:
            replay.problem = scan.problem or "the segment is empty"
            replay.end = replay.end if replay.started else Place(sequence, 0)
            return
        replay.problem = replay.problem or scan.problem
        replay.end = Place(sequence, scan.end)

    def _apply_batch(self, replay: _Replay, sequence: int, frame: Frame, batch: Batch) -> None:
        index = replay.index
        if batch.resets or not replay.started:
            index.reset(batch.next_index)
        elif batch.next_index != index.last + 1:
            reason = f"a batch that should follow entry {batch.next_index - 1} follows entry {index.last}"
            raise self._damaged(sequence, frame.offset, reason)
        replay.started = True
        replay.hard_state = batch.hard_state
        replay.durable = max(replay.durable, batch.durable)

    def _apply_entry(self, replay: _Replay, sequence: int, frame: Frame) -> None:
        index = replay.index
        if frame.log_index > index.last + 1:
            raise self._damaged(
                sequence, frame.offset, f"entry {frame.log_index} is out of order after entry {index.last}"
            )
        if frame.log_index < index.first:
            # This entry overwrites entries whose segments were already deleted, so the log starts here.
            index.reset(frame.log_index)
        before = index.term(frame.log_index - 1)
        if before is not None and frame.term < before:
            raise self._damaged(
                sequence, frame.offset, f"an entry of term {frame.term} is out of order after an entry of term {before}"
            )
        index.extend(frame.log_index, (frame.term,))
        if frame.kind == CONFIGURATION:
            index.mark_configuration(frame.log_index)
        index.put(frame.log_index, sequence, frame.offset, frame.length)

    def _refuse_lost_durable(self, replay: _Replay, run: dict[int, str]) -> None:
        durable = self._proven(replay)
        if replay.end >= durable:
            return
        sequence, offset = replay.end
        if not run:
            reason = f"no segment is left, but entries up to {self._watermark_index} were durable"
            raise DamagedLog(self._directory, 0, reason)
        reason = replay.problem or "the log ends here"
        if durable == self._watermark and replay.durable < durable:
            known = f"the watermark file shows that entries up to {self._watermark_index} were durable"
        else:
            known = "a later write shows that this data was durable"
        where = f"segment {durable.sequence}, byte {durable.offset}"
        raise self._damaged(
            sequence,
            offset,
            f"{reason}; this is data loss, because the log up to {where} was synced: {known}",
            run,
        )

    def _refuse_missing_entries(self, replay: _Replay, run: dict[int, str], snapshot: Snapshot | None) -> None:
        covered = snapshot.meta.last_included_index if snapshot is not None else 0
        if not replay.started:
            reason = f"there is a snapshot at {covered} but no readable segment, so the node's vote would be lost"
            raise DamagedLog(self._directory, 0, reason)
        first = replay.index.first
        if first > covered + 1:
            reason = f"entries {covered + 1} to {first - 1} are in no segment and no snapshot"
            raise DamagedLog(f"{self._directory}/{next(iter(run.values()))}", 0, reason)

    def _cut(self, replay: _Replay, run: dict[int, str]) -> None:
        """Durably remove a torn tail, so that it can never reappear behind frames that are written later.

        `run` maps the sequence numbers of the replayed segments to their file names.
        """
        if replay.problem is None:
            return
        sequence, offset = replay.end
        # Remove in reverse order and sync each time, because an interruption must not leave a gap that looks like a
        # lost segment.
        for later in [s for s in reversed(run) if s > sequence or (s == sequence and offset == 0)]:
            self.reports.append(f"{self._directory}/{run[later]}: removed as part of a torn tail ({replay.problem})")
            self._files.remove(f"{self._directory}/{run[later]}")
            self._files.sync_directory(self._directory)
        if offset > 0:
            path = f"{self._directory}/{run[sequence]}"
            file = self._files.open(path)
            try:
                lost = file.size() - offset
                self.reports.append(f"{path}: truncated a torn tail at byte {offset} ({replay.problem}; {lost} bytes)")
                file.truncate(offset)
                file.sync()
            finally:
                file.close()

    def _settle(self, replay: _Replay, run: dict[int, str]) -> None:
        """Rewrite and sync the end of the log, which may so far have reached only the page cache.

        `run` maps the sequence numbers of the replayed segments to their file names.
        """
        proven, end = self._proven(replay), replay.end
        if proven >= end:
            return
        for sequence, name in run.items():
            if not proven.sequence <= sequence <= end.sequence:
                continue
            file = self._files.open(f"{self._directory}/{name}")
            try:
                at = proven.offset if proven.sequence == sequence else 0
                while sequence == end.sequence and at < end.offset:
                    part = file.read(at, min(_REWRITE_BYTES, end.offset - at))
                    file.write(at, [part])
                    at += len(part)
                file.sync()
            finally:
                file.close()
        self._files.sync_directory(self._directory)
        self._files.sync_directory(self._directory.rpartition("/")[0])

    def _proven(self, replay: _Replay) -> Place:
        return max(replay.durable, self._watermark)

    def _remove_leftovers(self, names: Sequence[str], keep: set[str]) -> None:
        for name in names:
            known = _SEGMENT.fullmatch(name) or name.startswith("snapshot-")
            if known and name not in keep:
                self._files.remove(f"{self._directory}/{name}")

    def _read(self, name: str, size: int | None = None) -> bytes:
        path = f"{self._directory}/{name}"
        try:
            file = self._files.open(path)
            try:
                return file.read(0, file.size() if size is None else size)
            finally:
                file.close()
        except OSError as error:
            raise DamagedLog(path, 0, f"the file cannot be read: {error}") from error

    def _damaged(self, sequence: int, offset: int, reason: str, run: dict[int, str] | None = None) -> DamagedLog:
        names = run or segments_in(self._files.list_directory(self._directory))
        return DamagedLog(f"{self._directory}/{names.get(sequence, '')}", offset, reason)


def _is_obsolete(index: LogIndex, snapshot: Snapshot | None) -> bool:
    """Return whether the log ends before the snapshot or conflicts with the snapshot's last entry."""
    if snapshot is None:
        return False
    last, term = snapshot.meta.last_included_index, snapshot.meta.last_included_term
    return index.last < last or (index.first <= last and index.term(last) != term)


def _consistent(replay: _Replay, snapshot: Snapshot | None) -> HardState:
    """Return the HardState, adjusted to be consistent with the recovered log and snapshot.

    The commit index is limited to the recovered range. It is saved lazily, and may refer to entries that were never
    synced.

    The snapshot's term may be newer than the saved term, because a leader's snapshot can become durable before the
    HardState that accompanies it. The node cannot have voted in that term, so it adopts the term with no vote.
    """
    state, covered = replay.hard_state, Index(0)
    term, voted_for, last = state.term, state.voted_for, Index(replay.index.last)
    if snapshot is not None:
        covered = snapshot.meta.last_included_index
        if snapshot.meta.last_included_term > term:
            term, voted_for = snapshot.meta.last_included_term, None
    return HardState(term, voted_for, Index(max(covered, min(state.commit_index, last))))
