"""Installs the seccomp filter in a running process, so that a node has no overhead before its first disk fault."""

from __future__ import annotations

import errno
import struct
from contextlib import suppress

from seatrial.harness.environments.local.linux.ptrace import Tracee, with_tracee
from seatrial.harness.environments.local.linux.seccomp_calls import copy_descriptor
from seatrial.harness.environments.local.linux.seccomp_exec import (
    ANYBODY,
    NEW_LISTENER,
    PR_SET_NO_NEW_PRIVS,
    PR_SET_PTRACER,
    SET_MODE_FILTER,
    SYS_SECCOMP,
    WAIT_KILLABLE,
    instructions,
)

PRCTL, CLOSE = 157, 3
ALL_THREADS, OR_NONE = 1 << 0, 1 << 4


def attach(pid: int) -> int:
    """Install the filter in a process, whose future children inherit it, and return the listener.

    Raises OSError, with EBUSY if the process already has the filter and ESRCH if it has exited.
    """
    # A filter cannot be removed, and the filtered syscalls fail with ENOSYS if there is no listener. So first check
    # that the listener's descriptor can be copied from the process, which Docker's default profile denies.
    try:
        copy_descriptor(pid, -1)
    except OSError as error:
        if error.errno != errno.EBADF:
            raise OSError(error.errno, f"pidfd_getfd failed: {error.strerror}") from error
    return with_tracee(pid, _install)


def _install(tracee: Tracee) -> int:
    code, count = instructions()
    tracee.call(PRCTL, PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    with suppress(OSError):  # A kernel without Yama rejects this call, and does not need it.
        tracee.call(PRCTL, PR_SET_PTRACER, ANYBODY, 0, 0, 0)
    program = tracee.put(lambda place: struct.pack("<HxxxxxxQ", count, place + 16) + code)
    theirs = tracee.call(SYS_SECCOMP, SET_MODE_FILTER, ALL_THREADS | OR_NONE | NEW_LISTENER | WAIT_KILLABLE, program)
    try:
        return copy_descriptor(tracee.pid, theirs)
    finally:
        # Close the node's copy of the listener. With it open, the node would hang if the supervisor exited.
        tracee.call(CLOSE, theirs)
