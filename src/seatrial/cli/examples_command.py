"""`seatrial examples`, which provides the examples without a checkout."""

from __future__ import annotations

from json import dumps
from pathlib import Path

from seatrial.exit_status import print_error
from seatrial.inputs.files import PACKAGE, shipped


def examples_command(directory: Path, *, json: bool = False) -> int:
    """Copy the examples and the named systems' drivers, and print their paths. Returns the exit status."""
    files = {
        directory / path.relative_to(root): path.read_bytes()
        for root in (shipped("examples"), PACKAGE / "systems")
        for path in sorted(root.rglob("*"))
        if path.is_file() and not {"__pycache__", "__init__.py", "target"} & set(path.relative_to(root).parts)
    }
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
    print(dumps({"files": names}) if json else "\n".join(names))
    return 0
