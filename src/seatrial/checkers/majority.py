"""Checks that the other nodes keep accepting writes while a minority is stopped, paused or isolated.

An outage is judged if the clients keep sending, and no other fault explains their errors. Primary-backup and chain
replication rightly stop serving, so the check needs an assumption. Under edition 0.7, statuses imply it if they have a
term and a commit index, or show an election. Without the edition, only one stopped node counts, which the system has
said or shown that it can spare.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from seatrial.assumptions import Assumption, Check, Edition, given_by
from seatrial.checkers.access import access_of
from seatrial.checkers.base import Anomaly, Evidence, Verdict, stalled_ns
from seatrial.checkers.findings import Findings
from seatrial.checkers.problems import MAJORITY_STALLS
from seatrial.fault_traits import Trait
from seatrial.history import FaultEvent, Op, OpType, StatusSample

WRITES_MIN: Final = 5  # Fewer attempts may all have gone to the node that is down.
FAILOVERS: Final = 6
ATTEMPTED_SHARE: Final = 0.75  # of the limit, for which clients must have kept trying
SWITCH: Final = "set majority_serves = false"
# A long silence can make a sound node give up, so these outages are themselves new requests to a system.
ANY_MINORITY: Final = Check(
    "that a majority keeps serving while any minority is stopped, paused or isolated",
    given_by("a node may be away for longer than the convergence timeout"),
    edition=Edition.V0_7,
    switch=SWITCH,
)


def limit_of(timeout: float, failover_s: float | None) -> float:
    """Return the seconds in which a majority must serve, given the time that a healed cluster gets to recover."""
    return max(timeout, FAILOVERS * (failover_s or 0))


@dataclass(frozen=True, slots=True, kw_only=True)
class MajorityRecord:
    """The outages during which a write must succeed within `limit_s`.

    Attributes:
        faults: The ids of the faults of the episodes that test this. Other outages count if they had no other fault.
        declared: The system's `majority_serves`.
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
        edition, reported = self._reported(stalls, evidence)
        if self.record.declared is False:
            otherwise, advice = "majority_serves is false", ""
        elif self._implies_quorum(evidence):
            otherwise, advice = "writes stalled, but they may have needed the nodes that were away", ""
        else:
            otherwise = "writes stalled, but the system has not shown that it can do without the node that was away"
            advice = "if it can, set majority_serves = true"
        assumption = Assumption(
            statement="a majority of the nodes accepts writes",
            otherwise=otherwise,
            advice=advice,
            declared=False if self.record.declared is False else None,
            observed=lambda: bool(reported) or not stalls,
        )
        return [Check("that a majority keeps serving", assumption, edition=edition, switch=SWITCH)]

    def check(self, evidence: Evidence) -> Verdict:
        _, reported = self._reported(list(self._stalls(evidence)), evidence)
        verdict = Findings(self.name, map(_anomaly_of, reported)).verdict({})
        return replace(verdict, examined=sum(self._is_judged(outage, evidence) for outage in _outages(evidence)))

    def _reported(self, stalls: Sequence[_Outage], evidence: Evidence) -> tuple[Edition, list[_Outage]]:
        """Return the first edition that rejects any of the stalls, and those that it rejects."""
        if not self._implies_quorum(evidence):
            return Edition.BASE, []
        crashes = [stall for stall in stalls if stall.is_single_crash and stall.fault.id in self.record.faults]
        proven = [crash for crash in crashes if self.record.declared or _is_dispensable(crash, evidence)]
        if proven and self._claims_quorum(evidence):
            return Edition.BASE, proven
        return Edition.V0_7, [stall for stall in stalls if stall in crashes or _has_asked_a_quorum(stall, evidence)]

    def _claims_quorum(self, evidence: Evidence) -> bool:
        if self.record.declared is not None:
            return self.record.declared
        return any(sample.term is not None and sample.commit_index is not None for sample in evidence.statuses)

    def _implies_quorum(self, evidence: Evidence) -> bool:
        if self._claims_quorum(evidence):
            return True
        return self.record.declared is None and any(_has_election(one, evidence) for one in _outages(evidence))

    def _is_judged(self, outage: _Outage, evidence: Evidence) -> bool:
        if 2 * len(outage.nodes) >= len(evidence.nodes):
            return False
        if outage.fault.id in self.record.faults:
            return True
        return outage.end_ns - outage.begin_ns >= self.record.limit_s * 1e9 and _is_only_fault(outage, evidence)

    def _stalls(self, evidence: Evidence) -> Iterator[_Outage]:
        """Yield the rest of each outage after its last acknowledged write, if that is too long."""
        limit_ns = self.record.limit_s * 1e9
        for outage in _outages(evidence):
            if not self._is_judged(outage, evidence):
                continue
            acknowledged = [write.time_ns for write in _writes_during(outage, evidence) if write.type is OpType.OK]
            rest = outage._replace(begin_ns=max([outage.begin_ns, *acknowledged, *_quorum_regained(outage, evidence)]))
            running_ns = rest.end_ns - rest.begin_ns - stalled_ns(evidence, rest.begin_ns, rest.end_ns)
            elsewhere = [write for write in _writes_during(rest, evidence) if write.node not in rest.nodes]
            if running_ns < limit_ns or len(elsewhere) < WRITES_MIN:
                continue
            if outage.fault.id in self.record.faults or _were_spread(elsewhere, rest, limit_ns):
                yield rest


def _quorum_regained(outage: _Outage, evidence: Evidence) -> Iterator[int]:
    """Yield the end of each part of an outage in which another outage left no majority."""
    for other in _outages(evidence):
        overlaps = other.begin_ns < outage.end_ns and outage.begin_ns < other.end_ns
        if overlaps and 2 * len({*outage.nodes, *other.nodes}) >= len(evidence.nodes):
            yield min(other.end_ns, outage.end_ns)


def limit_for_outages(evidence: Evidence, limit_s: float, holds_s: float) -> float | None:
    """Return the limit for outages that were not planned for this check, or None if none lasted for `limit_s`.

    It includes the time in which threads may still be held, unless one of them would then be too short to judge.
    """
    lengths_s = [(outage.end_ns - outage.begin_ns) / 1e9 for outage in _outages(evidence)]
    long_s = [length_s for length_s in lengths_s if length_s >= limit_s]
    if not long_s:
        return None
    return limit_s + holds_s if min(long_s) >= limit_s + holds_s else limit_s


def _has_election(outage: _Outage, evidence: Evidence) -> bool:
    """Return whether the other nodes began a new term while their leader was away.

    A term alone shows no election. A fixed primary may report one, and raise it whenever it starts.
    """
    if outage.fault.has(Trait.GRACEFUL):  # The leader may have handed over.
        return False
    claims = [one for one in evidence.statuses if one.role == "leader" and one.time_ns < outage.begin_ns]
    leaders = {claim.group: claim for claim in claims}
    absent = [leader for leader in leaders.values() if leader.node in outage.nodes]
    return any(_is_superseded(leader, outage, evidence) for leader in absent)


def _is_superseded(leader: StatusSample, outage: _Outage, evidence: Evidence) -> bool:
    if leader.term is None or _was_hit_since(leader, outage, evidence):
        return False
    during = (one for one in evidence.statuses if outage.begin_ns <= one.time_ns < outage.end_ns)
    others = (one for one in during if one.group == leader.group and one.node not in outage.nodes)
    ahead = [one for one in others if (one.term or 0) > leader.term]
    if any(one.role == "leader" for one in ahead):
        return True
    # A backup may count its own starts. A candidate that cannot win keeps raising its term without any.
    heals = (event for event in evidence.faults if event.type == "heal")
    starts = Counter(node for heal in heals for node in heal.targets)
    terms = Counter(node for node, _ in {(one.node, one.term) for one in ahead})
    return any(count > 1 + starts[node] for node, count in terms.items())


def _was_hit_since(claim: StatusSample, outage: _Outage, evidence: Evidence) -> bool:
    """Return whether a fault hit a node between its status and an outage, so that the status may be outdated."""
    since = (event for event in evidence.faults if claim.time_ns < event.time_ns < outage.begin_ns)
    return any(claim.node in event.targets for event in since)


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


def _has_asked_a_quorum(stall: _Outage, evidence: Evidence) -> bool:
    """Return whether each group kept a majority, and one of the remaining nodes was asked to write.

    A client that chooses its nodes itself may have waited for a silent one.
    """
    replicas: dict[str, set[int]] = {}
    for sample in evidence.statuses:
        if sample.error is None:
            replicas.setdefault(sample.group, set()).add(sample.node)
    if any(2 * len(nodes.intersection(stall.nodes)) >= len(nodes) for nodes in replicas.values()):
        return False
    asked = {write.node for write in _writes_during(stall, evidence)} - {None, *stall.nodes}
    return bool(asked)


def _is_dispensable(stall: _Outage, evidence: Evidence) -> bool:
    """Return whether the system has served without this node, and without a leader unless the node was a follower."""
    others = [outage for outage in _outages(evidence) if outage.fault != stall.fault]
    halts = [outage for outage in others if not outage.fault.has(Trait.CUTS_LINKS)]
    survived = [outage for outage in halts if _has_served(outage, evidence)]
    if not any(stall.nodes[0] in outage.nodes for outage in survived):
        return False
    if _has_other_leader(stall, evidence):
        return True
    # A leader that is asked to stop may hand over, even in a system that has no automatic failover.
    alike = [one for one in survived if stall.fault.has(Trait.GRACEFUL) or not one.fault.has(Trait.GRACEFUL)]
    return any(_has_hit_leader(outage, evidence) for outage in alike)


def _has_served(outage: _Outage, evidence: Evidence) -> bool:
    return any(write.type is OpType.OK for write in _writes_during(outage, evidence))


def _has_other_leader(outage: _Outage, evidence: Evidence) -> bool:
    during = (sample for sample in evidence.statuses if outage.begin_ns <= sample.time_ns < outage.end_ns)
    return any(sample.role == "leader" and sample.node not in outage.nodes for sample in during)


def _has_hit_leader(outage: _Outage, evidence: Evidence) -> bool:
    """Return whether one of its nodes was the last to report that it leads, and no fault has hit it since."""
    claims = [sample for sample in evidence.statuses if sample.role == "leader" and sample.time_ns < outage.begin_ns]
    if not claims or claims[-1].node not in outage.nodes:
        return False
    return not _was_hit_since(claims[-1], outage, evidence)


def _is_only_fault(outage: _Outage, evidence: Evidence) -> bool:
    ended = {event.id for event in evidence.faults if event.type == "heal" and event.time_ns <= outage.begin_ns}
    begun = [event for event in evidence.faults if event.type == "inject" and event.time_ns < outage.end_ns]
    if any(event.has(Trait.ERASES_DATA) for event in begun):  # An emptied node may not be able to vote yet.
        return False
    return {event.id for event in begun} - ended == {outage.fault.id}


def _outages(evidence: Evidence) -> Iterator[_Outage]:
    injections = {event.id: event for event in evidence.faults if event.type == "inject"}
    for heal in evidence.faults:
        if heal.type != "heal" or heal.id not in injections:
            continue
        fault, facts = injections[heal.id], heal.evidence or {}
        if fault.has(Trait.OUTAGE) and fault.has(Trait.CUTS_LINKS):
            if fault.majority:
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
