"""Finds the graceful stops that never completed."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from seatrial.assumptions import Assumption, Check, Edition
from seatrial.checkers.problems import STOP_HANGS, Omission, Problem, Signature
from seatrial.fault_traits import Trait
from seatrial.history import FaultEvent

GRACE_S_MIN: Final = 30.0  # A plan that gives a node less time expects it to be killed.


def stuck_stops(faults: Sequence[FaultEvent]) -> Iterator[Problem | Omission]:
    """Yield a problem for each node that had to be killed, or an omission if the system may have had a reason."""
    stops = [event for event in faults if event.type == "heal" and event.has(Trait.GRACEFUL) and event.bit]
    stuck = [stop for stop in stops if (stop.evidence or {}).get("exceeded_grace_s", 0) >= GRACE_S_MIN]
    has_stopped = any("processes_killed_at_timeout" not in (stop.evidence or {}) for stop in stops)
    for stop in stuck:
        grace_s = (stop.evidence or {})["exceeded_grace_s"]
        assumption = Assumption(
            statement="a node of a healthy cluster exits on SIGTERM",
            otherwise="other nodes were faulty meanwhile" if has_stopped else "no node ever exited on SIGTERM",
            observed=partial(_was_only_fault, stop, grace_s, faults) if has_stopped else lambda: False,
        )
        if objection := Check(
            f"why a node had to be killed after {grace_s:g} s", assumption, edition=Edition.BASE
        ).objection():
            yield Omission(f"not tested: {objection}")
            continue
        message = f"node {stop.targets[0]} had not exited {grace_s:g} s after SIGTERM, although other stops completed"
        yield Problem(signature=Signature(STOP_HANGS), message=message, node=stop.targets[0], time_ns=stop.time_ns)


def _was_only_fault(stop: FaultEvent, grace_s: float, faults: Sequence[FaultEvent]) -> bool:
    """Return whether a stop had one target, and no other fault was active while it waited for the exit."""
    began_ns = {event.id: event.time_ns for event in faults if event.type == "inject"}
    ended_ns = {event.id: event.time_ns for event in faults if event.type == "heal"}
    signalled_ns = began_ns.pop(stop.id, stop.time_ns) - grace_s * 1e9
    earlier = (other for other, time_ns in began_ns.items() if time_ns < stop.time_ns)
    return len(stop.targets) == 1 and all(ended_ns.get(other, stop.time_ns) <= signalled_ns for other in earlier)
