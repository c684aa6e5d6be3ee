"""`seatrial docs` and `seatrial examples`, which provide the documentation and examples without a checkout."""

from __future__ import annotations

import sys
from pathlib import Path

from seatrial.exit_status import complain
from seatrial.inputs.files import shipped
from seatrial.inputs.suggestions import unknown


def docs_command(page: str | None) -> int:
    """Print one page, or the list of pages, and return the exit status."""
    root = shipped("docs")
    pages = {path.relative_to(root).with_suffix("").as_posix(): path for path in sorted(root.rglob("*.md"))}
    if page is None:
        width = max(map(len, pages))
        for name, path in pages.items():
            print(f"{name:{width}}  {path.read_text().partition(chr(10))[0].removeprefix('# ')}")
        return 0
    name = page.removeprefix("docs/").removesuffix(".md")
    if name not in pages:
        return complain(unknown("page", name, pages))
    text = pages[name].read_text()
    if sys.stdout.isatty():
        from rich.console import Console
        from rich.markdown import Markdown

        Console().print(Markdown(text))
    else:
        print(text, end="")
    return 0


def examples_command(directory: Path) -> int:
    """Copy the examples into the directory and print their paths. Returns the exit status."""
    root = shipped("examples")
    files = {
        directory / path.relative_to(root): path.read_bytes()
        for path in sorted(root.rglob("*"))
        if path.is_file() and "__pycache__" not in path.parts
    }
    for path, content in files.items():
        if path.exists() and path.read_bytes() != content:
            return complain(f"{path} is there already, and is another; name another directory: seatrial examples DIR")
    for path, content in files.items():
        if not path.exists():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
        print(path)
    return 0
