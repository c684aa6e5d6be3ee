"""Groups failed experiments by their probable cause, so that one bug is reported once and hides no other."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from functools import cached_property

from seatrial.harness.explore.logs import complaint_in, pattern_of
from seatrial.harness.explore.plan import Entry
from seatrial.harness.explore.records import (
    CHANGES,
    DIVERGED,
    NO_SERVICE,
    NO_START,
    NO_WRITES,
    NOT_HEALED,
    OUTAGES,
    PARTIAL,
    RANK,
    STEADY,
    Injection,
    State,
    Symptom,
)
from seatrial.harness.explore.registers import CORRUPT, LOST, RESURRECTED
from seatrial.harness.local.persistence import Operation

CONSEQUENCES = {
    NO_START: "the node does not start",
    NO_SERVICE: "the node starts but does not serve its data",
    NO_WRITES: "the node rejects new writes",
    LOST: "acknowledged writes are lost",
    RESURRECTED: "deleted data comes back",
    CORRUPT: "the node returns a value that was never written",
    NOT_HEALED: "the node does not catch up with the cluster",
    DIVERGED: "the replicas hold different data",
    PARTIAL: "the node temporarily serves incomplete data",
}


@dataclass(eq=False)
class Failure:
    """One problem that an experiment revealed, such as a lost write. An experiment can reveal several."""

    entry: Entry
    symptom: Symptom
    complaint: str = ""  # The pattern of the error that the node logged at its last start.

    @property
    def fault(self) -> Injection:
        return self.entry.experiment.trail[-1]

    @property
    def is_remark(self) -> bool:
        return self.fault.mode == "posix" or self.symptom.kind == PARTIAL

    @property
    def is_side_effect(self) -> bool:
        """Whether the same experiment revealed a more important problem than this one.

        For example, a crash that loses recent writes can also bring back deleted keys. The lost writes are then the
        main problem.
        """
        symptoms = self.entry.outcome.symptoms if self.entry.outcome else ()
        return self.symptom is not min(symptoms, key=lambda one: one.kind != LOST)

    @cached_property
    def damaged(self) -> frozenset[str]:
        """The paths of the files that lost changes in the crash, with the numbers in them masked."""
        state = self.entry.outcome.state if self.entry.outcome else None
        return (
            frozenset(one.label.split(" ", 1)[1].split(" -> ")[0] for one in dropped(state)) if state else frozenset()
        )


@dataclass(eq=False)
class Finding:
    """A group of failed experiments that probably have the same cause.

    `failures` is sorted so that the first one is the simplest: it has the mildest fault, at the earliest operation.
    """

    failures: list[Failure] = field(default_factory=list)

    @property
    def first(self) -> Failure:
        return self.failures[0]

    def describe(self) -> str:
        faults = " and then ".join(fault.describe() for fault in self.first.entry.experiment.trail)
        kind = self.first.symptom.kind
        return f"{CONSEQUENCES.get(kind, f'the history shows the anomaly {kind}').capitalize()} after {faults}."

    def explains(self, failure: Failure) -> bool:
        """Return whether `failure` probably has the same cause as this finding.

        The fault behind `failure` must be at least as severe as the fault behind this finding's first failure.
        """
        first, symptom = self.first, failure.symptom
        # One dropped or failed operation can lose a write at one site and a deletion at another.
        both_data = first.fault.mode != "kill" and {symptom.kind, first.symptom.kind} <= {LOST, RESURRECTED}
        if symptom.kind != first.symptom.kind and not both_data:
            return False
        if failure.is_remark or first.is_remark:
            return failure.is_remark
        if symptom.kind in OUTAGES and first.complaint and failure.complaint == first.complaint:
            return True
        if first.fault.mode == "kill":
            return self._explains_by_kill(failure)
        if first.fault.is_error:
            same_loss = failure.fault.at.phase == first.fault.at.phase and symptom.facts == first.symptom.facts
            return failure.fault.is_error and (failure.fault.at.label == first.fault.at.label or same_loss)
        return bool(first.damaged & failure.damaged)

    def _explains_by_kill(self, failure: Failure) -> bool:
        fault, facts = failure.fault, failure.symptom.facts
        kills = [one for one in self.failures if one.fault.mode == "kill" and one.symptom.kind == failure.symptom.kind]
        known = frozenset(fact for one in kills for fact in one.symptom.facts)
        phases = {one.fault.at.phase for one in kills}
        # If a plain kill in steady state loses data, the same bug causes a loss of the same size after any other fault.
        steady = any(phase.startswith(STEADY) for phase in (*phases, fault.at.phase if fault.mode == "kill" else ""))
        if steady and facts and any(abs(len(facts) - len(one.symptom.facts)) <= 1 for one in kills):
            return True
        if fault.is_error:
            return False
        if fault.mode == "kill" and not facts and failure.complaint != self.first.complaint:
            return _file(fault) == _file(self.first.fault)
        if fault.mode == "kill":
            return fault.at.phase in phases or bool(facts & known)
        return facts <= known and (bool(facts) or any(one.fault.at == fault.at for one in kills))


def group(entries: Iterable[Entry], routine: Collection[str]) -> list[Finding]:
    """Group the failures of these experiments by their probable cause, and return one finding for each group.

    Findings that are only informational, such as a failure under strict POSIX rules, come last. `routine` holds the
    patterns of the error lines that a healthy node logs too. Those lines are ignored.
    """
    failures = [
        Failure(entry, symptom, pattern_of(complaint_in(entry.outcome.logs[-1][1], routine)))
        for entry in entries
        if entry.outcome
        for symptom in entry.outcome.symptoms
    ]
    failures.sort(key=_strength)
    findings: list[Finding] = []
    # A secondary symptom that no other finding explains joins the finding of its experiment's main symptom.
    by_entry: dict[Entry, Finding] = {}
    for failure in failures:
        finding = next((one for one in findings if one.explains(failure)), None) or by_entry.get(failure.entry)
        if finding is None:
            findings.append(finding := Finding())
        finding.failures.append(failure)
        by_entry[failure.entry] = finding
    return findings


def dropped(state: State) -> list[Operation]:
    """Return the operations before a crash that did not reach the disk completely."""
    kept = {id(operation) for operation in state.operations}
    return [one for one in state.before if id(one) not in kept and one.kind in CHANGES and not one.error]


def _strength(failure: Failure) -> tuple[int, ...]:
    ranks = [RANK[fault.mode] for fault in failure.entry.experiment.trail]
    return (
        failure.is_side_effect,
        failure.is_remark,
        max(ranks),
        len(ranks),
        len(failure.damaged),
        failure.entry.position,
    )


def _file(fault: Injection) -> str:
    return fault.at.label.split(" ", 1)[-1]
