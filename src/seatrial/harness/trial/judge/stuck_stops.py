"""Finds the graceful stops that never completed."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from seatrial.assumptions import ENDLESS_S, Assumption, Check
from seatrial.checkers.access import DECLARED_CHANGE
from seatrial.checkers.assumed import NOT_TESTED, with_advice
from seatrial.checkers.base import Evidence
from seatrial.checkers.problems import STOP_HANGS, Omission, OmissionKind, Problem, Signature
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.graceful_stops import PROMPT_S, prompt_stops
from seatrial.harness.faults.operations import UNANSWERED, Maintenance
from seatrial.history import FaultEvent, OpType

SLOW_REQUEST_NS: Final = 500_000_000  # A refused connection also has an unknown outcome, but ends at once.


@dataclass(frozen=True, slots=True)
class StuckStops:
    """The nodes that had to be killed. A stop for which the system may have had a reason is an omission."""

    problems: list[Problem] = field(default_factory=list)
    omissions: list[Omission] = field(default_factory=list)


def stuck_stops(evidence: Evidence, *, stops_promptly: bool) -> StuckStops:
    found, faults = StuckStops(), evidence.faults
    stops = [event for event in faults if event.type == "heal" and event.has(Trait.GRACEFUL) and event.bit]
    stuck = [stop for stop in stops if (stop.evidence or {}).get("exceeded_grace_s", 0) >= PROMPT_S]
    has_stopped = any("processes_killed_at_timeout" not in (stop.evidence or {}) for stop in stops)
    for stop in stuck:
        grace_s = (stop.evidence or {})["exceeded_grace_s"]
        assumption = Assumption(
            statement="a node of a healthy cluster exits on SIGTERM",
            otherwise="other nodes were faulty meanwhile" if has_stopped else "no node ever exited on SIGTERM",
            observed=partial(_was_only_fault, stop, grace_s, faults) if has_stopped else lambda: False,
        )
        check = Check("why a node had to be killed after SIGTERM", assumption)
        may_be_slow = grace_s < ENDLESS_S or not stops_promptly
        if assumption.holds and may_be_slow:
            check = prompt_stops(is_promised=stops_promptly)
        obstacle = check.obstacle()
        if grace_s < ENDLESS_S and (operations := _abandoned_operations(stop, grace_s, evidence)):
            request = " or ".join(sorted(operations))
            obstacle = obstacle or f"{check.summary}, because it may have been finishing a slow {request}"
        if obstacle:
            found.omissions.append(Omission(NOT_TESTED + obstacle, OmissionKind.ASSUMPTION, check.summary))
            continue
        node = stop.targets[0]
        seen = f"node {node} had not exited {grace_s:g} s after SIGTERM, although other stops completed"
        message = with_advice(seen, check)
        killed_ns = min(event.time_ns for event in faults if event.id == stop.id)
        found.problems.append(Problem(signature=Signature(STOP_HANGS), message=message, node=node, time_ns=killed_ns))
    return found


def _abandoned_operations(stop: FaultEvent, grace_s: float, evidence: Evidence) -> set[str]:
    """Return the operations that timed out on the healthy node before its stop. A graceful stop may await them."""
    signalled_ns = min(event.time_ns for event in evidence.faults if event.id == stop.id) - grace_s * 1e9
    earlier = [event for event in evidence.faults if event.time_ns <= signalled_ns]
    healthy_ns = max((event.time_ns for event in earlier if event.fault != Maintenance.name), default=0)
    abandoned: list[tuple[str, int | None]] = []
    for event in earlier:
        if event.time_ns >= healthy_ns:
            abandoned += (event.evidence or {}).get(UNANSWERED, {}).items()
    for request, response in evidence.history.pairs():
        if response is None or response.type is not OpType.INFO:
            continue
        is_recent_change = request.f.startswith(DECLARED_CHANGE) and request.time_ns >= healthy_ns
        waited_ns = min(response.time_ns, signalled_ns) - request.time_ns
        if is_recent_change and waited_ns >= SLOW_REQUEST_NS:
            abandoned.append((request.f.removeprefix(DECLARED_CHANGE), response.node))
    return {operation for operation, node in abandoned if node in (None, *stop.targets)}


def _was_only_fault(stop: FaultEvent, grace_s: float, faults: Sequence[FaultEvent]) -> bool:
    """Return whether a stop had one target, and no other fault was active while it waited for the exit."""
    began_ns = {event.id: event.time_ns for event in faults if event.type == "inject"}
    ended_ns = {event.id: event.time_ns for event in faults if event.type == "heal"}
    signalled_ns = began_ns.pop(stop.id, stop.time_ns) - grace_s * 1e9
    earlier = (other for other, time_ns in began_ns.items() if time_ns < stop.time_ns)
    return len(stop.targets) == 1 and all(ended_ns.get(other, stop.time_ns) <= signalled_ns for other in earlier)
