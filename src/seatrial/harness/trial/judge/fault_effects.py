"""The rule that each kind of fault must have taken effect, which trials and application checks share."""

from __future__ import annotations

from collections.abc import Sequence

from seatrial.fault_traits import HALTING, Trait
from seatrial.harness.cluster.survival import NOT_TESTED
from seatrial.history import FaultEvent


def missing_effect(
    kind: str,
    faults: Sequence[FaultEvent],
    *,
    if_absent: str = "",
    if_ineffective: str = "",
    counts_active_outages: bool = False,
) -> str:
    """Return why the events do not show that a fault of this kind took effect, or "" if they do.

    Args:
        if_absent: The end of the sentence "no KIND was injected".
        if_ineffective: The advice for a fault that had no effect, if its evidence has no note.
        counts_active_outages: Whether a fault that halts a process counts before it is healed.
    """
    events = [event for event in faults if event.fault == kind]
    injected = {event.id for event in events if event.type == "inject"}
    if not injected:
        return f"no {kind} was injected{if_absent}"
    heals = [event for event in events if event.type == "heal" and event.id in injected]
    if any(heal.bit for heal in heals):
        return ""
    if counts_active_outages and len(heals) < len(injected):
        if _halts_at_once(events[0]):
            return ""
        return f"{kind} is still active, so its effect is unknown; heal it before the check"
    notes = ((event.evidence or {}).get("note") for event in events)
    explanation = next(filter(None, notes), if_ineffective)
    return f"no {kind} had an observable effect" + (f": {explanation}" if explanation else "")


def objection_to(event: FaultEvent) -> str:
    """Return the event's note on a failure that was not tested, or "" if it has none.

    The harness avoids a failure that the system is not known to survive, such as the loss of a majority. The note names
    that failure and gives the reason.
    """
    return str((event.evidence or {}).get(NOT_TESTED, ""))


def _halts_at_once(event: FaultEvent) -> bool:
    """Return whether the fault stops or freezes a process without waiting for load, so it takes effect at once."""
    halts = any(map(event.has, HALTING))
    return halts and event.has(Trait.WORKS_WHEN_IDLE)
