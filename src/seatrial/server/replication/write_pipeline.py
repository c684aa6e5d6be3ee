"""What a replica has on its way to the disk: Readys are saved one behind the other, and finished in their order.

Rule: a Ready is finished only when its save and every earlier one is durable and, where it brings a leader's snapshot,
the state machine has been restored from that.  A large snapshot stops nobody else: it is written aside first, so that
the saves of other groups need not wait for it, and the machine is restored in steps of the event loop.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

from seatrial.server.raft.messages import Snapshot, SnapshotData
from seatrial.server.raft.ready import Ready
from seatrial.server.storage.base import GroupStorage

LARGE_BYTES: Final = 256 << 10


class SaveQueue:
    """`restoring` gives the steps of a restore; `finish` is told each Ready, `failed` what went wrong there.

    Nothing is told any more once it is closed.
    """

    __slots__ = ("_durable", "_failed", "_finish", "_held", "_loop", "_readys", "_restoring", "_steps", "storage")

    def __init__(
        self,
        storage: GroupStorage,
        loop: asyncio.AbstractEventLoop,
        *,
        restoring: Callable[[SnapshotData], Iterator[None]],
        finish: Callable[[Ready], None],
        failed: Callable[[Exception], None],
    ) -> None:
        self.storage = storage
        self._loop = loop
        self._restoring = restoring
        self._finish = finish
        self._failed = failed
        self._readys: deque[tuple[Ready, bool]] = deque()  # not finished; and whether each has a save of its own
        self._durable = 0  # how many of their saves are
        self._held: list[Ready] | None = None  # to be saved once a snapshot is written aside: its own Ready first
        self._steps: Iterator[None] | None = None  # of the restore under way, for the oldest Ready

    def __bool__(self) -> bool:
        return bool(self._readys)

    def __iter__(self) -> Iterator[Ready]:
        """Those that are not finished, the oldest first."""
        return (ready for ready, _ in self._readys)

    def close(self) -> None:
        self._readys.clear()
        self._held = self._steps = None

    def add(self, ready: Ready, *, has_save: bool) -> None:
        """Save it, if there is anything to save, and finish it in its turn."""
        self._readys.append((ready, has_save))
        if has_save:
            self._save(ready)

    def _save(self, ready: Ready) -> None:
        if self._held is not None:
            self._held.append(ready)
        elif ready.snapshot is not None and len(ready.snapshot.data) > LARGE_BYTES:
            self._held = [ready]
            self.storage.write_aside(ready.snapshot, done=self._written_aside)
        else:
            self._save_now(ready)

    def _save_now(self, ready: Ready) -> None:
        self.storage.save(hard_state=ready.hard_state, entries=ready.entries, snapshot=ready.snapshot, done=self._saved)

    def _written_aside(self) -> None:
        held, self._held = self._held, None
        if held is not None:
            self._save_now(held[0])
            for ready in held[1:]:
                self._save(ready)

    def _saved(self) -> None:
        """The oldest save under way is durable."""
        self._durable += 1
        if self._steps is None:
            self._go_on()

    def _go_on(self) -> None:
        """Finish what nothing holds up any more: with the oldest save also what waited behind it without one."""
        try:
            while self._readys and (self._durable or not self._readys[0][1]):
                ready, has_save = self._readys[0]
                if ready.snapshot is not None and not self._is_restored(ready, ready.snapshot):
                    self._loop.call_soon(self._go_on)
                    return
                self._readys.popleft()
                self._durable -= has_save
                self._finish(ready)
        except Exception as error:  # the process ends with it
            self._failed(error)

    def _is_restored(self, ready: Ready, snapshot: Snapshot) -> bool:
        """Restore the machine by one more step; True once that was the last one."""
        if self._steps is None:
            if len(snapshot.data) > LARGE_BYTES:
                stored = self.storage.read_snapshot()
                if stored is not None and stored.meta == snapshot.meta:
                    ready.snapshot = snapshot = stored  # so that what was received need not stay in memory
            self._steps = self._restoring(snapshot.data)
        for _ in self._steps:
            return False
        self._steps = None
        return True
