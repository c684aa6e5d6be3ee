"""Finds the functions of a program whose source is in the user's project, and not in a dependency.

A program does not record its project's root, so a file is in the project unless its path shows a dependency.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import PurePosixPath
from typing import Final

from seatrial.engine.blocks.elf import MALFORMED, Function
from seatrial.engine.blocks.functions import Origin, Program
from seatrial.engine.blocks.line_table import LineTables
from seatrial.engine.blocks.sources import FOREIGN_FILES

# Where Cargo, Go, CMake, Meson and the package managers of C++ put what they download, and what a build generates.
DOWNLOADED: Final = re.compile(
    r"/(registry/src|git/checkouts|_deps|\.conan2?|vcpkg_installed|vcpkg/installed|nix/store)/|@v\d+\.\d+\.\d+"
    r"|(^|/)(<[^/]*>|_testmain\.go)$"
)
VENDORING: Final = re.compile(r"vendor(ed)?|(third|3rd)[_-]?party|extern|subprojects", re.IGNORECASE)


def project_files(files: Iterable[str]) -> set[str]:
    """Return those of a program's source files that are neither installed, downloaded nor vendored.

    A directory such as `vendor` counts only if the program has other sources beside it. Otherwise, it may hold the
    project itself.
    """
    local = {
        file: PurePosixPath(path)
        for file in files
        if not FOREIGN_FILES.search(path := posixpath.normpath(file)) and not DOWNLOADED.search(path)
    }
    homes = {directory for path in local.values() for directory in _homes_of(path)}

    def is_vendored(path: PurePosixPath) -> bool:
        return any(VENDORING.fullmatch(directory.name) and directory.parent in homes for directory in path.parents)

    return {file for file, path in local.items() if not is_vendored(path)}


def _homes_of(path: PurePosixPath) -> Iterator[PurePosixPath]:
    """Yield the directories that contain a file without a vendoring directory in between."""
    for directory in path.parents:
        yield directory
        if VENDORING.fullmatch(directory.name):
            return


def project_functions(program: Program) -> set[Function]:
    """Return the functions that have a line of the project, which a compiler may have inlined into a dependency.

    The name decides for a function without lines, and for all of them if no line is the project's.
    """
    origins = {function: program.origin_of(function) for function in program.functions}
    functions = [function for function, origin in origins.items() if origin is not Origin.RUNTIME]
    by_source: dict[Function, bool] = {}
    with suppress(*MALFORMED):
        by_source = _in_go(program, functions) if program.go.functions else _in_line_tables(program, functions)
    if not any(by_source.values()):
        by_source = {}
    return {function for function in functions if by_source.get(function, origins[function] is Origin.OWN)}


def _in_go(program: Program, functions: Iterable[Function]) -> dict[Function, bool]:
    described = filter(program.go.describes, functions)
    files = {function: span.file for function in described if (span := next(program.go.spans(function), None))}
    own = project_files(set(files.values()))
    return {function: file in own for function, file in files.items()}


def _in_line_tables(program: Program, functions: Iterable[Function]) -> dict[Function, bool]:
    tables = LineTables(program.elf)
    own = project_files(tables.files)
    answers = {function: tables.has_line_from(function, own) for function in functions}
    return {function: answer for function, answer in answers.items() if answer is not None}
