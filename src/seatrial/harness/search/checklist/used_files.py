"""Lists the files on which the run of an item has depended, so that `--resume` can tell whether its pass still holds.

Invariant: if the program may have code that the list omits, the list is empty.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.exact.run import POSTPONED, USED_FILES
from seatrial.harness.trial.runners.program_files import files_in_command, is_compiled, with_imports
from seatrial.harness.trial.settings.model import Trial
from seatrial.inputs import plugins
from seatrial.inputs.files import PACKAGE, toml_of
from seatrial.inputs.interpreters import INTERPRETER

NOT_COMPARED: Final = ("/proc/", "/sys/", "/dev/", f"{PACKAGE}/")  # Seatrial's own files have another digest.
_COMPILED_COPY: Final = re.compile(r"\.\w+-\d+[\w.-]*\.pyc(\.\d+)?$")  # such as store.cpython-311.pyc
_WORD: Final = re.compile(r"""[^\s"'=,:\[\]]+""")
_LIBRARY: Final = re.compile(rb"=> (.+) \(0x")  # in the output of ldd
LDD_TIMEOUT_S: Final = 30


def used_files(run: RunDirectory, trial: Trial) -> list[str]:
    """Return the files of the program, the system's description and the client, unless one has changed meanwhile."""
    try:
        files = _used_under_engine(run) if trial.runs_in.has_engine else _named_by_commands(run, trial)
        paths = {Path(file) for file in files if not file.startswith(NOT_COMPARED)}
        own = run.root.absolute()  # The run has copies of the user's Python files, and is deleted if it passes.
        compared = [path for path in paths if path.is_file() and not path.is_relative_to(own)]
        began = run.trial.stat().st_mtime
        return [] if any(path.stat().st_mtime > began for path in compared) else sorted(map(str, compared))
    except (OSError, ValueError, subprocess.TimeoutExpired):
        return []


def _used_under_engine(run: RunDirectory) -> list[str]:
    """Python only names the source of a module, and opens a compiled copy that it can replace at any time."""
    opened, uses = json.loads((run.root / POSTPONED / USED_FILES).read_bytes())
    paths = {*opened, *(path for _, path in uses), *files_in_command(run)}
    return [path for path in paths if not _COMPILED_COPY.search(path)]


def _named_by_commands(run: RunDirectory, trial: Trial) -> list[str]:
    """Return the files of the first node's command and of the client, or none if they may load further code."""
    description = plugins.file_of(trial.system)
    commands = [shlex.split(run.command_line(1).read_text(errors="replace")), *_client_commands(trial, description)]
    programs = [_files_of(command, run) for command in commands]
    if not all(programs):
        return []
    modules = list(sys.modules.values())  # The driver and the clients have run in this process.
    loaded = [getattr(module, "__file__", None) for module in modules]
    described = [description, *_mentioned_in(description)] if description else []
    return [*_absolute([*described, *loaded]), *(file for files in programs for file in files)]


def _client_commands(trial: Trial, description: Path | None) -> Iterator[list[str]]:
    if trial.client and trial.client.startswith("exec:"):
        yield shlex.split(trial.client.removeprefix("exec:"))
    if description is None or description.suffix != ".toml":
        return
    here = description.absolute().parent
    if command := toml_of(description.read_bytes()).get("client", {}).get("command"):
        words = [word.replace("{here}", str(here)) for word in command]
        yield [str(here / word) if os.path.isfile(here / word) else word for word in words]  # noqa: PTH113


def _mentioned_in(description: Path) -> list[Path]:
    """Return the files that a system's description names anywhere, such as a configuration or a .proto file."""
    words = _WORD.findall(description.read_text(errors="replace"))
    paths = (description.parent / word.removeprefix("{here}/") for word in words)
    return [path for path in paths if os.path.isfile(path)]  # noqa: PTH113


def _files_of(command: Sequence[str], run: RunDirectory) -> list[str]:
    """Return the files of a compiled program, or of a Python script that needs no installed package."""
    values = [word.partition("=")[2] for word in command]  # as in --config=FILE
    named = [*map(_file_called, command), *filter(os.path.isfile, values)]
    files = [file for file in _absolute(named) if not run.holds(Path(file))]
    programs = [file for file in files if os.access(file, os.X_OK) and not file.endswith(".py")]
    tools = [Path(file).name for file in programs if _is_tool(file)]
    scripts = with_imports(file for file in files if file.endswith(".py"))
    if not all(map(is_compiled, programs)) or not all(name.startswith("python") for name in tools):
        return []
    if (tools and not scripts) or not all(map(_imports_only_neighbors, scripts)):
        return []
    libraries = [library for program in programs for library in _libraries_of(program)]
    return [*files, *scripts, *libraries] if programs or scripts else []


def _is_tool(program: str) -> bool:
    """Return whether a program may run other code. Any on the PATH may, as `go run` and `cargo run` do."""
    installed = shutil.which(Path(program).name)
    is_on_path = installed is not None and Path(installed).samefile(program)
    return is_on_path or bool(INTERPRETER.fullmatch(Path(program).name))


def _libraries_of(program: str) -> list[str]:
    """Return the shared libraries with which a program is linked. Raises FileNotFoundError if one is not found."""
    listed = subprocess.run(["ldd", program], capture_output=True, timeout=LDD_TIMEOUT_S).stdout
    if b"=> not found" in listed:
        raise FileNotFoundError(f"a library of {program}")
    return [os.fsdecode(library) for library in _LIBRARY.findall(listed)]


def _file_called(word: str) -> str | None:
    return word if os.path.isfile(word) else shutil.which(word)  # noqa: PTH113 (`Path.is_file` raises for a long word)


def _absolute(files: Iterable[Path | str | None]) -> list[str]:
    return [str(Path(file).absolute()) for file in files if file]


def _imports_only_neighbors(script: str) -> bool:
    neighbors = {path.stem for path in Path(script).parent.iterdir()} | {Path(script).parent.name}
    return plugins.imported_names(Path(script)) <= neighbors | sys.stdlib_module_names
