"""An ext4 image for each node's directory, so that a real kernel decides what a power failure loses.  It takes root.

That includes what no filter of system calls sees: writes to mapped memory, and new names that were not synced.

Rule: images have no name, and are mounted in a mount namespace that only this thread and what it starts are in, so
nothing stays mounted, whoever dies.  At an orderly end their files are copied to the directories below them.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import shutil
import struct
import tempfile
from pathlib import Path
from typing import IO, ClassVar, Final

from seatrial.harness.cluster.errors import ClusterError, Unavailable
from seatrial.harness.local.netns.unshare import own_mounts
from seatrial.harness.local.process import die_with_parent

IMAGE_BYTES: Final = 8 << 30  # sparse: it takes what is written
COMMAND_TIMEOUT_S: Final = 120.0
BUSY_TIMEOUT_S: Final = 10.0
BUSY_POLL_S: Final = 0.05
_SHUTDOWN: Final = 0x8004587D  # EXT4_IOC_SHUTDOWN
_WITHOUT_FLUSH: Final = struct.pack("I", 2)  # EXT4_GOING_FLAGS_NOLOGFLUSH: neither data nor the journal
_CAP_SYS_ADMIN: Final = 1 << 21
_AT_ONCE: Final = "lazy_itable_init=1,lazy_journal_init=1"


def unavailable() -> str | None:
    """Why images cannot be mounted here; None where they can."""
    if os.geteuid() != 0:
        return "it takes root (power-failure does not)"
    if not os.access("/dev/loop-control", os.W_OK):
        return "there are no loop devices"
    if not int(Path("/proc/self/status").read_text().partition("CapEff:")[2].split()[0], 16) & _CAP_SYS_ADMIN:
        return "root may not mount here (in a container: docker run --privileged)"
    return next((f"{name} is not installed" for name in ("mkfs.ext4", "mount") if not shutil.which(name)), None)


class DiskImages:
    """Those of one cluster, by the directory that each is mounted on."""

    _owner: ClassVar[DiskImages | None] = None  # a second namespace would keep the mounts of the first alive

    def __init__(self) -> None:
        self._images: dict[Path, IO[bytes]] = {}
        self._devices: dict[Path, int] = {}  # of those that are mounted now

    async def mount(self, directory: Path) -> None:
        """Put what the directory holds on an image, unless it is on one.  Raises ClusterError."""
        if directory in self._devices:
            return
        if directory in self._images:  # the node would start without its data, and be accused of that
            raise ClusterError(f"the ext4 image of {directory} could not be mounted")
        if DiskImages._owner is None:
            own_mounts()
            DiskImages._owner = self
        elif DiskImages._owner is not self:
            raise Unavailable("one cluster of a process at a time can be on ext4 images")
        mode = directory.stat().st_mode
        image = self._images[directory] = tempfile.TemporaryFile(dir=directory.parent)  # noqa: SIM115 (see `release`)
        image.truncate(IMAGE_BYTES)
        await _run("mkfs.ext4", "-q", "-F", "-E", _AT_ONCE, "-d", directory, _path_of(image))
        await self._mount(directory)
        (directory / "lost+found").rmdir()  # some systems refuse a directory with anything of others in it
        directory.chmod(mode)
        await _run("sync", "--file-system", directory)

    async def power_off(self, directory: Path) -> int:
        """Drop all that the kernel has not written, and recover as after a boot; how many files have another size or
        time, are gone or are back.  The node must have ended.  Raises ClusterError."""
        before = _files(directory)
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            if os.fstat(descriptor).st_dev != self._devices.get(directory):  # never the machine's own file system
                raise ClusterError(f"{directory} is not on its ext4 image")
            fcntl.ioctl(descriptor, _SHUTDOWN, _WITHOUT_FLUSH)
        finally:
            os.close(descriptor)
        await self._unmount(directory)
        await self._mount(directory)
        return len({path for path, *_ in before ^ _files(directory)})

    async def release(self, directory: Path) -> None:
        """Make it a plain directory again, with the files of its image.  Raises ClusterError."""
        if directory in self._devices:
            copy = directory.with_name(f"{directory.name}.copy")
            await _run("cp", "--archive", "--no-target-directory", directory, copy)
            await self._unmount(directory)
            shutil.rmtree(directory)
            copy.rename(directory)
        if directory in self._images:
            self._images.pop(directory).close()

    async def close(self) -> None:
        """When the nodes have ended.  Raises ClusterError."""
        try:
            for directory in list(self._images):
                await self.release(directory)
        finally:
            if DiskImages._owner is self:
                DiskImages._owner = None

    async def _mount(self, directory: Path) -> None:
        image = _path_of(self._images[directory])
        await _run(
            "mount", "--no-canonicalize", "--no-mtab", "-t", "ext4", "-o", "loop,noinit_itable", image, directory
        )
        assert directory.is_mount()
        self._devices[directory] = directory.stat().st_dev

    async def _unmount(self, directory: Path) -> None:
        """The children of a node end a moment later than it does, and keep the file system busy until then."""
        now = asyncio.get_running_loop().time
        deadline = now() + BUSY_TIMEOUT_S
        while directory in self._devices:
            try:
                await _run("umount", "--no-mtab", directory)
                del self._devices[directory]
            except ClusterError:
                if now() >= deadline:
                    raise
                await asyncio.sleep(BUSY_POLL_S)


def _path_of(image: IO[bytes]) -> str:
    return f"/proc/{os.getpid()}/fd/{image.fileno()}"


def _files(directory: Path) -> set[tuple[Path, int, int]]:
    found = ((path, path.stat()) for path in directory.rglob("*") if path.is_file())
    return {(path, status.st_size, status.st_mtime_ns) for path, status in found}


async def _run(*argv: str | Path) -> None:
    process = await asyncio.create_subprocess_exec(
        *argv,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        start_new_session=True,
        preexec_fn=die_with_parent(os.getpid()),
    )
    try:
        said, _ = await asyncio.wait_for(process.communicate(), COMMAND_TIMEOUT_S)
    except TimeoutError:
        raise ClusterError(f"{argv[0]} of {argv[-1]} did not end within {COMMAND_TIMEOUT_S:g} s") from None
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode:
        raise ClusterError(f"{argv[0]} failed: {said.decode(errors='replace').strip()}")
