"""Finds threads that wait in the kernel for an absolute wall-clock deadline, on x86-64.

The clock patch changes the time that a process reads, but not the kernel's clock. A thread that computes "now + 2 ms"
from a clock that is ten minutes ahead and passes it to `pthread_cond_timedwait` therefore waits for ten minutes.
"""

from __future__ import annotations

import struct
import time
from collections.abc import Iterable
from pathlib import Path

from seatrial.harness.environments.local.subreaper import list_proc, read_proc

FUTEX, CLOCK_NANOSLEEP, RESTART_SYSCALL = 202, 230, 219
FUTEX_WAIT_BITSET_REALTIME, FUTEX_PRIVATE = 9 | 256, 128
TIMER_ABSTIME = 1
TIMESPEC = struct.Struct("<qq")
OFFSET_S_MIN = 1.0  # A smaller clock offset cannot be distinguished from an ordinary timeout.


def pending(pids: Iterable[int]) -> set[tuple[int, float]]:
    """Return the id and the deadline, in seconds since the epoch, of each waiting thread that can be inspected."""
    found = set()
    for pid in pids:
        for thread in list_proc(f"{pid}/task"):
            try:
                if address := _deadline_address(read_proc(f"{pid}/task/{thread}/syscall").split()):
                    with Path(f"/proc/{pid}/mem").open("rb", buffering=0) as memory:
                        memory.seek(address)
                        seconds, nanoseconds = TIMESPEC.unpack(memory.read(TIMESPEC.size))
                    found.add((thread, seconds + nanoseconds / 1e9))
            except (OSError, ValueError, OverflowError, struct.error):  # The thread has left the syscall or exited.
                continue
    return found


def distorted(waits: Iterable[tuple[int, float]], offset_s: float) -> set[int]:
    """Return the threads that probably computed their deadline from the skewed clock.

    Those are the threads whose deadline is more than half of `offset_s` in the future.
    """
    now = time.time()
    return {thread for thread, deadline in waits if deadline - now > offset_s / 2}


def _deadline_address(words: list[bytes]) -> int:
    """Return the memory address of the wall-clock deadline that a blocked system call waits for, or 0 if it has none.

    `words` are the fields of /proc/PID/syscall.
    """
    if len(words) < 7:
        return 0
    number, (first, second, third, fourth) = int(words[0]), (int(word, 16) for word in words[1:5])
    # After a stop, the kernel resumes a timed futex wait as restart_syscall, with the arguments still in place.
    if number in (FUTEX, RESTART_SYSCALL) and second & ~FUTEX_PRIVATE == FUTEX_WAIT_BITSET_REALTIME:
        return fourth
    return third if number == CLOCK_NANOSLEEP and first == time.CLOCK_REALTIME and second == TIMER_ABSTIME else 0
