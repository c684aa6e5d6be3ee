"""Explains a name for `seatrial docs NAME`: an entry of the registry, or a line of one of the lists."""

from __future__ import annotations

from collections.abc import Iterator

from seatrial import checkers
from seatrial.cli.schema_command import described_keys, keys_of_other_files
from seatrial.harness.environments.registry import ENVIRONMENTS
from seatrial.harness.faults import registry as faults
from seatrial.harness.search.checklist.table import CHECKLIST
from seatrial.harness.workloads import registry as workloads
from seatrial.text.names import registry
from seatrial.text.names.registry import Entry, LabelEntry


def _entries() -> Iterator[tuple[str, Entry]]:
    """Yield each entry, with the kind of thing that it names."""
    yield from (("an anomaly", entry) for entry in registry.anomalies())
    yield from (("a rule of replication", entry) for entry in registry.rules())
    yield from (("a reason for UNKNOWN", entry) for entry in registry.doubts())
    yield from (("a key of a system file", entry) for entry in described_keys())
    yield from (("a word of a summary", entry) for entry in registry.labels())
    lists = {
        "a fault": {entry.name: entry.summary for entry in faults.entries()},
        "a workload": workloads.names(),
        "a checker": checkers.names(),
        "an environment": {name: environment.summary for name, environment in ENVIRONMENTS.items()},
        "an item of the checklist": {str(name): item.title for name, item in CHECKLIST.items()},
    }
    for kind, lines in lists.items():
        yield from ((kind, LabelEntry(name=name, meaning=line)) for name, line in lines.items())


def all_names() -> list[str]:
    """Return each name in its shortest form."""
    return list(dict.fromkeys(name.rpartition(".")[2] for _, entry in _entries() for name in entry.names))


def explanations_of(name: str) -> list[str]:
    """Return a section of Markdown for each thing that has this name."""
    found = [(kind, entry) for kind, entry in _entries() if entry.is_called(name)]
    found = found or [(f"a key of a {file} file", entry) for file, entry in keys_of_other_files(name)]
    return [
        f"# `{name if name in entry.aliases else entry.name}`, {kind}\n\n{registry.as_markdown(entry)}\n"
        for kind, entry in found
    ]
