"""`seatrial docs`, which prints a page of the manual without a checkout, or explains a name."""

from __future__ import annotations

import sys
from collections.abc import Collection, Mapping
from json import dumps
from pathlib import Path
from typing import Final

from seatrial.exit_status import print_error
from seatrial.inputs.files import PACKAGE, shipped
from seatrial.inputs.suggestions import SHOWN_MAX, nearest
from seatrial.text.ending import Step, next_steps, row
from seatrial.text.screen import as_text

# Generated lists that are kept beside the tests that they describe.
TEST_LISTS: Final = {"mutants": "tests/simtest/mutants/README.md", "scenarios": "tests/server/scenarios/README.md"}
# Pages about the built-in server that are kept beside its source.
SOURCE_PAGES: Final = {
    "server/benchmarks": "server/BENCHMARKS.md",
    "server/design": "server/DESIGN.md",
    "server/raft": "server/raft/README.md",
    "server/simulation": "simtest/README.md",
    "server/transport": "server/transport/README.md",
}
SERVER_PAGES: Final = "server/docs"  # a directory with its further pages
PARTS: Final = (".", "start", "guides", "concepts", "reference", "project", "server")
# The pages that are read in this order. The others are independent, and are listed by name.
FIRST_PAGES: Final = ("index", "install", "tutorial", "describe", "search", "debug-and-verify", "ci")


def _pages() -> dict[str, Path]:
    """Return the pages by name, with the parts of the manual in reading order."""
    root = shipped("docs")
    paths = [path for part in PARTS for path in sorted((root / part).glob("*.md"))]
    paths.sort(key=lambda path: FIRST_PAGES.index(path.stem) if path.stem in FIRST_PAGES else len(FIRST_PAGES))
    pages = {path.relative_to(root).with_suffix("").as_posix(): path for path in paths}
    pages |= {f"server/{path.stem}": path for path in sorted((PACKAGE / SERVER_PAGES).glob("*.md"))}
    pages |= {name: PACKAGE / path for name, path in SOURCE_PAGES.items()}
    pages["changelog"] = shipped("CHANGELOG.md")
    return pages | {name: shipped(path) for name, path in TEST_LISTS.items()}


def _page_called(name: str, pages: Mapping[str, Path]) -> Path | None:
    """Return the page with this name, which may omit the directory."""
    by_short_name = {full.rpartition("/")[2]: path for full, path in pages.items()}
    return pages.get(name) or by_short_name.get(name)


def _unknown_name_message(name: str, pages: Collection[str]) -> str:
    from seatrial.cli.name_entries import all_names

    meant = nearest(name, [*all_names(), *(full.rpartition("/")[2] for full in pages)])
    suggestion = f"; did you mean {meant!r}?" if meant else "."
    lists = "`seatrial docs` lists the pages, and `seatrial list anomalies` the anomalies"
    return f"there is no page or name {name[:SHOWN_MAX]!r}{suggestion} {lists}"


def _contents(pages: Collection[str]) -> str:
    """Return the names of the pages on one screen, by the part of the manual."""
    parts: dict[str, list[str]] = {}
    for full in pages:
        part, _, name = full.rpartition("/")
        parts.setdefault(part or ("start" if name == "index" else "project"), []).append(name)
    steps = [Step("seatrial docs tutorial", "print a page"), Step("seatrial docs lost-write", "explain a name")]
    return as_text([*(row(part, " ".join(names)) for part, names in parts.items()), *next_steps(steps)])


def docs_command(page: str | None, *, json: bool = False) -> int:
    """Print a page, the entries of a name, or the list of pages, and return the exit status."""
    pages = _pages()
    if page is None and sys.stdout.isatty() and not json:
        print(_contents(pages))
        return 0
    if page is None:
        titles = {name: path.read_text().partition("\n")[0].removeprefix("# ") for name, path in pages.items()}
        width = max(map(len, pages))
        lines = (f"{name:{width}}  {title}" for name, title in titles.items())
        print(dumps({"pages": titles}) if json else "\n".join(lines))
        return 0
    name = page.removeprefix("docs/").removesuffix(".md")
    found = _page_called(name, pages)
    sections = [found.read_text()] if found else []
    if "/" not in page and not page.endswith(".md"):
        from seatrial.cli.name_entries import explanations_of  # It imports the drivers and the faults.

        sections += explanations_of(name)  # They come last, so that a page of the same name cannot hide them.
    if not sections:
        return print_error(_unknown_name_message(name.rpartition("/")[2], pages))
    text = "\n".join(sections)
    if json:
        print(dumps({"text": text}))
    elif sys.stdout.isatty():
        from rich.console import Console
        from rich.markdown import Markdown

        Console().print(Markdown(text))
    else:
        print(text, end="")
    return 0
