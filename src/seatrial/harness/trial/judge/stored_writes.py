"""Finds a run's writes in the files of its nodes. That shows replication to a node which answers no read.

Log lines are never evidence, because a node may log the requests that it refuses.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterable, Iterator
from enum import StrEnum
from pathlib import Path
from typing import Final

from seatrial.checkers.access import DECLARED_CHANGE, access_of
from seatrial.checkers.answers.log import PREFIX
from seatrial.harness.output.explain.life.layouts import Recognizer
from seatrial.harness.output.explain.life.mentions import Keys
from seatrial.harness.output.explain.life.subjects import write_of
from seatrial.history import Op, OpType

KEYS_MAX: Final = 256
ASKED_KEYS_MAX: Final = 20_000
KEY_LENGTH_MIN: Final = 3
TELLING_KEY_LENGTH: Final = 4  # A shorter key can occur in a file by chance, so most of those must be found.
FILE_BYTES_MAX: Final = 1 << 20  # A log may be preallocated, and a short trial fills only its start.
WRITES_MIN: Final = 5  # Fewer may all have been sent to this node first, and be in its log of requests.
FILES_MAX: Final = 100  # for `storage_in`, which runs while the cluster waits
SMALL_BYTES: Final = 32  # A candidate that nobody answers still stores its term and its vote.
_BINARY: Final = re.compile(rb"[\x00-\x08]")
# A log line has a level, a request line, a few words of prose, or the word or the status code of a refusal.
_LOG_LINE: Final = re.compile(
    rb"\b(?i:debug|info|warn|warning|error)\b(?!\W{1,3}null)|\b(?:DBG|INF|WRN|ERR)\b|^[IWE]\d{4} "
    rb"|HTTP/1|[a-z] [a-z]+ [a-z]+ |\b(?i:refus|reject|denied|failed|redirect|not?[ _-]?leader)"
    rb"|(?:(?i:status|code)\W{1,3}|[A-Z] /\S{0,200} \W{0,3})[345]\d\d\b|\| [345]\d\d \|"
)


class Storage(StrEnum):
    """The most telling contents of the files that a node changed during the load."""

    NOTHING = "nothing"  # at most log lines, or a few bytes such as a term
    TEXT = "text"  # other text without a written key
    OPAQUE = "opaque"  # data that may be compressed, or that could not be read
    KEYS = "keys"  # the key of an acknowledged write


class WrittenKeys:
    """The first keys of a history as the nodes see them, and the nodes that have been asked about each."""

    def __init__(self) -> None:
        self._asked: dict[str, set[int | None]] = {}
        self._written: set[str] = set()

    def add(self, op: Op) -> None:
        key = str(op.key or "").removeprefix(PREFIX)
        has_room = key in self._asked or len(self._asked) < ASKED_KEYS_MAX
        if len(key) < KEY_LENGTH_MIN or not has_room:
            return
        self._asked.setdefault(key, set()).add(op.node)
        is_write = op.f.startswith(DECLARED_CHANGE) or access_of(op) == "write"
        is_stored = is_write and op.type is OpType.OK
        if is_stored and len(self._written) < KEYS_MAX:
            self._written.add(key)

    def to_find_on(self, node: int) -> set[str]:
        """Prefer the written keys that no client has sent to a node, because no log of its requests can have them."""
        unasked = {key for key in self._written if node not in self._asked[key]}
        return unasked if len(unasked) >= WRITES_MIN else self._written


def holds_all(directory: Path, requests: Iterable[Op]) -> bool:
    """Return whether the files below a directory have the key and the value of each of these writes."""
    writes = [write for write in map(write_of, requests) if write]
    if len(writes) < WRITES_MIN:
        return False
    keys = Keys(write.key for write in writes)
    mentions = [mention for data in _data_below(directory) if data for _, mention in keys.mentions(data)]
    end_ns = max(write.sent_ns for write in writes)
    found = Recognizer(keys, writes, dict.fromkeys(mentions, end_ns)).recognize()
    return set(found.values()).issuperset(writes)


def storage_in(directory: Path, written: Collection[str], since_ns: int) -> Storage:
    """Classify the files that have changed since this wall time, given some keys that clients have written."""
    keys = Keys(written)
    found = {Storage.NOTHING}
    seen: set[str] = set()
    for number, data in enumerate(_data_below(directory, since_ns)):
        if number == FILES_MAX:
            return Storage.OPAQUE
        if data is None:
            found.add(Storage.OPAQUE)
            continue
        for _, mention in keys.mentions(data) if written else ():
            readings = keys.readings(mention)
            seen.update(readings)
            is_telling = any(len(key) >= TELLING_KEY_LENGTH for key in readings)
            if is_telling or len(seen) >= max(WRITES_MIN, len(written) / 2):
                return Storage.KEYS
        found.add(_kind_of(data))
    return max(found, key=list(Storage).index)


def _kind_of(data: bytes) -> Storage:
    _name, _, contents = data.partition(b"\n")
    if len(contents.strip()) <= SMALL_BYTES:
        return Storage.NOTHING
    return Storage.OPAQUE if _BINARY.search(contents) else Storage.TEXT


def _data_below(directory: Path, since_ns: int = -1) -> Iterator[bytes | None]:
    """Yield the data of each changed file, after a line with its name, which may be a key.

    The oldest file comes first. None stands for files that the node hides, or has just removed.
    """
    try:
        with os.scandir(directory):  # Unlike `rglob`, this fails if the directory is hidden.
            files = sorted((path.stat().st_mtime_ns, path) for path in directory.rglob("*") if path.is_file())
    except OSError:
        yield None
        return
    yield from (_data_of(path, directory) for changed_ns, path in files if changed_ns > since_ns)


def _data_of(path: Path, directory: Path) -> bytes | None:
    try:
        with path.open("rb") as file:
            lines = file.read(FILE_BYTES_MAX).split(b"\n")
    except OSError:
        return None
    name = os.fsencode(path.relative_to(directory))
    return b"\n".join([name, *(line for line in lines if not _is_log_line(line))])


def _is_log_line(line: bytes) -> bool:
    """Judge a line by its leading text. A log may quote a binary request, or have zeros after a power failure."""
    text = _BINARY.split(line.lstrip(b"\0"), maxsplit=1)[0]
    return _LOG_LINE.search(text + b" ") is not None
