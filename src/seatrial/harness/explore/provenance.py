"""Makes a stored finding portable, and tells the user's own explorations from directories that came from elsewhere.

A stored directory names code to run. Each exploration therefore records a digest of what it stored in the user's state
directory, together with the original location of the code.

Invariant: nothing that a directory names is loaded unless its digest is recorded or the user passed `--allow-code`.
"""

from __future__ import annotations

import hashlib
import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from seatrial import private_state
from seatrial.engine.sharing import may_copy
from seatrial.harness.explore.subject import Subject
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.inputs import plugins
from seatrial.text.surrogates import decode_json, encode_json

CODE: Final = "code"  # The directory of a finding that holds the copies of the user's files.
COPY_BYTES_MAX: Final = 64 << 20


def copy_code(subject: Subject, directory: Path) -> Subject:
    """Copy the user's files into a finding's directory, and return a subject that names them relative to it.

    A file that is private, or that needs a private one beside it, stays where it is.
    """
    places: dict[Path, Path] = {}  # Files from different directories may have the same name.

    def copy(file: Path) -> Path | None:
        if not file.is_file() or str(file.parent) in os.get_exec_path():
            return None
        sources = [file, *_companions(file)]
        if not may_copy(sources):
            return None
        place = places.setdefault(file.parent, Path(CODE, str(len(places) or "")))
        for source in sources:
            if source.stat().st_size <= COPY_BYTES_MAX:
                (copied := directory / place / source.relative_to(file.parent)).parent.mkdir(
                    parents=True, exist_ok=True
                )
                shutil.copy(source, copied)
        return place / file.name if (directory / place / file.name).exists() else None

    return subject.with_absolute_paths().with_files(copy)


def copies(original: Subject, portable: Subject) -> list[tuple[Path, Path]]:
    """Return each file of `original` that `copy_code` copied, with the relative path of its copy."""
    pairs = zip(original.files(), portable.files(), strict=False)
    return [(old, new) for old, new in pairs if new.parts[:1] == (CODE,)]


def _companions(file: Path) -> list[Path]:
    """Return the files beside a Python or TOML file that it imports or names."""
    if plugins.suffix_of(file) != ".toml":
        return plugins.local_imports(file) if file.suffix == ".py" else []
    text = file.read_text(errors="replace")
    named = [one for one in file.parent.iterdir() if one.is_file() and one != file and one.name in text]
    return [*named, *(found for one in named if one.suffix == ".py" for found in plugins.local_imports(one))]


def _record(manifest: bytes, directory: Path) -> Path:
    digest = hashlib.sha256(manifest)
    for path in sorted((directory / CODE).rglob("*")):
        if path.is_file() and "__pycache__" not in path.parts:
            digest.update(os.fsencode(path.relative_to(directory)) + b"\0" + hashlib.sha256(path.read_bytes()).digest())
    return private_state.directory("explorations") / digest.hexdigest()


def remember(manifest: bytes, directory: Path, subject: Subject) -> None:
    """Record that this user's exploration of `subject` wrote `manifest`, and the code in `directory`."""
    with suppress(OSError, RuntimeError):  # Without a writable directory, a replay requires --allow-code.
        _record(manifest, directory).write_bytes(encode_json(subject.with_absolute_paths()))


def trusted(manifest: bytes, directory: Path, stored: Subject, *, allow_code: bool) -> Subject:
    """Return the subject to run for a stored directory. Raises BadTrial if the directory is not trusted.

    The user's original files are preferred to the stored copies, so that a replay tests a fix.
    """
    try:
        original = decode_json(_record(manifest, directory).read_bytes(), Subject)
    except (OSError, RuntimeError, msgspec.DecodeError):
        original = None
    if original is not None and all(old.exists() for old, _ in copies(original, stored)):
        return original
    for cache in list((directory / CODE).rglob("__pycache__")) if original else ():
        shutil.rmtree(cache, ignore_errors=True)  # The digest does not cover it.
    if not allow_code and (original is None or any((directory / CODE).rglob("__pycache__"))):
        raise BadTrial(
            f"{directory} was not written by your own exploration, or was changed, and it names code to run "
            f"({stored.command()}); pass --allow-code if you trust it"
        )
    return stored.with_files(lambda file: directory.absolute() / file if file.parts[:1] == (CODE,) else None)
