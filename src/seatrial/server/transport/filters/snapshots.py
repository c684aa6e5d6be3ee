"""Rules that hold, collect, repeat or substitute snapshot chunks.

A leader resends unacknowledged chunks, so two chunks count as identical if their sender, receiver, snapshot index and
term, and offset match.

Invariant: every delivered chunk was really sent by a leader. Only `DropSnapshotsReportSuccess` forges messages.
"""

from __future__ import annotations

from typing import TypeAlias

from seatrial.server.raft.messages import AppendEntries, InstallSnapshot, InstallSnapshotResponse, Message
from seatrial.server.transport.filters.actions import DROP, HOLD, PASS, Copy, Replace, Verdict

_Same: TypeAlias = tuple[int, int, int, int, int]


def _identity(chunk: InstallSnapshot) -> _Same:
    meta = chunk.meta
    return chunk.sender, chunk.to, meta.last_included_index, meta.last_included_term, chunk.offset


class DropSnapshotsReportSuccess:
    """A rule that drops snapshot chunks and forges the follower's response that the whole snapshot is installed.

    The leader then wrongly assumes that the follower has the snapshot. Raft is not required to tolerate this.
    """

    def __call__(self, message: Message, now_us: int) -> Verdict:
        if not isinstance(message, InstallSnapshot):
            return PASS
        answer = InstallSnapshotResponse(
            message.to, message.sender, message.term, message.meta.last_included_index, message.total_size
        )
        return Replace((answer,))


class CollectSnapshots:
    """Holds chunks until `count` distinct ones are waiting, then delivers them together. Duplicates are dropped."""

    def __init__(self, count: int = 2) -> None:
        self._count = count
        self._held: dict[_Same, InstallSnapshot] = {}

    def __call__(self, message: Message, now_us: int) -> Verdict:
        if not isinstance(message, InstallSnapshot):
            return PASS
        identity = _identity(message)
        if identity in self._held:
            return DROP
        if len(self._held) + 1 < self._count:
            self._held[identity] = message
            return HOLD
        released = (*self._held.values(), message)
        self._held.clear()
        return Replace(released) if len(released) > 1 else PASS

    def emptied(self) -> None:
        self._held.clear()


class LeadingSnapshot:
    """A rule that delays the first snapshot chunk until a different chunk arrives.

    Duplicates of the delayed chunk are dropped. If `together` is true, both chunks are then delivered in their original
    order. Otherwise the new chunk is delivered first, and the delayed chunk is delivered after the next message. All
    later messages pass unchanged.
    """

    def __init__(self, *, together: bool) -> None:
        self._together = together
        self._held: InstallSnapshot | None = None
        self._overtaken = self._over = False

    def __call__(self, message: Message, now_us: int) -> Verdict:
        if self._over:
            return PASS
        held = self._held
        if self._overtaken:
            self._over, self._held = True, None
            return Copy((held,)) if held is not None else PASS
        if not isinstance(message, InstallSnapshot):
            return PASS
        if held is None:
            self._held = message
            return HOLD
        if _identity(held) == _identity(message):
            return DROP
        if self._together:
            self._over, self._held = True, None
            return Replace((held, message))
        self._overtaken = True
        return PASS

    def emptied(self) -> None:
        self._held = None


class HoldSnapshotsUntilAppend:
    """Holds chunks until an AppendEntries arrives, and delivers them after it."""

    def __init__(self) -> None:
        self._held: dict[_Same, InstallSnapshot] = {}

    def __call__(self, message: Message, now_us: int) -> Verdict:
        if isinstance(message, InstallSnapshot):
            identity = _identity(message)
            if identity in self._held:
                return DROP
            self._held[identity] = message
            return HOLD
        if isinstance(message, AppendEntries) and self._held:
            released = tuple(self._held.values())
            self._held.clear()
            return Copy(released)
        return PASS

    def emptied(self) -> None:
        self._held.clear()


class StaleSnapshot:
    """A rule that records the first snapshot sent to a node, and delivers it in place of every later snapshot."""

    def __init__(self) -> None:
        self._first: dict[int, InstallSnapshot] = {}  # by offset

    def __call__(self, message: Message, now_us: int) -> Verdict:
        if not isinstance(message, InstallSnapshot):
            return PASS
        first = next(iter(self._first.values()), None)
        if first is None or (first.to == message.to and first.meta == message.meta):
            self._first[message.offset] = message
            return PASS
        if first.to != message.to:
            return PASS
        return Replace((self._first.get(message.offset, first),))
