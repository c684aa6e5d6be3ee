"""Checks that the other nodes keep accepting writes while one node is down.

Only the faults of an episode that requires this are judged. In those, no other fault is active and the clients keep
sending. Primary-backup and chain replication rightly stop serving, so the check needs an assumption.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from seatrial.assumptions import Assumption, Check, Edition
from seatrial.checkers.access import access_of
from seatrial.checkers.base import Anomaly, Evidence, Verdict, stalled_ns
from seatrial.checkers.findings import Findings
from seatrial.checkers.problems import MAJORITY_STALLS
from seatrial.history import FaultEvent, Op, OpType

WRITES_MIN: Final = 5  # Fewer attempts may all have gone to the node that is down.
FAILOVERS: Final = 6


def limit_of(timeout: float, failover_s: float | None) -> float:
    """Return the seconds in which a majority must serve, given the time that a healed cluster gets to recover."""
    return max(timeout, FAILOVERS * (failover_s or 0))


@dataclass(frozen=True, slots=True, kw_only=True)
class MajorityRecord:
    """The ids of the faults during which a write must succeed within `limit_s`, and the system's `majority_serves`."""

    faults: Sequence[int] = ()
    limit_s: float
    declared: bool | None = None


class _Outage(NamedTuple):
    """A time during which a node did not run."""

    fault: FaultEvent
    node: int
    begin_ns: int
    end_ns: int


@dataclass(frozen=True, slots=True)
class MajorityServes:
    """Reports an outage of one node at the end of which no write had succeeded for too long."""

    record: MajorityRecord
    name = "majority-serves"

    def checks(self, evidence: Evidence) -> list[Check]:
        assumption = Assumption(
            statement="a majority of the nodes accepts writes",
            otherwise="the system has not shown that it can do without the node that was down",
            advice="if it can, set majority_serves = true",
            declared=self.record.declared,
            observed=lambda: self._is_observed(evidence),
        )
        return [Check("that a majority keeps serving", assumption, edition=Edition.BASE)]

    def _is_observed(self, evidence: Evidence) -> bool:
        """Return whether no node stalled the system, or one did that a consensus protocol has done without before."""
        stalls = list(self._stalls(evidence))
        return not stalls or any(_is_dispensable(stall, evidence) for stall in stalls)

    def check(self, evidence: Evidence) -> Verdict:
        stalls = [one for one in self._stalls(evidence) if self.record.declared or _is_dispensable(one, evidence)]
        verdict = Findings(self.name, map(self._anomaly, stalls)).verdict({})
        return replace(verdict, examined=len(self.record.faults))

    def _stalls(self, evidence: Evidence) -> Iterator[_Outage]:
        """Yield the rest of each outage after its last acknowledged write, if that is too long."""
        for outage in _outages(evidence):
            if outage.fault.id not in self.record.faults:
                continue
            acknowledged = [write.time_ns for write in _writes_during(outage, evidence) if write.type is OpType.OK]
            rest = outage._replace(begin_ns=max(acknowledged, default=outage.begin_ns))
            running_ns = rest.end_ns - rest.begin_ns - stalled_ns(evidence, rest.begin_ns, rest.end_ns)
            elsewhere = [write for write in _writes_during(rest, evidence) if write.node != rest.node]
            if running_ns >= self.record.limit_s * 1e9 and len(elsewhere) >= WRITES_MIN:
                yield rest

    def _anomaly(self, stall: _Outage) -> Anomaly:
        seconds = (stall.end_ns - stall.begin_ns) / 1e9
        return Anomaly(
            name=MAJORITY_STALLS,
            message=f"no write was acknowledged for {seconds:.0f} s after '{stall.fault.description}', although all "
            f"nodes but node {stall.node} were up and connected",
            node=stall.node,
            time_ns=stall.end_ns,
        )


def _is_dispensable(stall: _Outage, evidence: Evidence) -> bool:
    """Return whether the nodes report terms and a commit index, and a write succeeded in another outage of the node."""
    if not any(sample.term is not None and sample.commit_index is not None for sample in evidence.statuses):
        return False
    outages = (outage for outage in _outages(evidence) if outage.node == stall.node and outage.fault != stall.fault)
    return any(write.type is OpType.OK for outage in outages for write in _writes_during(outage, evidence))


def _outages(evidence: Evidence) -> Iterator[_Outage]:
    injections = {event.id: event for event in evidence.faults if event.type == "inject"}
    for event in evidence.faults:
        facts = event.evidence or {}
        if "halted_until_ns" in facts and event.id in injections:
            fault = injections[event.id]
            yield from (_Outage(fault, node, fault.time_ns, facts["halted_until_ns"]) for node in facts["halted_nodes"])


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
