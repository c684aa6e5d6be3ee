"""Collects the evidence that a run has for an item of the checklist.

The evidence is complete if each of the item's own faults took effect, and if none of the counts that its row needs is
zero. The judge has established all but two of those counts. The other two are found here, because they come from the
nodes' logs and files.
"""

from __future__ import annotations

import math
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec import structs

from seatrial.assumptions import how_to_set
from seatrial.checkers.base import Evidence
from seatrial.checkers.counts import Count, CountKind, total
from seatrial.checkers.problems import OmissionKind
from seatrial.checkers.weak_registers import LINEARIZABLE, REGISTER_LEVELS
from seatrial.harness.cluster.snapshots import reports_receiving
from seatrial.harness.faults.generators.plain import WITNESS, is_auxiliary
from seatrial.harness.faults.operations import Maintenance
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.faults.targets import Target
from seatrial.harness.output.log_lines import LogLine, read_logs
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.checklist import needs
from seatrial.harness.search.checklist.needs import Need, Nodes
from seatrial.harness.search.checklist.table import CHECKLIST, ItemName
from seatrial.harness.search.checklist.used_files import used_files
from seatrial.harness.search.draw.trials import DISK_FAULTS_OF_ITEMS
from seatrial.harness.search.draw.workloads import REGISTER_WORKLOADS
from seatrial.harness.search.findings.examination import Examination, Failure, examine
from seatrial.harness.search.findings.item_evidence import ItemEvidence, Lack, Needs
from seatrial.harness.trial.judge.fault_effects import objection_to
from seatrial.harness.trial.judge.participation import witnesses_in
from seatrial.harness.trial.judge.replica_counts import has_states
from seatrial.harness.trial.judge.stored_writes import holds_all
from seatrial.harness.trial.judge.timeline import Span, Timeline
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import FaultEvent
from seatrial.text.wording import node_names

UNREACHED: Final = "its nodes were already down, or it cannot reach them, which `seatrial doctor` would show"
FAILOVER_ITEMS: Final = (ItemName.LEADER_KILLED, ItemName.LEADER_PARTITIONED)


@dataclass(frozen=True, slots=True)
class Records:
    """The records of an item's run.

    Attributes:
        witnesses: The nodes that are not meant to get the writes.
        followed: The advice that the system's description or its client has followed already.
    """

    plan: FaultPlan
    run: Timeline
    counts: Sequence[Count]
    witnesses: Collection[int] = ()
    workloads: Collection[str] = ()
    followed: Collection[str] = ()

    @property
    def faults(self) -> list[Span]:
        """The item's own faults."""
        own = [number for number, fault in enumerate(self.plan.faults) if not is_auxiliary(fault)]
        return [span for number, span in self.run.spans.items() if number in own]

    @property
    def outages(self) -> list[Span]:
        """Its faults that were to last until the other nodes had served."""
        return [span for span in self.faults if self.plan.faults[span.injection.id].until]


def examine_item(name: ItemName, installed: str, run: RunDirectory, summary: RunSummary) -> Examination:
    """Examine the run of an item. `installed` is the system's pattern for the log event `snapshot-installed`, or ""."""
    examination = examine(run, summary)
    if not summary.was_checked:
        return examination
    timeline = Timeline(
        Evidence(
            history=run.load_history(), faults=run.load_faults(), statuses=run.load_statuses(), nodes=summary.node_ids
        )
    )
    trial = Trial.load(run.trial)
    is_silent = any(omission.kind is OmissionKind.TRAFFIC for omission in summary.not_tested)
    counts = admissible(
        [*summary.established, *_counts_in_files(CHECKLIST[name].needs, timeline, run, installed)],
        is_weak=is_silent or trial.consistency in set(REGISTER_LEVELS) - {LINEARIZABLE},
        has_registers=not REGISTER_WORKLOADS.keys().isdisjoint(trial.workloads),
    )
    witnesses = witnesses_in(summary.not_tested)
    plan = FaultPlan.from_data(trial.plan)
    followed = _followed_advice(timeline, plan, summary, installed)
    records = Records(plan, timeline, counts, witnesses, trial.workloads, followed)
    evidence = _further_outage_before(examination.failures, records) or evidence_in(name, records)
    files = used_files(run, trial) if evidence.needs is Needs.MET else []
    return structs.replace(examination, item=evidence, files=files)


def _followed_advice(run: Timeline, plan: FaultPlan, summary: RunSummary, installed: str) -> set[str]:
    statuses = run.evidence.statuses
    has_operation = any(fault.kind == Maintenance.name for fault in plan.faults)
    is_followed = {
        needs.ADD_POSITION: has_states(statuses),
        needs.ADD_DIGEST: any(sample.digest for sample in statuses),
        needs.FORCE_SNAPSHOTS: bool(summary.tunables) or has_operation,
        needs.SHORTEN_LOG: bool(summary.tunables),
        needs.NAME_LOG_EVENT: bool(installed),
        needs.NAME_NODES: any(write.response.node is not None for write in run.writes),
    }
    return {advice for advice in is_followed if is_followed[advice]}


def admissible(counts: Sequence[Count], *, is_weak: bool, has_registers: bool) -> list[Count]:
    """Return the counts that are evidence for this system. It `is_weak` if each node serves by itself."""
    excluded = needs.UNLESS_WEAK if is_weak else needs.ONLY_IF_WEAK
    if has_registers:
        excluded |= needs.WITHOUT_VALUES
    return [count for count in counts if count.kind not in excluded]


def evidence_in(name: ItemName, records: Records) -> ItemEvidence:
    """Return the evidence of a run. If several things are missing, a fault that did not occur explains the others."""
    evidence = _of_needs((needs.WRITTEN, *CHECKLIST[name].needs), records)
    missed_faults = [*_missed_faults(records, evidence.lack)] if records.run.writes else []
    stalls = [*filter(_has_stalled, records.outages)] if CHECKLIST[name].awaits_writes else []
    if records.run.writes and (reason := _why_disk_fault_cannot_work(records)):
        evidence = ItemEvidence(Needs.UNMET, reason, lack=Lack.WORKING_FAULT)
    elif missed_faults:
        evidence = missed_faults[0]
    elif stalls:
        reason = needs.SERVED.describe_absence(_named(stalls[0].nodes))
        evidence = ItemEvidence(Needs.UNMET, reason)
    return structs.replace(evidence, failover_s=_failover_s(name, records))


def _has_stalled(outage: Span) -> bool:
    return "ended_by" not in (outage.heal.evidence or {})


def _of_needs(needed: Sequence[Need], records: Records) -> ItemEvidence:
    shown: list[str] = []

    def lacking(reason: str, lack: Lack | None) -> ItemEvidence:
        return ItemEvidence(Needs.UNMET, f"{'; '.join(shown)}, but {reason}" if shown else reason, lack=lack)

    for need in needed:
        if len(records.run.evidence.nodes) < need.nodes_min or need.workload not in ("", *records.workloads):
            continue
        nodes = _nodes_of(need.of, records)
        if need.of in (Nodes.REPLICAS, Nodes.ABSENT_REPLICAS):
            witnesses = [node for node in nodes if node in records.witnesses]
            nodes = [node for node in nodes if node not in witnesses]
            if witnesses and len(nodes) < (2 if need.of is Nodes.REPLICAS else 1):
                reason = f"it requires a follower that gets the writes, unlike {_named(witnesses)}"
                return lacking(reason, need.lack and Lack.REPLICA)
        texts = {node: _text_of(need, records.counts, node) for node in nodes}
        if unseen := [node for node, text in texts.items() if text is None]:
            return lacking(need.describe_absence(_named(unseen), records.followed), need.lack)
        shown += _sentences(texts)
    return ItemEvidence(Needs.MET, "; ".join(shown))


def _nodes_of(of: Nodes | None, records: Records) -> Sequence[int | None]:
    """None stands for the whole cluster."""
    if of is None:
        return [None]
    if of is Nodes.REPLICAS:
        return records.run.evidence.nodes
    spans = {Nodes.TARGETS: records.faults, Nodes.ANY_ABSENT: records.run.outages}.get(of, records.outages)
    return sorted({node for span in spans for node in span.nodes})


def _text_of(need: Need, counts: Sequence[Count], node: int | None) -> str | None:
    """Return the words for the strongest count that meets a need, still without their nodes."""
    for kind, text in need.counts.items():
        if count := total(counts, kind, None if node is None else str(node)):
            return text.format(n=f"{count:,}", s="" if count == 1 else "s", nodes="{nodes}")
    return None


def _sentences(texts: Mapping[int | None, str | None]) -> list[str]:
    nodes: defaultdict[str, list[int | None]] = defaultdict(list)
    for node, text in texts.items():
        if text:
            nodes[text].append(node)
    return [text.format(nodes=_named(alike)) for text, alike in nodes.items()]


def _named(nodes: Sequence[int | None]) -> str:
    return "the cluster" if None in nodes else node_names([*filter(None, nodes)])


def _why_disk_fault_cannot_work(records: Records) -> str:
    """Return why no attempt at the item's disk fault has reached the data of a node, with the remedy, or ""."""
    kinds = {fault.name for fault in DISK_FAULTS_OF_ITEMS}
    attempts = [event for event in records.run.evidence.faults if event.fault in kinds and _is_attempt(event)]
    if not attempts or any(map(_has_reached_data, attempts)):
        return ""
    last = attempts[-1]
    observation = (last.evidence or {}).get("note") or last.reason or "it had no effect"
    return (
        f"{last.fault} did not reach the data ({observation}); keep the data in the nodes' data directories, or if it "
        f"is only in memory, {how_to_set('survives_on_all_nodes', '[]')}, or else pass --faults all,-{last.fault}"
    )


def _has_reached_data(attempt: FaultEvent) -> bool:
    """A power failure takes effect by stopping a node, even if that node was seen to write no file."""
    has_written_no_file = "unused" in (attempt.evidence or {})
    return bool(attempt.bit) and not has_written_no_file


def _is_attempt(event: FaultEvent) -> bool:
    """Return whether an event is the outcome of a fault that was tried, and neither spared nor left without time."""
    return event.type != "inject" and not event.out_of_time and not objection_to(event)


def _missed_faults(records: Records, lack_of_counts: Lack | None) -> Iterator[ItemEvidence]:
    """Yield the missing evidence for each of the item's own faults that has not taken effect."""
    skips = {event.id: event for event in records.run.evidence.faults if event.type == "skip"}
    for number, planned in enumerate(records.plan.faults):
        if is_auxiliary(planned):
            continue
        if span := records.run.spans.get(number):
            # A node that no longer serves clients does not count as hit, but a second outage only needs it to be down.
            if not (span.heal.bit or (planned.over_budget and planned.until and span.has_halted)):
                note = (span.heal.evidence or {}).get("note", UNREACHED)
                yield ItemEvidence(Needs.UNMET, f"{planned.kind} had no effect: {note}")
            continue
        skip = skips.get(number)
        lack = Lack.RESTART if planned.target is Target.ALL else None
        if skip and objection_to(skip):  # The system may not survive it, so no trial would have it.
            lack = lack_of_counts
        reason = f"{planned.kind} was not injected: {skip.reason if skip else 'the trial ended first'}"
        yield ItemEvidence(Needs.UNMET, reason, lack=lack)


def _further_outage_before(failures: Sequence[Failure], records: Records) -> ItemEvidence | None:
    """Describe the outage of a further node that may have led, if no problem was seen before it."""
    for event in records.run.evidence.faults:
        planned = records.plan.faults[event.id] if event.id < len(records.plan.faults) else None
        if event.type == "inject" and planned and planned.episode_name == WITNESS and isinstance(planned.target, tuple):
            seen_ns = [failure.problem.seen_ns or math.inf for failure in failures]
            if seen_ns and min(seen_ns) > event.time_ns:
                reason = (
                    f"its trial found an anomaly, but only after a {event.fault} of {node_names(event.targets)}, "
                    "which may have been the leader"
                )
                return ItemEvidence(Needs.UNMET, f"{reason}; {needs.ADD_POSITION}", lack=Lack.OWN_FAULT)
    return None


def _counts_in_files(needed: Sequence[Need], timeline: Timeline, run: RunDirectory, installed: str) -> Iterator[Count]:
    kinds = {kind for need in needed for kind in need.counts}
    if CountKind.WRITES_STORED in kinds and not has_states(timeline.evidence.statuses):
        requests = [write.request for write in timeline.writes]
        for node in timeline.evidence.nodes:
            yield Count(
                CountKind.WRITES_STORED, str(node), len(requests) * holds_all(run.node(node) / "data", requests)
            )
    if CountKind.SNAPSHOTS_RECEIVED in kinds:
        for absence in timeline.outages[:1]:
            node = absence.nodes[0]
            receipts = receipts_in(read_logs(run), installed, node, absence.begin_ns)
            yield Count(CountKind.SNAPSHOTS_RECEIVED, str(node), receipts)


def receipts_in(logs: Sequence[LogLine], installed: str, node: int, since_ns: int) -> int:
    """Count a node's lines since a time that report a received snapshot.

    Without the pattern `installed`, a kind of line that it had logged before, such as a list of routes, does not count.
    """
    is_receipt = re.compile(installed).search if installed else reports_receiving
    lines = [line for line in logs if line.node == str(node) and is_receipt(line.text)]
    routine = set() if installed else {line.template for line in lines if line.time_ns <= since_ns}
    return sum(line.time_ns > since_ns and line.template not in routine for line in lines)


def _failover_s(name: ItemName, records: Records) -> float:
    """Return the longest time from an outage of the leader to the first write that the other nodes acknowledged.

    It is 0 unless they served during every outage, because the one that stopped them was that of their leader.
    """
    run, outages = records.run, records.outages
    if name not in FAILOVER_ITEMS or not outages or not all(map(run.served_during, outages)):
        return 0
    failover_ns = max(min(write.response.time_ns for write in run.served_during(one)) - one.begin_ns for one in outages)
    if name == ItemName.LEADER_PARTITIONED:  # The clients may have waited for the former leader until their timeout.
        cut = outages[0]
        claims = (one for one in run.evidence.statuses if one.role == "leader" and one.node not in cut.nodes)
        failover_ns = min([failover_ns, *(one.time_ns - cut.begin_ns for one in claims if one.time_ns > cut.begin_ns)])
    return round(failover_ns / 1e9, 2)
