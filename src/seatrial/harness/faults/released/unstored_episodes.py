"""The episodes of release 0.2, which did not store its plans."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Composer, Setting, in_sequence
from seatrial.harness.faults.plan import FIRST_AT_US, Choice, FaultPlan, require_support

MISFITS_MAX = 12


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
    faults = in_sequence(episodes, at_us).faults
    return FaultPlan(tuple(replace(fault, episode=None, episode_name="", assumes_survival=False) for fault in faults))
