"""Writes the files that a user names in an option, such as `--report FILE`.

Invariant: only the content at the path changes. A device, pipe or link stays what it is, and a file keeps its owner and
its permissions. The files of a run directory, in which a link is not to be trusted, use `rundir.write_whole` instead.
"""

from __future__ import annotations

import errno
import os
import secrets
import shutil
import stat
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

READER_WAIT_S: Final = 60.0
POLL_S: Final = 0.05
# With these errors, a file cannot be replaced, but may still be writable. EBUSY is that of a file that is mounted.
_IRREPLACEABLE: Final = frozenset({errno.EACCES, errno.EPERM, errno.EROFS, errno.EBUSY, errno.EINVAL, errno.ENOTSUP})


def write_output(path: Path, content: str | bytes) -> None:
    """Write a user's file. Raises OSError, which names `path`.

    A regular file is replaced atomically where that is possible, so that a failed write does not destroy it. Anything
    else is opened and written, as a shell does for `>`.
    """
    data = content.encode(errors="backslashreplace") if isinstance(content, str) else content
    try:
        if not (_print(path, data) or _replace(path, data)):
            with open(_open(path), "wb") as file:
                file.write(data)
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from error


def can_be_read_back(path: Path) -> bool:
    """Return whether the path leads to a file that holds exactly what `write_output` has written."""
    return path.is_file() and _stream_at(path) is None


def earlier_text(path: Path) -> str:
    """Return the text of an output file that is to be updated. A pipe or a device has none. Raises OSError."""
    return path.read_text() if can_be_read_back(path) else ""


def obstacle_to_output(path: Path) -> str | None:
    """Return why `write_output` would fail, so that a command can reject the path before it does its work."""
    target = Path(os.path.realpath(path))
    if os.path.isdir(path):  # noqa: PTH112  # Unlike those of Path, these functions raise no PermissionError.
        return "it is a directory"
    if os.path.exists(path):  # noqa: PTH110
        is_replaceable = not path.is_symlink() and path.is_file() and os.access(path.parent, os.W_OK)
        return None if is_replaceable or os.access(path, os.W_OK) or _stream_at(path) else "it is not writable"
    directory = target.parent if os.path.islink(path) else path.parent  # noqa: PTH114
    if not os.path.isdir(directory):  # noqa: PTH112
        return f"there is no directory {directory}"
    return None if os.access(directory, os.W_OK) else f"the directory {directory} is not writable"


def _stream_at(path: Path) -> int | None:
    """Return the descriptor of stdout or stderr if the path leads to the same file, as /dev/stdout does."""
    for descriptor in (1, 2):
        with suppress(OSError):
            if os.path.samestat(path.stat(), os.fstat(descriptor)):
                return descriptor
    return None


def _print(path: Path, data: bytes) -> bool:
    """Write to stdout or stderr if the path is one of them. Opening it again would truncate a log that it goes to."""
    if (descriptor := _stream_at(path)) is None:
        return False
    (sys.stdout if descriptor == 1 else sys.stderr).flush()
    with open(descriptor, "wb", closefd=False) as file:
        file.write(data)
    return True


def _replace(path: Path, data: bytes) -> bool:
    """Rename a new file to the path. Return False if that would change more than the content, or is not permitted."""
    old = path.lstat() if os.path.lexists(path) else None
    if old and not (stat.S_ISREG(old.st_mode) and old.st_nlink == 1):
        return False
    new = path.parent / f".seatrial-{secrets.token_hex(8)}.tmp"
    try:
        with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600 if old else 0o666), "wb") as file:  # noqa: PTH123
            if old:
                os.fchown(file.fileno(), old.st_uid, old.st_gid)
                shutil.copystat(path, new)
                os.utime(new)
            file.write(data)
        new.replace(path)
    except OSError as error:
        if error.errno in _IRREPLACEABLE:
            return False
        raise
    finally:
        with suppress(OSError):
            new.unlink()
    return True


def _open(path: Path) -> int:
    """Open the path for writing. If it is a pipe, wait for a process to read it, but not forever."""
    deadline = time.monotonic() + READER_WAIT_S
    while True:
        try:
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NONBLOCK | os.O_NOCTTY, 0o666)
        except OSError as error:
            if error.errno != errno.ENXIO or not path.is_fifo():
                raise
            if time.monotonic() > deadline:
                raise OSError(errno.ENXIO, f"no process opened this pipe within {READER_WAIT_S:g} s") from None
            time.sleep(POLL_S)
        else:
            os.set_blocking(descriptor, True)
            return descriptor
