"""Start a program under the seccomp filter: `seccomp_exec.py SOCKET NODE SCOPE PROGRAM ARGUMENT...`.

The filter makes the kernel report the file system calls of the program and its descendants to `seccomp_supervisor`.
The supervisor receives NODE and the filter's listener through the inherited SOCKET. SCOPE is a key of `SCOPES`.
`seccomp_exec.py without-rings PROGRAM ARGUMENT...` only makes `io_uring_setup` fail, which needs no supervisor.

This script runs before every start of a node (`python -I -S`), so it imports as little as possible.
"""

import _socket
import ctypes
import errno
import os
import struct
import sys

# System call numbers on x86-64.
# fmt: off
WRITES = {
    "write": 1, "pwrite64": 18, "writev": 20, "pwritev": 296, "pwritev2": 328, "sendfile": 40, "splice": 275,
    "copy_file_range": 326, "ftruncate": 77, "truncate": 76, "fallocate": 285,
}
SYNCS = {"fsync": 74, "fdatasync": 75, "sync_file_range": 277, "msync": 26, "sync": 162, "syncfs": 306}
OPENS = {"open": 2, "openat": 257, "creat": 85, "openat2": 437}
ASYNCHRONOUS = {"io_uring_enter": 426, "io_submit": 209}
NAMES = {
    "mkdir": 83, "mkdirat": 258, "unlink": 87, "unlinkat": 263, "rmdir": 84, "rename": 82, "renameat": 264,
    "renameat2": 316, "link": 86, "linkat": 265, "symlink": 88, "symlinkat": 266,
}
READS = {"read": 0, "pread64": 17, "readv": 19, "preadv": 295, "preadv2": 327, "getdents": 78, "getdents64": 217}
ATTRIBUTES = {
    "chmod": 90, "fchmod": 91, "fchmodat": 268, "fchmodat2": 452, "setxattr": 188, "lsetxattr": 189, "fsetxattr": 190,
    "removexattr": 197, "lremovexattr": 198, "fremovexattr": 199,
}
LOOKUPS = {
    "stat": 4, "fstat": 5, "lstat": 6, "newfstatat": 262, "statx": 332, "access": 21, "faccessat": 269,
    "faccessat2": 439,
}
# fmt: on
FOR_FAULTS = WRITES | SYNCS | OPENS | NAMES | ASYNCHRONOUS
FOR_RECORDING = FOR_FAULTS | ATTRIBUTES | {"mmap": 9, "close": 3, "io_uring_setup": 425, "io_setup": 206}
MAP_SHARED = 1
# The syscalls that each scope intercepts. Some are intercepted only if the argument at a given index matches a bit
# mask.
SCOPES = {
    "faults": (FOR_FAULTS, {"open": (1, os.O_TRUNC | os.O_CREAT), "openat": (2, os.O_TRUNC | os.O_CREAT)}),
    "changes": (
        FOR_RECORDING,
        {"open": (1, os.O_TRUNC | os.O_CREAT), "openat": (2, os.O_TRUNC | os.O_CREAT), "mmap": (3, MAP_SHARED)},
    ),
    "reads": (FOR_RECORDING | READS | LOOKUPS, {"mmap": (3, MAP_SHARED)}),
}
WITHOUT_RINGS = "without-rings"

AUDIT_ARCH_X86_64 = 0xC000003E
LOAD, JUMP_IF_EQUAL, JUMP_IF_AT_LEAST, JUMP_IF_SET, RETURN = 0x20, 0x15, 0x35, 0x45, 0x06
ALLOW, NOTIFY, FAIL = 0x7FFF0000, 0x7FC00000, 0x00050000
PR_SET_NO_NEW_PRIVS = 38
PR_SET_PTRACER, ANYBODY = 0x59616D61, -1
SYS_SECCOMP, SET_MODE_FILTER = 317, 1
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
    steps = [(LOAD, 0, 0, 4), (JUMP_IF_EQUAL, 0, allow, AUDIT_ARCH_X86_64), (LOAD, 0, 0, 0)]
    for name, (argument, bits) in conditions.items():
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
        _reject_rings()
        _execute(arguments[1:])
    descriptor, node, scope, *command = arguments
    supervisor = _socket.socket(fileno=int(descriptor))
    try:
        listener = lay(scope)
    except OSError as error:
        sys.exit(f"cannot install a seccomp filter: {error.strerror}")
    try:
        supervisor.sendmsg([node.encode()], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, struct.pack("i", listener))])
    except OSError:
        os._exit(127)  # The supervisor has exited, so writing a message would block forever.
    supervisor.close()
    os.close(listener)
    _execute(command)


def _execute(command: list[str]) -> None:
    try:
        os.execvp(command[0], command)
    except OSError as error:
        sys.exit(f"cannot start {command[0]}: {error.strerror}")


if __name__ == "__main__":
    main(sys.argv[1:])
