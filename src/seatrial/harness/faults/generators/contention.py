"""Generates episodes that look for races between threads. In each, volleys of requests meet threads that are preempted.

Some end with a crash, which shows whether the files agree with the acknowledgements. The others must not, because a
restart would end a deadlock before it is seen.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.faults.episodes import ARMED_US, Episode, Scope, Setting, beyond_budget, is_crash, untargeted
from seatrial.harness.faults.plan import STEADY, Choice, Load, PlannedFault, plan_one
from seatrial.harness.faults.process import Cpu, Preempt
from seatrial.harness.faults.targets import Target

NAME: Final = "contention"
CRASH_CHANCE: Final = 0.5
OVERWRITING_CHANCE: Final = 0.5  # Many stores compact only while most of their log is garbage.
LARGE_VALUES_SHARE: Final = 0.2  # of the duration
ONLY_NODE_FACTOR: Final = 3  # A single node has no storms, and its requests cost less.
DURATION_US: Final = (700_000, 2_500_000)
DOWN_US: Final = 5000
THROTTLE: Final = {"share": 0.5, "period_ms": 10}


def draw_contention(scope: Scope, rng: Rng) -> Episode | None:
    """Return an episode that provokes races between threads, or None if no requested fault can interrupt threads.

    That fault is `preempt` under the deterministic engine, and `cpu` otherwise.
    """
    setting = scope.setting
    preempting = [choice for choice in scope.choices if choice.is_a(Preempt if setting.has_engine else Cpu)]
    if not preempting:
        return None
    preemption = _preemption(rng.choice(preempting), setting, rng)
    faults = [preemption]
    crashes = untargeted(scope.choices, lambda choice: is_crash(choice) and not choice.has(Trait.GRACEFUL))
    if crashes and rng.chance(CRASH_CHANCE):
        faults.append(_crash(rng.choice(crashes), preemption.duration_us - ARMED_US, setting, rng))
    load = Load.OVERWRITING_VOLLEYS if rng.chance(OVERWRITING_CHANCE) else Load.VOLLEYS
    return Episode(name=NAME, faults=faults, load=load)


def _preemption(choice: Choice, setting: Setting, rng: Rng) -> PlannedFault:
    """Plan the fault that interrupts the nodes' threads for the length of one episode."""
    fault = plan_one(choice, at_us=0, pace=STEADY, rng=rng, tells_leader=setting.tells_leader)
    share = LARGE_VALUES_SHARE if setting.has_large_values else 1
    share *= ONLY_NODE_FACTOR if setting.nodes == 1 else 1
    fault = replace(fault, duration_us=round(share * rng.integer(*DURATION_US)))
    if not setting.has_engine:
        # Without the engine, throttling the CPU interrupts the threads. It may slow down a majority of the nodes.
        return beyond_budget(replace(fault, settings=THROTTLE))
    return fault


def _crash(kind: str, at_us: int, setting: Setting, rng: Rng) -> PlannedFault:
    """Plan the brief crash that ends an episode. It hits all nodes if the system is known to survive that."""
    crash = replace(plan_one(Choice(kind), at_us, STEADY, rng, setting.tells_leader), duration_us=DOWN_US)
    return beyond_budget(replace(crash, target=Target.ALL)) if setting.may_crash_all(kind) else crash
