"""`seatrial library`, which copies the Go module or the Rust crate into a project. Neither is in a registry."""

from __future__ import annotations

import os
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


def library_files(language: str) -> dict[Path, bytes]:
    """Return the content of a library's files by relative path. Its own tests need a checkout, and are left out."""
    root = shipped("clients") / language
    paths = [path.relative_to(root) for path in sorted(root.rglob("*")) if path.is_file()]
    return {path: (root / path).read_bytes() for path in paths if LEFT_OUT.isdisjoint(path.parts)}


def library_command(language: str, directory: Path | None, *, json: bool = False) -> int:
    """Copy a library, or update an earlier copy, and print how to depend on it. Return the exit status."""
    if language not in LANGUAGES:
        print_error(unknown_name_message("language", language, LANGUAGES), "usage")
        return USAGE_ERROR
    name, mark, command = LANGUAGES[language]
    directory = directory or Path("third_party", f"seatrial-{language}")
    manifest = directory / name
    is_copy = manifest.is_file() and mark in manifest.read_text(errors="replace").splitlines()
    if directory.exists() and not is_copy and (not directory.is_dir() or any(directory.iterdir())):
        return print_error(f"{directory} already holds other files; choose a new directory for the library")
    for path, content in library_files(language).items():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).write_bytes(content)
    # Go takes a path for a module's name, unless it begins with a dot or a slash.
    command = command.format(shlex.quote(os.path.join(".", directory)))  # noqa: PTH118
    text = f"The library is in {directory}. To depend on it, run this in the directory of your {name}:\n  {command}"
    print(dumps({"directory": str(directory), "command": command}) if json else text)
    return 0
