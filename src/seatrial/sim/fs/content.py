"""The contents of one simulated file, both as currently read and as they would be after a power loss.

Invariant: synced data is durable. Of unsynced data, a power loss keeps only what the disk's settings allow, in whole
sectors.

Injected corruption affects only bytes that were durable before the file's latest sync, or any byte of a file installed
by a rename. The last write is never corrupted. A storage engine could not tell such corruption from a torn write,
unless it recorded its durable position in another file.
"""

from __future__ import annotations

from collections import deque
from typing import Final, TypeAlias

from seatrial.env import Rng

SECTOR: Final = 512
VERSIONS_MAX: Final = 8  # the number of earlier syncs that a file can be rolled back to

Change: TypeAlias = tuple[int, bytes | None]  # (offset, data) for a write, or (size, None) for a resize
Inverse: TypeAlias = tuple[int, bytes, int]  # (offset, previous data, previous size)


def apply(content: bytearray, offset: int, data: bytes | None) -> None:
    """Write `data` at `offset`, or resize to `offset` if `data` is None. Gaps read as zeros."""
    if len(content) < offset:
        content.extend(bytes(offset - len(content)))
    if data is None:
        del content[offset:]
    else:
        content[offset : offset + len(data)] = data


class SilentWrite:
    """An acknowledged write that was lost or misdirected. `target` is where it landed instead, if anywhere."""

    __slots__ = ("before", "data", "offset", "syncs", "target")

    def __init__(self, offset: int, data: bytes, before: bytes, target: int | None) -> None:
        self.offset = offset
        self.data = data
        self.before = before  # the bytes that remain on the medium at `offset`
        self.target = target
        self.syncs = 0  # how many later syncs covered writes beyond `offset`


class Content:
    """The bytes of one file. `renamed` is set if it was installed by a rename."""

    __slots__ = ("_proven", "_silent", "_undo", "durable", "live", "renamed", "unsynced")

    def __init__(self) -> None:
        self.live = bytearray()
        self.durable = bytearray()
        self.unsynced: list[Change] = []
        self.renamed = False
        self._undo: deque[list[Inverse]] = deque(maxlen=VERSIONS_MAX)  # one list per sync, last change first
        self._silent: list[SilentWrite] = []
        self._proven = 0  # bytes before this offset were durable before the latest sync

    def write(self, offset: int, data: bytes) -> None:
        apply(self.live, offset, data)
        self.unsynced.append((offset, data))
        if self._silent:
            end = offset + len(data)
            self._silent = [s for s in self._silent if end <= s.offset or s.offset + len(s.data) <= offset]

    def resize(self, size: int) -> None:
        apply(self.live, size, None)
        self.unsynced.append((size, None))

    def sync(self) -> None:
        if not self.unsynced:
            return
        undo: list[Inverse] = []
        written = [offset for offset, data in self.unsynced if data]
        for offset, data in self.unsynced:
            before = self.durable[offset:] if data is None else self.durable[offset : offset + len(data)]
            undo.append((offset, bytes(before), len(self.durable)))
            apply(self.durable, offset, data)
        undo.reverse()
        self._undo.append(undo)
        self.unsynced.clear()
        if written:
            self._proven = min(written)
            for silent in self._silent:
                silent.syncs += min(written) > silent.offset

    def fail_sync(self) -> None:
        """Fail a sync as Linux does after EIO: the pages become clean and stay readable, but never reach the disk."""
        self.unsynced.clear()

    # ---- power loss ------------------------------------------------------------------------------------------------

    def cut_power(self, mode: str, chance: Rng) -> int:
        """Simulate a power loss, and return the number of unsynced changes that were lost or torn.

        `mode` selects which unsynced changes survive: none ("lost"), the first few ("prefix"), a random subset ("some")
        or all ("kept").
        """
        changes, lost = self.unsynced, 0
        if mode == "kept":
            self.sync()
        elif mode == "prefix" and changes:
            kept = chance.integer(0, len(changes))
            lost = len(changes) - kept
            for offset, data in changes[:kept]:
                apply(self.durable, offset, data)
            if kept < len(changes):
                self._tear(*changes[kept], chance)
        elif mode == "some" and changes:
            likely = chance.random()
            for offset, data in changes:
                lost += self._scatter(offset, data, likely, chance)
        else:
            lost = len(changes)
        self.unsynced.clear()
        self.live = bytearray(self.durable)
        return lost

    def _tear(self, offset: int, data: bytes | None, chance: Rng) -> None:
        if data is None:
            return
        boundaries = range(-(-offset // SECTOR) * SECTOR, offset + len(data), SECTOR)
        if boundaries and (kept := chance.choice(boundaries) - offset) > 0:
            apply(self.durable, offset, data[:kept])

    def _scatter(self, offset: int, data: bytes | None, likely: float, chance: Rng) -> bool:
        if data is None:
            if kept := chance.chance(likely):
                apply(self.durable, offset, None)
            return not kept
        lost, at, end = False, offset, offset + len(data)
        while at < end:
            boundary = min((at // SECTOR + 1) * SECTOR, end)
            if chance.chance(likely):
                apply(self.durable, at, data[at - offset : boundary - offset])
            else:
                lost = True
            at = boundary
        return lost

    # ---- damage ----------------------------------------------------------------------------------------------------

    def damageable(self) -> int:
        """Return how many bytes at the start of the file may be corrupted by a fault.

        Corruption of any later byte could not be distinguished from a torn write.
        """
        return len(self.durable) if self.renamed else min(self._proven, len(self.durable))

    def flip(self, at: int, bit: int) -> bool:
        """Flip bit number `bit` of the durable byte at offset `at`, and return whether it was flipped.

        The byte is left unchanged if an unsynced write covers it, or if the damage could be mistaken for a torn write.
        """
        if at >= self.damageable():
            return False
        if any(offset <= at < offset + len(data or b"") for offset, data in self.unsynced):
            return False
        self.durable[at] ^= 1 << bit
        if at < len(self.live):
            self.live[at] = self.durable[at]
        return True

    def write_silently(self, offset: int, data: bytes, target: int | None) -> None:
        """Perform a write that appears to succeed, but is lost (`target` is None) or lands at offset `target`.

        Reads return the data as intended until the next crash reveals the damage.
        """
        self.write(offset, data)
        before = bytearray(self.durable[offset : offset + len(data)])
        before.extend(bytes(len(data) - len(before)))
        self._silent.append(SilentWrite(offset, data, bytes(before), target))

    def reveal(self) -> int:
        """Make the effects of lost and misdirected writes visible, and return the number of such writes.

        This is called at a crash. Until then, reads return the data as if it had been written correctly.
        """
        revealed = 0
        for silent in self._silent:
            if not silent.syncs:
                continue
            revealed += 1
            for content in (self.durable, self.live):
                apply(content, silent.offset, silent.before)
                if silent.target is not None:
                    apply(content, silent.target, silent.data)
        self._silent.clear()
        return revealed

    def truncate_to(self, share: float) -> bool:
        """Truncate the written data to the fraction `share`, and return whether any non-zero byte was lost."""
        used = len(self.durable.rstrip(b"\0"))
        size = int(used * share)
        if size >= used:
            return False
        del self.durable[size:]
        self.live = bytearray(self.durable)
        return True

    def roll_back(self, chance: Rng) -> bool:
        """Revert to the state at a random earlier sync, and return whether that changed anything."""
        if not self._undo:
            return False
        before = bytes(self.durable)
        for _ in range(chance.integer(1, len(self._undo))):
            for offset, data, size in self._undo.pop():
                apply(self.durable, offset, data)
                apply(self.durable, size, None)
        self.live = bytearray(self.durable)
        return bytes(self.durable) != before
