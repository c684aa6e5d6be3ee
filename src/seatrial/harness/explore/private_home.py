"""Gives a node its own HOME and TMPDIR, which are recorded like its data directory.

The private home directory holds a link to each entry of the user's, so that programs still find their configuration.
The supervisor lets no change pass through such a link. It reports the path, and the next run has a copy there instead.
The same holds for a link that the node has resolved itself, in order to change something at its target.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from seatrial.harness.environments.local.linux.seccomp_confinement import COPY_BYTES_MAX, OUTSIDE, Observation, Seen
from seatrial.harness.environments.local.persistence import HOME, TEMPORARY

BASE_DIRECTORIES: Final = ("XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME", "XDG_CACHE_HOME")


def user_home() -> Path:
    return Path(os.path.realpath(os.path.expanduser("~")))  # noqa: PTH111 (`Path.home` raises if there is none)


def is_cache(path: str) -> bool:
    """Return whether a file is in the user's cache directory, whose content programs can do without."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or user_home() / ".cache")
    return Path(path).is_relative_to(cache.resolve())


def home_and_tmpdir(directory: Path) -> tuple[Path, Path]:
    """Return HOME and TMPDIR for the node with this data directory."""
    return Path(os.path.normpath(directory.resolve() / HOME)), Path(os.path.normpath(directory.resolve() / TEMPORARY))


def variables(directory: Path) -> dict[str, str]:
    """Return the environment variables that lead a node to its private directories."""
    home, temporary = home_and_tmpdir(directory)
    private = {"HOME": str(home), "TMPDIR": str(temporary)}
    # A variable such as XDG_CONFIG_HOME that points into the user's home must point into the private one instead.
    for name in filter(os.environ.get, BASE_DIRECTORIES):
        if (path := Path(os.environ[name]).resolve()).is_relative_to(user_home()):
            private[name] = str(home / path.relative_to(user_home()))
    return private


def entries_to_copy(observed: Iterable[Observation]) -> set[str]:
    """Return the entries of the user's home, relative to it, that a node tried to change and so needs copies of."""
    home = user_home()
    names: set[str] = set()
    for action in observed:
        path = Path(action.name)
        if action.kind not in (*OUTSIDE, Seen.RESOLVED) or home not in path.parents:
            continue
        name = path.relative_to(home)
        # The directories above the entry must be copies too, because a link would lead back into the user's home.
        names.update(str(directory) for directory in name.parents if directory != Path())
        if path.is_dir() or (path.is_file() and path.stat().st_size <= COPY_BYTES_MAX):
            names.add(str(name))
    return names


def create(directory: Path, copied: Collection[str]) -> None:
    """Create the private directories of a first start, with copies of these entries of the user's home."""
    home, temporary = home_and_tmpdir(directory)
    home.mkdir(parents=True)
    temporary.mkdir()
    temporary.chmod(0o1777)  # The node may run as another user.
    for name in sorted(copied):
        original = user_home() / name
        if original.is_dir():
            permissions = original.stat().st_mode & 0o777
            owner_access = 0o700  # The copy has to be filled and removed, even if the original is read-only.
            (home / name).mkdir(permissions | owner_access, parents=True, exist_ok=True)
        elif original.is_file():
            (home / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(original, home / name)


def link_the_rest(directory: Path, copied: Collection[str]) -> None:
    """In a node's private home, create a link to each entry of the user's home that has no copy."""
    private_home, _ = home_and_tmpdir(directory)
    real_home = user_home()
    for parent in map(Path, (".", *copied)):  # the home itself, and each copied directory
        is_replaced_by_link = (private_home / parent).resolve() != private_home / parent
        if is_replaced_by_link:  # The node did that. New links would end up wherever it leads.
            continue
        # Skip a copied entry that is a file, that no longer exists, or that is not accessible.
        with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
            for entry in (real_home / parent).iterdir():
                name = str(parent / entry.name)
                if name not in copied and not os.path.lexists(private_home / name):
                    (private_home / name).symlink_to(real_home / name)
