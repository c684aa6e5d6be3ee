"""Decides from the records of a run whether it has shown what an item of the checklist says.

The checkers find what is wrong. This module asks whether a run without a problem got as far as the item's title.
"""

from __future__ import annotations

import math
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from typing import Final, NamedTuple

from msgspec import structs

from seatrial.checkers.access import DECLARED_CHANGE, access_of, is_read_name
from seatrial.checkers.base import Evidence
from seatrial.checkers.problems import DoubtKind, OmissionKind
from seatrial.checkers.txn.ops import Identity, identity
from seatrial.checkers.weak_registers import LINEARIZABLE, REGISTER_LEVELS
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.snapshots import quoted, reports_receiving
from seatrial.harness.cluster.survival import NOT_TESTED
from seatrial.harness.faults.base import node_names
from seatrial.harness.faults.catalogue import ItemName
from seatrial.harness.faults.generators.plain import PROMOTION, WITNESS, has_many_writes
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.triggers import SNAPSHOT_SEEN
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.checklist import Lack, Outcome, State
from seatrial.harness.search.findings import Examination, doubts_of, examine
from seatrial.harness.search.log_lines import LogLine, read_logs
from seatrial.harness.search.workloads import REGISTER_WORKLOADS
from seatrial.harness.trial.judge.established import accesses_of
from seatrial.harness.trial.judge.participation import describe_outsiders, outsiders_in, witnesses_in
from seatrial.harness.trial.judge.stored_writes import holds_all
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import FaultEvent, Op, OpType, StatusSample
from seatrial.text.wording import plural

ADD_POSITION: Final = "add last_applied or digest to the status"
REASON_CHARACTERS: Final = 300


class NotShown(Exception):
    """The run lacks some evidence. The message says which, and names the setting that would give it."""

    def __init__(self, reason: str, lack: Lack | None = None) -> None:
        super().__init__(reason)
        self.lack = lack


class Exchange(NamedTuple):
    request: Op
    response: Op


class Span(NamedTuple):
    """A planned fault that took effect."""

    planned: PlannedFault
    injection: FaultEvent
    heal: FaultEvent

    @property
    def nodes(self) -> tuple[int, ...]:
        return tuple(self.injection.targets)

    @property
    def begin_ns(self) -> int:
        return self.injection.time_ns

    @property
    def end_ns(self) -> int:
        """The heal of a crash is recorded only once its nodes are ready again."""
        return int((self.heal.evidence or {}).get("halted_until_ns", self.heal.time_ns))

    def encloses(self, exchange: Exchange) -> bool:
        return self.begin_ns <= exchange.request.time_ns and exchange.response.time_ns < self.end_ns


@dataclass(frozen=True)
class Records:
    """The records of an item's run.

    Attributes:
        receipt_at: Returns the line in which the target of an outage then logged that it received a snapshot, or "".
        is_weak: Whether a node serves by itself, because reads may be stale or the nodes exchanged no traffic.
        has_registers: False if only the workload's own checker knows what its reads must return.
        has_stored: Returns whether a node's files hold all of these writes.
        witnesses: The nodes that are not meant to get the writes.
    """

    plan: FaultPlan
    evidence: Evidence
    receipt_at: Callable[[Span], str]
    is_weak: bool = False
    has_registers: bool = True
    has_stored: Callable[[int, Sequence[Op]], bool] = lambda node, writes: False
    witnesses: Collection[int] = ()

    @cached_property
    def exchanges(self) -> list[Exchange]:
        return [Exchange(request, response) for response, request in self.evidence.history.answered() if request]

    @cached_property
    def writes(self) -> list[Exchange]:
        """The acknowledged writes."""
        return [one for one in self.exchanges if one.response.type is OpType.OK and _is_write(one.request)]

    @cached_property
    def reads(self) -> list[Exchange]:
        return [one for one in self.exchanges if one.response.type is OpType.OK and _is_read(one.request)]

    def spans(self, is_wanted: Callable[[PlannedFault], bool]) -> Iterator[Span]:
        """Yield the wanted faults of the plan. Raises NotShown at one that has not taken effect."""
        for number, planned in enumerate(self.plan.faults):
            if not is_wanted(planned):
                continue
            events = {event.type: event for event in self.evidence.faults if event.id == number}
            if "heal" not in events:
                reason = events["skip"].reason if "skip" in events else "the trial ended first"
                is_power_failure = "skip" in events and planned.has(Trait.LOSES_UNSYNCED_DATA)
                raise NotShown(f"{planned.kind} was not injected: {reason}", Lack.POWER if is_power_failure else None)
            facts = events["heal"].evidence or {}
            # A follower that refuses clients does not count as hit, but these episodes only need it to be down.
            is_kept_away = planned.episode_name in (WITNESS, PROMOTION) and "halted_until_ns" in facts
            if not (events["heal"].bit or is_kept_away):
                note = facts.get("note", "`seatrial doctor` shows what faults cannot reach")
                raise NotShown(f"{planned.kind} had no effect: {note}")
            yield Span(planned, events["inject"], events["heal"])

    def outages(self) -> list[Span]:
        return [*self.spans(lambda fault: fault.until is not None and fault.episode_name not in (WITNESS, PROMOTION))]

    def served_during(self, outage: Span) -> list[Exchange]:
        return [write for write in self.writes if outage.encloses(write) and write.response.node not in outage.nodes]

    def failover_s(self) -> float:
        """Return the longest time from an outage to the first write that the other nodes acknowledged.

        It is 0 unless they served during every outage, because the one that stopped them was that of their leader.
        """
        try:
            outages = self.outages()
        except NotShown:
            return 0
        if not all(map(self.served_during, outages)):
            return 0
        times_ns = [self.served_during(outage)[0].response.time_ns - outage.begin_ns for outage in outages]
        return round(max(times_ns, default=0) / 1e9, 2)

    def election_s(self) -> float:
        """Return the time from the first fault until another node led, or infinity if no status shows that."""
        for fault in self.evidence.faults[:1]:
            leaders = (one for one in self.evidence.statuses if one.role == "leader" and one.node not in fault.targets)
            if successor := next((one for one in leaders if one.time_ns > fault.time_ns), None):
                return round((successor.time_ns - fault.time_ns) / 1e9, 2)
        return math.inf

    def last_statuses(self, until_ns: float = math.inf) -> list[StatusSample]:
        answers = [sample for sample in self.evidence.statuses if sample.error is None and sample.time_ns <= until_ns]
        return [*{(sample.node, sample.group): sample for sample in answers}.values()]


def examine_item(name: ItemName, installed: str, run: RunDirectory, summary: RunSummary) -> Examination:
    """Examine the run of an item. `installed` is the system's pattern for the log event `snapshot-installed`, or ""."""
    examination = examine(run, summary)
    if not summary.was_checked:
        return examination
    evidence = Evidence(
        history=run.load_history(), faults=run.load_faults(), statuses=run.load_statuses(), nodes=summary.node_ids
    )
    trial = Trial.load(run.trial)
    is_silent = any(omission.kind is OmissionKind.TRAFFIC for omission in summary.not_tested)
    is_weak = is_silent or trial.consistency in set(REGISTER_LEVELS) - {LINEARIZABLE}
    has_registers = not REGISTER_WORKLOADS.keys().isdisjoint(trial.workloads)
    records = Records(
        FaultPlan.from_data(trial.plan),
        evidence,
        lambda away: receipt_in(read_logs(run), installed, away.nodes[0], away.begin_ns),
        is_weak,
        has_registers,
        lambda node, writes: holds_all(run.node(node) / "data", writes),
        witnesses_in(summary.not_tested),
    )
    return structs.replace(examination, item=shown_by(name, records))


def shown_by(name: ItemName, records: Records) -> Outcome:
    """Return the outcome of an item, provided that its run has neither a problem nor a doubt."""
    failover_s = records.failover_s() if name in (ItemName.LEADER_KILLED, ItemName.LEADER_PARTITIONED) else 0
    if name == ItemName.LEADER_PARTITIONED:  # The clients may have waited for the former leader until their timeout.
        failover_s = min(failover_s, records.election_s())
    try:
        if not records.writes:
            raise NotShown("no write was acknowledged; choose a --workload that writes")
        return Outcome(State.PASSED, _EVIDENCE[name](records), failover_s)
    except NotShown as missing:
        return Outcome(State.NOT_TESTED, str(missing), failover_s, missing.lack)


def outcome_of(summary: RunSummary, examination: Examination) -> Outcome:
    """Return the outcome of an item from its run's verdict, and from the evidence that the worker has found."""
    shown = examination.item or Outcome(State.NOT_TESTED, "its trial left no records")
    # Whatever has spoiled this trial would spoil a longer one too, but perhaps not a restart alone.
    lack = Lack.RESTART if shown.lack in (Lack.SNAPSHOT, Lack.TRANSFER) else shown.lack
    if examination.failures:
        failed = Outcome.of_problems([failure.problem for failure in examination.failures])
        is_loss = any(failure.problem.signature.anomaly == "lost-write" for failure in examination.failures)
        also = f" (the trial also showed: {shown.detail})" if shown.state is State.PASSED and not is_loss else ""
        return structs.replace(
            failed, detail=failed.detail + also, failover_s=shown.failover_s, lack=None if is_loss else lack
        )
    reasons = [f"the system documents its {one.signature.anomaly}: {one.documented}" for one in summary.problems]
    if outsiders := outsiders_in(summary.not_tested):
        reasons.append(describe_outsiders(outsiders))
    doubts = doubts_of(summary)
    if doubts and lack is Lack.WRITES:  # The cause of the doubt may also have stopped the writes.
        lack = Lack.RESTART
    if shown.state is State.PASSED:
        doubts += [doubt for doubt in summary.doubts if doubt.kind is DoubtKind.FAULT_WITHOUT_EFFECT]
    reasons += [f"its trial had no verdict: {doubt.text}" for doubt in doubts]
    reasons += [f"its trial had a warning: {one.message}" for one in summary.edition_warnings]
    return Outcome(State.NOT_TESTED, reasons[0][:REASON_CHARACTERS], shown.failover_s, lack) if reasons else shown


# -- the items


def _replication(records: Records) -> str:
    nodes = [node for node in records.evidence.nodes if node not in records.witnesses]
    if records.witnesses and len(nodes) < 2:
        raise NotShown("it requires two nodes that get the writes, but the others are witnesses or have idle shards")
    writes = plural(len(records.writes), "write")
    exempt = f" except {node_names(sorted(records.witnesses))}" if records.witnesses else ""
    states = [_state_reached(records, node, since_ns=0, until_ns=math.inf) for node in nodes]
    if all(states):
        return f"{writes}; every node{exempt} reached {states[0]}"
    unread = [node for node in nodes if not _has_returned_writes(node, records)]
    if _has_states(records):
        behind = [node for node, state in zip(nodes, states, strict=True) if not state]
        unseen = behind if len(nodes) > 1 else unread
    else:
        requests = [write.request for write in records.writes]
        unstored = [node for node in nodes if not records.has_stored(node, requests)]
        if not unstored:
            return f"{writes}; their keys and values are in the files of every node{exempt}"
        unseen = [node for node in unread if node in unstored]
    if unseen:
        raise NotShown(f"{writes} succeeded, but none was seen on {node_names(unseen)}; {ADD_POSITION}")
    return f"{writes}; each node{exempt} {'stored or returned' if unread else 'returned'} some of them"


def _outage_and_return(records: Records) -> str:
    served = _majority_served(records)
    of_replicas = [one for one in _last_of_each_node(records.outages()) if one.nodes[0] not in records.witnesses]
    returns = [_caught_up(records, outage, served) for outage in of_replicas or records.outages()]
    return f"{served}; {returns[-1]}"


def _leader_killed(records: Records) -> str:
    return f"{_majority_served(records)}; {_kept(records, records.outages()[-1])}"


def _minority(records: Records) -> str:
    sent: list[Exchange] = []
    acknowledged: list[Exchange] = []
    for cut in records.outages():
        received = [one for one in records.exchanges if one.response.node in cut.nodes and _is_write(one.request)]
        during = [write for write in received if cut.begin_ns <= write.request.time_ns < cut.end_ns]
        if not during and not _has_redirected(records, cut):
            raise NotShown(f"no write went to {node_names(cut.nodes)} while it was cut off; use --workload kv or set")
        sent += during
        acknowledged += [write for write in during if write.response.type is OpType.OK and cut.encloses(write)]
    who = _subject(records.outages())
    if not sent:
        return f"{who} was cut off, and redirected its writes to the others"
    if not acknowledged:
        return f"{who} was cut off, and acknowledged none of {plural(len(sent), 'write')}"
    healed_ns = records.outages()[-1].end_ns
    kept = _read_back(acknowledged, [read for read in records.reads if read.request.time_ns > healed_ns])
    facts = f"{who} was cut off, and acknowledged {plural(len(acknowledged), 'write')}"
    if kept < len(acknowledged) and not records.has_registers:
        raise NotShown(f"{facts}; the checkers found no loss, but this workload does not show that each one was kept")
    if kept < len(acknowledged):
        raise NotShown(f"{facts}, of which only {kept:,} were read later; use --workload set")
    return f"{facts}, all of which were read back later"


def _crash_of_all(records: Records) -> str:
    crash = next(records.spans(_is_crash_of_all), None)
    if crash is None:
        raise NotShown("the nodes were not restarted, because either --faults or survives_on_all_nodes lacks kill")
    return f"{_kept(records, crash)} after a {crash.injection.fault.replace('-', ' ')} of all nodes"


def _snapshot(records: Records) -> str:
    filling = next(records.spans(lambda fault: fault.snapshot_wait is not None))
    if _has_ended_before_restart(records):
        raise NotShown("its trial ended before the restart of all nodes", Lack.RESTART)
    is_absence = filling.planned.until is not None
    if is_absence:
        _require_replica(records, filling.nodes[0], Lack.RESTART)
    receipt = records.receipt_at(filling) if is_absence else ""
    writes = sum(write.response.time_ns < filling.end_ns for write in records.writes)
    sign = f"{node_names(filling.nodes)} logged {quoted(receipt)}" if receipt else _snapshot_taken(records)
    if is_absence and not records.served_during(filling):
        raise NotShown(_stall(filling), Lack.WRITES)
    for outage in islice(records.spans(lambda fault: _is_due_promotion(fault, has_snapshot=bool(sign))), 1):
        if not records.served_during(outage):
            raise NotShown(f"after the return of {node_names(filling.nodes)}, {_stall(outage)}", Lack.WRITES)
    if not sign:
        longer = "" if has_many_writes(records.plan) else "search with a --budget of 1m or more, or "
        raise NotShown(
            f"no log line or file showed a snapshot within {plural(writes, 'write')} and {filling.end_ns / 1e9:.0f} s; "
            f"{longer}declare a tunable or an operation that forces one, and snapshot-installed in log_events",
            Lack.SNAPSHOT,
        )
    seen = f"after {plural(writes, 'write')}, {sign}"
    if is_absence and not receipt:
        raise NotShown(
            f"{seen}, but {node_names(filling.nodes)} did not log that it received a snapshot; declare a tunable that "
            "shortens the log, or snapshot-installed in log_events",
            Lack.TRANSFER,
        )
    if not is_absence and len(records.evidence.nodes) >= 3:
        raise NotShown(f"{seen}, but no follower could be away; that requires kill in --faults, and majority_serves")
    try:
        restarted = _crash_of_all(records)
        return f"{seen}; {restarted}; {_contents(records, filling)}" if is_absence else f"{seen}; {restarted}"
    except NotShown as missing:
        raise NotShown(f"{seen}, but {missing}") from None


def _member_replaced(records: Records) -> str:
    (replacement,) = records.outages()
    replaced = f"{node_names(replacement.nodes)} was removed, emptied and added again"
    return f"{replaced}; {_caught_up(records, replacement, replaced)}"


_EVIDENCE: Final[Mapping[ItemName, Callable[[Records], str]]] = {
    ItemName.REPLICATION: _replication,
    ItemName.FOLLOWER_DOWN: _outage_and_return,
    ItemName.LEADER_KILLED: _leader_killed,
    ItemName.LEADER_PARTITIONED: _outage_and_return,
    ItemName.MINORITY: _minority,
    ItemName.RESTART: _crash_of_all,
    ItemName.POWER_FAILURE: _crash_of_all,
    ItemName.SNAPSHOT: _snapshot,
    ItemName.MEMBER_REPLACED: _member_replaced,
}


# -- their parts


def _majority_served(records: Records) -> str:
    """Describe the writes that the other nodes acknowledged, which must have gone on until each outage ended."""
    outages = records.outages()
    for outage in outages:
        if not _has_kept_serving(records, outage):
            raise NotShown(_stall(outage), Lack.WRITES)
    writes = plural(sum(len(records.served_during(outage)) for outage in outages), "write")
    return (
        f"{writes} without {_subject(outages)}, the first within {math.ceil(10 * records.failover_s()) / 10 or 0.1} s"
    )


def _has_kept_serving(records: Records, outage: Span) -> bool:
    """Writes may succeed only until the other nodes notice the outage, so those do not count."""
    noticed_ns = outage.begin_ns + 1000 * (outage.planned.until.after_us if outage.planned.until else 0)
    return any(write.response.time_ns >= noticed_ns for write in records.served_during(outage))


def _stall(outage: Span) -> str:
    return (
        f"writes stalled for the {(outage.end_ns - outage.begin_ns) / 1e9:.0f} s without {node_names(outage.nodes)}; "
        "set majority_serves = true if that is a bug, or false if it is intended; for a slow election, raise "
        "failover_time"
    )


def _subject(outages: Sequence[Span]) -> str:
    return node_names(outages[0].nodes) if len(_last_of_each_node(outages)) == 1 else "each node in turn"


def _last_of_each_node(outages: Sequence[Span]) -> list[Span]:
    return [*{outage.nodes: outage for outage in outages}.values()]


def _require_replica(records: Records, absent: int, lack: Lack | None = None) -> None:
    if absent in records.witnesses:
        raise NotShown(f"node {absent} was away, but it gets no writes, so it had nothing to catch up on", lack)


def _caught_up(records: Records, outage: Span, so_far: str) -> str:
    """Describe how a node was seen to catch up. Linearizable reads do not show that, because it may forward them."""
    node = outage.nodes[0]
    _require_replica(records, node)
    if state := _state_reached(records, node, since_ns=outage.begin_ns, until_ns=outage.end_ns):
        return f"node {node} then reached {state}"
    if records.is_weak:
        if missed := _read_back(records.served_during(outage), _answered_by(node, records)):
            return f"node {node} then returned {plural(missed, 'write')} that it had missed"
    elif len(records.evidence.nodes) == 3 and not _has_states(records):
        for other in records.spans(lambda fault: fault.until is not None and fault.at_us > outage.planned.at_us):
            if node not in other.nodes and _has_kept_serving(records, other):
                return f"node {node} then completed the majority without {node_names(other.nodes)}"
    raise NotShown(f"{so_far}, but nothing showed that node {node} caught up; {ADD_POSITION}")


def _contents(records: Records, absence: Span) -> str:
    """Describe how a node was seen to hold the writes that it had missed. Its position does not show that."""
    node = absence.nodes[0]
    if _has_same_digest(records, node):
        return "the digests agree"
    rivals = [*records.spans(lambda fault: fault.episode_name == PROMOTION and fault.when is not None)]
    has_led = bool(rivals) and _has_kept_serving(records, rivals[-1])
    if has_led and not records.has_registers:
        return f"node {node} then served as the only current replica"
    if has_led or records.is_weak:
        since_ns = rivals[-1].begin_ns if has_led else absence.end_ns
        reads = [read for read in records.reads if read.request.time_ns > since_ns]
        own = [read for read in reads if read.response.node in (node, None)]
        if count := _read_back(records.served_during(absence), own):
            return f"node {node} returned {plural(count, 'write')} that it had missed"
    raise NotShown(f"the contents of node {node} were not seen; add a digest to the status")


def _has_states(records: Records) -> bool:
    return any(sample.last_applied is not None or sample.digest for sample in records.evidence.statuses)


def _state_reached(records: Records, node: int, *, since_ns: int, until_ns: float) -> str:
    """Describe the node's last state if it has changed since one time, and includes what any node had at another."""
    reached = _indexes(records.last_statuses(), node)
    earliest = _indexes(reversed(records.evidence.statuses), node)
    before = _indexes(records.last_statuses(since_ns), node) or earliest
    due = [sample for sample in records.last_statuses(until_ns) if sample.node != node and sample.group in reached]
    is_behind = any(reached[sample.group] < (sample.last_applied or 0) for sample in due)
    has_advanced = bool(reached) and reached != before
    if has_advanced and not is_behind:
        return f"index {max(reached.values()):,}"
    return "the same digest" if _has_same_digest(records, node) else ""


def _indexes(samples: Iterable[StatusSample], node: int) -> dict[str, int]:
    """Return a node's applied index in each group, from the last of the samples that has one."""
    return {one.group: one.last_applied for one in samples if one.node == node and one.last_applied is not None}


def _has_same_digest(records: Records, node: int) -> bool:
    """Only some statuses have a digest, so each replica's last one is compared."""
    groups: defaultdict[str, dict[int, str]] = defaultdict(dict)
    for sample in records.evidence.statuses:
        if sample.digest:
            groups[sample.group][sample.node] = sample.digest
    shared = [digests for digests in groups.values() if node in digests and len(digests) > 1]
    return bool(shared) and all(len(set(digests.values())) == 1 for digests in shared)


def _kept(records: Records, fault: Span) -> str:
    """Describe the reads after a fault that have shown the writes before it."""
    writes = [write for write in records.writes if write.response.time_ns <= fault.begin_ns]
    reads = [read for read in records.reads if read.request.time_ns > fault.begin_ns]
    if count := _read_back(writes, reads):
        return f"{plural(count, 'earlier write')} read back"
    later = [one for one in (*reads, *records.writes) if one.request.time_ns > fault.begin_ns]
    if writes and later and not records.has_registers:  # A user's read that has an argument looks like a write.
        return f"{plural(len(later), 'response')} checked against {plural(len(writes), 'earlier write')}"
    raise NotShown(f"no write from before the {fault.injection.fault} was read after it; use --workload set")


def _is_due_promotion(fault: PlannedFault, *, has_snapshot: bool) -> bool:
    return fault.episode_name == PROMOTION and (has_snapshot or not fault.requires_snapshot)


def _is_crash_of_all(fault: PlannedFault) -> bool:
    return fault.over_budget and fault.target is Target.ALL


def _has_ended_before_restart(records: Records) -> bool:
    """A restart that was skipped because the system may not survive it has been reached."""
    restarts = {number for number, fault in enumerate(records.plan.faults) if _is_crash_of_all(fault)}
    for event in records.evidence.faults:
        was_spared = NOT_TESTED in (event.evidence or {})
        if event.type == "inject" or was_spared:
            restarts.discard(event.id)
    return bool(restarts)


def _snapshot_taken(records: Records) -> str:
    for event in records.evidence.faults:
        if sign := (event.evidence or {}).get(SNAPSHOT_SEEN):
            return str(sign)
    return ""


def receipt_in(logs: Sequence[LogLine], installed: str, node: int, since_ns: int) -> str:
    """Return a node's first line since a time that reports a received snapshot, or "".

    Without the pattern `installed`, a kind of line that it had logged before, such as a list of routes, does not count.
    """
    is_receipt = re.compile(installed).search if installed else reports_receiving
    lines = [line for line in logs if line.node == str(node) and is_receipt(line.text)]
    routine = set() if installed else {line.template for line in lines if line.time_ns <= since_ns}
    return next((line.text for line in lines if line.time_ns > since_ns and line.template not in routine), "")


def _has_redirected(records: Records, cut: Span) -> bool:
    return any(
        _is_write(one.request) for one in records.exchanges if one.request.node in cut.nodes and cut.encloses(one)
    )


def _answered_by(node: int, records: Records) -> list[Exchange]:
    return [read for read in records.reads if read.response.node == node]


def _has_returned_writes(node: int, records: Records) -> bool:
    reads = [read for read in records.reads if read.request.time_ns > records.writes[0].response.time_ns]
    if len(records.evidence.nodes) > 1:
        reads = [read for read in reads if read.response.node == node]
    return bool(_read_back(records.writes, reads) if records.has_registers else reads)


def _read_back(writes: Sequence[Exchange], reads: Sequence[Exchange]) -> int:
    """Count the writes that have a value which one of the reads has returned."""
    returned: set[tuple[Identity, Identity]] = set()
    for read in reads:
        for _, key, value in accesses_of(*read):
            returned.update((identity(key), identity(one)) for one in (value if isinstance(value, list) else [value]))
    return sum(not returned.isdisjoint(_values_of(write)) for write in writes)


def _values_of(write: Exchange) -> list[tuple[Identity, Identity]]:
    return [(identity(key), identity(value)) for is_read, key, value in accesses_of(*write) if not is_read]


def _is_write(request: Op) -> bool:
    return access_of(request) == "write" or request.f.startswith(DECLARED_CHANGE)


def _is_read(request: Op) -> bool:
    return access_of(request) == "read" or is_read_name(request.f)
