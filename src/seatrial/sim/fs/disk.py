"""A simulated disk, whose in-memory files behave like real ones under power loss, media failure and a full disk.

    disk = SimDisk(world, "1", case.disk)
    files = disk.mount()            # an `env.Files` for one incarnation of the process
    ...
    disk.crash(power=True)          # unsynced data is lost, torn or kept
    files = disk.mount()            # the files as the next incarnation finds them

Invariant: synced data survives every crash. A storage engine that records its durable position in a second file can
always distinguish injected corruption from a torn write (see `content`), so a node that serves corrupt data has a bug.

Random choices use the RNG streams `disk NAME` (speed and crash outcomes) and `disk NAME damage`. The disk recognizes
the server's files by name. Writes to `segment-` and `snapshot-` files mark the points at which a fault can crash the
host. `watermarks` is the file that records the durable position, called the "second copy" here.
"""

from __future__ import annotations

import errno
from collections import Counter
from collections.abc import Callable
from typing import Final

from seatrial.sim.case import Disk
from seatrial.sim.fs.content import Content
from seatrial.sim.fs.files import SimFiles
from seatrial.sim.fs.tree import Directory, Tree, os_error
from seatrial.sim.world import World

SILENT_BYTES_MIN: Final = 96  # minimum size of a lost or misdirected write, which excludes counters and watermarks
# The file that shows whether a log lost its end; it and the logs are never both damaged.
SECOND_COPY: Final = "watermarks"
CUT_OPERATIONS_MAX: Final = 8  # the most operations that a running job completes before a crash


class SimDisk:
    """One host's disk, with its fault state.

    Attributes:
        slow_sync_us: Extra time for each sync.
        fills: The number of active disk-full faults. While it is non-zero, writes fail with ENOSPC.
        counts: How often each kind of fault took effect.
        on_point: A callback that may crash the host at a named point ("before-save", "after-save" or
            "during-snapshot"). It receives the name and returns True if it crashed the host.
    """

    def __init__(self, world: World, name: str, settings: Disk, *, mount_point: str = "data") -> None:
        self.world = world
        self.name = name
        self.settings = settings
        self.mount_point = mount_point
        self.slow_sync_us = 0
        self.fills = 0
        self._stalls = 0
        self.counts: Counter[str] = Counter()
        self.on_point: Callable[[str], bool] | None = None
        self.tree = Tree()
        self._chance = world.stream(f"disk {name}")
        self._damage = world.stream(f"disk {name} damage")
        self._failing: set[str] = set()  # the operations that will each fail once with EIO
        # None loses the next write; a number from 0 to 1 misdirects it to that position.
        self._silent: float | None = None
        self._silent_armed = False
        self._mounted: SimFiles | None = None
        # Whether damage targets the second copy or the other files; None if undecided.
        self._hits_second_copy: bool | None = None
        self._make_mount_point()

    def _make_mount_point(self) -> None:
        """Create the mount point durably, because it exists before any data is written."""
        at = self.tree.root
        for part in self.mount_point.split("/"):
            if part:
                made = Directory()
                at.change((part, made))
                at.sync()
                at = made

    # ---- mounting --------------------------------------------------------------------------------------------------

    def mount(self, *, charge: Callable[[int], None] | None = None) -> SimFiles:
        """Mount the disk for a newly started process, and return the process's file system interface.

        `charge` is called with the duration in µs of each blocking call, so that the host can advance its time.
        """
        assert self._mounted is None, f"disk {self.name} is already mounted; crash or unmount it first"
        self._mounted = SimFiles(self, charge)
        return self._mounted

    def unmount(self) -> None:
        """Unmount after a clean exit. Written data is kept, but a power loss may still lose it."""
        if self._mounted is not None:
            self._mounted.end()
            self._mounted = None

    def crash(self, *, power: bool) -> None:
        """Simulate a crash of the process that uses this disk, which may interrupt a sequence of file operations.

        If `power` is true, the host also loses power, so unsynced data may be lost or torn.
        """
        if self._mounted is not None:
            self._mounted.end(cut_after=lambda: self._chance.integer(0, CUT_OPERATIONS_MAX))
            self._mounted = None
        if power:
            mode = self.settings.unsynced
            lost = sum(content.cut_power(mode, self._chance) for content in self._contents())
            lost += self.tree.root.cut_power(mode, self._chance)
            self.counts["unsynced-lost"] += lost
        for content in self._contents():
            if revealed := content.reveal():
                self.counts["silent-write"] += revealed

    def wipe(self) -> None:
        """Replace the disk with an empty one."""
        assert self._mounted is None, f"disk {self.name} is still mounted; crash or unmount it first"
        self.tree = Tree()
        self._make_mount_point()
        self._failing.clear()
        self._silent_armed = False

    def _contents(self) -> list[Content]:
        return [content for _, content in self.tree.files()]

    # ---- speed -----------------------------------------------------------------------------------------------------

    def sync_takes_us(self) -> int:
        """Return the duration of the next sync."""
        if self.slow_sync_us:
            self.counts["slow-sync"] += 1
        return self._chance.integer(*self.settings.sync_us) + self.slow_sync_us

    @property
    def is_stalled(self) -> bool:
        return self._stalls > 0

    def stall(self) -> None:
        """Block all syncs until a matching call to `release`."""
        self._stalls += 1

    def release(self) -> None:
        self._stalls -= 1
        if not self.is_stalled and self._mounted is not None:
            self._mounted.release()

    # ---- failures --------------------------------------------------------------------------------------------------

    def fail_next(self, operation: str) -> None:
        """Make the next "read", "write" or "sync" fail with EIO, once."""
        assert operation in ("read", "write", "sync"), operation
        self._failing.add(operation)

    def forget_failures(self) -> None:
        """Cancel the pending failures that have not been triggered."""
        self._failing.clear()

    def heal(self) -> None:
        """End all failures, stalls and slowness. Existing damage remains."""
        self._failing.clear()
        self._silent_armed = False
        self.fills = 0
        self.slow_sync_us = 0
        if self.is_stalled:
            self._stalls = 1
            self.release()

    def check(self, operation: str, path: str) -> None:
        """Raise the injected OSError for an operation, if any. This is called before each operation."""
        if self.fills and operation in ("write", "create", "allocate"):
            self.counts["disk-full"] += 1
            raise os_error(errno.ENOSPC, path)
        if self._failing and operation in self._failing:
            self._failing.discard(operation)
            self.counts["io-error"] += 1
            raise os_error(errno.EIO, path)

    # ---- damage: each method returns or counts whether it took effect ----------------------------------------------

    def lose_next_write(self) -> None:
        """Lose the next write silently. It is counted as "silent-write" once a crash reveals it."""
        self._silent, self._silent_armed = None, True

    def misdirect_next_write(self, where: float) -> None:
        """Misdirect the next write to an earlier offset in its file.

        `where` ranges from 0 (the start of the file) to 1 (just before the intended offset).
        """
        self._silent, self._silent_armed = where, True

    def write(self, content: Content, offset: int, data: bytes) -> None:
        """Write to the page cache, losing or misdirecting the write if that fault is armed."""
        if not self._silent_armed or len(data) < SILENT_BYTES_MIN:
            content.write(offset, data)
            return
        if self._silent is None:
            content.write_silently(offset, data, None)
        else:
            room = offset - len(data)
            if room < 0:
                content.write(offset, data)  # there is no room before this write, so misdirect the next one instead
                return
            content.write_silently(offset, data, int(self._silent * room))
        self._silent_armed = False

    def rot(self, where: float) -> bool:
        """Flip one durable bit in a random file, and return whether a bit was flipped.

        `where` is the relative position, from 0 (the start of the file) to 1 (the last byte that may be corrupted).
        """
        content = self._choose(lambda content: content.damageable() > 0)
        if content is None:
            return False
        at = min(int(where * content.damageable()), content.damageable() - 1)
        flipped = content.flip(at, self._damage.integer(0, 7))
        self.counts["bit-rot"] += flipped
        return flipped

    def truncate_file(self, left: float) -> bool:
        """Truncate a random file, keeping the fraction `left` of its data. The disk must be unmounted.

        All files are synced first. The storage engine's separate record of its durable position is then up to date, so
        the engine can detect the truncation.
        """
        content = self._choose_damaged()
        done = content is not None and content.truncate_to(left)
        self.counts["truncate-file"] += done
        return done

    def roll_back_file(self) -> bool:
        """Revert a random file to an earlier sync, after syncing all files. The disk must be unmounted."""
        content = self._choose_damaged()
        done = content is not None and content.roll_back(self._damage)
        self.counts["roll-back-file"] += done
        return done

    def _choose_damaged(self) -> Content | None:
        assert self._mounted is None, f"disk {self.name} is still mounted; crash or unmount it first"
        for content in self._contents():
            content.sync()
        return self._choose(lambda content: bool(content.durable.strip(b"\0")))

    def _choose(self, may_be: Callable[[Content], bool]) -> Content | None:
        candidates = []
        for path, content in self.tree.files():
            is_second_copy = path.endswith(SECOND_COPY)
            if self._hits_second_copy in (None, is_second_copy) and may_be(content):
                candidates.append((is_second_copy, content))
        if not candidates:
            return None
        self._hits_second_copy, chosen = self._damage.choice(candidates)
        return chosen
