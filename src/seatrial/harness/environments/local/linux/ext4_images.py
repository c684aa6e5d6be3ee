"""An ext4 image per node directory, so that a real kernel decides what a power failure loses. This needs root.

Unlike the seccomp filter, this also loses unsynced writes to mapped memory and unsynced directory entries. On a clean
shutdown, the images' files are copied to the directories that they were mounted on.

Invariant: images are anonymous files, mounted in a mount namespace that only this thread and its children are in, so
nothing stays mounted after a crash.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import shutil
import struct
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path
from typing import IO, ClassVar, Final

from seatrial.harness.cluster.errors import CannotRunHere, ClusterError
from seatrial.harness.environments.local.netns.unshare import own_mounts
from seatrial.harness.environments.local.process import die_with_parent

IMAGE_BYTES: Final = 8 << 30  # sparse, so it only uses what is written
COMMAND_TIMEOUT_S: Final = 120.0
BUSY_TIMEOUT_S: Final = 10.0
BUSY_POLL_S: Final = 0.05
_SHUTDOWN: Final = 0x8004587D  # EXT4_IOC_SHUTDOWN
_WITHOUT_FLUSH: Final = struct.pack("I", 2)  # EXT4_GOING_FLAGS_NOLOGFLUSH: flush neither data nor the journal
_CAP_SYS_ADMIN: Final = 1 << 21
_AT_ONCE: Final = "lazy_itable_init=1,lazy_journal_init=1"
_PROBE: Final = (
    "mkfs.ext4 -q -F image 2M && mkdir on && mount --no-mtab -t ext4 -o loop image on && umount --no-mtab on"
)


@cache
def unavailable() -> str | None:
    """Try to mount an image in a throw-away process. Return the reason if that fails on this host, or None."""
    if sys.platform != "linux":
        return f"it requires Linux, and this is {sys.platform}"
    if os.geteuid() != 0:
        return "it requires root (power-failure does not)"
    if not os.access("/dev/loop-control", os.W_OK):
        return "there are no loop devices"
    if not int(Path("/proc/self/status").read_text().partition("CapEff:")[2].split()[0], 16) & _CAP_SYS_ADMIN:
        return "root may not mount here (in a container: docker run --privileged)"
    if missing := [name for name in ("mkfs.ext4", "mount") if not shutil.which(name)]:
        return f"{missing[0]} is not installed"
    with tempfile.TemporaryDirectory(prefix="seatrial-probe-") as directory:
        try:
            probe = subprocess.run(
                ["sh", "-c", _PROBE],
                cwd=directory,
                capture_output=True,
                preexec_fn=own_mounts,
                timeout=COMMAND_TIMEOUT_S,
            )
        except (OSError, subprocess.SubprocessError) as error:
            return f"a process cannot get a mount namespace of its own: {error}"
    return f"mounting an image failed: {probe.stderr.decode(errors='replace').strip()}" if probe.returncode else None


class DiskImages:
    """The ext4 disk images that are mounted on the data directories of one cluster's nodes."""

    # Only one cluster at a time can have images, because a second mount namespace would keep the first one's mounts
    # alive.
    _owner: ClassVar[DiskImages | None] = None

    def __init__(self) -> None:
        self._images: dict[Path, IO[bytes]] = {}
        self._devices: dict[Path, int] = {}  # the device number of each mounted image

    async def mount(self, directory: Path) -> None:
        """Move the directory's content onto an image, unless it is already on one. Raises ClusterError."""
        if directory in self._devices:
            return
        # Remounting the image failed. Without this check, the node would start without its data and be reported as
        # losing it.
        if directory in self._images:
            raise ClusterError(f"the ext4 image of {directory} could not be mounted")
        if DiskImages._owner is None:
            own_mounts()
            DiskImages._owner = self
        elif DiskImages._owner is not self:
            raise CannotRunHere("only one cluster per process can use ext4 images at a time")
        mode = directory.stat().st_mode
        image = self._images[directory] = tempfile.TemporaryFile(dir=directory.parent)  # noqa: SIM115 (see `release`)
        image.truncate(IMAGE_BYTES)
        await _run("mkfs.ext4", "-q", "-F", "-E", _AT_ONCE, "-d", directory, _path_of(image))
        await self._mount(directory)
        (directory / "lost+found").rmdir()  # some systems reject a directory with foreign entries
        directory.chmod(mode)
        await _run("sync", "--file-system", directory)

    async def power_off(self, directory: Path) -> int:
        """Simulate a power failure: discard all data that has not reached the image, and mount the image again.

        The node must have exited. Returns the number of files that this affected, meaning that their size or
        modification time changed, or that they disappeared or reappeared. Raises ClusterError.
        """
        before = _files(directory)
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            if os.fstat(descriptor).st_dev != self._devices.get(directory):  # never shut down the host's file system
                raise ClusterError(
                    f"cannot shut down the file system of {directory}: it is not the ext4 image that was mounted there"
                )
            fcntl.ioctl(descriptor, _SHUTDOWN, _WITHOUT_FLUSH)
        finally:
            os.close(descriptor)
        await self._unmount(directory)
        await self._mount(directory)
        return len({path for path, *_ in before ^ _files(directory)})

    async def release(self, directory: Path) -> None:
        """Turn the mount point back into a plain directory with the image's files. Raises ClusterError."""
        if directory in self._devices:
            copy = directory.with_name(f"{directory.name}.copy")
            await _run("cp", "--archive", "--no-target-directory", directory, copy)
            await self._unmount(directory)
            shutil.rmtree(directory)
            copy.rename(directory)
        if directory in self._images:
            self._images.pop(directory).close()

    async def close(self) -> None:
        """Release all images after the nodes have exited. Raises ClusterError."""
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
        """Unmount an image, retrying while a node's exiting children keep the file system busy."""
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
        output, _ = await asyncio.wait_for(process.communicate(), COMMAND_TIMEOUT_S)
    except TimeoutError:
        raise ClusterError(f"running {argv[0]} on {argv[-1]} did not finish within {COMMAND_TIMEOUT_S:g} s") from None
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode:
        raise ClusterError(f"{argv[0]} failed: {output.decode(errors='replace').strip()}")
