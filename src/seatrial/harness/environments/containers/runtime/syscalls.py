"""The system calls that the module `os` lacks. Each raises OSError."""

import ctypes
import os
import struct

NEW_MOUNTS, NEW_NAMES, NEW_IPC, NEW_USER, NEW_PIDS = 0x20000, 0x4000000, 0x8000000, 0x10000000, 0x20000000
SET_PARENT_DEATH_SIGNAL, SET_DUMPABLE, SET_SECCOMP = 1, 4, 22
_OPEN_TREE, _MOVE_MOUNT, _PIDFD_OPEN, _MOUNT_SETATTR = (
    428,
    429,
    434,
    442,
)  # The numbers are the same on every architecture.
_CURRENT_DIRECTORY, _EMPTY_PATH, _RECURSIVE = -100, 0x1000, 0x8000
_CLONE, _FROM_DESCRIPTOR, _FOLLOW_TARGET = 0x1, 0x4, 0x10
_libc = ctypes.CDLL(None, use_errno=True)


def call(function: str, *arguments: int | str | bytes, what: str = "") -> int:
    """Call a function of the C library. `what` describes the call in an error."""
    values = [ctypes.c_long(one) if isinstance(one, int) else os.fsencode(one) for one in arguments]
    result: int = getattr(_libc, function)(*values)
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), what or function)
    return result


def open_pidfd(pid: int) -> int:
    """Return a descriptor that becomes readable when a process exits. Some builds of Python lack `os.pidfd_open`."""
    return call("syscall", _PIDFD_OPEN, pid, 0, what="pidfd_open")


def mount(kind: str, target: str, options: str = "", flags: int = 0) -> None:
    call("mount", kind, target, kind, flags, options, what=f"mount {kind} at {target}")


def detached_copy(source: str, *, read_only: bool = False) -> int:
    """Return the descriptor of a bind mount that is not attached anywhere yet."""
    tree = call("syscall", _OPEN_TREE, _CURRENT_DIRECTORY, source, _CLONE | _RECURSIVE | os.O_CLOEXEC, what=source)
    if read_only:
        _set_read_only(tree, "", _EMPTY_PATH | _RECURSIVE)
    return tree


def attach(tree: int, target: str) -> None:
    """Attach the result of `detached_copy`, and close it."""
    flags = _FROM_DESCRIPTOR | _FOLLOW_TARGET
    call("syscall", _MOVE_MOUNT, tree, "", _CURRENT_DIRECTORY, target, flags, what=f"mount at {target}")
    os.close(tree)


def make_read_only(target: str) -> None:
    _set_read_only(_CURRENT_DIRECTORY, target, 0)


def _set_read_only(directory: int, path: str, flags: int) -> None:
    attributes = struct.pack("=4Q", 1, 0, 0, 0)
    call("syscall", _MOUNT_SETATTR, directory, path, flags, attributes, len(attributes), what="mount_setattr")
