"""The records of an item's run, and the questions that its evidence asks of them."""

from __future__ import annotations

import math
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from seatrial.checkers.access import DECLARED_CHANGE, access_of, is_read_name
from seatrial.checkers.base import Evidence
from seatrial.checkers.counts import Count
from seatrial.checkers.txn.ops import Identity, identity
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.snapshots import reports_receiving
from seatrial.harness.faults.generators.plain import PROMOTION, WITNESS
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.search.findings.item_outcome import Lack
from seatrial.harness.search.findings.log_lines import LogLine
from seatrial.harness.trial.judge.established import accesses_of
from seatrial.history import FaultEvent, Op, OpType, StatusSample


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
        counts: What the judge has established.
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
    counts: Sequence[Count] = ()

    @cached_property
    def exchanges(self) -> list[Exchange]:
        return [Exchange(request, response) for response, request in self.evidence.history.answered() if request]

    @cached_property
    def writes(self) -> list[Exchange]:
        """The acknowledged writes."""
        return [one for one in self.exchanges if one.response.type is OpType.OK and is_write(one.request)]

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
            # A node that no longer serves clients does not count as hit, but a second outage only needs it to be down.
            is_second = planned.episode_name in (WITNESS, PROMOTION) or (planned.over_budget and planned.until)
            is_kept_away = is_second and "halted_until_ns" in facts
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


def has_states(records: Records) -> bool:
    return any(sample.last_applied is not None or sample.digest for sample in records.evidence.statuses)


def state_reached(records: Records, node: int, *, since_ns: int, until_ns: float) -> str:
    """Describe the node's last state if it has changed since one time, and includes what any node had at another."""
    reached = _indexes(records.last_statuses(), node)
    earliest = _indexes(reversed(records.evidence.statuses), node)
    before = _indexes(records.last_statuses(since_ns), node) or earliest
    due = [sample for sample in records.last_statuses(until_ns) if sample.node != node and sample.group in reached]
    is_behind = any(reached[sample.group] < (sample.last_applied or 0) for sample in due)
    has_advanced = bool(reached) and reached != before
    if has_advanced and not is_behind:
        return f"index {max(reached.values()):,}"
    return "the same digest" if has_same_digest(records, node) else ""


def _indexes(samples: Iterable[StatusSample], node: int) -> dict[str, int]:
    """Return a node's applied index in each group, from the last of the samples that has one."""
    return {one.group: one.last_applied for one in samples if one.node == node and one.last_applied is not None}


def has_same_digest(records: Records, node: int) -> bool:
    """Only some statuses have a digest, so each replica's last one is compared."""
    groups: defaultdict[str, dict[int, str]] = defaultdict(dict)
    for sample in records.evidence.statuses:
        if sample.digest:
            groups[sample.group][sample.node] = sample.digest
    shared = [digests for digests in groups.values() if node in digests and len(digests) > 1]
    return bool(shared) and all(len(set(digests.values())) == 1 for digests in shared)


def receipt_in(logs: Sequence[LogLine], installed: str, node: int, since_ns: int) -> str:
    """Return a node's first line since a time that reports a received snapshot, or "".

    Without the pattern `installed`, a kind of line that it had logged before, such as a list of routes, does not count.
    """
    is_receipt = re.compile(installed).search if installed else reports_receiving
    lines = [line for line in logs if line.node == str(node) and is_receipt(line.text)]
    routine = set() if installed else {line.template for line in lines if line.time_ns <= since_ns}
    return next((line.text for line in lines if line.time_ns > since_ns and line.template not in routine), "")


def read_back(writes: Sequence[Exchange], reads: Sequence[Exchange]) -> int:
    """Count the writes that have a value which one of the reads has returned."""
    returned: set[tuple[Identity, Identity]] = set()
    for read in reads:
        for _, key, value in accesses_of(*read):
            returned.update((identity(key), identity(one)) for one in (value if isinstance(value, list) else [value]))
    return sum(not returned.isdisjoint(_values_of(write)) for write in writes)


def _values_of(write: Exchange) -> list[tuple[Identity, Identity]]:
    return [(identity(key), identity(value)) for is_read, key, value in accesses_of(*write) if not is_read]


def is_write(request: Op) -> bool:
    return access_of(request) == "write" or request.f.startswith(DECLARED_CHANGE)


def _is_read(request: Op) -> bool:
    return access_of(request) == "read" or is_read_name(request.f)
