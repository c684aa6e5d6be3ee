"""Describes the older build on which a cluster starts with `--upgrade-from`."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.node import Node
from seatrial.harness.drivers import programs
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.inputs import plugins
from seatrial.inputs.interpreters import INTERPRETER

OPTION: Final = "upgrade_from"  # the option that `--upgrade-from` sets
_CLASS_PATH_OPTIONS: Final = ("-cp", "-classpath", "--class-path")
_CLASS_PATH_PREFIXES: Final = ("--class-path=", "CLASSPATH=")
PROGRAM_OPTION: Final = "seatrial.program"  # With this option, `verify` runs the program from a failure's bundle.
_VERSION: Final = re.compile(r"v?\d+(\.\d[\w+~-]*)*")
_WRAPPERS: Final = (
    "env",
    "nice",
    "ionice",
    "nohup",
    "setsid",
    "stdbuf",
    "taskset",
    "chrt",
    "prlimit",
    "timeout",
    "numactl",
)
_WRAPPER_ARGUMENT: Final = re.compile(r"-.*|\w+=.*|\d[\d.,-]*[smhd]?|0x\w+")
_DIRECTORY_OPTIONS: Final = ("-C", "--chdir")  # of `env`
_OPTION_BEFORE_VALUE: Final = re.compile(r"-[A-Za-z]|--[\w-]+")
_ASSIGNMENT: Final = re.compile(r"[\w.-]+=")

Create = Callable[[str, str | None, Mapping[str, Any]], Driver]  # from a system, its version and its options


def resolved(source: str) -> str:
    """Return the value of `--upgrade-from` with an absolute path, if it has a path. Raises ValueError."""
    if _VERSION.fullmatch(source):
        return source
    path = Path(source).expanduser().absolute()
    if not source or not (plugins.file_of(str(path)) or path).exists():
        raise ValueError(f"--upgrade-from {source!r} is neither a version, such as 3.5.1, nor an existing path")
    return str(path)


def driver_of(newer: Driver, system: str, options: Mapping[str, Any], create: Create, *, is_named: bool) -> Driver:
    """Return the driver of the older build, which the options name. Raises ValueError.

    That build is a version, another description of the system, or a program.
    """
    source = str(options[OPTION])
    shared = {name: value for name, value in options.items() if name not in (OPTION, PROGRAM_OPTION, programs.OPTION)}
    if _VERSION.fullmatch(source):
        older = create(system, source.removeprefix("v"), shared)
    elif source.lower().endswith(".toml") or ".py:" in source:
        older = create(source, None, shared)
    elif is_named and newer.program:
        older = create(system, None, {**shared, programs.OPTION: source})
    else:
        older = create(system, None, shared)
        program = Path(source).expanduser().absolute()
        for command in older.preview_commands() if isinstance(older, TomlDriver) else ():
            with_program(command, program)  # This fails before any node starts.
        substitute_program(older, program)
    if dict(older.ports) != dict(newer.ports):
        raise ValueError(f"both builds must have the same ports, but they have {older.ports} and {newer.ports}")
    if bool(older.container) != bool(newer.container):
        raise ValueError("either both builds or neither must run from an image")
    return older


def substitute_program(driver: Driver, program: Path) -> None:
    """Make the driver's command run `program` in place of its own."""
    own_command = driver.start

    def start(node: Node) -> Sequence[object]:
        return with_program(own_command(node), program)

    is_script = program.is_file() and not os.access(program, os.X_OK) and program.name != Path(driver.program).name
    vars(driver).update(start=start, program=driver.program if is_script else str(program), version_command=())


def with_program(command: Sequence[object], program: Path) -> list[object]:
    """Return the command with another build of its program. If its place is unclear, it replaces the first word.

    A jar replaces the entry of the class path that has its name, or else the whole class path. It never replaces the
    JVM. Raises ValueError if its place is unclear.
    """
    words = list(map(str, command))
    place = _place_of(program, words)
    replacement: object = program
    if program.suffix == ".jar" and (place is None or _is_compound(words[place]) or not words[place].endswith(".jar")):
        place, replacement = _entry_with(program, words) or _whole_path_with(program, words, place)
    return [replacement if at == (place or 0) else word for at, word in enumerate(command)]


def _entry_with(jar: Path, words: Sequence[str]) -> tuple[int, str] | None:
    """Return the index of the only word that lists a jar of this name, and that word with `jar` in its place."""
    entry = re.compile(rf"(?<![^:=])(?:[^:=]*/)?{re.escape(jar.name)}(?![^:])")
    places = [at for at, word in enumerate(words) for _ in entry.finditer(word) if words[at - 1] != "-c"]
    return (places[0], entry.sub(lambda _: str(jar), words[places[0]])) if len(places) == 1 else None


def _whole_path_with(jar: Path, words: Sequence[str], place: int | None) -> tuple[int, str]:
    """Return the index and the new text of the word that a jar with all its dependencies replaces."""
    for at, word in enumerate(words):
        if at and words[at - 1] in _CLASS_PATH_OPTIONS:
            return at, str(jar)
        if word.startswith(_CLASS_PATH_PREFIXES):
            return at, f"{word.partition('=')[0]}={jar}"
    if place is not None and words[place - 1] != "-c" and (words[place].endswith(".jar") or os.access(jar, os.X_OK)):
        return place, str(jar)  # It is a module path, or a program for which a jar with a launch script stands in.
    raise ValueError(
        f"cannot tell which jar of `{' '.join(words):.300}` the file {jar.name} replaces; name the jar or the class "
        "path in the command, or describe that build in a system file of its own"
    )


def has_clear_place(program: Path, commands: Sequence[Sequence[str]]) -> bool:
    """Return whether it is clear which word `program` replaces, and that word is the same in all commands."""
    replaced = set()
    for words in commands:
        place = _place_of(program, words)
        if place is None or _is_compound(words[place]):
            return False
        replaced.add(Path(words[place]).name)
    return len(replaced) == 1


def _place_of(program: Path, words: Sequence[str]) -> int | None:
    """Return the index of the word of which `program` is another build, or None if that is unclear."""
    first = _first_after_wrappers(words)
    directories = [at + 1 for at in range(first) if words[at] in _DIRECTORY_OPTIONS]
    names = ["" if at in directories or _ASSIGNMENT.match(word) else Path(word).name for at, word in enumerate(words)]
    if program.name in names:
        return names.index(program.name)
    if first == len(words) or (first and _OPTION_BEFORE_VALUE.fullmatch(words[first - 1])):  # It may be a value.
        return None
    if not INTERPRETER.fullmatch(names[first]):
        may_be_wrapper = any(shutil.which(word) for word in words[first + 1 :] if word.startswith("/"))
        return None if may_be_wrapper else first
    if INTERPRETER.fullmatch(program.name):
        return first
    scripts = [at for at, name in enumerate(names) if program.suffix and name.endswith(program.suffix)]
    return scripts[0] if len(scripts) == 1 else None


def _is_compound(word: str) -> bool:
    """Return whether a word names more than one file, as a class path or a shell's command does."""
    return bool(re.search(r"[\s:*]", word)) and not os.access(word, os.F_OK)


def _first_after_wrappers(words: Sequence[str]) -> int:
    """Return the index that follows wrappers such as `env -C DIR A=1`."""
    previous = ""
    for at, word in enumerate(words):
        if not (Path(word).name in _WRAPPERS or _WRAPPER_ARGUMENT.fullmatch(word) or previous in _DIRECTORY_OPTIONS):
            return at
        previous = word
    return len(words)
