"""Periodically read all stored entries and verify their checksums.

Zero-copy sends skip checksums, and data that is never read could be corrupted unnoticed until no good replica is left.
An entry found to be damaged is never sent zero-copy again, so readers take the normal path and get an error.

The scrubber is rate-limited and uses its own worker, so that it does not delay other work.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from seatrial.env import File, Files, Worker
from seatrial.marks import reached
from seatrial.server.raft.ids import GroupId, Index
from seatrial.server.storage.frames import unpack_entry

FIRST_S: Final = 600.0  # delay after startup, when recovery has just checked the logs
ROUND_S: Final = 86_400.0  # the interval between the starts of two rounds
BYTES_A_SECOND: Final = 8 << 20
STEP_BYTES: Final = 1 << 20
STEP_ENTRIES: Final = 500
PAUSE_S: Final = 0.01  # the minimum pause between steps


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredRun:
    """Consecutive entries in one segment, starting at `first`. `spans` holds the offset and length of each."""

    path: str
    sequence: int
    seed: int
    first: Index
    spans: Sequence[tuple[int, int]]

    @property
    def size(self) -> int:
        return sum(length for _, length in self.spans)

    def damaged(self, files: Files) -> list[Index]:
        """Return the indexes that cannot be read back, or all of them if the file cannot be opened. This blocks."""
        indexes = [Index(self.first + number) for number in range(len(self.spans))]
        try:
            file = files.open(self.path)
        except OSError:
            return indexes
        try:
            found = zip(indexes, self.spans, strict=True)
            return [index for index, span in found if not self._is_whole(file, index, span)]
        finally:
            file.close()

    def _is_whole(self, file: File, index: Index, span: tuple[int, int]) -> bool:
        offset, length = span
        try:
            content = file.read(offset, length)
        except OSError:
            return False
        entry = unpack_entry(content, 0, length, self.seed)
        return entry is not None and entry.index == index


class Scrubbed(Protocol):
    """The part of a group's log that the scrubber uses."""

    @property
    def id(self) -> GroupId: ...

    @property
    def first_index(self) -> Index: ...

    def stored_run(self, first: Index, *, max_bytes: int, max_entries: int) -> StoredRun | None:
        """Return the file locations of consecutive entries, starting at the index `first`.

        At least one entry is included, even if it exceeds the limits. Return None if that entry is not in a file.
        """

    def note_damaged(self, run: StoredRun, index: Index) -> bool:
        """Mark the entry at `index` as damaged.

        Return False, marking nothing, if the entry is no longer stored at the file location given by `run`.
        """


class Scrubber:
    """A background task that verifies the checksums of all log entries stored on one node.

    `groups` returns the logs to check, and is called at the start of each pass. `report` is called once for each
    damaged entry, with its group id, index and file path.
    """

    def __init__(
        self,
        files: Files,
        groups: Callable[[], Sequence[Scrubbed]],
        report: Callable[[GroupId, Index, str], None],
        *,
        first_s: float = FIRST_S,
        round_s: float = ROUND_S,
        bytes_a_second: int = BYTES_A_SECOND,
    ) -> None:
        self._files = files
        self._groups = groups
        self._report = report
        self._first_s = first_s
        self._round_s = round_s
        self._bytes_a_second = bytes_a_second
        self._worker: Worker | None = None
        self._known: set[tuple[GroupId, Index]] = set()
        self.rounds = 0

    def close(self) -> None:
        """Stop the worker. Call this after `run` has been cancelled."""
        if self._worker is not None:
            self._worker.close()

    async def run(self) -> None:
        """Scrub all groups repeatedly until cancelled."""
        loop = asyncio.get_running_loop()
        await asyncio.sleep(self._first_s)
        while True:
            begun_s = loop.time()
            for group in self._groups():
                await self._look_through(group)
            self.rounds += 1
            await asyncio.sleep(max(begun_s + self._round_s - loop.time(), 0))

    async def _look_through(self, group: Scrubbed) -> None:
        at = group.first_index
        while (run := group.stored_run(at, max_bytes=STEP_BYTES, max_entries=STEP_ENTRIES)) is not None:
            for index in await self._damaged(run):
                if group.note_damaged(run, index) and (group.id, index) not in self._known:
                    reached("the scrubber found a damaged entry")
                    self._known.add((group.id, index))
                    self._report(group.id, index, run.path)
            await asyncio.sleep(max(run.size / self._bytes_a_second, PAUSE_S))
            at = max(Index(run.first + len(run.spans)), group.first_index)

    def _damaged(self, run: StoredRun) -> asyncio.Future[list[Index]]:
        if self._worker is None:
            self._worker = self._files.worker("scrubber")
        future: asyncio.Future[list[Index]] = asyncio.get_running_loop().create_future()

        def done(result: list[Index] | BaseException) -> None:
            if future.done():
                return
            if isinstance(result, BaseException):
                future.set_exception(result)
            else:
                future.set_result(result)

        self._worker.submit(lambda: run.damaged(self._files), done)
        return future
