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
from seatrial.harness.search.findings import Symptom, site_of
from seatrial.harness.search.shapes import Round
from seatrial.history import FaultEvent

REPEATS: Final = 4


def rounds_until(plan: FaultPlan, events: Sequence[FaultEvent], symptom: Symptom) -> list[Round]:
    """Return the rounds up to the one that showed the symptom, with the sites at which threads were held."""
    time_ns = symptom.time_ns
    if symptom.written_ns is not None:  # The next fault has probably lost the write, long before the final reads.
        time_ns = min((event.time_ns for event in events if event.time_ns >= symptom.written_ns), default=None)
    injected = {event.id: event for event in events if event.type == "inject"}
    early = {number for number, event in injected.items() if time_ns is None or event.time_ns <= time_ns}
    begun = {fault.episode for number, fault in enumerate(plan.faults) if number in early}
    faults = [_pinned(fault, injected[number]) for number, fault in enumerate(plan.faults) if number in injected]
    return [list(steps) for episode, steps in groupby(faults, lambda fault: fault.episode) if episode in begun]


def _pinned(fault: PlannedFault, event: FaultEvent) -> PlannedFault:
    if fault.when is None or not (site := site_of(event)):
        return fault
    return replace(fault, when=structs.replace(fault.when, site=site))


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
