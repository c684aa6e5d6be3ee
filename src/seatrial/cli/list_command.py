"""`seatrial list`: one line per available entry, including what this host lacks to use it."""

from __future__ import annotations

import json as json_library
import sys
from collections.abc import Callable, Mapping

from seatrial import checkers
from seatrial.harness.cluster.machine_faults import NEEDS
from seatrial.harness.drivers import registry as systems
from seatrial.harness.environments.local.machine_faults import machine_lacks
from seatrial.harness.environments.local.netns.client import unavailable as without_namespaces
from seatrial.harness.environments.registry import ENVIRONMENTS
from seatrial.harness.faults import registry as faults
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.harness.workloads import registry as workloads
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.inputs.system_names import shown_name
from seatrial.text.names.registry import anomalies, by_name, first_sentence
from seatrial.text.screen import Paragraph, as_text


def _systems() -> dict[str, str]:
    return {entry.name: _line(entry.summary, entry.unavailable) for entry in systems.systems()}


def _faults() -> dict[str, str]:
    found = {}
    for entry in faults.entries():
        reason = without_namespaces() if entry.needs == "packets" else None
        reason = machine_lacks(entry.needs) if entry.needs in NEEDS else reason
        found[entry.name] = entry.summary if reason is None else f"{entry.summary} Not here: {reason}."
    return found


def _environments() -> dict[str, str]:
    return {name: _line(environment.summary, environment.unavailable()) for name, environment in ENVIRONMENTS.items()}


def _anomalies() -> dict[str, str]:
    return {name: first_sentence(entry.observed) for name, entry in by_name(anomalies()).items()}


def _line(summary: str, unavailable: str | None) -> str:
    return summary if unavailable is None else f"not available: {unavailable}"


_LISTS: Mapping[str, Callable[[], Mapping[str, str]]] = {
    "systems": _systems,
    "faults": _faults,
    "workloads": workloads.names,
    "checkers": checkers.names,
    "environments": _environments,
    "anomalies": _anomalies,
}


def catalogue_command(what: str, *, json: bool) -> int:
    """Print one list. Raises BadTrial if there is no such list."""
    if what not in _LISTS:
        raise BadTrial(unknown_name_message("list of", what, _LISTS))
    entries = _LISTS[what]()
    if json:
        print(json_library.dumps(dict(entries)))
        return 0
    entries = {shown_name(name): line for name, line in entries.items()} if what == "systems" else entries
    width = max(map(len, entries))
    is_piped = not sys.stdout.isatty()  # An entry then stays on one line, for grep.
    rows = [Paragraph(name, line, verbatim=is_piped, label_columns=width + 2) for name, line in entries.items()]
    print(as_text(rows))
    return 0
