"""Checks that the other nodes keep accepting writes while a minority is stopped, paused or isolated.

An outage is judged while the clients keep sending, from the end of each other fault to the start of the next one.
Primary-backup and chain replication rightly stop serving, and say so with `majority_serves = false`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from seatrial.assumptions import Assumption, Check, how_to_set
from seatrial.checkers.access import access_of
from seatrial.checkers.availability import windows_between
from seatrial.checkers.base import Anomaly, Evidence, Verdict, stalled_ns
from seatrial.checkers.findings import Findings
from seatrial.checkers.problems import MAJORITY_STALLS
from seatrial.fault_traits import Trait
from seatrial.history import FaultEvent, Op, OpType

WRITES_MIN: Final = 5  # Fewer attempts may all have gone to the node that is down.
FAILOVERS: Final = 6
ATTEMPTED_SHARE: Final = 0.75  # of the limit, for which clients must have kept trying
SWITCH: Final = how_to_set("majority_serves", "false")
_FAILED_AT: Final = re.compile(r"node (\d+): ")  # The built-in clients begin an error with the node that they asked.


def limit_of(timeout: float, failover_s: float | None) -> float:
    """Return the seconds in which a majority must serve, given the time that a healed cluster gets to recover."""
    return max(timeout, FAILOVERS * (failover_s or 0))


@dataclass(frozen=True, slots=True, kw_only=True)
class MajorityRecord:
    """The outages during which a write must succeed within `limit_s`.

    Attributes:
        faults: The ids of the faults of the episodes that test this. Only the loss of the majority interrupts those.
        declared: The system's `majority_serves`, or None if a stored run does not say.
    """

    faults: Sequence[int] = ()
    limit_s: float
    declared: bool | None = None


class _Outage(NamedTuple):
    """A time during which some nodes did not run, or were cut off."""

    fault: FaultEvent
    nodes: tuple[int, ...]
    begin_ns: int
    end_ns: int

    @property
    def is_single_crash(self) -> bool:
        return len(self.nodes) == 1 and self.fault.has(Trait.STOPS_PROCESS)


@dataclass(frozen=True, slots=True)
class MajorityServes:
    """Reports an outage of a minority at the end of which no write had succeeded for too long."""

    record: MajorityRecord
    name = "majority-serves"

    def checks(self, evidence: Evidence) -> list[Check]:
        stalls = list(self._stalls(evidence))
        if self.record.declared is False:
            otherwise = "majority_serves is false"
        elif stalls and self.record.declared is None:
            otherwise = "writes stalled, but the stored run does not say whether the system needs only a majority"
        elif stalls and not any(self._had_quorum(stall, evidence) for stall in stalls):
            otherwise = "writes stalled, but they may have needed the nodes that were away"
        else:
            otherwise = ""
        assumption = Assumption(
            statement="a majority of the nodes accepts writes", otherwise=otherwise, declared=not otherwise
        )
        return [Check("that a majority keeps serving", assumption, switch=SWITCH)]

    def check(self, evidence: Evidence) -> Verdict:
        stalls = [stall for stall in self._stalls(evidence) if self._had_quorum(stall, evidence)]
        proven = [stall for stall in stalls if stall.is_single_crash or _has_asked_another_node(stall, evidence)]
        doubt = "" if proven or not stalls else _doubt_of(stalls[0])
        verdict = Findings(self.name, map(_anomaly_of, proven)).verdict({}, doubt=doubt)
        return replace(verdict, examined=len({part.fault.id for part in self._judged_parts(evidence)}))

    def _had_quorum(self, stall: _Outage, evidence: Evidence) -> bool:
        """Return whether the writes of a stall cannot have needed the nodes that were away."""
        is_planned_crash = stall.is_single_crash and stall.fault.id in self.record.faults
        return is_planned_crash or _has_each_group_a_majority(stall, evidence)

    def _judged_parts(self, evidence: Evidence) -> Iterator[_Outage]:
        """Yield the parts of each outage of a minority in which no other fault can explain an error."""
        for outage in _outages(evidence):
            if not evidence.members_at(outage.begin_ns).can_spare(outage.nodes):
                continue
            if outage.fault.id in self.record.faults:
                yield from _between(outage, _losses_of_majority(outage, evidence))
                continue
            parts = _between(outage, _other_faults(outage, evidence))
            yield from (part for part in parts if part.end_ns - part.begin_ns >= self.record.limit_s * 1e9)

    def _stalls(self, evidence: Evidence) -> Iterator[_Outage]:
        """Yield the rest of each judged part after its last acknowledged write, if that is too long."""
        limit_ns = self.record.limit_s * 1e9
        for outage in self._judged_parts(evidence):
            acknowledged = [write.time_ns for write in _writes_during(outage, evidence) if write.type is OpType.OK]
            rest = outage._replace(begin_ns=max([outage.begin_ns, *acknowledged]))
            running_ns = rest.end_ns - rest.begin_ns - stalled_ns(evidence, rest.begin_ns, rest.end_ns)
            elsewhere = [write for write in _writes_during(rest, evidence) if write.node not in rest.nodes]
            if running_ns < limit_ns or len(elsewhere) < WRITES_MIN:
                continue
            if outage.fault.id in self.record.faults or _were_spread(elsewhere, rest, limit_ns):
                yield rest


def _between(outage: _Outage, interruptions: Iterable[tuple[int, int]]) -> Iterator[_Outage]:
    """Yield the parts of an outage that lie outside these intervals."""
    for begin_ns, end_ns in windows_between(outage.begin_ns, outage.end_ns, interruptions):
        yield outage._replace(begin_ns=begin_ns, end_ns=end_ns)


def _losses_of_majority(outage: _Outage, evidence: Evidence) -> Iterator[tuple[int, int]]:
    """Yield the interval of each other outage that, together with this one, leaves no majority."""
    for other in _outages(evidence):
        if not evidence.members_at(outage.begin_ns).can_spare({*outage.nodes, *other.nodes}):
            yield other.begin_ns, other.end_ns


def _other_faults(outage: _Outage, evidence: Evidence) -> Iterator[tuple[int, int]]:
    """Yield the interval of each other fault. An emptied node may not be able to vote even after its fault."""
    healed_ns = {event.id: event.time_ns for event in evidence.faults if event.type == "heal"}
    for event in evidence.faults:
        if event.type == "inject" and event.has(Trait.ERASES_DATA):
            yield event.time_ns, outage.end_ns
        elif event.type == "inject" and event.id != outage.fault.id:
            yield event.time_ns, healed_ns.get(event.id, outage.end_ns)


def limit_for_outages(evidence: Evidence, limit_s: float, holds_s: float) -> float | None:
    """Return the limit for outages that were not planned for this check, or None if none lasted for `limit_s`.

    It includes the time in which threads may still be held, unless one of them would then be too short to judge.
    """
    lengths_s = [(outage.end_ns - outage.begin_ns) / 1e9 for outage in _outages(evidence)]
    long_s = [length_s for length_s in lengths_s if length_s >= limit_s]
    if not long_s:
        return None
    return limit_s + holds_s if min(long_s) >= limit_s + holds_s else limit_s


def _were_spread(writes: Sequence[Op], stall: _Outage, limit_ns: float) -> bool:
    """Return whether the clients kept trying. Outside the episodes of this check, they may fall quiet."""
    late = [write for write in writes if write.time_ns - stall.begin_ns >= ATTEMPTED_SHARE * limit_ns]
    return len(late) >= WRITES_MIN


def _anomaly_of(stall: _Outage) -> Anomaly:
    seconds = (stall.end_ns - stall.begin_ns) / 1e9
    return Anomaly(
        name=MAJORITY_STALLS,
        message=f"no write was acknowledged for {seconds:.0f} s after '{stall.fault.description}', although all "
        "other nodes were up and connected",
        node=stall.nodes[0],
        time_ns=stall.end_ns,
    )


def _doubt_of(stall: _Outage) -> str:
    return (
        f"{_anomaly_of(stall).message}, but the client may only have waited for an absent node: give it a timeout and "
        f"all addresses, or, if writes need every node, {SWITCH}"
    )


def _has_each_group_a_majority(stall: _Outage, evidence: Evidence) -> bool:
    replicas: dict[str, set[int]] = {}
    voters = evidence.members_at(stall.begin_ns).voters
    for sample in evidence.statuses:
        if sample.error is None and sample.node in voters:
            replicas.setdefault(sample.group, set()).add(sample.node)
    return all(2 * len(nodes.intersection(stall.nodes)) < len(nodes) for nodes in replicas.values())


def _has_asked_another_node(stall: _Outage, evidence: Evidence) -> bool:
    """Return whether a remaining node was asked to write. A client that chooses its nodes may wait for a silent one."""
    return any(_node_of(write) not in (None, *stall.nodes) for write in _writes_during(stall, evidence))


def _node_of(completion: Op) -> int | None:
    named = _FAILED_AT.match(completion.error or "") if completion.node is None else None
    return int(named[1]) if named else completion.node


def _outages(evidence: Evidence) -> Iterator[_Outage]:
    injections = {event.id: event for event in evidence.faults if event.type == "inject"}
    for heal in evidence.faults:
        if heal.type != "heal" or heal.id not in injections:
            continue
        fault, facts = injections[heal.id], heal.evidence or {}
        if fault.has(Trait.OUTAGE) and fault.has(Trait.CUTS_LINKS):
            if fault.majority or fault.is_ending:  # An ending begins while other faults are still active.
                yield _Outage(fault, tuple(fault.targets), fault.time_ns, heal.time_ns)
        elif "halted_until_ns" in facts:
            yield _Outage(fault, tuple(facts["halted_nodes"]), fault.time_ns, facts["halted_until_ns"])


def _writes_during(outage: _Outage, evidence: Evidence) -> Iterator[Op]:
    """Yield the completions of the writes that began and ended within an outage."""
    writers = set()
    for op in evidence.history.since(outage.begin_ns):
        if op.time_ns >= outage.end_ns:
            return
        if op.type is OpType.INVOKE and access_of(op) == "write":
            writers.add(op.client)
        elif op.client in writers:
            writers.remove(op.client)
            yield op
