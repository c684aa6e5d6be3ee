"""Limits running processes to their current memory use or number of open files.

Only the soft limit is changed, so that an unprivileged user can restore it.
"""

from __future__ import annotations

import contextlib
import os
import platform
import subprocess
import sys
from collections import Counter
from collections.abc import AsyncIterator
from functools import cache
from pathlib import Path
from typing import Literal

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.drivers.unprivileged import NOBODY
from seatrial.harness.environments.local.linux.host import call_libc
from seatrial.harness.environments.local.process_tree import family, kept_up, unless_gone

if sys.platform == "linux":
    import resource

Limited = Literal["memory", "files"]
SET_IDS = {"x86_64": (117, 119), "aarch64": (147, 149)}  # The numbers of setresuid and setresgid.
RESTORE_ROUNDS = 3  # A process can fork between being listed and being restored.


@cache
def unavailable() -> str | None:
    """Try these limits on a throw-away process. Return the reason if they do not work on this host, or None."""
    if sys.platform != "linux":
        return f"it requires Linux, and this is {sys.platform}"
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stderr=subprocess.DEVNULL) as probe:
        try:
            _Limits(probe.pid, "files", Counter()).lower()
        except ClusterError as error:
            return str(error)
        finally:
            probe.kill()
    return None


class _Limits:
    """Lowers and restores one resource limit, either memory or open files, in all processes of a node."""

    def __init__(self, pid: int, what: Limited, counted: Counter[str]) -> None:
        self._pid = pid
        self._resource = resource.RLIMIT_DATA if what == "memory" else resource.RLIMIT_NOFILE
        self._in_use = _memory if what == "memory" else _first_free_file
        self._counted = counted
        self._original: dict[int, int] = {}  # The soft limit of each process without the fault.
        self._replaced: dict[int, int] = {}  # For each lowered limit, the original one.

    def lower(self) -> None:
        """Lower the limit of each process to its current use. Raises ClusterError."""
        for process in family(self._pid):
            try:
                with unless_gone(process):
                    self._lower(process)
            except PermissionError as error:
                raise ClusterError(f"cannot change the limits of process {process}: {error.strerror}") from error

    def _lower(self, process: int) -> None:
        soft, hard = _prlimit(process, self._resource)
        original = self._original.setdefault(process, self._replaced.get(soft, soft))
        in_use = self._in_use(process)
        if soft == resource.RLIM_INFINITY or in_use < soft:
            self._replaced[in_use] = original
            _prlimit(process, self._resource, (in_use, hard))
            self._counted["limits_set"] += 1

    def restore(self) -> None:
        """Restore the limits, also in processes that inherited a lowered one.

        Raises ClusterError if a process whose limit was lowered denies access. The others are restored first.
        """
        seen: set[int] = set()
        denied = []
        for _ in range(RESTORE_ROUNDS):
            for process in {*self._original, *family(self._pid)} - seen:
                seen.add(process)
                try:
                    with unless_gone(process):
                        self._restore(process)
                except PermissionError:
                    denied.append(process)
        if lowered := sorted(self._original.keys() & denied):  # `lower` reports a process that always denied access.
            raise ClusterError(
                f"cannot restore the limits of process {lowered[0]}, because it now runs as another user"
            )

    def _restore(self, process: int) -> None:
        soft, hard = _prlimit(process, self._resource)
        if soft in self._replaced:
            _prlimit(process, self._resource, (self._original.get(process, self._replaced[soft]), hard))


@contextlib.asynccontextmanager
async def limited(pid: int, what: Limited, counted: Counter[str]) -> AsyncIterator[None]:
    """Keep a process and its descendants from using more memory, or more open files, than they use now.

    `what` selects the resource. The limit is lowered again whenever their use drops, and is restored on exit. Each
    reduction increments `counted["limits_set"]`. Raises ClusterError.
    """
    limits = _Limits(pid, what, counted)
    try:
        async with kept_up(limits.lower):
            yield
    finally:
        limits.restore()


def _prlimit(pid: int, limit: int, values: tuple[int, int] | None = None) -> tuple[int, int]:
    """Call `resource.prlimit`, also for a node that runs as `nobody`.

    Root in a container usually lacks CAP_SYS_RESOURCE, and the kernel then requires the caller's real ids to be those
    of the process. Unlike the C library's functions, the raw system calls change them only for the calling thread.
    """
    arguments = () if values is None else (values,)
    try:
        return resource.prlimit(pid, limit, *arguments)
    except PermissionError:
        if os.geteuid() != 0 or platform.machine() not in SET_IDS:
            raise

    def set_real_ids(*ids: int) -> None:
        for number, value in zip(SET_IDS[platform.machine()], ids, strict=True):
            call_libc("syscall", number, value, -1, -1)

    own = os.getuid(), os.getgid()
    try:
        set_real_ids(NOBODY, NOBODY)
        return resource.prlimit(pid, limit, *arguments)
    finally:
        set_real_ids(*own)


def _memory(pid: int) -> int:
    """Return the memory that RLIMIT_DATA counts, which is private writable memory."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next((int(line.split()[1]) << 10 for line in lines if line.startswith("VmData:")), 0)


def _first_free_file(pid: int) -> int:
    """Return the lowest free descriptor number. Using it as the limit blocks new files, and open ones keep working."""
    taken = {int(entry.name) for entry in Path(f"/proc/{pid}/fd").iterdir()}
    return next(number for number in range(len(taken) + 1) if number not in taken)
