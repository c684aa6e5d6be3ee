"""`seatrial library`, which copies the Go module or the Rust crate into a project. Neither is in a registry."""

from __future__ import annotations

import os
import re
import shlex
from json import dumps
from pathlib import Path
from typing import Final

from seatrial.exit_status import USAGE_ERROR, print_error
from seatrial.inputs.files import shipped
from seatrial.inputs.suggestions import unknown_name_message

# For each language: its manifest, a line that identifies an earlier copy, and the command that adds the dependency.
LANGUAGES: Final = {
    "go": ("go.mod", "module seatrial", "go mod edit -require=seatrial@v0.0.0 -replace=seatrial={}"),
    "rust": ("Cargo.toml", 'name = "seatrial"', "cargo add --dev seatrial --path {}"),
}
LEFT_OUT: Final = {"target", "runs", "tests", "testdata", "Cargo.lock", "cluster_test.go"}
PACKAGE_DIRECTORY: Final = Path("internal", "seatrial")
PACKAGE_MARK: Final = "// Package seatrial gives each test a cluster of its own"  # the beginning of doc.go
GO_MINOR_MIN: Final = 22
GO_LINE: Final = re.compile(r"^\s*go\s+1\.(\d{1,4})", re.MULTILINE)
MODULE_LINE: Final = re.compile(r"""^\s*module\s+(?:\(\s*)?["`]?([^\s"`()]+?)["`]?\s*(?://.*)?$""", re.MULTILINE)


def library_files(language: str) -> dict[Path, bytes]:
    """Return the content of a library's files by relative path. Its own tests need a checkout, and are left out."""
    root = shipped("clients") / language
    paths = [path.relative_to(root) for path in sorted(root.rglob("*")) if path.is_file()]
    return {path: (root / path).read_bytes() for path in paths if LEFT_OUT.isdisjoint(path.parts)}


def library_command(language: str, directory: Path | None, *, package: bool = False, json: bool = False) -> int:
    """Copy a library, or update an earlier copy, and print how to depend on it. Return the exit status.

    With `package`, the copy is a package of the Go module around it, and not a module of its own.
    """
    if language not in LANGUAGES:
        print_error(unknown_name_message("language", language, LANGUAGES), "usage")
        return USAGE_ERROR
    if package and language != "go":
        print_error("--package applies only to Go; omit it", "usage")
        return USAGE_ERROR
    if package:
        return _copy_as_package(directory or PACKAGE_DIRECTORY, json=json)
    name, mark, command = LANGUAGES[language]
    directory = directory or Path("third_party", f"seatrial-{language}")
    if mark not in _text(directory / name).splitlines() and _is_taken(directory):
        return _reject_taken(directory)
    _write(library_files(language), directory)
    # Go takes a path for a module's name, unless it begins with a dot or a slash.
    command = command.format(shlex.quote(os.path.join(".", directory)))  # noqa: PTH118
    text = f"The library is in {directory}. To depend on it, run this in the directory of your {name}:\n  {command}"
    print(dumps({"directory": str(directory), "command": command}) if json else text)
    return 0


def _copy_as_package(directory: Path, *, json: bool) -> int:
    """Copy the Go library into a module, which then needs no `replace`. That line would break the module's users."""
    if (directory / "go.mod").exists():
        return print_error(f"{directory} holds a module; choose a new directory for the package")
    if not _text(directory / "doc.go").startswith(PACKAGE_MARK) and _is_taken(directory):
        return _reject_taken(directory)
    root = next((parent for parent in directory.resolve().parents if (parent / "go.mod").is_file()), None)
    manifest = _text(root / "go.mod") if root else ""
    module, version = MODULE_LINE.search(manifest), GO_LINE.search(manifest)
    if root is None or module is None:
        return print_error(f"{directory} is in no Go module; run this in the directory of your go.mod")
    if version is None or int(version[1]) < GO_MINOR_MIN:
        remedy = f"run `go mod edit -go=1.{GO_MINOR_MIN}`, or put the tests in a module of their own"
        return print_error(f"the package requires Go 1.{GO_MINOR_MIN}, which {root / 'go.mod'} does not; {remedy}")
    import_path = f"{module[1]}/{directory.resolve().relative_to(root).as_posix()}"
    files = library_files("go")
    del files[Path("go.mod")]
    examples = Path("example_test.go")
    files[examples] = files[examples].replace(b'\t"seatrial"\n', f'\t"{import_path}"\n'.encode())
    _write(files, directory)
    text = f'The library is in {directory}. Import it in your tests:\n  import "{import_path}"'
    print(dumps({"directory": str(directory), "import": import_path}) if json else text)
    return 0


def _text(path: Path) -> str:
    return path.read_text("utf-8-sig", errors="replace") if path.is_file() else ""


def _is_taken(directory: Path) -> bool:
    return directory.exists() and (not directory.is_dir() or any(directory.iterdir()))


def _reject_taken(directory: Path) -> int:
    return print_error(f"{directory} already holds other files; choose a new directory for the library")


def _write(files: dict[Path, bytes], directory: Path) -> None:
    for path, content in files.items():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).write_bytes(content)
