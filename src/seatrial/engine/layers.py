"""Chooses the directories that a command can write to. `native/sandbox/layers.c` mounts an overlay on each."""

from __future__ import annotations

import os
import re
import shutil
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from seatrial.engine.stand_ins import foreign_parts
from seatrial.errors import CannotRunHere

TEMPORARY: Final = ("/tmp", "/var/tmp")
VARIABLES: Final = ("HOME", "TMPDIR", "CARGO_TARGET_TMPDIR", "XDG_CACHE_HOME", "XDG_RUNTIME_DIR")
NEVER: Final = re.compile(r"/$|/dev$|/(proc|sys|seatrial)(/|$)")
OWN_TEMPORARY: Final = "seatrial-layers-"
SUBDIRECTORIES_MAX: Final = 64
COPIED_BYTES_MAX: Final = 1 << 20


def usual_directories(directory: str, environment: Mapping[str, str]) -> list[str]:
    """Return the directories to which a test that runs in a directory is likely to write."""
    checkouts = [str(parent) for parent in Path(directory).parents if os.access(parent / ".git", os.F_OK)]
    return [directory, *checkouts, *TEMPORARY, *(environment.get(name, "") for name in VARIABLES)]


class Layout:
    """The mounts that make some directories writable.

    Attributes:
        layers: For each writable path, the directory of the host with which it starts.
        read_only: Files in those that are mounted one by one.
        stand_ins: The wanted directories in a layer, and their parents, that have another owner or group.
    """

    def __init__(self, wanted: Iterable[str], mentioned: str, scratch: Path) -> None:
        self.layers: dict[str, Path] = {}
        self.read_only: dict[str, Path] = {}
        self.stand_ins: set[Path] = set()
        self._scratch = scratch
        self._mount_points = _mount_points()
        real = {os.path.realpath(path) for path in wanted if os.path.isabs(path) and os.path.isdir(path)}  # noqa: PTH112, PTH117
        self._mentioned = "\0".join([mentioned, *real])
        for path in sorted(real):
            if NEVER.match(path):
                continue
            if self._is_covered(Path(path)):
                self.stand_ins.update(foreign_parts(Path(path)))
            else:
                self._add(Path(path))

    def _is_covered(self, path: Path) -> bool:
        for directory in (path, *path.parents):
            if str(directory) in self.layers:
                return directory == path or self.layers[str(directory)] == directory
        return False

    def _add(self, directory: Path) -> None:
        if not os.access(directory, os.R_OK | os.X_OK):
            return
        self.layers[str(directory)] = directory
        if any(point.startswith(f"{directory}/") for point in self._mount_points):
            self._split(directory)

    def _split(self, directory: Path) -> None:
        """Linux denies an overlay on a directory with mounts below it. Copy its top level, and overlay the rest."""
        copy = Path(tempfile.mkdtemp(dir=self._scratch))
        self.layers[str(directory)] = copy
        entries = sorted(directory.iterdir())
        for entry in entries:
            self._copy(entry, copy / entry.name)
        subdirectories = [entry for entry in entries if _is_plain_directory(copy / entry.name)]
        copy.chmod(directory.stat().st_mode & 0o7777 | 0o700)
        for entry in subdirectories:
            if len(subdirectories) <= SUBDIRECTORIES_MAX or str(entry) in self._mentioned:
                self._add(entry)
            elif str(directory) not in TEMPORARY:  # There, it might vanish before it is mounted.
                self.read_only[str(entry)] = entry

    def _copy(self, entry: Path, copy: Path) -> None:
        """Copy one entry without its children. Raises CannotRunHere, because a test could fail for the lack of it."""
        try:
            if entry.is_symlink():
                copy.symlink_to(entry.readlink())
            elif entry.is_dir() and not entry.name.startswith(OWN_TEMPORARY):
                copy.mkdir()
            elif entry.is_file() and entry.stat().st_size <= COPIED_BYTES_MAX:
                shutil.copy2(entry, copy)
            elif entry.is_file():
                self.read_only[str(entry)] = entry
        except OSError as error:
            if os.access(entry, os.R_OK):  # Otherwise, the command could not read it natively either.
                problem = f"cannot copy {entry} into the sandbox at {self._scratch.parent}: {error.strerror}"
                raise CannotRunHere(f"{problem}; set TMPDIR to another directory") from None


def _is_plain_directory(path: Path) -> bool:
    return not path.is_symlink() and path.is_dir()


@contextmanager
def writable(directories: Iterable[str], mentioned: str) -> Iterator[Layout]:
    """Yield the layout for these directories. `mentioned` is a text with the other paths that the command names."""
    with tempfile.TemporaryDirectory(prefix=OWN_TEMPORARY) as scratch:
        yield Layout(directories, mentioned, Path(scratch).resolve())


def _mount_points() -> list[str]:
    lines = Path("/proc/self/mountinfo").read_bytes().splitlines()
    return [
        os.fsdecode(re.sub(rb"\\([0-7]{3})", lambda code: bytes([int(code[1], 8)]), line.split()[4])) for line in lines
    ]
