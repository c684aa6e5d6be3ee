"""The checkers of the operations that a system declares. They have no model of those operations."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Final

from seatrial.assumptions import Assumption, Check, given_by, how_to_set
from seatrial.checkers.access import DECLARED_CHANGE
from seatrial.checkers.answers import account
from seatrial.checkers.answers.anomalies import anomalies_of
from seatrial.checkers.answers.comparison import Comparison
from seatrial.checkers.answers.log import (
    Declaration,
    Entry,
    Repetition,
    RunSettings,
)
from seatrial.checkers.answers.rules import (
    ANSWER_CHANGED,
    DIFFERENT_ANSWERS,
    LIST_REARRANGED,
    UNREADABLE,
    UNREPLICATED_CHANGE,
    UNSTABLE_ANSWER,
    Mismatch,
)
from seatrial.checkers.answers.tally import speakers
from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.counts import Count
from seatrial.checkers.findings import Findings
from seatrial.checkers.problems import EXCUSED, REQUEST_HANGS, Omission, OmissionKind
from seatrial.checkers.replays import ReplayedStep
from seatrial.fault_traits import Trait
from seatrial.history import OpType

COMPARED_OBJECTS: Final = "compared-objects"  # the name of a checker, and so the subject of its doubt
FAILURES_MIN: Final = 3  # Fewer rejections in a row are usual for a change that needs another one first.
POLICY: Final = "declared-with-headers"  # the name under which a run stores the rules that it has followed
ENDING: Final = Check("that every request ends", given_by("a declared operation ends"), [REQUEST_HANGS])
AGREEMENT: Final = Check(
    "the answers of replicas",
    given_by("a declared read returns replicated state"),
    [DIFFERENT_ANSWERS, UNREADABLE],
)
REPLICATION: Final = Check(
    "that each change reaches every replica",
    given_by("the fields that a change sets are replicated"),
    [UNREPLICATED_CHANGE, UNSTABLE_ANSWER, LIST_REARRANGED],
    switch="add these fields to `ignore` in the declaration of the read",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class OperationsRecord:
    """The observations of a healthy cluster's operations.

    Attributes:
        origin_ns: The time in the history at which the log begins.
        has_cohort: Whether the trial has `objects` or `sequences`.
        is_alone: Whether it also has no other workload.
        policy: `POLICY`, unless the run followed other rules.
        script: The name of the trial's sequence, if it has only one. It is the place in the signature of each problem.
        survives: The crashes that the system claims to survive on all nodes.
        advice: The words that tell the user how to give a request more time.
        anomalies, compared, recalled, repeated, ignored: The conclusions that some stored runs have instead of a log.
    """

    declared: Sequence[Declaration] = ()
    log: Sequence[Entry] = ()
    origin_ns: int = 0
    has_cohort: bool = False
    is_alone: bool = False
    policy: str = ""
    script: str = ""
    replayed: Sequence[ReplayedStep] = ()
    repetitions: Sequence[Repetition] = ()
    survives: Sequence[str] = ()
    allows_slow_operations: bool = False
    advice: str = ""
    anomalies: Sequence[Anomaly] = ()
    compared: int = 0
    recalled: int = 0
    repeated: int = 0
    ignored: Sequence[str] = ()


@dataclass(frozen=True)
class Operations:
    """Reports requests that never end, replicas that answer differently, and answers that change in a fault."""

    record: OperationsRecord
    name = "operations"

    @cached_property
    def comparison(self) -> Comparison:
        record = self.record
        settings = RunSettings(
            declared={one.name: one for one in record.declared},
            has_cohort=record.has_cohort,
            is_alone=record.is_alone,
            may_lack_evidence=record.policy != POLICY,
        )
        return Comparison(settings, list(record.log))

    def checks(self, evidence: Evidence) -> list[Check]:
        may_ignore = account.may_all_be_ignored(self.comparison, REPLICATION.anomalies)
        replication = REPLICATION if may_ignore else replace(REPLICATION, switch="accept the finding")
        checks = [self._ending(), AGREEMENT, replication]
        if self.record.recalled or account.lasting_reads(self.comparison):
            checks.append(self.survival(evidence))
        return checks

    def _ending(self) -> Check:
        """Return the check of hangs. If a request has not ended, it assumes that the system is not merely slow."""
        if not any(one.has_ended is False for one in self.record.repetitions):
            return ENDING
        assumption = Assumption(
            statement="an operation of a healthy cluster ends within the convergence timeout",
            otherwise="allows_slow_operations is set",
            declared=not self.record.allows_slow_operations,
        )
        return replace(ENDING, assumes=assumption, switch=how_to_set("allows_slow_operations", "true"))

    def survival(self, evidence: Evidence) -> Check:
        loses_unsynced_data = any(event.has(Trait.LOSES_UNSYNCED_DATA) for event in evidence.faults)
        crash = "power-failure" if loses_unsynced_data else "kill"
        durability = Assumption(
            statement="acknowledged changes are durable",
            otherwise=f"the system does not claim to survive a {crash} of all nodes",
            advice="see survives_on_all_nodes",
            declared=crash in self.record.survives,
        )
        return Check("that answers survive a restart", durability, [ANSWER_CHANGED])

    def check(self, evidence: Evidence) -> Verdict:
        record = self.record
        compared, recalled = account.totals(self.comparison)
        hangs = [self._hang(one) for one in record.repetitions if one.has_ended is False]
        anomalies = [*record.anomalies, *anomalies_of(self.comparison, record.origin_ns, record.script), *hangs]
        stats = {
            "compared": record.compared + compared,
            "recalled": record.recalled + recalled,
            "repeated": record.repeated + sum(one.has_ended is not None for one in record.repetitions),
        }
        findings = Findings(self.name, anomalies, listed_max=len(anomalies))  # No signature may go unlisted.
        findings.undecided += account.doubts(self.comparison, self._allowed(evidence))
        excused = account.excused(self.comparison)
        verdict = replace(
            findings.verdict(stats | ({EXCUSED: excused} if excused else {})), examined=sum(stats.values())
        )
        is_unchecked = account.has_ended_before_check(self.comparison, evidence.faults, record.origin_ns)
        if verdict.validity is Validity.VALID and is_unchecked:
            return replace(verdict, not_checked="the run ended before any answer was compared across a fault")
        return verdict

    def seen_damage(self, evidence: Evidence) -> list[Mismatch]:
        """Return the differences that would fail the run, beginning with the confirmed ones. It may be incomplete."""
        allowed = self._allowed(evidence)
        return [one for one in account.seen_mismatches(self.comparison) if one.signature.anomaly not in allowed]

    def _allowed(self, evidence: Evidence) -> set[str]:
        """Return the anomalies that are no damage, because the system does not claim to survive the run's faults."""
        return {ANSWER_CHANGED} if self.survival(evidence).obstacle() else set()

    def _hang(self, repetition: Repetition) -> Anomaly:
        node, operation = repetition.node, repetition.operation
        message = (
            f"{speakers([node])} did not respond to the operation {operation} within {repetition.waited_s:g} s, "
            f"although no fault was active and the cluster was healthy: {self.record.advice}"
        )
        detail = {"error": operation}
        return Anomaly(name=REQUEST_HANGS, message=message, node=node, time_ns=repetition.time_ns, detail=detail)

    def account(self, evidence: Evidence, verdict: Verdict) -> Iterator[Count | Omission]:
        for sentence in self.record.ignored:
            yield Omission(f"not compared: {sentence}", OmissionKind.FIELD)
        yield from account.of_fields(self.comparison)
        if not self.survival(evidence).obstacle():
            yield from account.across_faults(self.comparison, evidence.faults, self.record.origin_ns)
        yield from account.undecided(self.comparison)
        yield from self._unrepeated()
        yield from self._refused_since_timeout(evidence)
        yield from self._untried(evidence)

    def _unrepeated(self) -> Iterator[Omission]:
        for operation in dict.fromkeys(one.operation for one in self.record.repetitions if one.has_ended is None):
            text = f"not decided: the operation {operation} timed out, and the run ended before it could be repeated"
            yield Omission(text, OmissionKind.CHECK, f"{REQUEST_HANGS} of {operation}")

    def _refused_since_timeout(self, evidence: Evidence) -> Iterator[Omission]:
        """Yield the operations whose first request may still run, and hold a lock for which the others are refused."""
        latest = {repetition.operation: repetition for repetition in self.record.repetitions}
        for operation, repetition in latest.items():
            if repetition.was_refused and not _was_accepted_again(operation, evidence):
                text = (
                    f"not decided: the operation {operation} timed out and was then refused, so it may still be stuck"
                )
                yield Omission(text, OmissionKind.CHECK, f"{REQUEST_HANGS} of {operation}")

    def _untried(self, evidence: Evidence) -> Iterator[Omission]:
        """Yield the declared changes of which the load has no acknowledged request, at all or since the first fault."""
        changes = {one.f: one.name for one in self.record.declared if one.f.startswith(DECLARED_CHANGE)}
        outcomes = {(op.f, op.type) for op in evidence.history} if changes else set()
        for f, name in changes.items():
            if (f, OpType.OK) not in outcomes:
                why = "was never accepted" if (f, OpType.INVOKE) in outcomes else "the load of this seed left out"
                yield Omission(f"not tested: the operation {name}, which {why}", OmissionKind.OPERATION, f)
        healed_ns = next((event.time_ns for event in evidence.faults if event.type == "heal"), None)
        if healed_ns is None or not changes:
            return
        later = Counter((op.f, op.type) for op in evidence.history.since(healed_ns))
        for f, name in changes.items():
            always_fails = later[f, OpType.INVOKE] >= FAILURES_MIN and not later[f, OpType.OK]
            if always_fails and (f, OpType.OK) in outcomes:
                text = f"not tested: the operation {name} after a fault, because it was accepted only before the first"
                yield Omission(text, OmissionKind.OPERATION, f"{f} after a fault")


def _was_accepted_again(operation: str, evidence: Evidence) -> bool:
    """Return whether the load had a request of the operation accepted after its last one with an unknown outcome."""
    outcomes = [op.type for op in evidence.history if op.f == DECLARED_CHANGE + operation]
    unrefused = [outcome for outcome in outcomes if outcome in (OpType.OK, OpType.INFO)]
    return OpType.INFO in unrefused and unrefused[-1] is OpType.OK


@dataclass(frozen=True)
class ComparedObjects:
    """Requires that each read has worked, and that some object was compared across the run's faults.

    This is a checker of its own, because a search needs that only of all its runs together.
    """

    operations: Operations
    name = COMPARED_OBJECTS

    def checks(self, evidence: Evidence) -> list[Check]:
        return []

    def check(self, evidence: Evidence) -> Verdict:
        operations, comparison, findings = self.operations, self.operations.comparison, Findings(self.name)
        has_faults = any(event.type == "inject" for event in evidence.faults)
        is_unchecked = account.has_ended_before_check(comparison, evidence.faults, operations.record.origin_ns)
        needs_survival = has_faults and not (is_unchecked or operations.survival(evidence).obstacle())
        findings.undecided += account.doubts_of_single_run(comparison, needs_survival=needs_survival)
        _, recalled = account.totals(comparison)
        return replace(findings.verdict({"recalled": recalled}), examined=recalled)


class AcceptedChanges:
    """Notes the declared changes that the system never accepted, because those have not been tested."""

    name = "accepted-changes"

    def check(self, evidence: Evidence) -> Verdict:
        changes = [op for op in evidence.history if op.f.startswith(DECLARED_CHANGE)]
        accepted = {op.f for op in changes if op.type is OpType.OK}
        errors = {op.f: op.error for op in changes if op.error and op.f not in accepted}
        notes = [f"{f} was never accepted (last error: {error})" for f, error in errors.items()]
        verdict = Findings(self.name).verdict({"accepted": len(accepted), "notes": notes})
        return replace(verdict, examined=sum(op.type is OpType.OK for op in changes))
