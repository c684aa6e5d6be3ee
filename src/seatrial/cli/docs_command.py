"""`seatrial docs` and `seatrial examples`, which provide the documentation and examples without a checkout."""

from __future__ import annotations

import sys
from json import dumps
from pathlib import Path
from typing import Final

from seatrial.exit_status import print_error
from seatrial.inputs.files import PACKAGE, shipped
from seatrial.inputs.suggestions import unknown_name_message

# The page names of earlier releases, each with the pages that now have its contents.
FORMER_PAGES: Final = {
    "client-programs": "guides/connect-a-client",
    "environments": "start/choose",
    "etcd-bug": "guides/named-systems",
    "quick-reference": "guides/pytest",
    "drivers": "guides/write-a-driver",
    "examples": "reference/pytest-examples",
    "how-to": "guides/inject-faults guides/machine-faults guides/search-and-ci guides/named-systems "
    "start/ci guides/check-history start/choose server/running",
    "process-faults": "concepts/fault-reach",
    "reading-from-followers": "server/follower-reads",
    "reference": "reference/cli reference/pytest-plugin reference/systems reference/workloads reference/outcomes "
    "reference/faults reference/histories reference/files",
    "search": "guides/search-and-ci",
    "server-design": "server/design",
    "simulator": "server/simulation",
    "testing-with-pytest": "guides/pytest",
    "testing-your-own-cluster": "guides/your-own-system",
    "tutorial/1-first-trial": "start/first-run",
    "tutorial/2-reading-a-report": "start/report",
    "tutorial/3-finding-a-real-bug": "guides/named-systems",
    "tutorial/4-your-own-system": "guides/your-own-system",
    "tutorial/5-your-own-program-in-the-simulator": "guides/simulate-asyncio",
    "vocabulary": "concepts/glossary",
    "your-application": "guides/kafka-application",
    "zoo": "reference/known-bugs",
}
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
PARTS: Final = (".", "tutorial", "start", "concepts", "guides", "reference", "project", "server")


def _pages() -> dict[str, Path]:
    """Return the pages by name, with the parts of the manual in reading order."""
    root = shipped("docs")
    paths = [path for part in PARTS for path in sorted((root / part).glob("*.md"))]
    pages = {path.relative_to(root).with_suffix("").as_posix(): path for path in paths}
    pages |= {name: PACKAGE / path for name, path in SOURCE_PAGES.items()}
    return pages | {name: shipped(path) for name, path in TEST_LISTS.items()}


def docs_command(page: str | None, *, json: bool = False) -> int:
    """Print one page, or the list of pages, and return the exit status. The page's directory may be omitted."""
    pages = _pages()
    if page is None:
        titles = {name: path.read_text().partition("\n")[0].removeprefix("# ") for name, path in pages.items()}
        width = max(map(len, pages))
        lines = (f"{name:{width}}  {title}" for name, title in titles.items())
        print(dumps({"pages": titles}) if json else "\n".join(lines))
        return 0
    name = page.removeprefix("docs/").removesuffix(".md")
    short_names = {full.rpartition("/")[2]: full for full in pages}
    former = FORMER_PAGES.get(name) or FORMER_PAGES.get(name.rpartition("/")[2])
    if name in pages:
        selected = [name]
    elif former or name in short_names:
        selected = (former or short_names[name]).split()
    else:
        return print_error(unknown_name_message("page", name.rpartition("/")[2], short_names))
    text = "\n".join(pages[full].read_text() for full in selected)
    if json:
        print(dumps({"text": text}))
    elif sys.stdout.isatty():
        from rich.console import Console
        from rich.markdown import Markdown

        Console().print(Markdown(text))
    else:
        print(text, end="")
    return 0


def examples_command(directory: Path, *, json: bool = False) -> int:
    """Copy the examples into the directory and print their paths. Returns the exit status."""
    root = shipped("examples")
    files = {
        directory / path.relative_to(root): path.read_bytes()
        for path in sorted(root.rglob("*"))
        if path.is_file() and "__pycache__" not in path.parts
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
