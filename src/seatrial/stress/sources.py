"""Reads the lines of a project's source files that a test has named."""

from __future__ import annotations

import linecache
from pathlib import Path
from typing import Final

from seatrial.stress.result import Place

JVM_SUFFIXES: Final = (".java", ".kt", ".scala", ".groovy")
# A JVM names a file from its source root. These are the usual roots of a module, of its modules and of its siblings.
JVM_ROOTS: Final = ("src/*/*", "src", "test", "*/src/*/*", "../*/src/*/*")


def path_of(file: str, directory: str) -> str:
    """Return the whole path of a source file, or "". Rust names it from the workspace, above `directory`."""
    parents = [Path(directory), *Path(directory).parents] if file else []
    for roots in JVM_ROOTS if file.endswith(JVM_SUFFIXES) else ():
        parents += sorted(root.resolve() for root in Path(directory).glob(roots))
    return next(filter(linecache.getlines, (str(parent / file) for parent in parents)), "")


def lines_of(file: str, directory: str) -> list[str]:
    """Return the stripped lines of a file, or none."""
    return [line.strip() for line in linecache.getlines(path_of(file, directory))]


def source_at(place: Place, directory: str) -> str:
    lines = lines_of(place.file, directory)
    return lines[place.line - 1] if 0 < place.line <= len(lines) else ""


def lines_with(source: str, place: Place, directory: str) -> list[int]:
    """Return the numbers of the lines that have this text today, the nearest to its former place first."""
    numbers = [number for number, text in enumerate(lines_of(place.file, directory), 1) if source and text == source]
    return sorted(numbers, key=lambda number: abs(number - place.line))
