"""Explains a name for `seatrial docs NAME`: an entry of the registry, or a line of one of the lists."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from seatrial import checkers
from seatrial.cli.schema_command import described_keys, keys_of_other_files
from seatrial.harness.drivers import registry as systems
from seatrial.harness.environments.registry import ENVIRONMENTS
from seatrial.harness.faults import registry as faults
from seatrial.harness.search.checklist.table import CHECKLIST
from seatrial.harness.workloads import registry as workloads
from seatrial.inputs.files import shipped
from seatrial.inputs.system_names import shown_name
from seatrial.text.names import registry
from seatrial.text.names.registry import Entry, LabelEntry

_TABLE_ROW: Final = re.compile(r"(?m)^\| (.+?) \| (.+) \|$")
_LINK: Final = re.compile(r"\[([^]]+)\]\([^)]+\)")


def _entries() -> Iterator[tuple[str, Entry]]:
    """Yield each entry, with the kind of thing that it names."""
    yield from (("an anomaly", entry) for entry in registry.anomalies())
    yield from (("a rule of replication", entry) for entry in registry.rules())
    yield from (("a reason for UNKNOWN", entry) for entry in registry.doubts())
    yield from (("a key of a system file", entry) for entry in described_keys())
    yield from (("a word of a summary", entry) for entry in registry.labels())
    lists = {
        "a named system": {shown_name(name): line for name, line in systems.summaries().items()},
        "a fault": {entry.name: entry.summary for entry in faults.entries()},
        "a workload": workloads.names(),
        "a checker": checkers.names(),
        "an environment": {name: environment.summary for name, environment in ENVIRONMENTS.items()},
        "an item of the checklist": {str(name): item.title for name, item in CHECKLIST.items()},
        "a term of the glossary": _glossary(),
    }
    for kind, lines in lists.items():
        yield from ((kind, LabelEntry(name=name, meaning=line)) for name, line in lines.items())


def _glossary() -> dict[str, str]:
    """Return the meaning of each term in the table of the glossary. A row can define several terms."""
    rows = _TABLE_ROW.findall((shipped("docs") / "reference/glossary.md").read_text(encoding="utf-8"))
    return {term: _LINK.sub(r"\1", meaning) for terms, meaning in rows[1:] for term in terms.split(", ")}


def all_names() -> list[str]:
    """Return each name in its shortest form."""
    return list(dict.fromkeys(name.rpartition(".")[2] for _, entry in _entries() for name in entry.names))


def _spellings(word: str) -> list[str]:
    """Return the names that a word such as "Cohorts", "broken-rule" or "lost write" may stand for, closest first."""
    lower = word.lower()
    singulars = [lower.removesuffix("s"), lower.removesuffix("es"), re.sub("ies$", "y", lower)]
    numbers = [lower, *singulars, f"{lower}s", f"{lower}es"]
    forms = [form for one in numbers for form in (one, re.sub("[-_]", " ", one), one.replace(" ", "-"))]
    return [word, *forms, word.upper()]


def explanations_of(name: str) -> list[str]:
    """Return a section of Markdown for each thing that has this name."""
    entries = list(_entries())
    matches = ([(kind, entry) for kind, entry in entries if entry.is_called(form)] for form in _spellings(name))
    found = next(matches) or [(f"a key of a {file} file", entry) for file, entry in keys_of_other_files(name)]
    found = found or next(filter(None, matches), [])
    return [
        f"# `{name if name in entry.aliases else entry.name}`, {kind}\n\n{registry.as_markdown(entry)}\n"
        for kind, entry in found
    ]
