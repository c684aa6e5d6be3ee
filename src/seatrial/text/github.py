"""Reports a result to GitHub Actions, whose runner obeys the commands that it finds in a step's output.

Invariant: the only commands in Seatrial's output are the annotations of `report`.
"""

from __future__ import annotations

import glob
import os
import re
import sys
import textwrap
from collections.abc import Iterable
from pathlib import Path, PurePath
from typing import Final, NamedTuple

# The runner obeys `::NAME::` at the start of a line, and `##[NAME]` anywhere. A match ends with the first character.
_COMMAND: Final = r"(?:\A|[\r\n])[^\S\r\n]*:(?=:)|#(?=#\[)"
_IN_MESSAGE: Final = str.maketrans({"%": "%25", "\r": "%0D", "\n": "%0A"})
_IN_PROPERTY: Final = _IN_MESSAGE | str.maketrans({":": "%3A", ",": "%2C"})


class Annotation(NamedTuple):
    """A finding at a line. `file` is a whole path, or the end of one."""

    file: str
    line: int
    title: str
    message: str


def is_on_github() -> bool:
    return os.environ.get("GITHUB_ACTIONS") == "true"


def without_commands(text: str) -> str:
    """Write the first character of each command as JSON's escape, so that the text of a JSON value stays the same."""
    return re.sub(_COMMAND, lambda found: f"{found[0][:-1]}\\u{ord(found[0][-1]):04x}", text)


def report(screen: str, annotations: Iterable[Annotation]) -> None:
    """Annotate the lines that are in the checkout, and add the screen to the job's summary. Raises OSError."""
    workspace = Path(os.environ.get("GITHUB_WORKSPACE", "")).resolve()
    sys.stderr.flush()
    for annotation in annotations:
        if file := _file_in(workspace, annotation.file):
            sys.stderr.buffer.write(_command_for(annotation._replace(file=file)).encode(errors="replace"))
    sys.stderr.flush()
    if summary := os.environ.get("GITHUB_STEP_SUMMARY"):
        with Path(summary).open("a", encoding="utf-8", errors="replace") as out:
            out.write(f"\n{textwrap.indent(screen, '    ')}\n")  # Markdown shows an indented block as it is.


def _command_for(annotation: Annotation) -> str:
    file, title = annotation.file.translate(_IN_PROPERTY), annotation.title.translate(_IN_PROPERTY)
    return f"::error file={file},line={annotation.line},title={title}::{annotation.message.translate(_IN_MESSAGE)}\n"


def _file_in(workspace: Path, name: str) -> str:
    """Return the path within the checkout of the one file that has this name, or ""."""
    if PurePath(name).is_absolute():
        path = Path(name).resolve()
        return str(path.relative_to(workspace)) if path.is_relative_to(workspace) else ""
    found = glob.glob(f"**/{glob.escape(name)}", root_dir=workspace, recursive=True)  # noqa: PTH207  # It omits .git.
    return found[0] if len(found) == 1 else ""
