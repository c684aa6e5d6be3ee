"""Collects the results of a search's trials: its findings by cause, its doubts and its coverage.

Invariant: the directory of the smallest run with each cause or doubt is kept, and all others are deleted.
"""

from __future__ import annotations

import shlex
import shutil
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from msgspec import structs

from seatrial.env import Rng
from seatrial.harness.environments.exact.coverage import Coverage
from seatrial.harness.faults.chains import STEP_WEIGHTS
from seatrial.harness.faults.storm import Storm
from seatrial.harness.search.causes import Cause, story_of
from seatrial.harness.search.findings import Examination, Failure, Harm, Symptom
from seatrial.harness.search.log_lines import template_of
from seatrial.harness.search.shrinking import size_of
from seatrial.harness.search.stored_findings import StoredFinding
from seatrial.harness.trial.settings.model import Trial

FORMAT: Final = 1
SITUATIONS: Final = {
    "site": "call sites",
    "overlap": "combinations of faults",
    "log": "log messages",
    "code": "blocks of code",
}
KNOWN_SHARE_MAX: Final = 0.25  # While a finding has occurred in more of the trials, the next ones avoid its cause.
AVOIDANCE_MAX: Final = 0.9  # Other bugs may need the same value of a tunable.
RECURRING: Final = 2  # A cause that this many runs have shown is not a matter of chance.

Tunable = tuple[str, str]  # a name and a value


@dataclass(frozen=True, slots=True)
class Example:
    """A run that is kept."""

    trial: Trial
    directory: Path
    replay: str
    faults: int
    has_anomaly: bool

    @classmethod
    def of(cls, trial: Trial, verdict: Mapping[str, Any]) -> Example:
        """Describe a finished trial. A storm counts as the faults that it injected."""
        injected = verdict.get("faults", {}).get("injected", {})
        faults = sum(count for kind, count in injected.items() if kind != Storm.name)
        return cls(trial, Path(verdict["run_directory"]), verdict["replay"], faults, verdict["validity"] == "INVALID")


@dataclass(slots=True, kw_only=True)
class Group:
    """The trials that had one symptom, and the shortest of them."""

    first_cpu_s: float  # the CPU time of the search until the end of the first
    seeds: list[int] = field(default_factory=list)
    symptom: Symptom
    example: Example

    def to_data(self) -> dict[str, Any]:
        return {
            "anomaly": self.symptom.name,
            "message": self.symptom.message,
            "after": [],
            "seeds": sorted(self.seeds),
            "first_cpu_s": round(self.first_cpu_s, 1),
            "faults": self.example.faults,
            "run_directory": str(self.example.directory),
            "replay": self.example.replay,
        }


@dataclass(slots=True, kw_only=True, eq=False)
class Finding:
    """The trials that had one cause, and the smallest run with it.

    `tunables` are the values that all those trials had, and `runs` also counts the attempts to shrink it that failed.
    """

    first_cpu_s: float
    seeds: list[int]
    failure: Failure
    example: Example
    tunables: set[Tunable]
    runs: int = 0
    needs_shrinking: bool = True
    is_minimal: bool = False

    def adopt_if_smaller(self, failure: Failure, example: Example) -> bool:
        """Make a run the finding's example if its plan is smaller than the current example's. Return whether it is."""
        is_smaller = size_of(failure.rounds) < size_of(self.failure.rounds)
        if is_smaller:
            self.failure = failure
            self.example = example
        return is_smaller


def tunables_of(trial: Trial) -> set[Tunable]:
    return set((trial.tunables or {}).items())


def had_storms(verdict: Mapping[str, Any]) -> bool:
    return Storm.name in verdict.get("faults", {}).get("injected", {})


def examination_of(verdict: Mapping[str, Any]) -> Examination:
    """Return the examination that the worker has added to a verdict. A run that did not end has only a reason."""
    return verdict.get("examination") or Examination(doubt=verdict.get("reason", "it was not examined"))


@dataclass(slots=True, kw_only=True)
class Campaign:
    """The state of a search. `kinds` are its faults, and those in `required` must take effect for VALID."""

    kinds: Collection[str]
    required: Collection[str] = ()
    stored: Sequence[StoredFinding] = ()  # from earlier searches
    retried: list[StoredFinding] = field(default_factory=list)  # those of them whose trials have run
    trials: int = 0
    passed: int = 0
    rounds: int = 0
    operations: int = 0
    cpu_s: float = 0.0
    storms_cpu_s: float = 0.0  # of the trials that had storms
    novel_cpu_s: float = 0.0  # when the last new situation was reached
    situations: set[str] = field(default_factory=set)
    coverage: Coverage = field(default_factory=Coverage)
    progress: list[tuple[float, int]] = field(default_factory=list)  # the CPU time and situations after each trial
    routine: set[str] = field(default_factory=set)  # the templates of the log lines of passing rounds
    effective: Counter[str] = field(default_factory=Counter)
    checked: Counter[int] = field(default_factory=Counter)  # the trials that reached the checkers, by number of nodes
    tunables: Counter[Tunable] = field(default_factory=Counter)  # the number of trials with each value
    unusable: dict[int, str] = field(default_factory=dict)  # the numbers of nodes with which the system did not start
    takes_large_values: bool = False  # whether a trial with large values has passed
    large_values_refused: str = ""  # the reason of a trial in which the system refused them
    documented: Counter[str] = field(default_factory=Counter)
    findings: list[Finding] = field(default_factory=list)
    doubts: dict[str, Group] = field(default_factory=dict)
    exceptions: dict[str, Group] = field(default_factory=dict)
    _directories: set[Path] = field(default_factory=set)

    def add(self, trial: Trial, verdict: Mapping[str, Any], *, is_usual_size: bool = True) -> list[Finding]:
        """Record the results of a finished trial, and return the findings that may be new.

        `is_usual_size` is false if the search chose another number of nodes for this trial.
        """
        examination = examination_of(verdict)
        example = Example.of(trial, verdict)
        self._count(trial, verdict, examination)
        self.documented.update(examination.documented)
        self._merge_all()
        known_count = len(self.findings)
        for failure in examination.failures:
            finding = self._add_failure(failure, example)
            finding.seeds.append(trial.seed)
        for symptom in examination.exceptions:
            self._group(self.exceptions, symptom, example)
        self._record_doubt(examination, example, is_usual_size=is_usual_size)
        self._prune(example.directory)
        return self.findings[known_count:]

    def _merge_all(self) -> None:
        """Merge the findings that no longer differ.

        The latest trial may have shown that the log lines which set two findings apart also occur in passing runs.
        """
        for finding in reversed(self.findings):  # In reverse, because a merge removes the finding from the list.
            self._merge(finding)

    def _record_doubt(self, examination: Examination, example: Example, *, is_usual_size: bool) -> None:
        """Record a trial's doubt (its reason for UNKNOWN), if it has one.

        If the system may simply not support the trial's number of nodes or its large values, that setting is marked as
        unusable instead.
        """
        trial, doubt = example.trial, examination.doubt
        size_has_reached_checkers = self.checked[trial.nodes] > 0  # in any trial, including this one
        if not is_usual_size and not size_has_reached_checkers:
            self.unusable[trial.nodes] = doubt
        elif doubt and self._may_limit_values(trial, examination):
            self.large_values_refused = doubt
        elif doubt:
            self._group(self.doubts, Symptom(key=template_of(doubt), name="unknown", message=doubt), example)

    def _may_limit_values(self, trial: Trial, examination: Examination) -> bool:
        return trial.value_size is not None and examination.refuses_writes and not self.takes_large_values

    def add_attempt(self, finding: Finding, trial: Trial, verdict: Mapping[str, Any]) -> bool:
        """Count a run that tried to shrink a finding, and return whether it became the finding's example.

        A failure with another cause is recorded as a finding of its own.
        """
        examination = examination_of(verdict)
        example = Example.of(trial, verdict)
        self.cpu_s += verdict.get("cpu_s", 0.0)
        self.routine.update(examination.routine)
        is_shrunk = False
        for failure in examination.failures:
            if not self.cause_of(finding).contradicts(Cause.of(failure, self.routine)):
                finding.runs += 1
                is_shrunk |= finding.adopt_if_smaller(failure, example)
                continue
            other = self._add_failure(failure, example)
            is_new = not other.seeds  # `_add_failure` creates a finding without seeds.
            if is_new:
                other.seeds.append(trial.seed)
                self.settle(other, is_minimal=False)
        self._prune(example.directory)
        return is_shrunk

    def settle(self, finding: Finding, *, is_minimal: bool) -> None:
        """End the shrinking of a finding, and merge it into an earlier one with the same cause."""
        finding.needs_shrinking = False
        finding.is_minimal = is_minimal
        self._merge(finding)

    def _merge(self, finding: Finding) -> None:
        """Merge a shrunk finding into another one with the same cause, if there is one."""
        kept = next((other for other in self.findings if self._can_merge_into(other, finding)), None)
        if kept is None or finding.needs_shrinking:
            return
        kept.seeds = sorted({*kept.seeds, *finding.seeds})
        kept.tunables &= finding.tunables  # Keep the option values that all trials of both had.
        # Findings from storms can be merged despite conflicting log lines. `kept` then retains its own example.
        evidence_conflicts = self.cause_of(kept).contradicts(self.cause_of(finding))
        if not evidence_conflicts and kept.adopt_if_smaller(finding.failure, finding.example):
            kept.is_minimal = finding.is_minimal
        self.findings.remove(finding)
        self._prune(finding.example.directory)

    def _can_merge_into(self, kept: Finding, finding: Finding) -> bool:
        """Return whether `kept` is already shrunk, and so similar to `finding` that both should be reported as one."""
        if kept is finding or kept.needs_shrinking:
            return False
        if self._is_accepted(kept) != self._is_accepted(finding):  # An accepted finding must not hide a new bug.
            return False
        kept_cause, cause = self.cause_of(kept), self.cause_of(finding)
        both_have_recurred = min(kept.runs, finding.runs) >= RECURRING
        if kept_cause.in_storm and cause.in_storm and not both_have_recurred:
            # A storm causes many unusual log lines by chance, so those of a single run are not compared.
            cause = structs.replace(cause, log=())
        return kept_cause.resembles(cause)

    def cause_of(self, finding: Finding) -> Cause:
        return Cause.of(finding.failure, self.routine, is_minimal=finding.is_minimal)

    def stored_as(self, finding: Finding) -> StoredFinding | None:
        """Return the entry of an earlier search that has the finding's cause, if there is one.

        For a finding from a storm, the fallback is the first entry from a storm with a similar cause. An entry that the
        user has accepted is never such a fallback, because it could hide a new bug.
        """
        cause = self.cause_of(finding)
        fallback = None
        for stored in self.stored:
            stored_cause = self._without_routine_lines(stored.cause)
            if stored_cause.explains(cause):
                return stored
            are_similar_storms = stored_cause.in_storm and cause.in_storm and stored_cause.resembles(cause)
            if fallback is None and are_similar_storms and not stored.accepted:
                fallback = stored
        return fallback

    def _without_routine_lines(self, cause: Cause) -> Cause:
        """Return the cause without the log lines that this search has seen in passing runs. They are no evidence."""
        return structs.replace(cause, log=tuple(template for template in cause.log if template not in self.routine))

    def _is_accepted(self, finding: Finding) -> bool:
        stored = self.stored_as(finding)
        return bool(stored and stored.accepted)

    def has_seen(self, stored: StoredFinding) -> bool:
        return any(self.stored_as(finding) is stored for finding in self.findings)

    def avoided(self) -> set[str]:
        """Return the kinds of fault that the next trial should omit, so that frequent findings do not hide other bugs.

        Omitting one of a finding's faults is enough, so the one that trials use least (the lowest weight) is chosen.
        """
        weights = {fault.name: weight for fault, weight in STEP_WEIGHTS.items()}
        frequent = [finding for finding in self.findings if len(finding.seeds) > KNOWN_SHARE_MAX * self.trials]
        causes = [self.cause_of(finding) for finding in frequent]
        return {min(cause.faults, key=lambda kind: weights.get(kind, 0)) for cause in causes if cause.faults}

    def avoided_tunables(self, rng: Rng) -> set[Tunable]:
        """Return the option values that the next trial should avoid, so that known findings do not hide other bugs.

        Each finding has one suspect: of the values that all its trials shared, the one that the search has tried least.
        The more often the finding has occurred, the likelier its suspect is avoided.
        """
        trials_by_value = self.tunables
        avoided = set()
        for finding in self.findings:
            occurrences = len(finding.seeds)
            chance_to_avoid = min(AVOIDANCE_MAX, occurrences / (occurrences + 1))
            if finding.tunables and rng.chance(chance_to_avoid):
                suspect = min(sorted(finding.tunables), key=lambda value: trials_by_value[value])
                avoided.add(suspect)
        return avoided

    def _add_failure(self, failure: Failure, example: Example) -> Finding:
        """Return the finding to which a failure belongs, after creating it or updating its example."""
        tunables = tunables_of(example.trial)
        new = Finding(first_cpu_s=self.cpu_s, seeds=[], failure=failure, example=example, tunables=tunables)
        finding = next((known for known in self.findings if self._is_recurrence(known, new)), new)
        finding.runs += 1
        finding.tunables &= tunables
        if finding is new:
            new.needs_shrinking = not self._is_accepted(new)
            self.findings.append(new)
        elif not finding.is_minimal:
            finding.adopt_if_smaller(failure, example)
        return finding

    def _is_recurrence(self, known: Finding, new: Finding) -> bool:
        """Return whether `new` repeats a known finding, so that it need not be shrunk."""
        known_cause, new_cause = self.cause_of(known), self.cause_of(new)
        if known_cause.explains(new_cause):
            return True
        # A storm's faults vary from run to run, so a similar cause is enough once the known finding has recurred.
        both_in_storms = known_cause.in_storm and new_cause.in_storm
        has_recurred = len(known.seeds) >= RECURRING
        if not (both_in_storms and has_recurred):
            return False
        return not known_cause.contradicts(new_cause) and self._can_merge_into(known, new)

    def _count(self, trial: Trial, verdict: Mapping[str, Any], examination: Examination) -> None:
        self.trials += 1
        has_passed = not (examination.failures or examination.documented or examination.doubt)
        self.passed += has_passed
        self.takes_large_values |= has_passed and trial.value_size is not None
        self.rounds += examination.rounds
        self.tunables.update(tunables_of(trial))
        self.cpu_s += verdict.get("cpu_s", 0.0)
        if had_storms(verdict):
            self.storms_cpu_s += verdict.get("cpu_s", 0.0)
        before = self._reached().total()
        self.situations.update(examination.situations)
        self.coverage = self.coverage.merged(examination.coverage)
        if (reached := self._reached().total()) > before:
            self.novel_cpu_s = self.cpu_s
        self.progress.append((round(self.cpu_s, 1), reached))
        self.routine.update(examination.routine)
        if "checkers" in verdict:
            self.checked[trial.nodes] += 1
            self.operations += verdict["stats"]["ok"]
            self.effective += Counter(verdict["faults"]["bit"])

    def _reached(self) -> Counter[str]:
        """Count the situations of each kind."""
        reached: Counter[str] = Counter()
        for situation in self.situations:
            kind, _, _ = situation.partition(" ")
            reached[kind] += 1
        reached["code"] = sum(len(program.reached) for program in self.coverage.programs)
        return reached

    def _group(self, groups: dict[str, Group], symptom: Symptom, example: Example) -> None:
        """Add a run to the group of its symptom. The run with the fewest faults is the group's example."""
        group = groups.setdefault(symptom.key, Group(first_cpu_s=self.cpu_s, symptom=symptom, example=example))
        group.seeds.append(example.trial.seed)
        if example.faults < group.example.faults:
            group.symptom = symptom
            group.example = example

    def _prune(self, newest: Path) -> None:
        """Delete this run directory and the earlier ones, unless they are examples."""
        kept = {finding.example.directory for finding in self.findings}
        kept |= {group.example.directory for group in (*self.doubts.values(), *self.exceptions.values())}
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
        if self.large_values_refused and not (self.passed or self.findings):
            return "the system refused large values, and no other trial ran: use a longer --budget"
        return "" if self.effective else "no fault took effect"

    def title_of(self, finding: Finding) -> str:
        faults = " and ".join(self.cause_of(finding).faults)
        return finding.failure.symptom.name + (f" after {faults}" if faults else "")

    def to_store(self, base: Trial) -> list[StoredFinding]:
        """Return the entries of earlier searches, and one for each new finding."""
        new = [finding for finding in self.findings if self.stored_as(finding) is None]
        added = [
            StoredFinding.of(self.title_of(finding), self.cause_of(finding), finding.example.trial, base)
            for finding in new
        ]
        return [*self.stored, *added]

    def _described(self, finding: Finding) -> dict[str, Any]:
        """Return a finding as search.json lists it."""
        example, failure, cause = finding.example, finding.failure, self.cause_of(finding)
        stored = self.stored_as(finding)
        group = Group(first_cpu_s=finding.first_cpu_s, seeds=finding.seeds, symptom=failure.symptom, example=example)
        can_debug = example.has_anomaly and example.trial.runs_in.has_engine
        return group.to_data() | {
            "title": self.title_of(finding),
            "harm": str(cause.harm),
            "after": list(cause.faults),
            "is_minimal": finding.is_minimal,
            "is_new": stored is None,
            "accepted": stored.accepted if stored else "",
            "also": sorted({symptom.name for symptom in failure.symptoms} - {failure.symptom.name}),
            "story": story_of(failure, self.routine, is_minimal=finding.is_minimal),
            "debug": shlex.join(["seatrial", "debug", str(example.directory)]) if can_debug else "",
        }

    def to_data(self, problem: str = "") -> dict[str, Any]:
        """Return the content of search.json. `problem` is the reason why the search ended early, if it did."""
        reason = problem or self.shortcoming()
        without_finding = "UNKNOWN" if reason else "VALID"
        situations = self._reached()
        by_harm = sorted(self.findings, key=lambda finding: list(Harm).index(finding.failure.symptom.harm))
        seen = [self._described(finding) for finding in by_harm]
        findings = [one for one in seen if not one["accepted"]]
        return {
            "format": FORMAT,
            "validity": "INVALID" if findings else without_finding,
            "reason": reason,
            "findings": findings,
            "accepted": [one for one in seen if one["accepted"]],
            "no_longer_seen": [stored.title for stored in self.retried if not self.has_seen(stored)],
            "unknown": [group.to_data() for group in self.doubts.values()],
            "exceptions": [group.to_data() for group in self.exceptions.values()],
            "documented": dict(self.documented),
            "trials": self.trials,
            "rounds": self.rounds,
            "operations": self.operations,
            "cpu_s": round(self.cpu_s, 1),
            "cpu_s_since_new_situation": round(self.cpu_s - self.novel_cpu_s, 1),
            "situations": {kind: situations[kind] for kind in SITUATIONS},
            "progress": self.progress,
            "nodes": sorted(self.checked),
            "large_values_refused": self.large_values_refused,
            "unusable_nodes": {str(nodes): why for nodes, why in self.unusable.items()},
            "faults": {kind: self.effective[kind] for kind in self.kinds},
        }
