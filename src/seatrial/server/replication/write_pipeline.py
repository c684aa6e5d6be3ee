"""The queue of a replica's in-flight saves. Readys are saved and finished in order.

A large snapshot blocks nothing else. Its file is written before its save is queued, so that the saves of other groups
do not wait for it. The state machine is then restored from it over several loop iterations.

Invariant: a Ready is finished only when its save and all earlier ones are durable and, if it carries a leader's
snapshot, the state machine has been restored from it.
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
    """A queue that saves one replica's Readys and finishes them in order. No callback runs after `close`.

    Args:
        restoring: Restores the state machine from a snapshot. It returns an iterator that does the work in steps.
        finish: Called with each Ready once its save and all earlier saves are durable.
        failed: Called with any exception from `restoring` or `finish`.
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
        self._readys: deque[tuple[Ready, bool]] = deque()  # unfinished Readys, and whether each has its own save
        self._durable = 0  # how many saves of the unfinished Readys are durable
        self._held: list[Ready] | None = None  # Readys waiting for `write_aside`, starting with the snapshot's own
        self._steps: Iterator[None] | None = None  # the restore in progress for the oldest Ready

    def __bool__(self) -> bool:
        return bool(self._readys)

    def __iter__(self) -> Iterator[Ready]:
        """Iterate over the unfinished Readys, oldest first."""
        return (ready for ready, _ in self._readys)

    def close(self) -> None:
        self._readys.clear()
        self._held = self._steps = None

    def add(self, ready: Ready, *, has_save: bool) -> None:
        """Queue a Ready, and start saving it if `has_save` is true. It is finished after all earlier Readys."""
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
        """Record that the oldest in-flight save is durable."""
        self._durable += 1
        if self._steps is None:
            self._go_on()

    def _go_on(self) -> None:
        """Finish Readys from the front of the queue, stopping at the first one whose save is not yet durable."""
        try:
            while self._readys and (self._durable or not self._readys[0][1]):
                ready, has_save = self._readys[0]
                if ready.snapshot is not None and not self._is_restored(ready, ready.snapshot):
                    self._loop.call_soon(self._go_on)
                    return
                self._readys.popleft()
                self._durable -= has_save
                self._finish(ready)
        except Exception as error:  # fatal to the process
            self._failed(error)

    def _is_restored(self, ready: Ready, snapshot: Snapshot) -> bool:
        """Run one step of the restore, and return True once it is complete."""
        if self._steps is None:
            if len(snapshot.data) > LARGE_BYTES:
                stored = self.storage.read_snapshot()
                if stored is not None and stored.meta == snapshot.meta:
                    ready.snapshot = snapshot = stored  # lets the received copy be freed
            self._steps = self._restoring(snapshot.data)
        for _ in self._steps:
            return False
        self._steps = None
        return True
