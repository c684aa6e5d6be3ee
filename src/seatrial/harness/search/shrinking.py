"""Proposes smaller trials for a finding of a search.

Any change to a plan gives another execution. So a candidate names the sites at which threads were held, which
were random, and each candidate has a new seed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby
from typing import Final

from msgspec import structs

from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.shapes import Round
from seatrial.harness.search.findings import Symptom, faults_until
from seatrial.history import FaultEvent

REPEATS: Final = 4


def rounds_until(plan: FaultPlan, events: Sequence[FaultEvent], symptom: Symptom) -> list[Round]:
    """Return the rounds up to the one that showed the symptom, with the sites at which threads were held."""
    injected = {event.id: event for event in events if event.type == "inject"}
    faults = [_pinned(fault, injected[number]) for number, fault in faults_until(plan, events, symptom).items()]
    return [list(steps) for _, steps in groupby(faults, lambda fault: fault.episode)]


def _pinned(fault: PlannedFault, event: FaultEvent) -> PlannedFault:
    if fault.when is None or not event.held_site:
        return fault
    return replace(fault, when=structs.replace(fault.when, site=event.held_site))


def candidates(rounds: Sequence[Round]) -> Iterator[Sequence[Round]]:
    """Yield plans that may have the same symptom, the most promising first. The last round is the likely cause."""
    if not rounds:
        return
    *earlier, last = rounds
    upgrades = [steps for steps in earlier if steps[0].kind == "upgrade"]  # They outlast their rounds.
    yield [*upgrades, *[last] * REPEATS]
    yield [*upgrades, last]
    if len(earlier) == len(upgrades) and len(last) > 1:
        for place in range(len(last)):
            yield [*upgrades, [*last[:place], *last[place + 1 :]]]
    for count in (2, 4, 8):
        yield [*(steps for steps in rounds[:-count] if steps in upgrades), *rounds[-count:]]
