"""Generates the first table of docs/reference/known-bugs.md. A row is replaced when its bug is measured again."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

from seatrial.cli.zoo.entry import KnownBug
from seatrial.output_files import earlier_text, write_output

HEAD = """# Known bugs

`seatrial zoo` lists known bugs of released systems, and `seatrial zoo NAME` reproduces one. It installs the system into
the cache, runs a trial until the bug is found, and then runs the control, which is the same trial without the bug. Each
entry is one TOML file that you can adapt, and `seatrial examples` writes all of them.

```text
seatrial zoo etcd-14370
```

Each row was measured with `seatrial zoo NAME --seeds 5 --save docs/reference/known-bugs.md` on two shared cores. The
seconds are those of the slowest run with the bug, from its start to its report. *Documented* means that the maintainers
describe the behavior and do not consider it a bug.

| name | what goes wrong | found in | seconds | control | VALID in |
| --- | --- | --- | --- | --- | --- |
"""
ROW = re.compile(r"^\| \[(\S+)\].*\|$", re.MULTILINE)


class Figures(msgspec.Struct, frozen=True, kw_only=True):
    """The results of trying to reproduce one bug.

    The bug was found in `found` out of `of` runs, and the slowest run took `seconds`. The control trial, which lacks
    the bug, passed in `clean` out of `of_controls` runs.
    """

    found: int
    of: int
    seconds: int
    clean: int
    of_controls: int


def write(path: Path, entries: Iterable[KnownBug], measured: Mapping[str, Figures]) -> None:
    """Rewrite the table of known bugs in the Markdown file at `path`.

    A bug whose name is in `measured` gets a row with the new results. The others keep their existing rows, and
    the sections after the table are kept too.
    """
    table, *sections = earlier_text(path).partition("\n## ")
    before = {row[1]: row[0] for row in ROW.finditer(table)}
    rows = [
        _row(entry, measured[entry.name]) if entry.name in measured else before[entry.name]
        for entry in entries
        if entry.name in measured or entry.name in before
    ]
    write_output(path, HEAD + "\n".join(rows) + "\n" + "".join(sections))


def _row(entry: KnownBug, figures: Figures) -> str:
    what = entry.what + (" *(documented)*" if entry.documented else "")
    found, clean = f"{figures.found} of {figures.of}", f"{figures.clean} of {figures.of_controls}"
    return f"| [{entry.name}]({entry.link}) | {what} | {found} | {figures.seconds} | {entry.control.what} | {clean} |"
