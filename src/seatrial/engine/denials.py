"""Decides which of the file operations that a command's sandbox has denied could have succeeded on the host."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterable
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

from seatrial.engine.stand_ins import foreign_parts


class DenialCause(Enum):
    READ_ONLY = auto()  # The directory is not among the command's writable ones. It can be added to them.
    ACROSS_MOUNTS = auto()  # An overlay moves no file to another overlay, and renames no directory of the host.
    FOREIGN_OWNER = auto()  # The file has another owner or group, and is too large or unreadable for a stand-in.


class Unwritable(NamedTuple):
    """A write that the user may make natively, and that the sandbox denied."""

    path: str
    cause: DenialCause

    def __str__(self) -> str:
        match self.cause:
            case DenialCause.READ_ONLY:
                return f"a write to {self.path}"
            case DenialCause.ACROSS_MOUNTS:
                return "a rename or link across mounts"
            case DenialCause.FOREIGN_OWNER:
                return f"a change to {self.path} (of another owner or group)"


class Denials(NamedTuple):
    """The operations that the sandbox denied."""

    unwritable: tuple[Unwritable, ...] = ()

    @property
    def calls(self) -> tuple[str, ...]:
        """Their distinct descriptions."""
        return tuple(dict.fromkeys(map(str, self.unwritable)))

    @property
    def directories(self) -> tuple[str, ...]:
        """The directories that must become writable for some of them."""
        return tuple(denied.path for denied in self.unwritable if denied.cause is DenialCause.READ_ONLY)


def denials_of(errors: Iterable[tuple[int, str]]) -> Denials:
    """Take each error's number and path."""
    denied = [_unwritable(number, Path(path)) for number, path in dict.fromkeys(errors)]
    return Denials(tuple(dict.fromkeys(filter(None, denied))))


def _unwritable(error: int, path: Path) -> Unwritable | None:
    if error == errno.EXDEV:
        return Unwritable(str(path), DenialCause.ACROSS_MOUNTS)
    if error == errno.EOVERFLOW:
        return Unwritable(str(path), DenialCause.FOREIGN_OWNER) if foreign_parts(path) else None
    if "__pycache__" in path.parts:  # Python does without its caches.
        return None
    directory = next((parent for parent in path.parents if os.path.isdir(parent)), Path("/"))  # noqa: PTH112
    is_allowed_natively = os.access(directory, os.W_OK) or os.access(path, os.W_OK)
    return Unwritable(str(directory.resolve()), DenialCause.READ_ONLY) if is_allowed_natively else None
