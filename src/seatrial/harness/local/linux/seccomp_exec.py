"""Starts a program whose calls to its disk can be held or refused: `call_filter.py SOCKET WHO PROGRAM ARGUMENT…`

A seccomp filter has the kernel ask about each of these calls, of the program and of whatever it starts; who answers is
`call_answers`, which is sent WHO and the filter's listener through the inherited SOCKET.  Without arguments: try
whether this machine can do that, and say why not.

Rule: nothing but the standard library, and no import of this package, so that it is over in a few milliseconds
(`python -I -S`).
"""

from __future__ import annotations

import ctypes
import errno
import os
import platform
import socket
import struct
import sys

# By their numbers on x86-64.
WRITES = {"write": 1, "pwrite64": 18, "writev": 20, "pwritev": 296, "pwritev2": 328, "ftruncate": 77, "fallocate": 285}
SYNCS = {"fsync": 74, "fdatasync": 75, "sync_file_range": 277, "msync": 26, "sync": 162, "syncfs": 306}
# They write past those above.  Told that they do not exist, as in older kernels, programs use the others.
ABSENT = {"copy_file_range": 326, "io_uring_setup": 425}

AUDIT_ARCH_X86_64 = 0xC000003E
LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
ALLOW, ASK, REFUSE = 0x7FFF0000, 0x7FC00000, 0x00050000
PR_SET_NO_NEW_PRIVS = 38
PR_SET_PTRACER, ANYBODY = 0x59616D61, -1
SYS_SECCOMP, SET_MODE_FILTER = 317, 1
NEW_LISTENER, WAIT_KILLABLE = 1 << 3, 1 << 5  # without the second, Go's own signals would break off a call that is held


def instructions() -> tuple[bytes, int]:
    """The filter as the kernel takes it, and how many instructions it has."""
    allow = (RETURN, 0, 0, ALLOW)
    steps = [(LOAD, 0, 0, 4), (JUMP_IF_EQUAL, 1, 0, AUDIT_ARCH_X86_64), allow, (LOAD, 0, 0, 0)]
    for numbers, answer in (({**WRITES, **SYNCS}, ASK), (ABSENT, REFUSE | errno.ENOSYS)):
        for number in numbers.values():
            steps += [(JUMP_IF_EQUAL, 0, 1, number), (RETURN, 0, 0, answer)]
    steps.append(allow)  # each: code, jump if true, jump if false, value
    return b"".join(struct.pack("<HBBI", *step) for step in steps), len(steps)


def lay() -> int:
    """Put this process under the filter; the listener.  Raises OSError."""
    if sys.platform != "linux" or platform.machine() != "x86_64":
        raise OSError(errno.ENOSYS, f"built for Linux on x86-64, and this is {sys.platform} on {platform.machine()}")
    steps, count = instructions()
    code = ctypes.create_string_buffer(steps)
    described = ctypes.create_string_buffer(struct.pack("<HxxxxxxQ", count, ctypes.addressof(code)))
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)  # what a plain user has to promise
    libc.prctl(PR_SET_PTRACER, ANYBODY, 0, 0, 0)  # Yama: who answers has to see how long a write of several parts is
    listener = int(libc.syscall(SYS_SECCOMP, SET_MODE_FILTER, NEW_LISTENER | WAIT_KILLABLE, described))
    if listener < 0:
        number = ctypes.get_errno()
        known = {errno.EINVAL: "it takes Linux 5.19", errno.EBUSY: "another program watches this one's system calls"}
        raise OSError(number, known.get(number, os.strerror(number)))
    return listener


def main(arguments: list[str]) -> None:
    try:
        listener = lay()
    except OSError as error:
        sys.exit(f"system calls cannot be held here: {error.strerror}")
    if not arguments:
        os._exit(0)  # nobody answers: the calls of an ordinary exit would wait for ever
    descriptor, who, *command = arguments
    with socket.socket(fileno=int(descriptor)) as answers:
        socket.send_fds(answers, [who.encode()], [listener])
    os.close(listener)
    try:
        os.execvp(command[0], command)
    except OSError as error:
        sys.exit(f"cannot start {command[0]}: {error.strerror}")


if __name__ == "__main__":
    main(sys.argv[1:])
