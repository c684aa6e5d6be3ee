"""programs.json: the digests of the files that a failed run has started, which `verify` compares with today's."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Literal

import msgspec

from seatrial.engine.sharing import ELF
from seatrial.harness.output.rundir import RunDirectory, write_whole
from seatrial.harness.trial.settings.checkout import relocation
from seatrial.harness.trial.settings.file_digests import part_of
from seatrial.inputs import plugins
from seatrial.inputs.files import text_of
from seatrial.text.surrogates import decode_json, encode_json


class _Stored(msgspec.Struct, kw_only=True):
    format: Literal[1] = 1
    digests: dict[str, str]


def files_in_command(run: RunDirectory) -> list[str]:
    """Return the files outside the run that the first node's command named, such as an interpreter's script."""
    if not run.command_line(1).is_file():
        return []
    words = shlex.split(run.command_line(1).read_text(errors="replace"))
    entries = (entry for word in words for entry in dict.fromkeys([word, *word.split(":")]))  # as in a class path
    paths = map(relocation(run.root.absolute()), (entry for entry in entries if entry.startswith("/")))
    files = [path for path in paths if os.path.isfile(path)]  # noqa: PTH113 (never raises)
    return [file for file in files if not (run.holds(Path(file)) or _is_in_a_run(Path(file)))]


def _is_in_a_run(file: Path) -> bool:
    """Return whether a file belongs to any run, such as the one of which this one is a copy."""
    return any(os.path.isfile(RunDirectory(parent).command_line(1)) for parent in file.parents)  # noqa: PTH113


def is_compiled(file: str) -> bool:
    try:
        with Path(file).open("rb") as opened:
            return opened.read(len(ELF)) == ELF
    except OSError:
        return False


def with_imports(files: Iterable[str]) -> list[str]:
    """Return these files, and the modules beside them that the Python scripts among them import."""
    found = dict.fromkeys(files)
    for script in [file for file in found if file.endswith(".py")]:
        with suppress(OSError):
            found |= dict.fromkeys(map(str, plugins.local_imports(Path(script))))
    return list(found)


def store_digests(run: RunDirectory, program: str | None) -> None:
    """Write programs.json. Raises OSError.

    A file that cannot be read, or that has been written since the run began, is omitted, and so is never compared.
    """
    began, digests = run.trial.stat().st_mtime, {}
    for file in with_imports([*filter(None, [program]), *files_in_command(run)]):
        with suppress(OSError):
            if Path(file).stat().st_ctime <= began:
                digests[file] = part_of(Path(file), is_script=False).stored
    if digests:
        write_whole(run.programs, encode_json(_Stored(digests=digests)).decode() + "\n")


def stored_digests(run: RunDirectory) -> dict[str, str]:
    """Return the digests by the files' paths on this host. A stored run may have none. Raises ValueError."""
    if not run.programs.is_file():
        return {}
    try:
        stored = decode_json(text_of(run.programs.read_bytes()), _Stored)
    except (OSError, ValueError, msgspec.DecodeError) as error:
        raise ValueError(f"cannot read {run.programs}: {error}; remove it to continue without it") from error
    relocated = relocation(run.root.absolute())
    return {relocated(file): digest for file, digest in stored.digests.items()}
