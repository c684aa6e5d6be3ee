"""Corrupts a file of a stopped node, as a faulty disk would, and can undo the corruption.

Invariant: only written data is damaged, never preallocated space and never a configuration file.
"""

from __future__ import annotations

import os
from bisect import bisect_right
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from fnmatch import fnmatchcase
from itertools import accumulate
from pathlib import Path

from seatrial.env import Rng
from seatrial.harness.cluster.errors import ClusterError

CUT_BYTES_MAX = 4096
TEXT_SAMPLE_BYTES = 4096
CONFIGURATION_SUFFIXES = frozenset(
    {".cfg", ".cnf", ".conf", ".config", ".ini", ".properties", ".toml", ".yaml", ".yml"}
)


class ConfigurationFiles:
    """The text files that a driver has written into the data directories.

    A binary or empty file is data, such as the log that a driver's formatting tool creates.
    """

    def __init__(self) -> None:
        self.paths: set[Path] = set()

    @contextmanager
    def recording(self, directory: Path) -> Iterator[None]:
        """Record as configuration the text files that the `with` block creates or changes below the directory."""
        before = _modified(directory)
        yield
        for path, _ in _modified(directory) - before:
            with path.open("rb") as file:
                sample = file.read(TEXT_SAMPLE_BYTES)
            if sample and b"\0" not in sample:
                self.paths.add(path)


def _modified(directory: Path) -> set[tuple[Path, int]]:
    paths = [Path(parent, name) for parent, _, names in os.walk(directory) for name in names]
    return {(path, path.stat().st_mtime_ns) for path in paths if os.access(path, os.R_OK) and path.is_file()}


@dataclass(frozen=True, slots=True)
class Damage:
    """A change to a file: the bytes before and after it, and the file's original length."""

    file: Path
    offset: int
    before: bytes
    after: bytes
    length: int

    def repair(self) -> bool:
        """Undo the damage unless the file has changed there since. Return whether it was undone."""
        with self.file.open("r+b") as file:
            file.seek(self.offset)
            if file.read(len(self.after) or 1) != self.after:
                return False
            file.seek(self.offset)
            file.write(self.before)
            file.truncate(self.length)
        return True


def damaged(directory: Path, files: str, rng: Rng, *, cut: bool, spared: Collection[Path] = ()) -> Damage:
    """Corrupt one random file below the directory, and return a record of the change.

    One bit is flipped or, with `cut`, the file is truncated. The file's relative path must match the glob pattern
    `files`. Files in `spared`, and files that are named like configuration files, are never chosen. Raises ClusterError
    if no matching file holds data.
    """
    paths = [p for p in sorted(directory.rglob("*")) if p not in spared and p.suffix not in CONFIGURATION_SUFFIXES]
    written = {path: content for path in paths if (content := _written(directory, path, files))}
    if not written:
        raise ClusterError(
            f"no file below {directory} matches {files} and holds data (configuration files are excluded)"
        )
    # Every written byte is equally likely to be hit, so a large log is chosen more often than a small metadata file.
    ends = list(accumulate(map(len, written.values())))
    file = list(written)[bisect_right(ends, rng.integer(0, ends[-1] - 1))]
    content, length = written[file], file.stat().st_size
    offset = (
        len(content) - rng.integer(1, min(len(content), CUT_BYTES_MAX)) if cut else rng.integer(0, len(content) - 1)
    )
    after = b"" if cut else bytes([content[offset] ^ 1 << rng.integer(0, 7)])
    before = content[offset:] if cut else content[offset : offset + 1]
    with file.open("r+b") as changed:
        if cut:
            changed.truncate(offset)
        else:
            changed.seek(offset)
            changed.write(after)
    return Damage(file, offset, before, after, length)


def _written(directory: Path, path: Path, files: str) -> bytes:
    if not path.is_file() or not fnmatchcase(path.relative_to(directory).as_posix(), files):
        return b""
    return path.read_bytes().rstrip(b"\0")
