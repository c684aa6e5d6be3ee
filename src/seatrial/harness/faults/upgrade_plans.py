"""Places the steps of a rolling upgrade between the episodes of a plan, so that the other faults hit mixed versions."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from seatrial.env import Rng
from seatrial.harness.faults.episodes import UPGRADE_PURPOSE, end_us
from seatrial.harness.faults.plan import SECOND_US, Choice, FaultPlan, Load, PlannedFault

UPGRADE: Final = Choice("upgrade")


def with_upgrades(plan: FaultPlan, nodes: int, seed: int, *, may_downgrade: bool) -> FaultPlan:
    """Return a plan of episodes with one more for the upgrade of each node, evenly spaced and in a random order.

    With `may_downgrade`, the first node also returns to the older build once, before any other is upgraded.
    """
    order = Rng(seed).child("upgrades").sample(range(1, nodes + 1), nodes)
    steps = [_step(node) for node in order]
    if may_downgrade and nodes > 1:
        steps = [steps[0], _step(order[0], downgrade=True), *steps]
    episodes = [[plan.faults[number] for number in numbers] for numbers in plan.episodes()]
    others = len(episodes)
    gap_us = 1 if others else SECOND_US
    for number, step in enumerate(steps):
        # One episode comes first, so that the older build has written some data.
        place = number + max(min(others, 1), others * (number + 1) // (len(steps) + 1))
        after_us = end_us(episodes[place - 1]) if place else 0
        episodes.insert(place, [replace(step, at_us=after_us + gap_us)])
    faults: list[PlannedFault] = []
    for number, episode in enumerate(episodes):
        faults += [replace(fault, episode=number) for fault in episode]
    return FaultPlan(tuple(faults))


def _step(node: int, **settings: bool) -> PlannedFault:
    step = PlannedFault(at_us=0, duration_us=0, kind=UPGRADE.kind, target=(node,), settings=settings, ordered=True)
    name = f"{'downgrade' if settings else 'upgrade'} of node {node}"
    return replace(step, episode_name=name, purpose=UPGRADE_PURPOSE, load=Load.STEADY, required=True)
