"""Collects the results of a search's trials: its findings by symptom, its doubts and its coverage.

Invariant: the directory of the shortest run with each symptom or doubt is kept, and all others are deleted.
"""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from seatrial.harness.search.findings import Examination, Symptom, template_of
from seatrial.harness.trial.model import Trial

FORMAT: Final = 1
SITUATIONS: Final = {"site": "call sites", "overlap": "combinations of faults", "log": "log messages"}


@dataclass(slots=True, kw_only=True)
class Group:
    """The trials that had one symptom. The last four fields describe the shortest of them."""

    first_cpu_s: float  # the CPU time of the search until the end of the first
    seeds: list[int] = field(default_factory=list)
    symptom: Symptom
    directory: Path
    replay: str
    faults: int

    def consider(self, symptom: Symptom, verdict: Mapping[str, Any]) -> None:
        """Make a run the group's example if it has fewer faults."""
        if fault_count(verdict) < self.faults:
            self.symptom = symptom
            self.directory = Path(verdict["run_directory"])
            self.replay = verdict["replay"]
            self.faults = fault_count(verdict)

    def to_data(self) -> dict[str, Any]:
        return {
            "anomaly": self.symptom.name,
            "message": self.symptom.message,
            "explanation": self.symptom.explanation,
            "after": list(self.symptom.after),
            "seeds": sorted(self.seeds),
            "first_cpu_s": round(self.first_cpu_s, 1),
            "faults": self.faults,
            "run_directory": str(self.directory),
            "replay": self.replay,
        }


def fault_count(verdict: Mapping[str, Any]) -> int:
    return sum(verdict.get("faults", {}).get("injected", {}).values())


def examination_of(verdict: Mapping[str, Any]) -> Examination:
    """Return the examination that the worker has added to a verdict. A run that did not end has only a reason."""
    return verdict.get("examination") or Examination(doubt=verdict.get("reason", "it was not examined"))


@dataclass(slots=True, kw_only=True)
class Campaign:
    """The state of a search. `kinds` are its faults, and those in `required` must take effect for VALID."""

    kinds: Collection[str]
    required: Collection[str] = ()
    trials: int = 0
    passed: int = 0
    rounds: int = 0
    operations: int = 0
    cpu_s: float = 0.0
    novel_cpu_s: float = 0.0  # when the last new situation was reached
    situations: set[str] = field(default_factory=set)
    effective: Counter[str] = field(default_factory=Counter)
    checked: Counter[int] = field(default_factory=Counter)  # the trials that reached the checkers, by number of nodes
    unusable: dict[int, str] = field(default_factory=dict)  # the numbers of nodes with which the system did not start
    documented: Counter[str] = field(default_factory=Counter)
    findings: dict[str, Group] = field(default_factory=dict)
    doubts: dict[str, Group] = field(default_factory=dict)
    exceptions: dict[str, Group] = field(default_factory=dict)
    _directories: set[Path] = field(default_factory=set)

    def add(self, trial: Trial, verdict: Mapping[str, Any], *, is_usual_size: bool = True) -> list[Symptom]:
        """Count a trial, and return its symptoms that are new."""
        examination = examination_of(verdict)
        self._count(trial, verdict, examination)
        self.documented.update({one.documented for one in examination.symptoms if one.documented})
        symptoms = [one for one in examination.symptoms if not one.documented]
        new = [one for one in symptoms if one.key not in self.findings]
        for symptom in symptoms:
            self._group(self.findings, symptom, verdict)
        for symptom in examination.exceptions:
            self._group(self.exceptions, symptom, verdict)
        if not (is_usual_size or self.checked[trial.nodes]):
            self.unusable[trial.nodes] = examination.doubt
        elif examination.doubt:
            self._group(self.doubts, Symptom(template_of(examination.doubt), "unknown", examination.doubt), verdict)
        self.prune(Path(verdict["run_directory"]))
        return new

    def _count(self, trial: Trial, verdict: Mapping[str, Any], examination: Examination) -> None:
        self.trials += 1
        self.passed += not (examination.symptoms or examination.doubt)
        self.rounds += examination.rounds
        self.cpu_s += verdict.get("cpu_s", 0.0)
        if not self.situations.issuperset(examination.situations):
            self.situations.update(examination.situations)
            self.novel_cpu_s = self.cpu_s
        if "checkers" in verdict:
            self.checked[trial.nodes] += 1
            self.operations += verdict["stats"]["ok"]
            self.effective += Counter(verdict["faults"]["bit"])

    def _group(self, groups: dict[str, Group], symptom: Symptom, verdict: Mapping[str, Any]) -> None:
        if symptom.key not in groups:
            groups[symptom.key] = Group(
                first_cpu_s=self.cpu_s,
                symptom=symptom,
                directory=Path(verdict["run_directory"]),
                replay=verdict["replay"],
                faults=fault_count(verdict),
            )
        groups[symptom.key].seeds.append(verdict["seed"])
        groups[symptom.key].consider(symptom, verdict)

    def prune(self, newest: Path) -> None:
        """Delete this run directory and the earlier ones, unless they are the example of a group."""
        kept = {
            group.directory for group in (*self.findings.values(), *self.doubts.values(), *self.exceptions.values())
        }
        for directory in {*self._directories, newest} - kept:
            shutil.rmtree(directory, ignore_errors=True)
        self._directories = kept

    def shortcoming(self) -> str:
        """Return why a search without a finding is not VALID, or ""."""
        if self.doubts:
            return f"{sum(len(group.seeds) for group in self.doubts.values())} of {self.trials} trials had no verdict"
        if missing := [kind for kind in self.required if not self.effective[kind]]:
            return f"no {' or '.join(missing)} took effect: use a longer --budget"
        if self.documented and not self.passed:
            return "every trial had anomalies that the system documents, which can hide others: choose other --faults"
        return "" if self.effective else "no fault took effect"

    def to_data(self, problem: str = "") -> dict[str, Any]:
        """Return the content of search.json. `problem` is the reason why the search ended early, if it did."""
        reason = problem or self.shortcoming()
        without_finding = "UNKNOWN" if reason else "VALID"
        situations = Counter(situation.partition(" ")[0] for situation in self.situations)
        return {
            "format": FORMAT,
            "validity": "INVALID" if self.findings else without_finding,
            "reason": reason,
            "findings": [group.to_data() for group in self.findings.values()],
            "unknown": [group.to_data() for group in self.doubts.values()],
            "exceptions": [group.to_data() for group in self.exceptions.values()],
            "documented": dict(self.documented),
            "trials": self.trials,
            "rounds": self.rounds,
            "operations": self.operations,
            "cpu_s": round(self.cpu_s, 1),
            "cpu_s_since_new_situation": round(self.cpu_s - self.novel_cpu_s, 1),
            "situations": {kind: situations[kind] for kind in SITUATIONS},
            "nodes": sorted(self.checked),
            "unusable_nodes": {str(nodes): why for nodes, why in self.unusable.items()},
            "faults": {kind: self.effective[kind] for kind in self.kinds},
        }
