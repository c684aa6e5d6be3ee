"""`seatrial examples`, which provides the examples without a checkout."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from json import dumps
from pathlib import Path

from seatrial.cli.library_command import LANGUAGES, library_files
from seatrial.exit_status import print_error
from seatrial.harness.trial.settings.table import BadTrial
from seatrial.inputs.files import PACKAGE, shipped
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.text.ending import ROWS_MAX, Step, next_steps
from seatrial.text.screen import Paragraph, as_text


def _sources() -> dict[Path, Path]:
    """Return each file by its path in the user's directory."""
    return {
        path.relative_to(root): path
        for root in (PACKAGE / "systems", shipped("examples"))  # An example may replace a file of a named system.
        for path in sorted(root.rglob("*"))
        if path.is_file() and not {"__pycache__", "__init__.py", "target", "runs"} & set(path.relative_to(root).parts)
    }


def _names_of(path: Path) -> set[str]:
    """Return the names that select a file: that of its top directory, or else its own with and without extension."""
    return {path.parts[0]} if len(path.parts) > 1 else {path.name, path.stem}


def examples_command(directory: Path, *, only: Sequence[str] = (), json: bool = False) -> int:
    """Copy the examples and the named systems' drivers, and print their paths. Returns the exit status.

    `only` names the directories and files to copy, with or without their extensions. An unknown name raises BadTrial.
    """
    sources = _sources()
    wanted = {name.rstrip("/") for name in only}
    if unknown := wanted.difference(*map(_names_of, sources)):
        names = sorted({path.parts[0] for path in sources})
        raise BadTrial(unknown_name_message("example", min(unknown), names))
    chosen = [path for path in sources if not wanted or wanted & _names_of(path)]
    files = {directory / path: sources[path].read_bytes() for path in chosen}
    for manifest in [path for path in files if path.name in ("go.mod", "Cargo.toml")]:
        for language in (language for language in LANGUAGES if f"/clients/{language}".encode() in files[manifest]):
            # In a checkout, the libraries lie outside the directory of the examples.
            files[manifest] = files[manifest].replace(b"../../clients/", b"../libraries/")
            files |= {directory / "libraries" / language / path: data for path, data in library_files(language).items()}
    for path, content in files.items():
        if path.exists() and path.read_bytes() != content:
            return print_error(
                f"{path} already exists with different contents; choose a directory: seatrial examples DIR"
            )
    for path, content in files.items():
        if not path.exists():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
    names = list(map(str, files))
    if json:
        print(dumps({"files": names}))
    elif sys.stdout.isatty() and len(names) > ROWS_MAX:
        print(_summary(directory, list(files)))
    else:
        print("\n".join(names))
    return 0


def _summary(directory: Path, files: Sequence[Path]) -> str:
    """Describe more files than fit the screen."""
    folders = sorted({f"{path.relative_to(directory).parts[0]}/" for path in files if path.parent != directory})
    readme = directory / "README.md"
    copied = Paragraph("", f"Copied {len(files)} files to {directory}, including {', '.join(folders)}")
    return as_text([copied, *next_steps([Step(str(readme), "what each example shows")] if readme in files else [])])
