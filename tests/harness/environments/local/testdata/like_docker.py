"""Run a command with pidfd_getfd denied, as in Docker's default seccomp profile: like_docker.py PROGRAM ARGUMENT..."""

import ctypes
import errno
import os
import struct
import sys

LOAD_NUMBER, IF_PIDFD_GETFD = (0x20, 0, 0, 0), (0x15, 0, 1, 438)
DENY, ALLOW = (0x06, 0, 0, 0x50000 | errno.EPERM), (0x06, 0, 0, 0x7FFF0000)
NO_NEW_PRIVS, SET_SECCOMP, FILTER = 38, 22, 2

steps = [struct.pack("<HBBI", *step) for step in (LOAD_NUMBER, IF_PIDFD_GETFD, DENY, ALLOW)]
code = ctypes.create_string_buffer(b"".join(steps))
libc = ctypes.CDLL(None)
assert libc.prctl(NO_NEW_PRIVS, 1, 0, 0, 0) == 0
assert libc.prctl(SET_SECCOMP, FILTER, struct.pack("<HxxxxxxQ", len(steps), ctypes.addressof(code)), 0, 0) == 0
os.execvp(sys.argv[1], sys.argv[1:])
