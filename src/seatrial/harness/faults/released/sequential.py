"""Planner 1, which schedules one fault after another.

Invariant: its plans never change. Trials that releases 0.1 and 0.2 stored hold no plan, and depend on it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from seatrial.env import Rng
from seatrial.harness.faults.plan import (
    FIRST_AT_US,
    RAPID,
    STEADY,
    Choice,
    FaultPlan,
    Pace,
    PlannedFault,
    plan_one,
    require_support,
)
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import Target, budget_of

LONG_FIRST_KINDS_MAX = 4  # with at most this many kinds, the first outage of each kind is a long one
QUICKEST = 40  # Durations shrink to no less than this percentage, because shorter faults rarely have an effect.


def pace_of(choices: Sequence[Choice]) -> Pace:
    """Return the default timing of a plan: the faster `RAPID` if only crashes were requested, else `STEADY`."""
    return RAPID if choices and all(by_name(choice.kind).kills_only for choice in choices) else STEADY


def generate(
    choices: Sequence[Choice],
    *,
    nodes: int,
    duration_us: int,
    seed: int,
    pace: Pace | None = None,
    tells_leader: bool = True,
) -> FaultPlan:
    """Generate a plan that injects the requested faults one after another, in random order and about equally often.

    Some faults leave their targets working, such as a slow disk or a skewed clock. If crashes were requested, a node
    also crashes during each of those. Many bugs need two faults. For example, a crash during slow writes exposes writes
    that were acknowledged before they were durable.

    The last fault ends before the run does. If the run is too short for every kind of fault, the faults are shortened,
    at most to `QUICKEST` percent of their duration.

    `tells_leader` is whether the system reports its leader. Raises ValueError if a fault needs more nodes, or if its
    target depends on the leader and `tells_leader` is false.
    """
    require_support(choices, nodes, tells_leader)
    if not choices:
        return FaultPlan()
    pace = pace or pace_of(choices)
    kinds = {choice.kind for choice in choices}
    crashes = [choice for choice in choices if by_name(choice.kind).kills_only]
    for percent in range(100, QUICKEST - 1, -5):
        plan = _generate(choices, crashes, nodes, duration_us, seed, pace.quickened(percent / 100), tells_leader)
        if kinds <= {fault.kind for fault in plan.faults}:
            return plan
    # The overlapping crashes take time too. Drop them if that lets every requested kind fit.
    plain = _generate(choices, (), nodes, duration_us, seed, pace.quickened(QUICKEST / 100), tells_leader)
    return plain if kinds <= {fault.kind for fault in plain.faults} else plan


def _generate(
    choices: Sequence[Choice],
    crashes: Sequence[Choice],
    nodes: int,
    duration_us: int,
    seed: int,
    pace: Pace,
    tells_leader: bool,
) -> FaultPlan:
    rng = Rng(seed).child("plan")
    faults: list[PlannedFault] = []
    bag: list[Choice] = []
    at_us = rng.integer(*FIRST_AT_US)
    while True:
        if not bag:
            bag = list(choices)
            rng.shuffle(bag)
        fault = plan_one(bag.pop(), at_us, pace, rng.child(f"fault/{len(faults)}"), tells_leader)
        struck = [fault]
        if pace.wide:
            struck = _widen(fault, faults, choices, nodes, pace, rng.child(f"wide/{len(faults)}"))
            fault = struck[0]
        if crashes and not by_name(fault.kind).takes_out:
            meanwhile_us = at_us + rng.integer(fault.duration_us // 4, fault.duration_us)
            own = rng.child(f"fault/{len(faults) + 1}")
            struck.append(plan_one(rng.choice(crashes), meanwhile_us, RAPID, own, tells_leader))
        end_us = max(each.at_us + each.duration_us for each in struck)
        if end_us > duration_us:
            return FaultPlan(tuple(faults))
        faults += struck
        at_us = end_us + rng.integer(*pace.calm_us)
        if pace.wide:  # the system may still be failing over, or catching up
            at_us += rng.integer(0, (end_us - fault.at_us) // 2)


def _widen(
    fault: PlannedFault, before: Sequence[PlannedFault], choices: Sequence[Choice], nodes: int, pace: Pace, rng: Rng
) -> list[PlannedFault]:
    """Adapt a planned fault to a system that needs seconds to fail over, and return the faults that replace it.

    The fault gets a new duration from the range in `pace`. A long outage may be joined by an overlapping kill or pause,
    and a kill may become a kill of all nodes. `before` holds the faults planned so far.
    """
    kind = by_name(fault.kind)
    if kind.duration_range_us is not None:
        return [fault]
    shortest, longest = pace.on_us
    is_first = all(earlier.kind != fault.kind for earlier in before)
    is_long = kind.takes_out and ((is_first and len(choices) <= LONG_FIRST_KINDS_MAX) or rng.choice((True, False)))
    if is_long:
        duration_us = rng.integer(max(shortest, longest // 2), longest)
    else:
        duration_us = round(shortest * (longest / shortest) ** (rng.integer(0, 1000) / 1000))
    fault = replace(fault, duration_us=duration_us)
    if is_first or not kind.takes_out or Choice(fault.kind) not in choices:  # a requested target is never changed
        return [fault]
    if fault.kind == "kill" and nodes > 1 and rng.integer(1, 4) == 1:
        return [plan_one(Choice("kill-all"), fault.at_us, replace(pace, on_us=(shortest, shortest)), rng, False)]
    single_node = not fault.over_budget and fault.target in (Target.ONE, Target.LEADER)
    partners = [choice.kind for choice in choices if choice in (Choice("kill"), Choice("pause"))]
    if is_long and single_node and partners and budget_of(nodes) > 1:
        at_us = fault.at_us + rng.integer(duration_us // 4, duration_us * 3 // 4)
        return [fault, plan_one(Choice(rng.choice(partners), Target.ONE), at_us, pace, rng, False)]
    return [fault]
