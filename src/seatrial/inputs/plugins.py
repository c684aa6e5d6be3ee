"""Finds what users bring: `file.py:Name` or `package.module:Name`, wherever a name is accepted.

A file is loaded once, as a module of its own name, with its directory behind everything else on `sys.path`, so that it
can import what lies beside it.  What goes wrong in it is told with its file and line, as the user's and not as ours.
"""

from __future__ import annotations

import ast
import importlib
import importlib.util
import re
import sys
import traceback
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from types import ModuleType
from typing import Final

from seatrial.inputs.suggestions import unknown

_REFERENCE: Final = re.compile(r"(?P<source>.+?\.py|\w+(?:\.\w+)*):(?P<name>[A-Za-z_]\w*)(?::(?P<rest>.*))?")
_loaded: dict[Path, ModuleType] = {}
_restriction: ContextVar[tuple[Collection[str], str] | None] = ContextVar("restriction", default=None)


class BadExtension(ValueError):
    """What was named cannot be had; the message says which file and line, and what there is instead."""


class CodeNotAllowed(BadExtension):
    """A request or a stored run names user code that the command line did not allow."""


@contextmanager
def restricted(to: Collection[str], hint: str) -> Iterator[None]:
    """Make `find` reject every reference except those in `to`.

    Wrap any code that resolves names from a request or from another user's files. `hint` ends the error message, and
    names the option that allows the code.
    """
    token = _restriction.set((to, hint))
    try:
        yield
    finally:
        _restriction.reset(token)


def is_reference(text: str) -> bool:
    """Whether this names something of a user's and not something built in."""
    return _REFERENCE.fullmatch(text) is not None


def split(text: str) -> tuple[str, str]:
    """ "mine.py:Snapshots:leader" -> ("mine.py:Snapshots", "leader"); the second is "" where nothing follows."""
    match = _REFERENCE.fullmatch(text)
    if match is None:
        raise BadExtension(f"{text!r}: write file.py:Name or package.module:Name")
    return f"{match['source']}:{match['name']}", match["rest"] or ""


def find(reference: str) -> object:
    """What the reference names.  Raises BadExtension."""
    match = _REFERENCE.fullmatch(reference)
    if match is None or match["rest"]:
        raise BadExtension(f"{reference!r}: write file.py:Name or package.module:Name")
    source, name = match["source"], match["name"]
    if (restriction := _restriction.get()) is not None:
        allowed, hint = restriction
        if reference not in allowed:
            raise CodeNotAllowed(f"{reference} is user code and was not loaded: {hint}")
    module = _file(Path(source)) if source.endswith(".py") else _module(source)
    if not hasattr(module, name):
        raise BadExtension(f"{source}: {unknown('name', name, _own_names(module))}")
    return getattr(module, name)


def file_of(name: str) -> Path | None:
    """The user's file that a name is of (`mine.py:Sets`, `mystore.toml`); None for what is built in or a module's."""
    if name.endswith(".toml"):
        return Path(name)
    match = _REFERENCE.fullmatch(name)
    return Path(match["source"]) if match and match["source"].endswith(".py") else None


def local_imports(file: Path) -> list[Path]:
    """Return the Python files beside `file` that it imports, directly or indirectly, without running any of them.

    An imported package contributes all of its Python files.
    """
    found, waiting = {file}, [file]
    while waiting:
        for name in _imported_names(waiting.pop()):
            module, package = file.with_name(f"{name}.py"), file.with_name(name)
            is_package = (package / "__init__.py").is_file() and name != "seatrial"
            new = set(package.rglob("*.py") if is_package else [module] if module.is_file() else []) - found
            found |= new
            waiting += new
    return sorted(found - {file})


def _imported_names(file: Path) -> set[str]:
    """Return the top-level names of the absolute imports in a file."""
    try:
        nodes = list(ast.walk(ast.parse(file.read_bytes())))
    except (SyntaxError, ValueError):
        return set()  # the import itself reports the error, with its line
    names = [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    names += [node.module for node in nodes if isinstance(node, ast.ImportFrom) and node.module and not node.level]
    return {name.partition(".")[0] for name in names}


def where(error: BaseException) -> str:
    """ "mine.py:31: KeyError: 'x'": the error, with the last line of a user's file that led to it, if one did."""
    text = "".join(traceback.format_exception_only(error)).strip()
    line = users_line(traceback.extract_tb(error.__traceback__))
    return f"{line}: {text}" if line else text


def users_line(stack: traceback.StackSummary) -> str | None:
    """ "mine.py:31": the last of these frames that is in a user's file."""
    names = {str(path): path.name for path in _loaded}
    return next((f"{names[at.filename]}:{at.lineno}" for at in reversed(stack) if at.filename in names), None)


def kebab(name: str) -> str:
    """ "DiskFull" -> "disk-full": what a class is called in options and reports."""
    return re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "-", name).lower()


def _file(path: Path) -> ModuleType:
    path = path.resolve()
    if path in _loaded:
        return _loaded[path]
    if not path.is_file():
        raise BadExtension(f"there is no file {path}")
    name = path.stem if path.stem not in sys.modules else f"{path.stem} ({path})"
    spec = importlib.util.spec_from_file_location(name, path)
    assert spec is not None and spec.loader is not None, "a .py file has a loader"
    module = importlib.util.module_from_spec(spec)
    if str(path.parent) not in sys.path:
        sys.path.append(str(path.parent))
    _loaded[path] = sys.modules[name] = module
    try:
        spec.loader.exec_module(module)
    except Exception as error:
        message = where(error)
        del _loaded[path], sys.modules[name]
        raise BadExtension(f"{path} cannot be loaded: {message}") from error
    return module


def _module(name: str) -> ModuleType:
    if "" not in sys.path and str(Path.cwd()) not in sys.path:
        sys.path.append(str(Path.cwd()))
    try:
        return importlib.import_module(name)
    except Exception as error:
        raise BadExtension(f"{name} cannot be imported: {where(error)}") from error


def _own_names(module: ModuleType) -> list[str]:
    """Classes and functions that the module itself defines."""
    return [
        name
        for name, value in vars(module).items()
        if not name.startswith("_") and getattr(value, "__module__", None) == module.__name__
    ]
