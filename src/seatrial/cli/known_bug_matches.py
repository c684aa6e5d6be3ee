"""Recognizes the known bugs among the findings of a search of a named system."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

from msgspec import structs

from seatrial.checkers.problems import LOSSES
from seatrial.cli.zoo.entry import KnownBug, entries
from seatrial.harness.drivers.registry import is_named
from seatrial.harness.output.report.summary import load_summary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.findings.effects import INCLUDED, effects_of
from seatrial.harness.search.record.result import SearchResult, ShownFinding
from seatrial.harness.trial.settings.model import Trial, option_text


@dataclass(frozen=True, slots=True, kw_only=True)
class Sighting:
    """The facts about a finding that are compared with a known bug. `faults` are the kinds that preceded it."""

    system: str
    version: str
    nodes: int
    options: Mapping[str, str]
    anomalies: Collection[str]
    faults: Collection[str]


def with_known_bugs(result: SearchResult) -> SearchResult:
    """Return the result with a sentence for each finding that resembles a known bug."""
    if not (result.findings and is_named(result.system)):
        return result
    bugs = entries().values()
    findings = []
    for finding in result.findings:
        bug = best_match(_sighting_of(finding, result), bugs)
        sentence = f"it resembles the known bug {bug.name}: {bug.what}" if bug else ""
        findings.append(structs.replace(finding, known_bug=sentence))
    return structs.replace(result, findings=findings)


def _sighting_of(finding: ShownFinding, result: SearchResult) -> Sighting:
    run = load_summary(RunDirectory(Path(finding.run_directory)).verdict)
    _, _, version = run.tested.partition(" ")
    return Sighting(
        system=result.system,
        version=version,
        nodes=run.nodes,
        options=run.tunables | result.options,
        anomalies=(finding.anomaly, *finding.also),
        faults=finding.after,
    )


def best_match(seen: Sighting, bugs: Iterable[KnownBug]) -> KnownBug | None:
    """Return the bug that fits in every respect, and whose faults differ least from those of the finding."""
    differences: dict[str, tuple[int, KnownBug]] = {}
    for bug in bugs:
        if not bug.name.startswith(f"{seen.system}-"):
            continue
        trial, _ = bug.trials()["bug"]
        needed = effects_of([*trial.faults, *(fault["kind"] for fault in trial.plan)], seen.nodes)
        had = effects_of(seen.faults, seen.nodes)
        included = {milder for effect in had for milder in INCLUDED.get(effect, ())}
        has_faults = not needed or not needed.isdisjoint(had | included)
        if has_faults and _shows(bug, seen) and _has_version(bug, trial, seen) and _has_settings(bug, trial, seen):
            differences[bug.name] = len(needed ^ had), bug
    return min(differences.values(), key=lambda pair: pair[0])[1] if differences else None


def _shows(bug: KnownBug, seen: Sighting) -> bool:
    """A history with a lost write is not linearizable either."""
    anomalies = {*seen.anomalies, *(["nonlinearizable"] if LOSSES.intersection(seen.anomalies) else [])}
    return not anomalies.isdisjoint(bug.shows)


def _has_version(bug: KnownBug, trial: Trial, seen: Sighting) -> bool:
    version = _numbers_in(seen.version)
    if bug.fixed_in:
        fixed = _numbers_in(bug.fixed_in)
        return version[:2] == fixed[:2] and version < fixed
    depends_on_version = "version" in bug.control.trial
    return not depends_on_version or version == _numbers_in(trial.version)


def _numbers_in(version: str | None) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version or "")]


def _has_settings(bug: KnownBug, trial: Trial, seen: Sighting) -> bool:
    """The options in which the control differs cause the bug. Any other only helps to reproduce it."""
    if (trial.nodes == 1) != (seen.nodes == 1):
        return False
    for name, harmless in bug.control.trial.get("options", {}).items():
        if name in trial.options and seen.options.get(name) != trial.options[name]:
            return False
        if seen.options.get(name) == option_text(harmless):
            return False
    return True
