"""Follows the lines that are appended to a node's logs."""

from __future__ import annotations

import asyncio
import math
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from seatrial.harness.cluster.cues import Cue, CueKind, Cues

LINE_BYTES_MAX: Final = 1 << 16  # If a log line is longer than this, its start is ignored.
POLL_S: Final = 0.005
TEMPLATE_CHARACTERS: Final = 240
TEMPLATES_MAX: Final = 100_000
_WORD = re.compile(r"[A-Za-z0-9]+")


class LogTail:
    """The lines that are written to the `files` from now on."""

    def __init__(self, files: Callable[[], Sequence[Path]]) -> None:
        self._files = files
        self._offsets: dict[int, int] = {}  # By inode number, so that a rotated file is not read again.
        self._partial: dict[int, bytes] = {}
        for path in files():
            if status := _identify(path):
                self._offsets[status[0]] = status[1]

    def read(self) -> list[str]:
        """Return the complete lines that have been appended since the last call."""
        return [line for path in self._files() for line in self._new_lines(path)]

    def _new_lines(self, path: Path) -> list[str]:
        inode, size = _identify(path) or (0, 0)
        offset = self._offsets.get(inode, 0)
        if size == offset:
            return []
        try:
            with path.open("rb") as file:
                file.seek(offset if offset < size else 0)  # A shorter file has been truncated.
                *lines, rest = (self._partial.get(inode, b"") + file.read()).split(b"\n")
                self._offsets[inode], self._partial[inode] = file.tell(), rest[-LINE_BYTES_MAX:]
        except FileNotFoundError:  # The file has just been rotated.
            return []
        return [line.decode(errors="replace") for line in lines]


async def emit_rare_lines(tails: Mapping[int, LogTail], cues: Cues, silence_s: float) -> None:
    """Emit a cue for each line whose template its node has not logged for `silence_s` seconds, until cancelled."""
    now = asyncio.get_running_loop().time
    logged_at: dict[Cue, float] = {}
    while tails:
        await asyncio.sleep(POLL_S)
        if len(logged_at) > TEMPLATES_MAX:  # This limits the memory if the templates never repeat.
            logged_at.clear()
        for node, tail in tails.items():
            for line in tail.read():
                cue = Cue(CueKind.LOG, node, _template(line))
                if now() - logged_at.get(cue, -math.inf) >= silence_s:
                    cues.emit(cue)
                logged_at[cue] = now()


def _template(line: str) -> str:
    """Return the start of a line, with * in place of each word that has a digit."""

    def masked(match: re.Match[str]) -> str:
        word = match.group()
        return word if word.isalpha() else "*"

    return _WORD.sub(masked, line[:TEMPLATE_CHARACTERS])


def _identify(path: Path) -> tuple[int, int] | None:
    """Return the inode number and the size of a file, or None if it does not exist."""
    try:
        status = path.stat()
    except FileNotFoundError:
        return None
    return status.st_ino, status.st_size
