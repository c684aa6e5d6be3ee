"""Generates episodes in which a node loses its data: it is replaced during other faults, or returns with an empty disk.

Invariants:
- Only one node loses its data. Two could form a majority with a node that has missed their removal.
- No other fault stops that node, because it would be started again before it is a member.
- An empty node that has stayed a member gets no other fault, because one such loss is all that a system claims.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.faults.base import log_uniform
from seatrial.harness.faults.episodes import (
    ARMED_US,
    Episode,
    Scope,
    beyond_budget,
    is_cut,
    untargeted,
    without_delivery,
)
from seatrial.harness.faults.operations import ReplaceNode
from seatrial.harness.faults.plan import Choice, Load, PlannedFault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.triggers import Trigger

ABSENCE_FAILOVERS: Final = (0.2, 3.0)
OUTAGE_FAILOVERS: Final = (0.05, 1.5)
OUTAGE_CHANCE: Final = 0.7  # during the removal, and again during the addition
UNREACHABLE_CHANCE: Final = 0.4  # An operator usually replaces a node because it does not respond.
WRITES_BEFORE_OUTAGE_MAX: Final = 6


def draw_lost_member(scope: Scope, rng: Rng) -> Episode | None:
    """Return such an episode, or None if no requested fault erases a node's data."""
    setting = scope.setting
    kinds = untargeted(scope.choices, lambda choice: choice.has(Trait.ERASES_DATA))
    if setting.nodes < 3 or not kinds:
        return None
    lost, *others = rng.sample(range(1, setting.nodes + 1), setting.nodes)
    absence_us = round(setting.failover_us * log_uniform(ABSENCE_FAILOVERS, rng))
    loss = PlannedFault(at_us=ARMED_US, duration_us=absence_us, kind=rng.choice(kinds), target=(lost,))
    if not Choice(loss.kind).is_a(ReplaceNode):
        return Episode(name="lost disk", faults=[loss], load=Load.STEADY)
    faults = [beyond_budget(loss)]
    outages = untargeted(scope.choices, lambda choice: choice.has(Trait.OUTAGE))
    cuts = untargeted(scope.choices, is_cut)
    if cuts and rng.chance(UNREACHABLE_CHANCE):
        cut = PlannedFault(at_us=0, duration_us=2 * ARMED_US, kind=rng.choice(cuts), target=(lost,))
        faults.append(without_delivery(cut))
    elif outages and rng.chance(OUTAGE_CHANCE):
        faults.append(outage_at_write(rng.choice(outages), rng.choice(others), setting.failover_us, rng))
    if outages and rng.chance(OUTAGE_CHANCE):
        outage = outage_at_write(rng.choice(outages), rng.choice(others), setting.failover_us, rng)
        faults.append(replace(outage, at_us=absence_us))
    return Episode(name="replacement", faults=faults, load=Load.STEADY)


def outage_at_write(kind: str, node: int, failover_us: int, rng: Rng) -> PlannedFault:
    """Return an outage that begins at one of the node's next writes, which may store the new membership.

    Because of its trigger, it ends on time even if the change of members is waiting for that node.
    """
    nth = rng.integer(1, WRITES_BEFORE_OUTAGE_MAX)
    when = Trigger(syscall=rng.choice(("write", "sync")), nth=nth, within_us=failover_us, otherwise="inject")
    duration_us = round(failover_us * log_uniform(OUTAGE_FAILOVERS, rng))
    settings = by_name(kind).draw(rng)
    outage = PlannedFault(at_us=0, duration_us=duration_us, kind=kind, target=(node,), settings=settings, when=when)
    return beyond_budget(outage)
