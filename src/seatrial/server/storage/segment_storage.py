"""Store all Raft groups of one node in one data directory, with group commit.

    <directory>/lock, identity            restrict the directory to one process, node and cluster
    <directory>/watermarks                each group's known durable position (see watermarks.py)
    <directory>/groups/<id>/segment-<sequence>-<first index>.log, snapshot-<index>
    <directory>/groups/<id>.removed       this group is being removed

The HardState has no file of its own, which would cost a second sync. Every write of a group starts with it (see
frames.py), so one sync covers votes, terms and entries.

**Group commit.** All saves queued during one write form the next write, with one write call and one sync per dirty
group. The syncs of many groups run concurrently. The worker does nothing else, and for small writes it only syncs (see
inline_writes.py). Local snapshots and removals use a second worker.

Invariant: after a failed write or sync, nothing is ever reported durable again. `on_fatal` is called once and the
process must stop, because a second fsync may succeed even though the pages of the first were lost.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final, Literal

from seatrial.env import Files
from seatrial.server.raft.ids import GroupId, NodeId
from seatrial.server.storage.batch_write import GroupWrite, Settings, settle_all
from seatrial.server.storage.directory import claim_directory
from seatrial.server.storage.errors import (
    DamagedLog,
    GroupBeingRemoved,
    OutOfFiles,
    StorageError,
    failure_of,
    is_out_of_files,
)
from seatrial.server.storage.group_log import SegmentGroup
from seatrial.server.storage.inline_writes import InlineWrites
from seatrial.server.storage.open_segments import OpenSegments
from seatrial.server.storage.recovery import Recovery
from seatrial.server.storage.tail_cache import TailCache
from seatrial.server.storage.watermarks import Watermarks

_REMOVED: Final = ".removed"


class SegmentStorage:
    """The on-disk LogStorage of one node. It must be created on a running event loop.

    Args:
        on_fatal: Called on the loop with the error that must stop the process.
        report: Called with messages for the operator, such as the truncation of a torn tail.
        now_us: A clock for timing writes. If given, small writes run on the event loop as long as they are fast.
        open_max: The limit on open segments. The same number of additional segments may be open for writing.

    Raises DataDirectoryInUse, WrongDataDirectory or DiskFull.
    """

    def __init__(
        self,
        files: Files,
        directory: str,
        *,
        node_id: NodeId,
        cluster_id: str,
        on_fatal: Callable[[BaseException], None],
        report: Callable[[str], None],
        durability: Literal["fsync", "os"] = "fsync",
        segment_bytes: int = 64 << 20,
        cache_bytes: int = 64 << 20,
        now_us: Callable[[], int] | None = None,
        open_max: int = 1024,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._files = files
        self._directory = directory
        self._groups_directory = f"{directory}/groups"
        self._on_fatal = on_fatal
        self._report = report
        self._open: dict[GroupId, SegmentGroup] = {}
        self._dirty: dict[GroupId, SegmentGroup] = {}
        self._waiting: list[tuple[GroupId, Callable[[], None]]] = []
        self._opened = OpenSegments(open_max)
        self._removing: dict[GroupId, int | None] = {}  # maps to the watermark slot to erase
        self._removal_awaited: dict[GroupId, list[Callable[[], None]]] = {}
        self._scheduled = self._writing = self._closes = self._closed = False
        self._inline = InlineWrites(now_us)
        self._in_flight_bytes = 0
        self._write_failed = False  # set by the worker or the loop, which never write concurrently
        self._failure: StorageError | None = None
        try:
            self._lock = claim_directory(files, directory, node_id=node_id, cluster_id=cluster_id)
            self._watermarks = Watermarks(files.open(f"{directory}/watermarks", create=True))
            files.make_directory(self._groups_directory)
            files.sync_directory(directory)  # otherwise a power loss could lose every group, even if synced
            self._finish_removals()
        except OSError as error:
            raise failure_of(error, directory) from error
        if self._watermarks.unreadable:
            report(f"{directory}/watermarks: damaged entries ignored: {self._watermarks.unreadable}")
        files.when_short(self._short_of_files)
        self._worker = files.worker("storage")
        self._slow_worker = files.worker("storage-slow")
        self._settings = Settings(
            files=files,
            synced=durability == "fsync",
            segment_bytes=segment_bytes,
            cache=TailCache(cache_bytes),
            watermarks=self._watermarks,
            opened=self._opened,
            enqueue=self._enqueue,
            background=self._background,
        )

    @property
    def failure(self) -> StorageError | None:
        """The error that was passed to `on_fatal`, if any."""
        return self._failure

    @property
    def unwritten_bytes(self) -> int:
        """The size of the saved entries that may not have reached the disk yet."""
        return self._in_flight_bytes + sum([group.pending_bytes for group in self._dirty.values()])

    def groups(self) -> Sequence[GroupId]:
        found = {GroupId(int(n)) for n in self._files.list_directory(self._groups_directory) if n.isdecimal()}
        return sorted((found | self._open.keys()) - self._removing.keys())

    def open_group(self, group: GroupId) -> SegmentGroup:
        """Open or create a group (see LogStorage).

        This also raises GroupBeingRemoved, OutOfFiles, or StorageFailed if a torn tail cannot be truncated.
        """
        opened = self._open.get(group)
        if opened is not None:
            return opened
        if group in self._removing:
            raise GroupBeingRemoved(group)
        directory = f"{self._groups_directory}/{group}"
        recovery = Recovery(self._files, directory, group, self._watermarks.found(group))
        try:
            recovered = self._opened.for_want_of_files(lambda: recovery.recover(settle=self._settings.synced))
            if recovered is not None and self._settings.synced:
                # Rewrite the watermark, which a power loss may have lost. Without it, later corruption of the last
                # batch would look like a torn write.
                slot = self._watermarks.slot(group)
                self._watermarks.write(slot, group, recovered.durable, recovered.index.last)
        except (OSError, DamagedLog) as error:
            if is_out_of_files(error):
                raise OutOfFiles(f"group {group} cannot be opened now: {error}") from error
            if isinstance(error, DamagedLog):
                raise
            raise failure_of(error, self._directory) from error
        for sentence in recovery.reports:
            self._report(sentence)
        opened = self._open[group] = SegmentGroup(group, directory, self._settings, recovered)
        return opened

    def open_groups(self) -> Sequence[SegmentGroup]:
        return list(self._open.values())

    # Group commit.

    def _enqueue(self, group: GroupId, must_write: bool, done: Callable[[], None]) -> None:
        if self._failure is not None or self._closed:
            return
        if must_write:
            self._dirty[group] = self._open[group]
        self._waiting.append((group, done))
        self._schedule()

    def _schedule(self) -> None:
        if not self._writing and not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._commit)

    def _commit(self) -> None:
        self._scheduled = False
        if self._writing or self._closed or self._failure is not None:
            return
        if self._dirty:
            self._submit()
            return
        waiting, self._waiting = self._waiting, []
        for _, done in waiting:
            done()

    def _submit(self) -> None:
        """Write the queued saves as one group commit, then run their callbacks in order.

        One commit covers at most `open_max` groups, the limit on open segment files.
        """
        taken = list(islice(self._dirty.values(), self._opened.limit))
        for group in taken:
            del self._dirty[group.id]
        writes = [group.take() for group in taken]
        waiting = [done for of, done in self._waiting if of not in self._dirty]
        self._waiting = [(of, done) for of, done in self._waiting if of in self._dirty] if self._dirty else []
        self._in_flight_bytes = sum([write.end - write.offset for write in writes])
        inline = not self._writing and self._inline.admits(writes)  # when closing, the worker may still be writing
        self._writing = True
        if inline:
            try:
                self._opened.for_want_of_files(lambda: self._inline.write(writes))
            except Exception as error:  # passed to `_written`, as the worker's errors are
                if not is_out_of_files(error):
                    self._write_failed = True
                    self._loop.call_soon(self._written, error, writes, waiting)
                    return
                inline = False  # the worker repeats the whole write and can wait for a descriptor
            if inline and not self._settings.synced:
                self._loop.call_soon(self._written, None, writes, waiting)
                return
        closes = self._closes
        self._worker.submit(
            lambda: self._write(writes, is_written=inline, closes=closes),
            lambda result: self._written(result, writes, waiting),
        )

    def _write(self, writes: Sequence[GroupWrite], *, is_written: bool, closes: bool) -> None:
        """Write the batches and, with durability "fsync", sync them. This runs on the worker thread.

        `is_written` means that the event loop has already written them, so only the sync remains. `closes` is set at
        shutdown, and closes the files afterwards to stay within the open-file limit.
        """
        if self._write_failed:
            return
        try:
            if not is_written:
                for write in writes:
                    write.write()
            if self._settings.synced:
                settle_all(self._files, writes)
            if closes:
                for write in writes:
                    write.segment.close()
        except BaseException:
            self._write_failed = True
            raise

    def _written(
        self, result: BaseException | None, writes: Sequence[GroupWrite], waiting: Sequence[Callable[[], None]]
    ) -> None:
        self._in_flight_bytes = 0
        self._writing = False
        if isinstance(result, BaseException):
            self._fail(result)
        if self._failure is not None:
            return
        for write in writes:
            group = self._open.get(write.group)
            if group is not None:
                group.written(write)
        # Submit the next write before running the callbacks, so that the disk never waits for them.
        if self._dirty and not self._closed:
            self._submit()
        for done in waiting:
            done()
        if self._waiting:
            self._schedule()

    def _short_of_files(self) -> None:
        """Ask the event loop to close idle segments. A worker thread calls this when file descriptors run out."""
        self._loop.call_soon_threadsafe(self._opened.close_idle)

    def _background(self, job: Callable[[], None], then: Callable[[], None]) -> None:
        if self._failure is not None or self._closed:
            return

        def finished(result: BaseException | None) -> None:
            if isinstance(result, BaseException):
                self._fail(result)
            elif self._failure is None:
                then()

        self._slow_worker.submit(job, finished)

    def _fail(self, error: BaseException) -> None:
        if self._failure is None:
            self._failure = failure_of(error, self._directory)
            self._failure.__cause__ = error
            self._on_fatal(self._failure)

    # Removing groups.

    def remove_group(self, group: GroupId, *, done: Callable[[], None] = lambda: None) -> None:
        """Remove the group, and delete its possibly damaged files in the background."""
        self._removal_awaited.setdefault(group, []).append(done)
        if group in self._removing:
            return
        opened = self._open.pop(group, None)
        if opened is not None:
            opened.removed = True
        self._dirty.pop(group, None)
        slot = self._removing[group] = self._watermarks.release(group)

        def removed(result: BaseException | None) -> None:
            if isinstance(result, BaseException):
                self._fail(result)
                return
            if opened is not None:
                opened.close()
            if slot is not None:
                self._watermarks.released(slot)
            self._removing.pop(group, None)
            for awaited in self._removal_awaited.pop(group):
                awaited()

        def behind_the_slow_worker() -> None:
            if not self._closed:  # `close` finishes pending removals itself
                self._worker.submit(lambda: self._remove_files(group, slot), removed)

        # Run after both workers' pending jobs for this group, which need its directory.
        self._background(lambda: None, behind_the_slow_worker)

    def _remove_files(self, group: GroupId, slot: int | None) -> None:
        """Delete a group's files, and erase its `slot` in the watermark file.

        A marker file is created first, so that an interrupted removal resumes at the next start.
        """
        files, directory = self._files, f"{self._groups_directory}/{group}"
        files.open(f"{directory}{_REMOVED}", create=True).close()
        files.sync_directory(self._groups_directory)
        if files.exists(directory):
            files.remove_directory(directory)
        if slot is not None:
            self._watermarks.erase(slot)
        files.sync_directory(self._groups_directory)
        files.remove(f"{directory}{_REMOVED}")
        files.sync_directory(self._groups_directory)

    def _finish_removals(self) -> None:
        for name in self._files.list_directory(self._groups_directory):
            if name.endswith(_REMOVED):
                group = GroupId(int(name.removesuffix(_REMOVED)))
                slot = self._watermarks.release(group)
                self._remove_files(group, slot)
                if slot is not None:
                    self._watermarks.released(slot)

    # Closing.

    def close(self) -> None:
        """Finish queued saves and close the files. This blocks, and the `done` callbacks still run on the loop."""
        if self._closed:
            return
        if self._failure is None:
            for group in self._open.values():
                if group.has_unwritten_state:
                    self._dirty[group.id] = group
            self._closes = True
            self._opened.close_idle()
            while self._dirty or self._waiting:
                self._submit()
        self._closed = True
        self._slow_worker.close()
        if self._failure is None:
            self._worker.submit(self._settle, self._settled)
        self._worker.close()
        for group in self._open.values():
            group.close()
        self._watermarks.close()
        self._lock.close()

    def _settle(self) -> None:
        """Sync all logs and the watermark file, and finish pending group removals.

        This runs on the worker at shutdown.
        """
        if self._write_failed:
            return
        for group in self._open.values():
            if not self._settings.synced and not group.is_empty:
                group.settle()
        for removing, slot in self._removing.items():
            self._remove_files(removing, slot)
        self._watermarks.sync()

    def _settled(self, result: BaseException | None) -> None:
        if isinstance(result, BaseException):
            self._fail(result)
