"""Start a program under the seccomp filter: `seccomp_exec.py SOCKET NODE SCOPE PROGRAM ARGUMENT...`.

The filter makes the kernel report the file system calls of the program and its descendants to `seccomp_supervisor`.
The supervisor receives NODE and the filter's listener through the inherited SOCKET. SCOPE is a key of `SCOPES`.
`seccomp_exec.py without-rings PROGRAM ARGUMENT...` only makes `io_uring_setup` fail, which needs no supervisor.

This script runs before every start of a node (`python -I -S`), so it imports as little as possible.
"""

import _signal  # type: ignore[import-not-found]
import _socket
import ctypes
import errno
import os
import struct
import sys

IS_ARM64 = os.uname().machine == "aarch64"
SHARED_FROM = 424  # From this number on, a system call has the same number on all architectures.
# The other numbers on arm64, which has only the `*at` form of calls such as `open` and `rename`.
# fmt: off
ARM64 = {
    "write": 64, "pwrite64": 68, "writev": 66, "pwritev": 70, "pwritev2": 287, "sendfile": 71, "splice": 76,
    "copy_file_range": 285, "ftruncate": 46, "truncate": 45, "fallocate": 47, "fsync": 82, "fdatasync": 83,
    "sync_file_range": 84, "msync": 227, "sync": 81, "syncfs": 267, "openat": 56, "mkdirat": 34, "unlinkat": 35,
    "renameat": 38, "renameat2": 276, "linkat": 37, "symlinkat": 36, "io_submit": 2, "fchmod": 52, "fchmodat": 53,
    "setxattr": 5, "lsetxattr": 6, "fsetxattr": 7, "removexattr": 14, "lremovexattr": 15, "fremovexattr": 16,
    "mmap": 222, "close": 57, "io_setup": 0, "read": 63, "pread64": 67, "readv": 65, "preadv": 69, "preadv2": 286,
    "getdents64": 61, "fstat": 80, "newfstatat": 79, "statx": 291, "faccessat": 48, "seccomp": 277,
    "utimensat": 88, "fchownat": 54, "fchown": 55, "mknodat": 33, "readlinkat": 78, "rt_sigaction": 134,
    "prctl": 167,
}
# fmt: on


def _native(calls: dict[str, int]) -> dict[str, int]:
    """Translate system call numbers of x86-64 for this host, and omit the calls that it does not have."""
    if not IS_ARM64:
        return calls
    return {name: ARM64.get(name, number) for name, number in calls.items() if name in ARM64 or number >= SHARED_FROM}


# The numbers below are those of x86-64.
# fmt: off
WRITES = _native({
    "write": 1, "pwrite64": 18, "writev": 20, "pwritev": 296, "pwritev2": 328, "sendfile": 40, "splice": 275,
    "copy_file_range": 326, "ftruncate": 77, "truncate": 76, "fallocate": 285,
})
SYNCS = _native({"fsync": 74, "fdatasync": 75, "sync_file_range": 277, "msync": 26, "sync": 162, "syncfs": 306})
OPENS = _native({"open": 2, "openat": 257, "creat": 85, "openat2": 437})
ASYNCHRONOUS = _native({"io_uring_enter": 426, "io_submit": 209})
NAMES = _native({
    "mkdir": 83, "mkdirat": 258, "unlink": 87, "unlinkat": 263, "rmdir": 84, "rename": 82, "renameat": 264,
    "renameat2": 316, "link": 86, "linkat": 265, "symlink": 88, "symlinkat": 266,
})
READS = _native({
    "read": 0, "pread64": 17, "readv": 19, "preadv": 295, "preadv2": 327, "getdents": 78, "getdents64": 217,
})
ATTRIBUTES = _native({
    "chmod": 90, "fchmod": 91, "fchmodat": 268, "fchmodat2": 452, "setxattr": 188, "lsetxattr": 189, "fsetxattr": 190,
    "removexattr": 197, "lremovexattr": 198, "fremovexattr": 199,
})
# These calls are not recorded, but must not reach a file outside an exploration.
UNRECORDED = _native({
    "utime": 132, "utimes": 235, "futimesat": 261, "utimensat": 280, "chown": 92, "fchown": 93, "lchown": 94,
    "fchownat": 260, "mknod": 133, "mknodat": 259,
})
# These tell a program where a link in its private home directory leads.
LINK_READS = _native({"readlink": 89, "readlinkat": 267})
LOOKUPS = _native({
    "stat": 4, "fstat": 5, "lstat": 6, "newfstatat": 262, "statx": 332, "access": 21, "faccessat": 269,
    "faccessat2": 439,
})
# fmt: on
FOR_FAULTS = WRITES | SYNCS | OPENS | NAMES | ASYNCHRONOUS
FOR_GUARDING = FOR_FAULTS | _native({"rt_sigaction": 13, "prctl": 157})
FOR_CONFINEMENT = OPENS | NAMES | ATTRIBUTES | UNRECORDED | LINK_READS | _native({"truncate": 76})
FOR_RECORDING = FOR_FAULTS | FOR_CONFINEMENT | _native({"mmap": 9, "close": 3, "io_uring_setup": 425, "io_setup": 206})
MAP_SHARED = 1
ANY_BIT = 0xFFFFFFFF
PTRACER_BIT = 0x08000000  # Of all options of `prctl`, only PR_SET_PTRACER has this bit.
CREATING = {"open": (1, os.O_TRUNC | os.O_CREAT), "openat": (2, os.O_TRUNC | os.O_CREAT)}
WRITING_FLAGS = os.O_TRUNC | os.O_CREAT | os.O_WRONLY | os.O_RDWR
WRITING = {"open": (1, WRITING_FLAGS), "openat": (2, WRITING_FLAGS)}
# The syscalls that each scope intercepts. Some are intercepted only if the argument at a given index matches a bit
# mask.
SCOPES = {
    "faults": (FOR_FAULTS, CREATING),
    "guarded": (FOR_GUARDING, {**CREATING, "rt_sigaction": (1, ANY_BIT), "prctl": (0, PTRACER_BIT)}),
    "confinement": (FOR_CONFINEMENT, WRITING),
    "changes": (FOR_RECORDING, {**WRITING, "mmap": (3, MAP_SHARED)}),
    "reads": (FOR_RECORDING | READS | LOOKUPS, {"mmap": (3, MAP_SHARED)}),
}
WITHOUT_RINGS = "without-rings"
# If this script fails, it exits with this status and a message with this prefix, so that the program is not blamed.
FAILURE_STATUS = 125
FAILURE_PREFIX = "seatrial's launcher: "

AUDIT_ARCH = 0xC00000B7 if IS_ARM64 else 0xC000003E
LOAD, JUMP_IF_EQUAL, JUMP_IF_AT_LEAST, JUMP_IF_SET, RETURN = 0x20, 0x15, 0x35, 0x45, 0x06
ALLOW, NOTIFY, FAIL = 0x7FFF0000, 0x7FC00000, 0x00050000
PR_SET_NO_NEW_PRIVS = 38
PR_SET_PTRACER, ANYBODY = 0x59616D61, -1
SYS_SECCOMP, SET_MODE_FILTER = _native({"seccomp": 317})["seccomp"], 1
NEW_LISTENER = 1 << 3
WAIT_KILLABLE = 1 << 5  # Once the supervisor has received a call, only a fatal signal interrupts it.
CAUSES = {
    errno.EINVAL: "Linux 5.19 is required (on Ubuntu 22.04: apt-get install linux-generic-hwe-22.04; "
    "on WSL2: wsl --update)",
    errno.EBUSY: "another seccomp supervisor is already active (on WSL2, mirrored networking has one: set "
    "networkingMode=NAT in .wslconfig, and run wsl --shutdown)",
}


def instructions(scope: str = "faults") -> tuple[bytes, int]:
    """Return the BPF program and its number of instructions.

    The program is kept short, so that `seccomp_attach` can fit it into the unused end of a process's vDSO.
    """
    calls, conditions = SCOPES[scope]
    allow, notify = -2, -1  # As jump targets, these stand for the last two instructions.
    # Each step is a BPF instruction: opcode, jump if true, jump if false, operand.
    steps = [(LOAD, 0, 0, 4), (JUMP_IF_EQUAL, 0, allow, AUDIT_ARCH), (LOAD, 0, 0, 0)]
    for name, (argument, bits) in conditions.items():
        if name not in calls:
            continue
        steps += [(JUMP_IF_EQUAL, 0, 2, calls[name]), (LOAD, 0, 0, 16 + 8 * argument)]
        steps += [(JUMP_IF_SET, notify, allow, bits)]
    numbers = {number for name, number in calls.items() if name not in conditions}
    firsts, lasts = (sorted(number for number in numbers if number + step not in numbers) for step in (-1, 1))
    for first, last in zip(firsts, lasts, strict=True):
        if first == last:
            steps += [(JUMP_IF_EQUAL, notify, 0, first)]
        else:
            steps += [(JUMP_IF_AT_LEAST, 1, 0, last + 1), (JUMP_IF_AT_LEAST, notify, 0, first)]
    steps += [(RETURN, 0, 0, ALLOW), (RETURN, 0, 0, NOTIFY)]
    code = b""
    for index, (operation, *jumps, value) in enumerate(steps):
        offsets = (jump if jump >= 0 else len(steps) + jump - index - 1 for jump in jumps)
        code += struct.pack("<HBBI", operation, *offsets, value)
    return code, len(steps)


def lay(scope: str = "faults") -> int:
    """Install the seccomp filter in this process, and return the descriptor that receives its notifications.

    `scope` names the set of system calls to intercept. Raises OSError.
    """
    return _install(*instructions(scope), NEW_LISTENER | WAIT_KILLABLE)


def _reject_rings() -> None:
    steps = [(LOAD, 0, 0, 0), (JUMP_IF_EQUAL, 0, 1, FOR_RECORDING["io_uring_setup"])]
    steps += [(RETURN, 0, 0, FAIL | errno.ENOSYS), (RETURN, 0, 0, ALLOW)]
    _install(b"".join(struct.pack("<HBBI", *step) for step in steps), len(steps), 0)


def _install(steps: bytes, count: int, flags: int) -> int:
    code = ctypes.create_string_buffer(steps)
    program = ctypes.create_string_buffer(struct.pack("<HxxxxxxQ", count, ctypes.addressof(code)))
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)  # An unprivileged process needs this to install a filter.
    libc.prctl(PR_SET_PTRACER, ctypes.c_long(ANYBODY), 0, 0, 0)  # Yama then lets the supervisor read call arguments.
    listener = int(libc.syscall(SYS_SECCOMP, SET_MODE_FILTER, flags, program))
    if listener < 0:
        number = ctypes.get_errno()
        raise OSError(number, CAUSES.get(number, os.strerror(number)))
    return listener


def main(arguments: list[str]) -> None:
    if arguments[0] == WITHOUT_RINGS:
        try:
            _reject_rings()
        except OSError as error:
            sys.exit(_report(f"cannot disable io_uring: {error.strerror}"))
        _execute(arguments[1:])
    descriptor, node, scope, *command = arguments
    supervisor = _socket.socket(fileno=int(descriptor))
    try:
        listener = lay(scope)
    except OSError as error:
        sys.exit(_report(f"cannot install a seccomp filter: {error.strerror}"))
    try:
        supervisor.sendmsg([node.encode()], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, struct.pack("i", listener))])
    except OSError:
        os._exit(127)  # The supervisor has exited, so writing a message would block forever.
    supervisor.close()
    os.close(listener)
    _execute(command)


def restore_signals() -> None:
    """Undo Python's ignoring of two signals, which a program would inherit. A shell's pipelines rely on SIGPIPE."""
    for number in (_signal.SIGPIPE, _signal.SIGXFSZ):
        _signal.signal(number, _signal.SIG_DFL)


def _execute(command: list[str]) -> None:
    restore_signals()
    try:
        os.execvp(command[0], command)
    except OSError as error:
        sys.exit(_report(f"cannot start {command[0]}: {error.strerror}"))


def _report(failure: str) -> int:
    """Print a failure of this script, and return the exit status."""
    sys.stderr.write(f"{FAILURE_PREFIX}{failure}\n")
    return FAILURE_STATUS


if __name__ == "__main__":
    main(sys.argv[1:])
