"""The conditions for VALID. That no checker objected is not enough: the run must show that it tested something.

Invariant: each rule in `RULES` yields one sentence for each thing that is missing, which also says what to change.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from seatrial.checkers.access import DECLARED_CHANGE, access_of, is_read_step
from seatrial.checkers.answers.log import Change
from seatrial.checkers.base import Evidence, Validity, Verdict
from seatrial.checkers.linear.mutex import LOCK_OPERATIONS
from seatrial.checkers.majority import MajorityRecord
from seatrial.checkers.operations import OperationsRecord
from seatrial.checkers.problems import Doubt, DoubtKind, Omission, OmissionKind
from seatrial.checkers.recovery_audit import READ_ONLY_NODES, UNCHECKED_WRITES, AuditRecord, verdict_of_audit
from seatrial.checkers.replays import commonest_error
from seatrial.checkers.stops import Stop
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.links import NO_TRAFFIC
from seatrial.harness.trial.judge.cross_check import assisted_recovery
from seatrial.harness.trial.judge.failover import untested_failover
from seatrial.harness.trial.judge.fault_effects import (
    USE_DATA_DIRECTORY,
    PlanPart,
    missing_effect,
    objection_to,
    omissions_of_plan,
    unmet_parts,
)
from seatrial.harness.trial.judge.idleness import Idleness
from seatrial.harness.trial.judge.participation import Part, Participation, describe_outsiders
from seatrial.harness.trial.judge.played_rounds import lack_of_rounds, omissions_of_rounds
from seatrial.harness.trial.judge.progress import ReplicaProgress
from seatrial.harness.trial.judge.recovery import LONGER_WAIT, Recovery, next_steps
from seatrial.harness.workloads.unreadable import unparsable_reads
from seatrial.history import ROUNDS, FaultEvent, Json, Op, OpType, ProbePause, Standstill, StatusSample
from seatrial.text.wording import node_names, plural

ASSUMPTIONS: Final = "assumptions"
NOTHING_ACKNOWLEDGED: Final = "nothing-acknowledged"
NODES_TOOK_PART: Final = "nodes-took-part"  # Another run may clear such a node, so a search decides it over all runs.
# With this many kinds of faults, as with `--faults all`, the user has not chosen them for this system.
MANY_KINDS: Final = 12
# At a high rate, one turn of the event loop can take almost this long. The harness is then busy, not stalled.
BUSY_NS_MAX: Final = 1_000_000_000
APPLY_NS_MAX: Final = 1_000_000_000  # A write may be acknowledged this long before it is applied.
STALLED_SHARE_MAX: Final = 0.5
STALLED_NS_MIN: Final = 2_000_000_000
BLOCKED_NS_MAX: Final = 5_000_000_000  # for one call of a user's method, during which no fault is injected or healed
REFUSING_NS_MIN: Final = 5_000_000_000  # A node that was tried for less time may still have been starting.


@dataclass(frozen=True, slots=True, kw_only=True)
class Claims:
    """The things that a VALID would claim to have tested, and the observations that are not among the records.

    Attributes:
        kinds: The requested kinds of fault, each with the reason why it cannot be injected, or "".
        plan: The faults, reactions and steps of the trial's own plan, if it has one.
        recovery: Whether the load continued after the last fault, so that the system had to serve it.
        stores_data: Whether the system claims to keep its data through a power failure.
        stores: The key prefix of each workload whose checker passes if all reads are empty, by the workload's name.
        bypasses: The traffic between nodes that was seen outside the proxies.
        unreached_files: The files that the nodes write, but that a power failure of the run could not reach.
        unchecked_files: A sentence on why the run could not look for all such files, or "".
        unserved: A workload whose writes succeeded while all nodes were paused, if there is one.
        pauses: The pauses with which those two were observed. Only the report reads them.
        omitted: The obligations of a generated plan that the run did not meet.
        audit_record: The observations of the audit of the recovery, which covers the workloads named in `audited`.
        audit: The verdict of the audit, in a stored run that lacks those observations.
        disclaimed: Why the system need not have kept its data through the faults of this run, or "".
        outage: A sentence on the writes that the healed cluster never accepted again, if there were such.
        operations: The observations of the system's declared operations, if any were checked.
        majority: The faults during which a majority had to serve, if there were any.
        whole_reads: The client numbers of the reads that compared a whole large value. Other reads see only its number.
    """

    kinds: Mapping[str, str] = field(default_factory=dict)
    plan: Sequence[PlanPart] = ()
    recovery: bool = False
    stores_data: bool = False
    stores: Mapping[str, str] = field(default_factory=dict)
    bypasses: Sequence[str] = ()
    unreached_files: Sequence[str] = ()
    unchecked_files: str = ""
    unserved: str = ""
    pauses: Sequence[ProbePause] = ()
    omitted: Sequence[str] = ()
    audit_record: AuditRecord | None = None
    audit: Verdict | None = None
    audited: Sequence[str] = ()
    outage: str = ""
    operations: OperationsRecord | None = None
    majority: MajorityRecord | None = None
    whole_reads: Sequence[int] = ()
    disclaimed: str = ""
    participation: Participation | None = None

    @property
    def audit_verdict(self) -> Verdict | None:
        return verdict_of_audit(self.audit_record) if self.audit_record else self.audit


def faults_took_effect(claims: Claims, evidence: Evidence) -> Iterator[str]:
    """Each requested kind of fault took effect while clients were sending requests."""
    idle = Idleness(evidence.history if claims.kinds else ())
    began_ns = {event.id: event.time_ns for event in evidence.faults if event.type == "inject"}
    excused = excused_kinds(claims, evidence.faults)
    has_cohort = claims.operations is not None and claims.operations.has_cohort  # It is read before and afterwards.
    for kind, obstacle in claims.kinds.items():
        if kind == ROUNDS:  # Their clients are idle by design, and `plan_was_followed` has their rule.
            continue
        events = [event for event in evidence.faults if event.fault == kind]
        effective = [event for event in events if event.type == "heal" and event.bit and event.id in began_ns]
        reasons = {obstacle, *(event.reason or "" for event in events if not event.out_of_time)} - {""}
        why = ", and ".join(sorted(reasons)) or "use a longer --duration"
        advice = "use a longer --fault-duration, or omit it"
        if missing := missing_effect(kind, events, if_absent=f": {why}", if_ineffective=advice):
            if kind not in excused:
                yield missing
        elif has_cohort or any(part.is_idle_by_design for part in claims.plan if part.kind == kind):
            continue
        elif all(idle.covers_most_of(began_ns[heal.id], heal.time_ns) for heal in effective):
            yield f"the clients were idle during every {kind}: use --load-shape steady, and keep the workload sending"


def plan_was_followed(claims: Claims, evidence: Evidence) -> Iterator[str]:
    """Each part of the plan has an outcome, and each script ran to its end and injected each of its kinds of fault."""
    yield from unmet_parts(claims.plan, evidence)
    yield from lack_of_rounds(evidence.faults)


def network_was_covered(claims: Claims, evidence: Evidence) -> Iterator[str]:
    """Network faults reached all traffic between the nodes."""
    for bypass in claims.bypasses:
        yield f"network faults did not reach all traffic: {bypass}"


def data_was_covered(claims: Claims, evidence: Evidence) -> Iterator[str]:
    """Power failures reached all files in which the nodes keep data."""
    if claims.unreached_files:
        yield f"a power failure does not reach {', '.join(claims.unreached_files[:3])}: {USE_DATA_DIRECTORY}"


def nodes_took_part(claims: Claims, evidence: Evidence) -> Iterator[str]:
    """No node stayed outside the cluster, so that a single server does not pass for a replicated one."""
    seen = claims.participation
    if seen is None or seen.is_cut_short:
        return
    if outsiders := [node for node, part in seen.parts().items() if part is Part.OUTSIDER]:
        yield describe_outsiders(outsiders)


def system_recovered(claims: Claims, evidence: Evidence) -> Iterator[str]:
    """After the last fault, both reads and writes succeeded."""
    if not claims.recovery:
        return
    healed_ns = max((event.time_ns for event in evidence.faults if event.type == "heal"), default=None)
    first_ns = min((event.time_ns for event in evidence.faults if event.type == "inject"), default=None)
    recovery = Recovery(healed_ns or 0, first_ns, claims.audited)
    recovery.outsiders = set(evidence.nodes) - set(evidence.members_at(math.inf).voters)
    for op in evidence.history:
        recovery.add(op)
    when = "" if healed_ns is None else " after the last fault"
    for part, error in recovery.missing().items():
        what = f"no {part.access} of {part.service} was"
        if part.node is not None:
            if recovery.parts[part].failed_ns - recovery.since_ns >= REFUSING_NS_MIN:
                yield f"node {part.node} no longer accepted writes of {part.service}{when} ({error}): see its log"
        elif error is None:
            yield f"{what} sent{when}: keep the workload sending until the run ends"
        else:
            waited_s = (recovery.parts[part].failed_ns - recovery.since_ns) / 1e9
            may_be_slow = bool(when) and ReplicaProgress(evidence.statuses).may_be_slow(waited_s)
            yield f"{what} acknowledged{when} (last error: {error}): {next_steps(LONGER_WAIT if may_be_slow else '')}"


def writes_were_applied(claims: Claims, evidence: Evidence) -> Iterator[str]:
    """Yield a problem if the replicas stopped applying entries while writes were still being acknowledged.

    A committed entry that stays unapplied is not enough, because it may be internal to the system, such as a no-op.
    There must also be an acknowledged write that began after the last change of any replica's applied index.
    """
    last_samples: dict[tuple[str, int], StatusSample] = {}  # by group and node
    last_change_ns = 0
    for sample in evidence.without_former_members().statuses:
        if sample.last_applied is not None:
            previous = last_samples.get((sample.group, sample.node))
            if previous is None or previous.last_applied != sample.last_applied:
                last_change_ns = max(last_change_ns, sample.time_ns)
            last_samples[sample.group, sample.node] = sample
    behind = next((sample for sample in last_samples.values() if _has_unapplied_entries(sample)), None)
    if behind is None:
        return
    # A write that was acknowledged after this time may have been applied too late to show in the last samples.
    cutoff_ns = min(sample.time_ns for sample in last_samples.values()) - APPLY_NS_MAX
    acknowledged = (
        request
        for response, request in evidence.history.answered()
        if request is not None and response.type is OpType.OK and not response.error and response.time_ns <= cutoff_ns
    )
    if any(request.time_ns > last_change_ns and access_of(request) == "write" for request in acknowledged):
        yield (
            f"no replica has applied anything since {last_change_ns / 1e9:.1f} s, although later writes were "
            f"acknowledged (node {behind.node} ended with the applied index {behind.last_applied} and the commit index "
            f"{behind.commit_index}): see the system's logs, and check the applied index in its status"
        )


def _has_unapplied_entries(sample: StatusSample) -> bool:
    return (sample.commit_index or 0) > (sample.last_applied or 0)


def checkers_could_fail(claims: Claims, evidence: Evidence) -> Iterator[str]:
    """At least one read returned a written value, and the acknowledgements came from the nodes."""
    if claims.unserved:
        yield (
            f"writes of {claims.unserved} were acknowledged while every node was paused: make the client "
            "wait for the response of a process that the driver starts"
        )
    for workload, prefix in claims.stores.items():
        if not _shows_a_write(op for op in evidence.history if (op.key or "").startswith(prefix)):
            yield f"no read of {workload} returned a written value: check that the client reads and writes real data"


def changes_were_accepted(claims: Claims, evidence: Evidence) -> Iterator[str]:
    """If declared or recorded changes were sent, one was accepted. Only the log has those that precede the load."""
    if claims.operations is None:
        return
    changes = {one.name for one in claims.operations.declared if one.f.startswith(DECLARED_CHANGE)}
    logged = (entry for entry in claims.operations.log if isinstance(entry, Change) and entry.is_acknowledged)
    if any(entry.operation in changes for entry in logged):
        return
    ended = [op for op in evidence.history if op.type is not OpType.INVOKE and op.f.startswith(DECLARED_CHANGE)]
    if ended and not any(op.type is OpType.OK for op in ended):
        # A later change of an object may fail only because the first has, so that it lacks an id.
        first_errors = {op.key: str(op.error) for op in reversed(ended)}
        error = commonest_error(Counter(first_errors.values()))
        yield f"no change was accepted (commonest error: {error:.200}): correct the requests or their credentials"


def responses_were_understood(claims: Claims, evidence: Evidence) -> Iterator[str]:
    """The user's client parsed every response to a read. One that it did not may have held a wrong value."""
    if reads := unparsable_reads(evidence.history):
        yield (
            f"the client could not parse the response to {plural(len(reads), 'read')} ({reads[0].place}: "
            f"{reads[0].error!s:.200}): if the system may respond so, make the client raise Failed"
        )


def harness_kept_up(claims: Claims, evidence: Evidence) -> Iterator[str]:
    """The harness was running for at least half of the time, and no method of the user's blocked it for long."""
    standstills = evidence.standstills
    if not standstills:
        return
    last_op_ns = evidence.history[-1].time_ns if len(evidence.history) else 0
    whole_ns = max(evidence.duration_ns, standstills[-1].end_ns, last_op_ns)
    longest_call_ns = max((still.end_ns - still.time_ns for still in standstills if still.place), default=0)
    for end_ns in (whole_ns, evidence.duration_ns):
        stalled_ns = _stalled_by_place(standstills, end_ns)
        allowed_ns = max(STALLED_SHARE_MAX * end_ns, STALLED_NS_MIN)
        if longest_call_ns > BLOCKED_NS_MAX or stalled_ns.total() > allowed_ns:
            yield _describe_stalls(stalled_ns, end_ns)
            return


def _stalled_by_place(standstills: Sequence[Standstill], end_ns: int) -> Counter[str | None]:
    """Return the time before `end_ns` that the harness lost in each method of the user's, and elsewhere (None)."""
    stalled_ns: Counter[str | None] = Counter()
    for still in standstills:
        if still.place or still.end_ns - still.time_ns > BUSY_NS_MAX:
            stalled_ns[still.place] += max(0, min(still.end_ns, end_ns) - still.time_ns)
    return stalled_ns


def _describe_stalls(stalled_ns: Counter[str | None], end_ns: int) -> str:
    time = f"for {stalled_ns.total() / 1e9:.0f} of {end_ns / 1e9:.0f} s"
    methods = [place for place, _ in stalled_ns.most_common() if place]
    if methods:
        return f"{methods[0]} blocked the harness {time}: use asyncio.to_thread, or write the method as a plain `def`"
    return f"the harness was suspended or starved of CPU {time}: use a lower --rate or a less busy host"


Rule = Callable[[Claims, Evidence], Iterator[str]]
RULES: Final[Mapping[Rule, DoubtKind]] = {
    faults_took_effect: DoubtKind.FAULT_WITHOUT_EFFECT,
    plan_was_followed: DoubtKind.FAULT_WITHOUT_EFFECT,
    network_was_covered: DoubtKind.CONDITION,
    data_was_covered: DoubtKind.CONDITION,
    nodes_took_part: DoubtKind.CONDITION,
    system_recovered: DoubtKind.CONDITION,
    writes_were_applied: DoubtKind.CONDITION,
    checkers_could_fail: DoubtKind.CONDITION,
    changes_were_accepted: DoubtKind.CONDITION,
    responses_were_understood: DoubtKind.CONDITION,
    harness_kept_up: DoubtKind.HOST,
}


@dataclass(frozen=True, slots=True)
class Assessment:
    """Whether a run tested enough to be VALID, and what it omitted."""

    doubts: Sequence[Doubt]
    not_tested: Sequence[Omission]
    stats: Mapping[str, int]

    @property
    def verdict(self) -> Verdict:
        if self.doubts:
            validity, reasons = Validity.UNKNOWN, [doubt.text for doubt in self.doubts]
        else:
            validity, reasons = Validity.VALID, [omission.text for omission in self.not_tested]
        return Verdict(checker=ASSUMPTIONS, validity=validity, reason="; ".join(reasons), stats=self.stats)


def assess(claims: Claims, evidence: Evidence, stops: Sequence[Stop] = ()) -> Assessment:
    """Apply the `RULES` to a run. `stops` holds the reasons why it is incomplete, if it is."""
    acknowledged = [op.type for op in evidence.history].count(OpType.OK)
    broken = {rule: _doubts_of(rule, claims, evidence) for rule in RULES}
    doubts = [doubt_of_stop(stop) for stop in stops]
    refusal = _lack_of_writes(evidence)
    if broken[harness_kept_up]:  # Timeouts and missing responses then say nothing about the system.
        doubts = broken[harness_kept_up]
    elif not acknowledged:
        text = f"{refusal}, and no operation was acknowledged" if refusal else "no operation was acknowledged"
        doubts = [*broken[changes_were_accepted], Doubt(DoubtKind.CONDITION, text, NOTHING_ACKNOWLEDGED), *doubts]
    else:
        # An incomplete run lacks final reads and recovery, and the reason for that is already given.
        consequences = (system_recovered, checkers_could_fail) if stops else ()
        for rule in RULES:
            if rule not in consequences:
                doubts += broken[rule]
        if doubts and refusal:  # It explains the other doubts, so it comes first.
            doubts.insert(0, Doubt(DoubtKind.CONDITION, refusal, NOTHING_ACKNOWLEDGED))
    stats = {"acknowledged": acknowledged, "unfinished": len(stops)}
    return Assessment(doubts, list(_omissions(claims, evidence)), stats)


def _lack_of_writes(evidence: Evidence) -> str:
    """Return a sentence if writes were sent and none of them succeeded, or else ""."""
    last = None
    for op in evidence.history:
        if op.type is not OpType.INVOKE and access_of(op) == "write":
            if op.type is OpType.OK:
                return ""
            last = op
    return "" if last is None else f"the cluster never accepted a write (last error: {last.error!s:.120})"


def doubt_of_stop(stop: Stop) -> Doubt:
    return Doubt(DoubtKind.INCOMPLETE, stop.text, stop.kind.value)


def name_of(rule: Rule) -> str:
    """Return the subject of a rule's doubts."""
    return rule.__name__.replace("_", "-")


def _doubts_of(rule: Rule, claims: Claims, evidence: Evidence) -> list[Doubt]:
    return [Doubt(RULES[rule], text, name_of(rule)) for text in rule(claims, evidence)]


def _omissions(claims: Claims, evidence: Evidence) -> Iterator[Omission]:
    """Yield each thing that the run did not test, although it may be VALID."""
    for kind, why in excused_kinds(claims, evidence.faults).items():
        yield Omission(f"{kind} does not apply: {why}", OmissionKind.FAULT, kind)
    yield from omissions_of_plan(claims.plan, evidence)
    yield from omissions_of_rounds(evidence.faults)
    for objection in filter(None, dict.fromkeys(map(objection_to, evidence.faults))):
        yield Omission(f"not tested: {objection}", OmissionKind.ASSUMPTION)
    audit = claims.audit_verdict
    if audit and (read_only := audit.stats.get(READ_ONLY_NODES)):
        text = f"not tested: writes through {node_names(read_only)}, which accepted none before the faults"
        yield Omission(text, OmissionKind.CHECK, "read-only-nodes")
    if audit and (count := audit.stats.get(UNCHECKED_WRITES)):
        text = f"not tested: whether {plural(count, 'failed write')} left a key locked (too many, or the store is full)"
        yield Omission(text, OmissionKind.CHECK, "locked-keys")
    if claims.unchecked_files:
        yield Omission(claims.unchecked_files, OmissionKind.CHECK, "data-in-reach")
    if claims.omitted:
        text = f"not tested: {', '.join(claims.omitted)} (omit --duration, or use a longer one)"
        yield Omission(text, OmissionKind.FAULT, "obligations")
    if failover := untested_failover(evidence):
        yield Omission(failover, OmissionKind.CHECK, "failover")
    if assisted := assisted_recovery(evidence):
        yield Omission(assisted, OmissionKind.CHECK, "unassisted-recovery")


def excused_kinds(claims: Claims, faults: Sequence[FaultEvent]) -> dict[str, str]:
    """Return the kinds of fault that need not take effect, each with the observation that excuses it.

    A kind is excused only among many, and only if every injection saw that its targets did not use the resource. A
    network fault is also excused if the nodes never sent each other a message. A power failure that saw no write of a
    system that stores data is not, because it has missed that data.
    """
    excused = {}
    for kind in claims.kinds:
        heals = [event for event in faults if event.fault == kind and event.type == "heal"]
        if not heals:
            continue
        evidences = [heal.evidence or {} for heal in heals]
        has_taken_effect = any(heal.bit for heal in heals)
        was_always_unused = not has_taken_effect and all(evidence.get("unused") for evidence in evidences)
        must_see_writes = claims.stores_data and heals[0].has(Trait.LOSES_UNSYNCED_DATA)
        if all(NO_TRAFFIC in evidence for evidence in evidences):
            excused[kind] = "the nodes sent each other no messages"
        elif was_always_unused and len(claims.kinds) >= MANY_KINDS and not must_see_writes:
            excused[kind] = str(evidences[-1]["unused"])
    return excused


def _shows_a_write(ops: Iterator[Op]) -> bool:
    """Return whether a response has content that only a write can have put there."""
    first: dict[str | None, Json] = {}
    for op in ops:
        if op.type is not OpType.OK:
            continue
        if op.f == "txn" and isinstance(op.value, list):
            shown = any(is_read_step(step) and step[2] not in (None, []) for step in op.value)
        elif op.f in LOCK_OPERATIONS:
            shown = op.value is not False
        elif op.f == "cas":
            shown = isinstance(op.value, list) and op.value[:1] != [None]
        elif op.f not in ("read", "get", "final-read"):
            continue
        elif isinstance(op.value, Mapping):  # Accounts have balances from the start, so these must change.
            shown = first.setdefault(op.key, op.value) != op.value
        else:
            shown = op.value not in (None, "", [])
        if shown:
            return True
    return False
