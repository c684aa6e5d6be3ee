"""Decides from the records of a run whether it has shown what an item of the checklist says.

The checkers find what is wrong. This module asks whether a run without a problem got as far as the item's title.

An item's evidence is a row of `_EVIDENCE`. Each part of a row describes what the run has shown, or raises `NotShown`.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from textwrap import shorten
from typing import Final

from msgspec import structs

from seatrial.checkers.base import Evidence
from seatrial.checkers.counts import CountKind, total
from seatrial.checkers.problems import UNDECLARED_HABIT, DoubtKind, OmissionKind
from seatrial.checkers.weak_registers import LINEARIZABLE, REGISTER_LEVELS
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.snapshots import quoted
from seatrial.harness.cluster.survival import NOT_TESTED
from seatrial.harness.faults.base import node_names
from seatrial.harness.faults.catalogue import ItemName
from seatrial.harness.faults.generators.plain import PROMOTION, WITNESS, has_many_writes
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.triggers import SNAPSHOT_SEEN
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.checklist.item_records import (
    Exchange,
    NotShown,
    Records,
    Span,
    has_same_digest,
    has_states,
    is_write,
    read_back,
    receipt_in,
    state_reached,
)
from seatrial.harness.search.draw.workloads import REGISTER_WORKLOADS
from seatrial.harness.search.findings.examination import Examination, doubts_of, examine
from seatrial.harness.search.findings.item_outcome import ItemOutcome, ItemState, Lack
from seatrial.harness.search.findings.log_lines import read_logs
from seatrial.harness.trial.judge.participation import describe_outsiders, outsiders_in, witnesses_in
from seatrial.harness.trial.judge.stored_writes import holds_all
from seatrial.harness.trial.live.large_value import has_large_value
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import OpType
from seatrial.text.wording import plural

ADD_POSITION: Final = "add last_applied or digest to the status"
REASON_CHARACTERS: Final = 300
ERROR_CHARACTERS: Final = 100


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
        summary.established,
    )
    return structs.replace(examination, item=_of_other_fault(records, examination) or shown_by(name, records))


def _of_other_fault(records: Records, examination: Examination) -> ItemOutcome | None:
    """Return an outcome if no problem was seen before a further node was stopped, and that node may have led."""
    for event in records.evidence.faults:
        planned = records.plan.faults[event.id] if event.id < len(records.plan.faults) else None
        if event.type == "inject" and planned and planned.episode_name == WITNESS and isinstance(planned.target, tuple):
            seen_ns = [failure.problem.seen_ns or math.inf for failure in examination.failures]
            if seen_ns and min(seen_ns) > event.time_ns:
                reason = (
                    f"its trial found a problem, but only after a {event.fault} of {node_names(event.targets)}, "
                    f"which may have been the leader; {ADD_POSITION}"
                )
                return ItemOutcome(ItemState.NOT_TESTED, reason, lack=Lack.OWN_FAULT)
    return None


def shown_by(name: ItemName, records: Records) -> ItemOutcome:
    """Return the outcome of an item, provided that its run has neither a problem nor a doubt."""
    failover_s = records.failover_s() if name in (ItemName.LEADER_KILLED, ItemName.LEADER_PARTITIONED) else 0
    if name == ItemName.LEADER_PARTITIONED:  # The clients may have waited for the former leader until their timeout.
        failover_s = min(failover_s, records.election_s())
    shown: list[str] = []
    try:
        if not records.writes:
            raise NotShown("no write was acknowledged; choose a --workload that writes")
        for part in _EVIDENCE[name]:
            shown.append(part(records))
    except NotShown as missing:
        reason = f"{'; '.join(shown)}, but {missing}" if shown else str(missing)
        return ItemOutcome(ItemState.NOT_TESTED, reason, failover_s, missing.lack)
    return ItemOutcome(ItemState.PASSED, "; ".join(shown), failover_s)


def outcome_of(summary: RunSummary, examination: Examination) -> ItemOutcome:
    """Return the outcome of an item from its run's verdict, and from the evidence that the worker has found."""
    shown = examination.item or ItemOutcome(ItemState.NOT_TESTED, "its trial left no records")
    # Whatever has spoiled this trial would spoil a longer one too, but perhaps not a restart alone.
    lack = Lack.RESTART if shown.lack in (Lack.SNAPSHOT, Lack.TRANSFER) else shown.lack
    if shown.lack is Lack.OWN_FAULT:
        return shown
    if examination.failures:
        failed = ItemOutcome.of_problems([failure.problem for failure in examination.failures])
        is_loss = any(failure.problem.signature.anomaly == "lost-write" for failure in examination.failures)
        also = f" (the trial also showed: {shown.detail})" if shown.state is ItemState.PASSED and not is_loss else ""
        return structs.replace(
            failed, detail=failed.detail + also, failover_s=shown.failover_s, lack=None if is_loss else lack
        )
    reasons = [f"the system documents its {one.signature.anomaly}: {one.documented}" for one in summary.problems]
    if outsiders := outsiders_in(summary.not_tested):
        reasons.append(describe_outsiders(outsiders))
    doubts = doubts_of(summary)
    if doubts and lack is Lack.WRITES:  # The cause of the doubt may also have stopped the writes.
        lack = Lack.RESTART
    if shown.state is ItemState.PASSED:
        doubts += [doubt for doubt in summary.doubts if doubt.kind is DoubtKind.FAULT_WITHOUT_EFFECT]
    reasons += [f"its trial had no verdict: {doubt.text}" for doubt in doubts]
    warnings = [one for one in summary.edition_warnings if one.signature.anomaly != UNDECLARED_HABIT]
    reasons += [f"its trial had a warning: {one.message}" for one in warnings]
    return (
        ItemOutcome(ItemState.NOT_TESTED, reasons[0][:REASON_CHARACTERS], shown.failover_s, lack) if reasons else shown
    )


# -- the parts of the evidence


def _replication(records: Records) -> str:
    nodes = [node for node in records.evidence.nodes if node not in records.witnesses]
    if records.witnesses and len(nodes) < 2:
        raise NotShown("it requires two nodes that get the writes, but the others are witnesses or have idle shards")
    writes = plural(len(records.writes), "write")
    exempt = f" except {node_names(sorted(records.witnesses))}" if records.witnesses else ""
    states = [state_reached(records, node, since_ns=0, until_ns=math.inf) for node in nodes]
    if all(states):
        return f"{writes}; every node{exempt} reached {states[0]}"
    unread = [node for node in nodes if not _has_returned_writes(node, records)]
    if has_states(records):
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


def _returned(records: Records) -> str:
    of_replicas = [one for one in _last_of_each_node(records.outages()) if one.nodes[0] not in records.witnesses]
    returns = [_caught_up(records, outage) for outage in of_replicas or records.outages()]
    return returns[-1]


def _faults(records: Records) -> str:
    """Describe the faults, each of which must have taken effect."""
    nodes: defaultdict[str, list[str]] = defaultdict(list)
    for span in records.spans(lambda fault: not _is_crash_of_all(fault) or fault.until is not None):
        nodes[span.injection.fault].append(node_names(span.nodes))
    return "; ".join(f"{kind} of {', then '.join(hit)}" for kind, hit in nodes.items())


def _resumed(records: Records) -> str:
    healed_ns = max(span.end_ns for span in records.spans(lambda fault: True))
    if not (count := sum(write.request.time_ns > healed_ns for write in records.writes)):
        raise NotShown("no write was acknowledged afterwards", Lack.WRITES)
    return f"{plural(count, 'write')} afterwards"


def _kept(records: Records, kind: CountKind = CountKind.READ_AFTER_CRASH) -> str:
    """Describe the writes from before a crash that later reads have returned."""
    if count := total(records.counts, kind):
        return f"{plural(count, 'earlier write')} read back"
    crashes = records.spans(lambda fault: fault.has(Trait.STOPS_PROCESS))
    crash_ns = max((crash.begin_ns for crash in crashes), default=math.inf)
    earlier = sum(write.response.time_ns <= crash_ns for write in records.writes)
    later = sum(one.request.time_ns > crash_ns for one in (*records.reads, *records.writes))
    if earlier and later and not records.has_registers:  # A user's read that has an argument looks like a write.
        return f"{plural(later, 'response')} checked against {plural(earlier, 'earlier write')}"
    raise NotShown("no write from before the crash was read after it; use --workload set")


def _served_by_the_rest(records: Records) -> str:
    """Describe the writes without the nodes that were down, if those were a minority. Otherwise writes must resume."""
    return _majority_served(records) if records.outages() else _resumed(records)


def _in_doubt(records: Records) -> str:
    """Describe the fate of the writes that a node got while it was cut off, and that got no response."""
    cuts = [*records.spans(lambda fault: fault.flood > 0)]
    unanswered = [one for one in records.exchanges if one.response.type is OpType.INFO and is_write(one.request)]
    sent = [
        one
        for one in unanswered
        if any(one.request.node in cut.nodes and cut.begin_ns <= one.request.time_ns < cut.end_ns for cut in cuts)
    ]
    last_read_ns = {read.request.key: read.request.time_ns for read in records.reads}
    read = [write for write in sent if last_read_ns.get(write.request.key, 0) > write.response.time_ns]
    if not read:
        raise NotShown("no write was left without a response, and read later; use --workload kv, and omit --clients")
    applied = read_back([write._replace(response=write.request) for write in read], records.reads)
    return f"{plural(len(read), 'write')} without a response, of which {applied:,} took effect"


def _sent_meanwhile(records: Records) -> str:
    """Describe the writes that were sent to a node while a fault of that node was active."""
    writes = [one.request for one in records.exchanges if is_write(one.request)]
    count = 0
    for span in records.spans(lambda fault: True):
        during = [one for one in writes if span.begin_ns <= one.time_ns < span.end_ns]
        count += sum(one.node in span.nodes for one in during)
    if not count:
        raise NotShown("no write was addressed to such a node; use --workload kv, with a client that can choose nodes")
    return f"{plural(count, 'write')} sent to such a node"


def _large_value(records: Records) -> str:
    large = [one for one in records.exchanges if has_large_value(one.request)]
    if not large:
        raise NotShown("the value was not sent, because that requires --consistency linearizable")
    writes = [one.response for one in large if is_write(one.request)]
    reads = [one.response for one in large if not is_write(one.request)]
    if damaged := next((read for read in reads if isinstance(read.value, str)), None):  # See `measured`.
        raise NotShown(f"the value came back damaged, as {damaged.value}")
    if whole := {read.node for read in reads if read.type is OpType.OK and read.value is not None}:
        return f"the value was then read back whole, from {plural(len(whole), 'node')}"
    is_absent = any(read.type is OpType.OK for read in reads)
    if writes and is_absent and all(write.type is not OpType.OK for write in writes):
        return f"no node accepted the value ({shorten(writes[-1].error or '', ERROR_CHARACTERS)})"
    error = next((read.error for read in reversed(reads) if read.error), "no read returned it")
    raise NotShown(f"the value was not read back: {shorten(error, ERROR_CHARACTERS)}")


def _minority(records: Records) -> str:
    sent: list[Exchange] = []
    acknowledged: list[Exchange] = []
    for cut in records.outages():
        received = [one for one in records.exchanges if one.response.node in cut.nodes and is_write(one.request)]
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
    kept = read_back(acknowledged, [read for read in records.reads if read.request.time_ns > healed_ns])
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
    return (
        f"{_kept(records, CountKind.READ_AFTER_RESTART)} after a {crash.injection.fault.replace('-', ' ')} of all nodes"
    )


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


def _replaced(records: Records) -> str:
    return f"{_subject(records.outages())} was removed, emptied and added again"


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


def _caught_up(records: Records, outage: Span) -> str:
    """Describe how a node was seen to catch up. Linearizable reads do not show that, because it may forward them."""
    node = outage.nodes[0]
    _require_replica(records, node)
    if state := state_reached(records, node, since_ns=outage.begin_ns, until_ns=outage.end_ns):
        return f"node {node} then reached {state}"
    if records.is_weak:
        if missed := read_back(records.served_during(outage), _answered_by(node, records)):
            return f"node {node} then returned {plural(missed, 'write')} that it had missed"
    elif len(records.evidence.nodes) == 3 and not has_states(records):
        for other in records.spans(lambda fault: fault.until is not None and fault.at_us > outage.planned.at_us):
            if node not in other.nodes and _has_kept_serving(records, other):
                return f"node {node} then completed the majority without {node_names(other.nodes)}"
    raise NotShown(f"nothing showed that node {node} caught up; {ADD_POSITION}")


def _contents(records: Records, absence: Span) -> str:
    """Describe how a node was seen to hold the writes that it had missed. Its position does not show that."""
    node = absence.nodes[0]
    if has_same_digest(records, node):
        return "the digests agree"
    rivals = [*records.spans(lambda fault: fault.episode_name == PROMOTION and fault.when is not None)]
    has_led = bool(rivals) and _has_kept_serving(records, rivals[-1])
    if has_led and not records.has_registers:
        return f"node {node} then served as the only current replica"
    if has_led or records.is_weak:
        since_ns = rivals[-1].begin_ns if has_led else absence.end_ns
        reads = [read for read in records.reads if read.request.time_ns > since_ns]
        own = [read for read in reads if read.response.node in (node, None)]
        if count := read_back(records.served_during(absence), own):
            return f"node {node} returned {plural(count, 'write')} that it had missed"
    raise NotShown(f"the contents of node {node} were not seen; add a digest to the status")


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


def _has_redirected(records: Records, cut: Span) -> bool:
    return any(
        is_write(one.request) for one in records.exchanges if one.request.node in cut.nodes and cut.encloses(one)
    )


def _answered_by(node: int, records: Records) -> list[Exchange]:
    return [read for read in records.reads if read.response.node == node]


def _has_returned_writes(node: int, records: Records) -> bool:
    reads = [read for read in records.reads if read.request.time_ns > records.writes[0].response.time_ns]
    if len(records.evidence.nodes) > 1:
        reads = [read for read in reads if read.response.node == node]
    return bool(read_back(records.writes, reads) if records.has_registers else reads)


_EVIDENCE: Final[Mapping[ItemName, Sequence[Callable[[Records], str]]]] = {
    ItemName.REPLICATION: [_replication],
    ItemName.FOLLOWER_DOWN: [_majority_served, _returned],
    ItemName.LEADER_KILLED: [_majority_served, _kept],
    ItemName.LEADER_PARTITIONED: [_majority_served, _returned],
    ItemName.MINORITY: [_minority],
    ItemName.RESTART: [_crash_of_all],
    ItemName.POWER_FAILURE: [_crash_of_all],
    ItemName.SNAPSHOT: [_snapshot],
    ItemName.MEMBER_REPLACED: [_replaced, _returned],
    ItemName.QUORUM_LOST: [_faults, _resumed, _kept],
    ItemName.UNCOMMITTED: [_in_doubt, _resumed, _kept],
    ItemName.LEADER_AND_FOLLOWER: [_faults, _served_by_the_rest, _kept],
    ItemName.THREE_LEADERS: [_faults, _resumed, _kept],
    ItemName.WRITE_FAILED: [_faults, _crash_of_all],
    ItemName.WRITE_CUT_SHORT: [_faults, _crash_of_all],
    ItemName.LATE_REPLIES: [_faults, _sent_meanwhile],
    ItemName.LARGE_VALUE: [_faults, _large_value],
}
