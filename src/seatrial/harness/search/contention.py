"""Draws the rounds that look for races between threads. In each, volleys of requests meet threads that are preempted.

Every second round ends with a crash, which shows whether the files agree with the acknowledgements. The others must
not, because a restart would end a deadlock before it is seen.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.faults.episodes import ARMED_US, Episode, Setting, beyond_budget, is_crash, untargeted
from seatrial.harness.faults.plan import STEADY, Choice, Load, PlannedFault, plan_one
from seatrial.harness.faults.process import Cpu, Preempt
from seatrial.harness.faults.targets import Target

NAME: Final = "contention"
ROUNDS: Final = 2
SINGLE_NODE_ROUNDS: Final = 8  # A single node has no storms, and its requests are cheap.
DURATION_US: Final = (700_000, 2_500_000)
DOWN_US: Final = 5000
THROTTLE: Final = {"share": 0.5, "period_ms": 10}


def contention_rounds(choices: Sequence[Choice], setting: Setting, rng: Rng) -> list[Episode]:
    """Return the episodes that provoke races between threads, or [] if no requested fault can interrupt threads.

    That fault is `preempt` under the deterministic engine, and `cpu` otherwise.
    """
    preempting = [choice for choice in choices if choice.is_a(Preempt if setting.has_engine else Cpu)]
    if not preempting:
        return []
    crashes = untargeted(choices, lambda choice: is_crash(choice) and not choice.has(Trait.GRACEFUL))
    count = SINGLE_NODE_ROUNDS if setting.nodes == 1 and setting.has_engine else ROUNDS
    rounds = []
    for number in range(count):
        preemption = _preemption(rng.choice(preempting), setting, rng)
        faults = [preemption]
        # Only every second round ends with a crash, because a restart would end a deadlock before it is seen.
        if crashes and number % 2 == 1:
            just_before_end_us = preemption.duration_us - ARMED_US
            faults.append(_crash(rng.choice(crashes), just_before_end_us, setting, rng))
        # A volley is a group of simultaneous requests. The early rounds overwrite a few keys instead of adding new
        # ones, because many stores compact only while most of their log is garbage.
        is_early_round = number < count // 2
        load = Load.OVERWRITING_VOLLEYS if is_early_round else Load.VOLLEYS
        rounds.append(Episode(name=NAME, faults=faults, load=load))
    return rounds


def _preemption(choice: Choice, setting: Setting, rng: Rng) -> PlannedFault:
    """Plan the fault that interrupts the nodes' threads for the length of one round."""
    fault = plan_one(choice, at_us=0, pace=STEADY, rng=rng, tells_leader=setting.tells_leader)
    fault = replace(fault, duration_us=rng.integer(*DURATION_US))
    if not setting.has_engine:
        # Without the engine, throttling the CPU interrupts the threads. It may slow down a majority of the nodes.
        return beyond_budget(replace(fault, settings=THROTTLE))
    # Preemption has no effect on a single-threaded program. Listing the nodes by id keeps it from being retried then.
    all_node_ids = tuple(range(1, setting.nodes + 1))
    return replace(fault, target=choice.target or all_node_ids)


def _crash(kind: str, at_us: int, setting: Setting, rng: Rng) -> PlannedFault:
    """Plan the brief crash that ends a round. It hits all nodes if the system is known to survive that."""
    crash = replace(plan_one(Choice(kind), at_us, STEADY, rng, setting.tells_leader), duration_us=DOWN_US)
    return beyond_budget(replace(crash, target=Target.ALL)) if setting.may_crash_all(kind) else crash
