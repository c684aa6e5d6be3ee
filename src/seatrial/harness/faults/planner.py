"""Planner 2, which builds a plan from episodes: first the obligations, and then random ones while time is left.

The faults keep their planned order and spacing even if restarts and elections are slow.

Invariant: the same requested faults, settings and seed give the same plan. It contains exactly the requested kinds.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Composer, Episode, Setting, end_us
from seatrial.harness.faults.obligations import ABRUPT_CRASHES, Rank, obligations_of, with_power_cuts
from seatrial.harness.faults.plan import FIRST_AT_US, Choice, FaultPlan, PlannedFault, require_support
from seatrial.harness.faults.service_groups import alone, moved, suits_services

MISFITS_MAX: Final = 12  # A plan is full once this many random episodes were too long for it.
PARTNER_CHANCE: Final = 0.5  # The probability that a random episode may use a second kind of fault.
CRASH_OF_ALL_CHANCE: Final = 0.1


def generate_episodes(choices: Sequence[Choice], setting: Setting, *, duration_us: int, seed: int) -> FaultPlan:
    """Return a plan that includes every requested fault, even if that exceeds the duration. Raises ValueError."""
    rng = Rng(seed).child("episodes")
    at_us = rng.integer(*FIRST_AT_US)
    left_us = duration_us - at_us
    basic: list[Episode] = []
    closing: list[Episode] = []
    is_complete = True
    for obligation in obligations_of(choices, setting, seed):
        episode = obligation.episode
        if obligation.rank is not Rank.FIRST and episode.cost_us - episode.calm_us > left_us:
            is_complete = False
            continue
        (closing if obligation.rank is Rank.CLOSING else basic).append(episode)
        left_us -= episode.cost_us
    if is_complete:
        rng.shuffle(basic)
    more = _random_episodes(choices, setting, [*basic, *closing], left_us, rng.child("more"))
    return _in_sequence([*basic, *more, *closing], at_us)


def draw_episode(choices: Sequence[Choice], setting: Setting, rng: Rng) -> list[PlannedFault]:
    """Return the faults of one random episode, with times relative to its start."""
    return list(_episode_with(rng.choice(choices), choices, setting, rng).faults)


def _random_episodes(
    choices: Sequence[Choice], setting: Setting, planned: Sequence[Episode], left_us: int, rng: Rng
) -> Iterator[Episode]:
    """Yield episodes that fit into `left_us`. Each has the kind of fault that the plan has used least so far."""
    counts = Counter(fault.kind for episode in planned for fault in episode.faults)
    misfits = 0
    while choices and misfits < MISFITS_MAX:
        rarest = min(rng.sample(choices, len(choices)), key=lambda choice: counts[choice.kind])
        episode = _episode_with(rarest, choices, setting, rng)
        if episode.cost_us > left_us:
            misfits += 1
            continue
        left_us -= episode.cost_us
        counts.update(fault.kind for fault in episode.faults)
        yield episode


def _episode_with(choice: Choice, choices: Sequence[Choice], setting: Setting, rng: Rng) -> Episode:
    """Return a random episode that includes this requested fault."""
    if setting.service_groups and suits_services(choice) and (group := list(rng.choice([{}, *setting.service_groups]))):
        suitable = list(filter(suits_services, choices))
        return moved(_episode_with(choice, suitable, alone(setting, group), rng), group, rng)
    may_hit_all = choice in map(Choice, ABRUPT_CRASHES) and setting.may_crash_all(choice.kind)
    used = [choice, rng.choice(choices)] if rng.chance(PARTNER_CHANCE) else [choice]
    if Choice("power-failure") in used and Choice("kill") in choices:
        used.append(Choice("kill"))  # It is the cheaper crash at a system call.
    composer = Composer(used, setting, rng)
    if may_hit_all and rng.chance(CRASH_OF_ALL_CHANCE):
        return with_power_cuts(composer.episode([composer.crash_of_all(choice.kind)]))
    while True:
        episode = composer.any_episode()
        if any(fault.kind == choice.kind for fault in episode.faults):
            return with_power_cuts(episode)


def _in_sequence(episodes: Sequence[Episode], at_us: int) -> FaultPlan:
    faults: list[PlannedFault] = []
    for number, episode in enumerate(episodes):
        faults += [replace(fault, at_us=at_us + fault.at_us, ordered=True, episode=number) for fault in episode.faults]
        at_us += end_us(episode.faults) + episode.calm_us
    return FaultPlan(tuple(sorted(faults, key=lambda fault: fault.at_us)))


def plan_of_release_0_2(choices: Sequence[Choice], setting: Setting, *, duration_us: int, seed: int) -> FaultPlan:
    """Return the plan of episodes that release 0.2 generated, and did not store. Raises ValueError."""
    require_support(choices, setting.nodes, setting.tells_leader)
    episodes = [
        Composer(choices, setting, Rng(seed).child(f"required/{number}")).first_episode(choice)
        for number, choice in enumerate(choices)
    ]
    rng = Rng(seed).child("episodes")
    at_us = rng.integer(*FIRST_AT_US)
    left_us = duration_us - at_us - sum(episode.cost_us for episode in episodes)
    composer = Composer(choices, setting, rng.child("more"))
    untried = composer.compounds()
    rng.shuffle(untried)
    misfits = 0
    while choices and misfits < MISFITS_MAX:
        episode = composer.episode(untried.pop()()) if untried else composer.any_episode()
        if episode.cost_us > left_us:
            misfits += 1
        else:
            episodes.append(episode)
            left_us -= episode.cost_us
    rng.shuffle(episodes)
    return FaultPlan(tuple(replace(fault, episode=None) for fault in _in_sequence(episodes, at_us).faults))
