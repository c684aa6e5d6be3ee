"""Runs the `install` command of a system file for `seatrial up --install`, once for each run of a test suite.

Invariant: clusters that start at the same time wait for one run of the command, and all get its result. In one
directory, only one command runs at a time, and none runs while a node is starting from the files that it builds.
"""

from __future__ import annotations

import asyncio
import fcntl
import hashlib
import json
import os
import re
import struct
import subprocess
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import IO, Final

from seatrial.cache import cache_directory, locked
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.drivers.packages.package_managers import announce, pause, run_to_end
from seatrial.harness.drivers.toml_driver import TomlDriver

TIMEOUT_S: Final = 1800.0
LOCK_POLL_S: Final = 0.05
OUTPUT_LINES: Final = 30
RUNS_KEPT: Final = 32
INSTALLING, STARTING = 0, 1  # the bytes of a directory on which processes hold locks
FILE_LOCK: Final = struct.Struct("hhqqi4x")  # struct flock
# `install` begins sentences such as "install Node.js".
HOST_INSTALLERS: Final = {"apk", "apt", "apt-get", "brew", "dnf", "install", "pacman", "sudo", "yum", "zypper"}


def is_needless(command: str, driver: TomlDriver) -> bool:
    """Return whether the host has the system's program, and `install` is only a sentence or installs a package."""
    first = next(iter(command.split()), "")
    if not driver.has_program_of_host or not first.replace("-", "").isalpha() or re.search(r"[;&\n]", command.strip()):
        return False
    is_command = subprocess.run(["sh", "-c", f"command -v {first}"], capture_output=True).returncode == 0
    return first in HOST_INSTALLERS or not is_command


def install_once(command: str, directory: Path, run_id: str) -> None:
    """Run a shell command in a directory, unless it has run there for `run_id`. Raises CannotRunHere if it failed."""
    name = hashlib.sha256(repr((str(directory.resolve()), command)).encode()).hexdigest()[:24]
    record = cache_directory() / "installs" / f"{name}.json"
    try:
        with locked(record.with_suffix(".lock"), TIMEOUT_S, partial(pause, 0)), record.open("a+") as file:
            errors = _read(file)
            if run_id not in errors:
                with _opened(directory) as descriptor:
                    _claim_for_install(descriptor)
                    errors[run_id] = _run(command, directory)
                file.truncate(0)
                json.dump(dict([*errors.items()][-RUNS_KEPT:]), file)
    except TimeoutError:
        raise CannotRunHere(f"another process is still running `{command}`") from None
    except OSError as error:
        raise CannotRunHere(f"cannot run `{command}` ({error}); set XDG_CACHE_HOME to a writable directory") from error
    if errors[run_id]:
        raise CannotRunHere(errors[run_id])


@asynccontextmanager
async def without_installs(directory: Path) -> AsyncIterator[None]:
    """Wait until no `install` command runs in a directory, and let none start during the block.

    The command of another test process could otherwise replace a node's program just as the node starts.
    """
    deadline = time.monotonic() + TIMEOUT_S
    with _opened(directory) as descriptor:
        while not _claim(descriptor, STARTING, (INSTALLING,)):
            if time.monotonic() > deadline:
                raise CannotRunHere(f"another process is still running an `install` command in {directory}")
            await asyncio.sleep(LOCK_POLL_S)
        yield


@contextmanager
def _opened(directory: Path) -> Iterator[int]:
    """Open a directory as its own lock, which is then the same for every user and every cache."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _claim_for_install(directory: int) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not _claim(directory, INSTALLING, (INSTALLING, STARTING)):
        if time.monotonic() > deadline:
            raise TimeoutError
        pause(LOCK_POLL_S)


def _claim(directory: int, byte: int, conflicting: Sequence[int]) -> bool:
    """Lock a byte of a directory, and keep it unless another holder has one of the conflicting bytes.

    A directory allows only shared locks of this kind. `flock` would be simpler, but the command may use that itself.
    """

    def request(operation: int, kind: int, at: int) -> int:
        response = fcntl.fcntl(directory, operation, FILE_LOCK.pack(kind, os.SEEK_SET, at, 1, 0))
        return int(FILE_LOCK.unpack(response)[0])

    try:
        request(fcntl.F_OFD_SETLK, fcntl.F_RDLCK, byte)
    except (AttributeError, OSError):  # The host has no such locks, so only the lock of the record applies.
        return True
    if all(request(fcntl.F_OFD_GETLK, fcntl.F_WRLCK, other) == fcntl.F_UNLCK for other in conflicting):
        return True
    request(fcntl.F_OFD_SETLK, fcntl.F_UNLCK, byte)
    return False


def _read(file: IO[str]) -> dict[str, str]:
    """Return the error of each recent run, which is empty if the command succeeded."""
    file.seek(0)
    try:
        return dict(json.load(file))
    except ValueError:  # The file is new, or its writer was killed.
        return {}


def _run(command: str, directory: Path) -> str:
    announce(f"running `{command}` in {directory}")
    what = f"the system's `install` command, `{command}` in {directory},"
    try:
        done = run_to_end(["sh", "-c", f"exec 2>&1\n{command}"], TIMEOUT_S, directory)
    except subprocess.TimeoutExpired:
        return f"{what} did not finish within {TIMEOUT_S:g} s"
    output = "".join(f"\n  | {line}" for line in (done.stdout + done.stderr).splitlines()[-OUTPUT_LINES:])
    hint = "To omit it, use NoInstall in Go or no_install in Rust, or leave out --install."
    return f"{what} exited with status {done.returncode}:{output}\n{hint}" if done.returncode else ""
