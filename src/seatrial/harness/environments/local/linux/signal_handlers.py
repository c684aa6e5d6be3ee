"""Finds the signal handlers that can make a system call of a process fail with EINTR."""

from __future__ import annotations

import mmap
import signal
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Final

from seatrial.harness.environments.local.linux.ptrace import Tracee, with_tracee
from seatrial.harness.environments.local.linux.seccomp_calls import HANDLER_AND_FLAGS
from seatrial.harness.environments.local.linux.seccomp_handlers import ENDING_SIGNALS, SA_RESTART, SYNCHRONOUS_SIGNALS
from seatrial.harness.environments.local.subreaper import read_proc

MMAP, MUNMAP, RT_SIGACTION = 9, 11, 13
IGNORED: Final = SYNCHRONOUS_SIGNALS | ENDING_SIGNALS | {signal.SIGHUP}  # No fault sends one to a node that goes on.


def interrupting_signals(pids: Iterable[int]) -> set[int]:
    """Return the signals that these processes catch without SA_RESTART.

    Only ptrace can read that flag. If it is not permitted, every signal that a process catches is returned.
    """
    found: set[int] = set()
    for pid in pids:
        mask = int((read_proc(f"{pid}/status").partition(b"SigCgt:")[2].split() or [b"0"])[0], 16)
        caught = {number for number in range(1, 65) if mask >> (number - 1) & 1} - IGNORED - found
        try:
            found |= with_tracee(pid, partial(_without_restart, caught)) if caught else set()
        except (ProcessLookupError, FileNotFoundError):
            continue
        except OSError:
            found |= caught
    return found


def _without_restart(signals: set[int], tracee: Tracee) -> set[int]:
    tracee.repeat_interrupted_wait()
    found = set()
    private = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS
    page = tracee.call(MMAP, 0, mmap.PAGESIZE, mmap.PROT_READ | mmap.PROT_WRITE, private, -1, 0)
    try:
        with Path(f"/proc/{tracee.pid}/mem").open("rb", buffering=0) as memory:
            for number in signals:
                tracee.call(RT_SIGACTION, number, 0, page, 8)
                memory.seek(page)
                if not HANDLER_AND_FLAGS.unpack(memory.read(HANDLER_AND_FLAGS.size))[1] & SA_RESTART:
                    found.add(number)
    finally:
        tracee.call(MUNMAP, page, mmap.PAGESIZE)
    return found
