"""Loads user code named as `file.py:Name` or `package.module:Name`, wherever a name is accepted.

A file is loaded once, as a module named after the file. Its directory is appended to `sys.path`, so that it can import
its neighbours. Errors in it are reported with its file and line, as errors in the user's code.
"""

from __future__ import annotations

import ast
import importlib
import importlib.util
import os
import re
import sys
import traceback
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from types import FrameType, ModuleType
from typing import Final

from seatrial.inputs.files import PACKAGE, shipped
from seatrial.inputs.suggestions import unknown_name_message

# A name that begins with "exec:" or "maelstrom:" is a command.
COMPOSE_SUFFIXES = (".yaml", ".yml")
SYSTEM_SUFFIXES = (".toml", *COMPOSE_SUFFIXES)
GRPC_FORK_SUPPORT: Final = "GRPC_ENABLE_FORK_SUPPORT"
_REFERENCE: Final = re.compile(
    r"(?!exec:|maelstrom:)(?P<source>.+?\.py|\w+(?:\.\w+)*):(?P<name>[A-Za-z_]\w*)(?::(?P<rest>.*))?"
)
_loaded: dict[Path, ModuleType] = {}
_restriction: ContextVar[tuple[Collection[str], str] | None] = ContextVar("restriction", default=None)


class BadExtension(ValueError):
    """A reference cannot be loaded. The message gives the file and line, or the available names."""


class CodeNotAllowed(BadExtension):
    """A request or a stored run names user code that the command line did not allow."""


@contextmanager
def restricted(to: Collection[str], hint: str) -> Iterator[None]:
    """Allow only the `file.py:Name` references in `to` to be loaded during the block.

    Use this around code that resolves names from an HTTP request or from another user's files. For any other reference,
    `find` raises CodeNotAllowed. The message ends with `hint`, which should name the option that allows the code.
    """
    token = _restriction.set((to, hint))
    try:
        yield
    finally:
        _restriction.reset(token)


def is_reference(text: str) -> bool:
    """Return whether `text` names user code rather than something built in."""
    return _REFERENCE.fullmatch(text) is not None


def split(text: str) -> tuple[str, str]:
    """Split "mine.py:Snapshots:leader" into ("mine.py:Snapshots", "leader").

    The second item is "" if nothing follows the name.
    """
    match = _REFERENCE.fullmatch(text)
    if match is None:
        raise BadExtension(f"{text!r}: write file.py:Name or package.module:Name")
    return f"{match['source']}:{match['name']}", match["rest"] or ""


def find(reference: str) -> object:
    """Load and return the object named by `file.py:Name` or `package.module:Name`. Raises BadExtension."""
    match = _REFERENCE.fullmatch(reference)
    if match is None or match["rest"]:
        raise BadExtension(f"{reference!r}: write file.py:Name or package.module:Name")
    source, name = match["source"], match["name"]
    if (restriction := _restriction.get()) is not None:
        allowed, hint = restriction
        if reference not in allowed:
            raise CodeNotAllowed(f"{reference} is user code and was not loaded: {hint}")
    _disable_grpc_fork_handlers()
    module = _file(Path(source)) if source.endswith(".py") else _module(source)
    if not hasattr(module, name):
        raise BadExtension(f"{source}: {unknown_name_message('name', name, _own_names(module))}")
    return getattr(module, name)


def _disable_grpc_fork_handlers() -> None:
    """Keep grpcio from starting threads in the fork that becomes a node, where they can abort it like a crash.

    The variable is not added to `os.environ`, so the nodes do not inherit it.
    """
    if GRPC_FORK_SUPPORT not in os.environ:
        os.putenv(GRPC_FORK_SUPPORT, "0")


def suffix_of(name: str | Path) -> str:
    """Return the extension of a file in lower case, because some editors and systems write `.TOML`."""
    return Path(name).suffix.lower()


def file_of(name: str) -> Path | None:
    """Return the user's file in a name such as `mine.py:Sets` or `mystore.toml`, or None for a built-in or a module."""
    if suffix_of(name) == ".toml" and not name.startswith(("exec:", "maelstrom:")):
        return Path(name)
    match = _REFERENCE.fullmatch(name)
    return Path(match["source"]) if match and match["source"].endswith(".py") else None


def with_file(name: str, file: Path | str) -> str:
    """Return a name for which `file_of` gives a file, with another file in its place."""
    match = _REFERENCE.fullmatch(name)
    return str(file) if match is None or suffix_of(name) == ".toml" else f"{file}{name[match.end('source') :]}"


def beside(name: str, directory: Path) -> str:
    """Return a name with its file in this directory, if the file is there."""
    file = file_of(name)
    return with_file(name, directory / file) if file and (directory / file).is_file() else name


def local_imports(file: Path) -> list[Path]:
    """Return the Python files beside `file` that it imports, directly or indirectly, without running any of them.

    An imported package contributes all of its Python files. A directory without __init__.py, such as one of generated
    gRPC stubs, contributes only the modules that are imported.
    """
    found, waiting = {file}, [file]
    while waiting:
        for name in _imported_modules(waiting.pop()):
            path = name.replace(".", "/")
            module, package = file.parent / f"{path}.py", file.parent / path
            if name.partition(".")[0] == "seatrial":
                continue
            is_package = (package / "__init__.py").is_file()
            new = set(package.rglob("*.py") if is_package else [module] if module.is_file() else []) - found
            found |= new
            waiting += new
    return sorted(found - {file})


def imported_libraries(files: Iterable[Path]) -> list[str]:
    """Return the dotted names that may be third-party modules which these files, or the modules beside them, import."""
    libraries = set()
    for file in files:
        sources = [file, *local_imports(file)]
        neighbors = {source.relative_to(file.parent).parts[0].removesuffix(".py") for source in sources}
        others = {"seatrial", *neighbors, *sys.stdlib_module_names}
        names = (name for source in sources for name in _imported_modules(source))
        libraries |= {name for name in names if name.partition(".")[0] not in others}
    return sorted(libraries)


def files_defining(kind: type) -> list[Path]:
    """Return the user's files in which a class or its bases are defined."""
    modules = {base.__module__ for base in kind.__mro__}
    return [path for path, module in _loaded.items() if module.__name__ in modules]


def imported_names(file: Path) -> set[str]:
    """Return the top-level names of the absolute imports in a file."""
    return {name.partition(".")[0] for name in _imported_modules(file)}


def _imported_modules(file: Path) -> set[str]:
    """Return each dotted name that may be a module which the absolute imports of a file load, with its parents."""
    try:
        nodes = list(ast.walk(ast.parse(file.read_bytes())))
    except (SyntaxError, ValueError):
        return set()  # the import itself reports the error, with its line
    names = [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    for node in nodes:
        if isinstance(node, ast.ImportFrom) and node.module and not node.level:
            names += [f"{node.module}.{alias.name}" for alias in node.names]
    return {name.rsplit(".", dropped)[0] for name in names for dropped in range(name.count(".") + 1)}


class PlainError(Exception):
    """An error whose message is complete without the name of its class, such as one that a program reported."""


def where(error: BaseException) -> str:
    """Format an error with the last line of user code that led to it, if any: "mine.py:31: KeyError: 'x'"."""
    if isinstance(error, PlainError):
        return str(error)
    text = "".join(traceback.format_exception_only(error)).strip()
    line = users_line(traceback.extract_tb(error.__traceback__))
    return f"{line}: {text}" if line else text


def users_line(stack: traceback.StackSummary) -> str | None:
    """Return the location of the last frame in a user's file, such as "mine.py:31", or None."""
    names = {str(path): path.name for path in _loaded}
    return next((f"{names[at.filename]}:{at.lineno}" for at in reversed(stack) if at.filename in names), None)


def has_users_code() -> bool:
    return bool(_loaded)


def users_method(frame: FrameType | None) -> str | None:
    """Return the innermost function of a stack that is in a user's file, such as "Mine.open (mine.py:31)", or None."""
    names = {str(path): path.name for path in list(_loaded)}
    while frame is not None and frame.f_code.co_filename not in names:
        frame = frame.f_back
    return frame and f"{frame.f_code.co_qualname} ({names[frame.f_code.co_filename]}:{frame.f_lineno})"


def kebab(name: str) -> str:
    """Convert a class name to the form used in options and reports: "DiskFull" -> "disk-full"."""
    return re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "-", name).lower()


def _file(path: Path) -> ModuleType:
    path = _current_place(path.resolve())
    if path in _loaded:
        return _loaded[path]
    if not path.is_file():
        raise BadExtension(f"there is no file {path}")
    name = path.stem if path.stem not in sys.modules else f"{path.stem} ({path})"
    spec = importlib.util.spec_from_file_location(name, path)
    assert spec is not None and spec.loader is not None, "a .py file always has a loader"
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


def _current_place(path: Path) -> Path:
    """Return the source of a named system for its former copy among the examples, which stored runs of `zoo` name."""
    source = PACKAGE / "systems" / path.name
    return source if path.parent == shipped("examples").resolve() and source.is_file() else path


def _module(name: str) -> ModuleType:
    if "" not in sys.path and str(Path.cwd()) not in sys.path:
        sys.path.append(str(Path.cwd()))
    try:
        return importlib.import_module(name)
    except Exception as error:
        raise BadExtension(f"{name} cannot be imported: {where(error)}") from error


def _own_names(module: ModuleType) -> list[str]:
    """Return the public classes and functions that the module itself defines."""
    return [
        name
        for name, value in vars(module).items()
        if not name.startswith("_") and getattr(value, "__module__", None) == module.__name__
    ]
