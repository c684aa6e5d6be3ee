"""Groups failed experiments by their probable cause, so that one bug is reported once and hides no other."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from seatrial.harness.cluster.logs import complaint_in, pattern_of, same_error
from seatrial.harness.explore import damage
from seatrial.harness.explore.plan import PlannedExperiment
from seatrial.harness.explore.records import (
    NOT_SITES,
    OUTAGES,
    RANK,
    ExperimentResult,
    Harm,
    Injection,
    Phase,
    RecoverySymptom,
    State,
)

CONSEQUENCES: dict[str, str] = {
    Harm.NO_START: "the node does not start",
    Harm.NO_SERVICE: "the node starts but does not serve its data",
    Harm.NO_WRITES: "the node rejects new writes",
    Harm.LOST: "acknowledged writes are lost",
    Harm.RESURRECTED: "deleted data comes back",
    Harm.CORRUPT: "the node returns a value that was never written",
    Harm.NOT_HEALED: "the node does not catch up with the cluster",
    "assertion-failed": "an assertion in the node fails",
    Harm.DIVERGED: "the replicas hold different data",
    Harm.PARTIAL: "the node temporarily serves incomplete data",
    Harm.CHECK_FAILS: "the check fails",
}
EXTENTS = ALL, NEWEST, OLDER = ("all", "newest", "older")
FEW_KEYS = 2  # The loss of all of so few keys shows nothing about the extent of a loss.


def describe(kind: str, trail: Sequence[Injection]) -> str:
    """Return one sentence that states a symptom and the faults that cause it."""
    faults = " and then ".join(fault.describe() for fault in trail)
    return f"{CONSEQUENCES.get(kind, f'the history shows the anomaly {kind}').capitalize()} after {faults}."


@dataclass(eq=False)
class Failure:
    """One problem that an experiment revealed, such as a lost write. An experiment can reveal several."""

    entry: PlannedExperiment
    outcome: ExperimentResult
    state: State
    symptom: RecoverySymptom
    complaint: str = ""  # The pattern of the error that the node logged at its last start.
    unsynced: str = ""  # The one file among `damaged` that causes the failure, if a confirmation has shown that.

    @property
    def fault(self) -> Injection:
        return self.entry.experiment.trail[-1]

    @property
    def is_remark(self) -> bool:
        return self.fault.mode == "posix" or self.symptom.kind == Harm.PARTIAL

    @property
    def is_side_effect(self) -> bool:
        """Whether the same experiment revealed a more important problem, as a lost write is beside a deletion."""
        return self.symptom is not min(self.outcome.symptoms, key=lambda one: one.kind != Harm.LOST)

    @cached_property
    def damaged(self) -> frozenset[str]:
        """The masked paths of the files that lost changes in the crash, or that were corrupted."""
        operations = damage.dropped(self.state)
        return frozenset([self.fault.file] if self.fault.file else (file_of(one.label) for one in operations))

    @cached_property
    def reaction(self) -> frozenset[str]:
        """The labels of the operations by which the node removed data after an error."""
        return frozenset(one.label for one in damage.reaction(self.state))

    @cached_property
    def extents(self) -> frozenset[str]:
        """The possible descriptions of a loss: all keys, only the newest writes, or older data below newer writes."""
        if self.symptom.kind != Harm.LOST:
            return frozenset(EXTENTS)
        latest: dict[object, bool] = {}  # For each key in the order of its last write, whether that write is lost.
        lost = {fact[0] for fact in self.symptom.facts}
        for step in self.state.steps:
            latest.pop(step.request.key, None)
            if step.request.f == "write" and step.ok:
                latest[step.request.key] = step.request.key in lost
        flags = list(latest.values())
        if all(flags):
            return frozenset([ALL] if len(flags) > FEW_KEYS else EXTENTS)
        return frozenset([NEWEST if flags == sorted(flags) else OLDER])

    def resembles(self, other: Failure) -> bool:
        """Return whether `other`, whose fault is at least as severe, probably has the same cause."""
        mine, theirs, facts = self.fault, other.fault, other.symptom.facts
        # One dropped or failed operation can lose a write at one site and a deletion at another.
        both_data = mine.mode != "kill" and {self.symptom.kind, other.symptom.kind} <= {Harm.LOST, Harm.RESURRECTED}
        if self.symptom.kind != other.symptom.kind and not both_data:
            return False
        if self.is_remark or other.is_remark:
            return other.is_remark
        if self.symptom.kind == Harm.CHECK_FAILS:
            return self._resembles_in_command(other)
        is_plain_kill = mine.mode == "kill" and len(self.entry.experiment.trail) == 1
        anywhere = is_plain_kill and mine.at.phase.startswith(Phase.STEADY)
        if anywhere and facts and facts <= self.symptom.facts:
            return True
        if self.complaint and other.complaint and self.symptom.kind != Harm.RESURRECTED:
            if not same_error(self.complaint, other.complaint):
                return False
            if self.symptom.kind in OUTAGES:
                return True
        same_extent = bool(self.extents & other.extents)
        if mine.is_error:
            same_way = file_of(mine.at.label) == file_of(theirs.at.label) or bool(self.reaction & other.reaction)
            same_loss = mine.at.phase == theirs.at.phase and facts == self.symptom.facts and same_way
            return theirs.is_error and (theirs.at.label == mine.at.label or same_loss)
        if mine.mode != "kill":
            return bool(self.damaged & other.damaged) and (same_extent or self.damaged == other.damaged)
        # If a plain kill in steady state loses data, the same bug causes a similar loss after any other fault.
        anywhere |= theirs.mode == "kill" and theirs.at.phase.startswith(Phase.STEADY)
        if anywhere and facts and same_extent and abs(len(facts) - len(self.symptom.facts)) <= 1:
            return True
        if theirs.is_error:
            return False
        if theirs.mode != "kill":
            return facts <= self.symptom.facts and (bool(facts) or mine.at == theirs.at)
        if not facts and self.complaint != other.complaint:
            return file_of(mine.at.label) == file_of(theirs.at.label)
        related = mine.at.phase == theirs.at.phase or bool(facts & self.symptom.facts)
        return mine.at[:2] == theirs.at[:2] or (related and same_extent)

    def _resembles_in_command(self, other: Failure) -> bool:
        """Compare two failures of a command. A check often prints nothing, so the faults must be related too."""
        mine, theirs = self.fault, other.fault
        file = file_of(mine.at.label)
        related = file == file_of(theirs.at.label) or same_error(self.complaint, other.complaint)
        if mine.is_error:  # Ignoring an error differs from a harmful clean-up, and a read differs from a write.
            same_kind = (mine.at.kind in NOT_SITES) == (theirs.at.kind in NOT_SITES)
            return theirs.is_error and related and same_kind and self.state.has_data == other.state.has_data
        if mine.mode != "kill":
            return bool(self.damaged & other.damaged)
        if theirs.is_error:  # A command that gives up at an error leaves the files that a kill leaves.
            return related and not other.state.has_data
        if theirs.mode == "kill":
            return related
        return mine.at[:2] == theirs.at[:2] or file in other.damaged


@dataclass(eq=False)
class Finding:
    """Failures that probably have the same cause. The first has the mildest fault, at the earliest operation."""

    failures: list[Failure] = field(default_factory=list)

    @property
    def first(self) -> Failure:
        return self.failures[0]

    def explains(self, failure: Failure) -> bool:
        """Return whether `failure` resembles one of the failures that have the mildest kind of fault."""
        first = self.first
        if first.unsynced and not failure.is_remark:
            if first.unsynced not in failure.damaged:
                return False
            if failure.damaged == {first.unsynced} and not failure.fault.file:
                return True
        peers = (one for one in self.failures if (one.fault.mode, one.is_remark) == (first.fault.mode, first.is_remark))
        return any(one.resembles(failure) for one in peers if one is first or not one.is_side_effect)


def group(
    entries: Iterable[PlannedExperiment],
    routine: Collection[str],
    unsynced: Mapping[PlannedExperiment, str] | None = None,
) -> list[Finding]:
    """Group failures by their probable cause, with remarks last. Log lines with a `routine` pattern are ignored.

    `unsynced` holds the known values of `Failure.unsynced`.
    """
    failures = [
        Failure(entry, outcome, outcome.state, symptom, pattern_of(_complaint(outcome.logs[-1][1], symptom, routine)))
        for entry in entries
        if (outcome := entry.outcome) and outcome.state
        for symptom in outcome.symptoms
    ]
    failures.sort(key=_strength)
    findings: list[Finding] = []
    # A secondary symptom that no other finding explains joins the finding of its experiment's main symptom.
    by_entry: dict[PlannedExperiment, Finding] = {}
    for failure in failures:
        if (file := (unsynced or {}).get(failure.entry, "")) in failure.damaged:
            failure.unsynced = file
        finding = next((one for one in findings if one.explains(failure)), None) or by_entry.get(failure.entry)
        if finding is None:
            findings.append(finding := Finding())
        finding.failures.append(failure)
        by_entry[failure.entry] = finding
    return findings


def _complaint(log: str, symptom: RecoverySymptom, routine: Collection[str]) -> str:
    return complaint_in(log, routine) or (symptom.details[0] if symptom.kind == Harm.CHECK_FAILS else "")


def _strength(failure: Failure) -> tuple[int, ...]:
    ranks = [RANK[fault.mode] for fault in failure.entry.experiment.trail]
    return (
        failure.is_side_effect,
        failure.is_remark,
        max(ranks),
        len(ranks),
        failure.fault.computed,
        failure.fault.is_error and (failure.fault.graceful or failure.fault.sudden),
        failure.fault.mode != "kill" and not failure.state.has_data,
        len(failure.damaged),
        # A loss right at an acknowledgement needs no further request.
        bool(failure.damaged and failure.symptom.facts) and failure.state.acknowledged < len(failure.state.before),
        failure.fault.mode == "kill" and not failure.fault.at.phase.startswith(Phase.STEADY),
        failure.entry.position,
    )


def file_of(label: str) -> str:
    return label.partition(" ")[2].partition(" -> ")[0]
