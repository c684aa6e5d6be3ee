"""Decides which of the file operations that a command's sandbox has denied could have succeeded on the host."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple


class Denials(NamedTuple):
    """The operations that the sandbox denied, and the directories that must become writable for some of them."""

    calls: tuple[str, ...] = ()
    directories: tuple[str, ...] = ()


def denials_of(errors: Iterable[tuple[int, str]]) -> Denials:
    """Take each error's number and path. Python does without its caches, so writes to those do not count."""
    calls, directories = [], []
    for number, path in errors:
        directory = next((parent for parent in Path(path).parents if os.path.isdir(parent)), Path("/"))  # noqa: PTH112
        if number == errno.EXDEV:
            calls.append("a rename or link across mounts")
        elif "__pycache__" not in path and any(os.access(each, os.W_OK) for each in (directory, path)):
            calls.append(f"a write to {directory.resolve()}")
            directories.append(str(directory.resolve()))
    return Denials(tuple(dict.fromkeys(calls)), tuple(dict.fromkeys(directories)))
