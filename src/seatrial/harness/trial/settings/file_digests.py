"""The digests with which a later command can tell whether the files of a program have changed.

Invariant: only compiled programs, and code that a finding would copy anyway, have a digest that anyone can compute.
Any other file may hold a password, so its digest is keyed.
"""

from __future__ import annotations

import hashlib
import re
from pathlib import Path
from typing import Final, NamedTuple

from seatrial.engine.sharing import ELF
from seatrial.private_state import KEYED, keyed_digest

_INTERPRETER_DIRECTORY: Final = re.compile(rb"\A#! *\S*/")  # An installer writes its own location into a script.
_WITHOUT_KEY: Final = f"{KEYED}none"


class Part(NamedTuple):
    """A file, an image or a version: the text to store for it, and each text that an exploration may have stored."""

    stored: str
    known_as: frozenset[str]


def part_of(path: Path, *, is_script: bool) -> Part:
    """Return the digests of a file. `is_script` says whether the subject runs it, so that findings hold a copy."""
    with path.open("rb") as file:
        whole = hashlib.file_digest(file, "sha256")  # An exploration may have stored this one.
        file.seek(0)
        start = file.read(len(ELF))
        portable = whole
        if start.startswith(b"#!"):
            portable = hashlib.sha256(_INTERPRETER_DIRECTORY.sub(b"#!", start + file.read()))
    plain, keyed = portable.hexdigest()[:16], _keyed(portable.digest())
    known_as = frozenset([whole.hexdigest()[:16], plain, keyed]) - {_WITHOUT_KEY}
    return Part(plain if is_script or start == ELF else keyed, known_as)


def _keyed(content: bytes) -> str:
    """Return a keyed digest, followed by the digest of no content, which identifies the key."""
    try:
        return f"{keyed_digest(content)}/{keyed_digest(b'').removeprefix(KEYED)}"
    except (OSError, RuntimeError):  # A run needs no writable cache.
        return _WITHOUT_KEY


def has_another_key(digest: str) -> bool:
    """Return whether another user or host has made a digest, which therefore cannot be compared."""
    key = digest.partition("/")[2]
    return digest.startswith(KEYED) and (not key or key != _keyed(b"").partition("/")[2])
