"""Reads all that is stored now and then, and looks whether it is still what was written.

Whoever sends records from their files sees no checksum, and what nobody reads may rot unnoticed until the last good
copy is gone.  An entry that is found damaged is never sent from its file again: whoever wants it reads it, and is told.
Rule: it takes its time, so that it is in nobody's way, and reads and checks on a worker of its own.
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

FIRST_S: Final = 600.0  # after the start, at which what was not surely durable was looked at
ROUND_S: Final = 86_400.0  # from the beginning of one round to that of the next
BYTES_A_SECOND: Final = 8 << 20
STEP_BYTES: Final = 1 << 20
STEP_ENTRIES: Final = 500
PAUSE_S: Final = 0.01  # at least, between two steps


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredRun:
    """Entries from index `first` on that lie in one segment; spans: offset and length of each."""

    path: str
    sequence: int
    seed: int
    first: Index
    spans: Sequence[tuple[int, int]]

    @property
    def size(self) -> int:
        return sum(length for _, length in self.spans)

    def damaged(self, files: Files) -> list[Index]:
        """Those that cannot be read back; all of them where the file is gone.  Blocks."""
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
    """One group's log, as far as this module cares."""

    @property
    def id(self) -> GroupId: ...

    @property
    def first_index(self) -> Index: ...

    def stored_run(self, first: Index, *, max_bytes: int, max_entries: int) -> StoredRun | None:
        """At least one entry; None where none from `first` on is in a file yet."""

    def note_damaged(self, run: StoredRun, index: Index) -> bool:
        """False where the entry is no part of the log any more, or lies elsewhere."""


class Scrubber:
    """groups: of the node, asked for anew in each round.  report: told of each damaged entry once, with its file."""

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
        """Once `run` is cancelled."""
        if self._worker is not None:
            self._worker.close()

    async def run(self) -> None:
        """For ever."""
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
