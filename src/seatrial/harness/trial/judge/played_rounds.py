"""Accounts for the rounds of a plan. Only one that had its faults, its leader and its writes is evidence for VALID."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from seatrial.checkers.counts import Count, CountKind, counted
from seatrial.checkers.problems import Omission, OmissionKind
from seatrial.harness.faults.rounds import PlayedRound, RoundOutcome, decisive_among, played_in
from seatrial.history import ROUNDS, FaultEvent
from seatrial.text.wording import plural

NONE_TOOK_PLACE: Final = "no fault-and-write step took place"
LACKS: Final = {
    RoundOutcome.NO_LEADER: "had no leader in time",
    RoundOutcome.WRITES_MISSING: "lacked some writes",
    RoundOutcome.FAULT_MISSING: "lacked a fault",
    RoundOutcome.CUT_SHORT: "ended early",
    RoundOutcome.NOT_REACHED: "never began",
}


def counts_of_rounds(faults: Sequence[FaultEvent]) -> list[Count]:
    played = decisive_among(played_in(faults))
    missed = [one.outcome.value for one in played if one.outcome is not RoundOutcome.TOOK_PLACE]
    taken = counted(CountKind.ROUNDS, [""] * (len(played) - len(missed)))
    return [*taken, *counted(CountKind.ROUNDS_MISSED, missed)]


def lack_of_rounds(faults: Sequence[FaultEvent]) -> Iterator[str]:
    """Yield a sentence if a run had rounds in its plan, and none of them took place."""
    played = decisive_among(played_in(faults))
    if any(one.outcome is RoundOutcome.TOOK_PLACE for one in played):
        return
    if played:
        yield f"{NONE_TOOK_PLACE} ({_lacks_of(played)}): check the setting failover_ms, and see the nodes' logs"
    elif skip := next((event for event in faults if event.fault == ROUNDS and event.type == "skip"), None):
        yield f"{NONE_TOOK_PLACE}: {skip.reason}"


def omissions_of_rounds(faults: Sequence[FaultEvent]) -> Iterator[Omission]:
    played = played_in(faults)
    if lacks := _lacks_of(played):
        steps = plural(len(played), "fault-and-write step")
        yield Omission(f"not tested: of {steps}, {lacks}", OmissionKind.FAULT, ROUNDS)


def _lacks_of(played: Sequence[PlayedRound]) -> str:
    outcomes = Counter(one.outcome for one in played)
    lacks = ", ".join(f"{outcomes[outcome]} {lack}" for outcome, lack in LACKS.items() if outcomes[outcome])
    obstacle = next((one.obstacle for one in played if one.obstacle), "")
    return f"{lacks}; {obstacle}" if obstacle else lacks
