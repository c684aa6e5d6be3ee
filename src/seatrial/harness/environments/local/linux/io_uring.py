"""Distinguish an io_uring that can write files from one that an event loop uses only for epoll."""

from __future__ import annotations

import ctypes
import mmap
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from seatrial.harness.environments.local.linux.host import call_libc

SUBMISSION_ENTRIES: Final = b"10000000"  # IORING_OFF_SQES, as an offset in /proc/PID/maps
ENTRY_BYTES: Final = 64
UNUSED: Final = 0
EPOLL_CTL: Final = 29
SETUP: Final = 425
PARAMETERS_BYTES: Final = 120


@contextmanager
def polling_ring() -> Iterator[None]:
    """Give this process a ring that looks like that of libuv. Raises OSError if the host has no io_uring."""
    ring = call_libc("syscall", SETUP, 1, ctypes.create_string_buffer(PARAMETERS_BYTES))
    with ExitStack() as stack:
        stack.callback(os.close, ring)
        stack.enter_context(mmap.mmap(ring, ENTRY_BYTES, offset=int(SUBMISSION_ENTRIES, 16)))[0] = EPOLL_CTL
        yield


def only_polls(pid: int) -> bool:
    """Return whether the process's rings hold only `epoll_ctl` requests, as those of libuv (uvloop, Node.js) do.

    Submitted entries stay in a ring until they are overwritten. A ring that cannot be read counts as one that writes.
    """
    opcodes: set[int] = set()
    try:
        with Path(f"/proc/{pid}/mem").open("rb", buffering=0) as memory:
            for line in Path(f"/proc/{pid}/maps").read_bytes().splitlines():
                if line.endswith(b"anon_inode:[io_uring]") and line.split()[2] == SUBMISSION_ENTRIES:
                    start, end = (int(address, 16) for address in line.split()[0].split(b"-"))
                    memory.seek(start)
                    opcodes.update(memory.read(end - start)[::ENTRY_BYTES])
    except OSError:
        return False
    return opcodes - {UNUSED} == {EPOLL_CTL}
