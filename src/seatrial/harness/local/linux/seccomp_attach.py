"""Puts a process that runs under the filter of `call_filter`, so that nothing is slower before a fault begins."""

from __future__ import annotations

import ctypes
import os
import struct

from seatrial.harness.local.linux.ptrace import Held, holding
from seatrial.harness.local.linux.seccomp_exec import (
    NEW_LISTENER,
    PR_SET_NO_NEW_PRIVS,
    SET_MODE_FILTER,
    SYS_SECCOMP,
    WAIT_KILLABLE,
    instructions,
)

PRCTL, CLOSE, PIDFD_GETFD = 157, 3, 438
ALL_THREADS, OR_NONE = 1 << 0, 1 << 4


def attach(pid: int) -> int:
    """The listener of the filter, under which the process and all that it starts now are.

    Raises OSError: EBUSY where it is under one already, ESRCH where it has ended.
    """
    return holding(pid, _lay)


def _lay(held: Held) -> int:
    code, count = instructions()
    held.call(PRCTL, PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    described = held.put(lambda place: struct.pack("<HxxxxxxQ", count, place + 16) + code)
    theirs = held.call(SYS_SECCOMP, SET_MODE_FILTER, ALL_THREADS | OR_NONE | NEW_LISTENER | WAIT_KILLABLE, described)
    process = os.pidfd_open(held.pid)
    try:
        ours = int(ctypes.CDLL(None, use_errno=True).syscall(PIDFD_GETFD, process, theirs, 0))
        if ours < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        return ours
    finally:
        os.close(process)
        held.call(CLOSE, theirs)  # with it open, nobody would notice that we are gone
