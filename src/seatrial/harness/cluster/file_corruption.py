"""Damages a file of a node that is down, as a disk does, and can take that back.

Rule: only what has been written is hit, and not the room that a program has reserved behind it.
"""

from __future__ import annotations

from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

from seatrial.env import Rng
from seatrial.harness.cluster.errors import ClusterError

CUT_BYTES_MAX = 4096


@dataclass(frozen=True, slots=True)
class Damage:
    """What stands in a file in place of what stood there, and how long the file was."""

    file: Path
    offset: int
    before: bytes
    after: bytes
    length: int

    def repair(self) -> bool:
        """Whether the damage was still there, as it was made, and is gone."""
        with self.file.open("r+b") as file:
            file.seek(self.offset)
            if file.read(len(self.after) or 1) != self.after:
                return False
            file.seek(self.offset)
            file.write(self.before)
            file.truncate(self.length)
        return True


def damaged(directory: Path, files: str, rng: Rng, *, cut: bool) -> Damage:
    """Flip a bit of one file below the directory that matches, or cut off its end.  Raises ClusterError."""
    written = {path: content for path in sorted(directory.rglob("*")) if (content := _written(directory, path, files))}
    if not written:
        raise ClusterError(f"no file below {directory} matches {files} and has anything in it")
    file = rng.choice(list(written))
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
