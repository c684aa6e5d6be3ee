"""Planner 2, which draws a plan from the catalogue: first the obligations, and then storms while time is left.

The faults keep their planned order and spacing even if restarts and elections are slow.

Invariant: the same requested faults, settings and seed give the same plan. It contains exactly the requested kinds.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from seatrial.env import Rng
from seatrial.harness.faults.catalogue import Catalogue
from seatrial.harness.faults.episodes import Episode, Setting, in_sequence
from seatrial.harness.faults.obligations import Rank
from seatrial.harness.faults.plan import FIRST_AT_US, Choice, FaultPlan, Load
from seatrial.harness.faults.storm_draws import RECOVERY_FAILOVERS
from seatrial.harness.faults.targets import Target

STORM_FAILOVERS_MIN: Final = 6  # with the recovery that follows
STORM_SHARE: Final = 0.75
STORM_US_MIN: Final = 2_000_000
MISFITS_MAX: Final = 12  # A plan is full once this many random episodes were too long for it.


def generate_episodes(choices: Sequence[Choice], setting: Setting, *, duration_us: int, seed: int) -> FaultPlan:
    """Return a plan that includes every requested fault, even if that exceeds the duration. Raises ValueError."""
    catalogue = Catalogue(choices, setting)
    rng = Rng(seed).child("episodes")
    at_us = rng.integer(*FIRST_AT_US)
    left_us = duration_us - at_us
    basic: list[Episode] = []
    closing: list[Episode] = []
    is_complete = True
    for obligation in catalogue.obligations(seed):
        episode = obligation.episode
        if obligation.rank is not Rank.FIRST and episode.cost_us - episode.calm_us > left_us:
            is_complete = False
            continue
        (closing if obligation.rank is Rank.CLOSING else basic).append(episode)
        left_us -= episode.cost_us
    if is_complete:
        rng.shuffle(basic)
    storms = list(_storms(catalogue, left_us, rng.child("storms")))
    left_us -= sum(storm.cost_us for storm in storms)
    more = _random_episodes(catalogue, [*basic, *closing], left_us, rng.child("more"))
    episodes = [*basic, *storms, *more, *closing]
    if not (is_complete or setting.service_groups):
        episodes = _for_a_short_run(episodes)
    return in_sequence(_with_quiet_end(episodes), at_us)


def _for_a_short_run(episodes: Sequence[Episode]) -> list[Episode]:
    """Make all episodes optional except the closing outage, because the user prefers a short run to a complete one."""
    *others, last = episodes
    optional = [replace(episode, required=False) for episode in others]
    # A closing outage tests whether a node catches up. An episode that hits the leader is not one: it tests failover.
    is_closing_outage = last.required and last.faults[-1].target is not Target.LEADER
    return [*optional, replace(last, required=is_closing_outage)]


def _with_quiet_end(episodes: Sequence[Episode]) -> Sequence[Episode]:
    """Stop the writes while the target of the last episode recovers, unless that is the leader or all nodes.

    New writes could otherwise repair the target, and hide that it has not caught up by itself.
    """
    if not episodes or episodes[-1].load is not Load.STEADY:
        return episodes
    *others, last = episodes
    if last.faults[-1].target in (Target.LEADER, Target.ALL):
        return episodes
    return [*others, replace(last, load=Load.QUIET_RECOVERY)]


def _storms(catalogue: Catalogue, left_us: int, rng: Rng) -> Iterator[Episode]:
    """Yield storms that fill at most about `STORM_SHARE` of `left_us`.

    The remaining time is for the kinds of fault and the long outages that storms lack.
    """
    left_us = round(left_us * STORM_SHARE) if catalogue.storm_kinds else 0
    failover_us = catalogue.setting.failover_us
    while left_us >= max(STORM_US_MIN, STORM_FAILOVERS_MIN * failover_us):
        storm = catalogue.storm(rng, longest_us=left_us - RECOVERY_FAILOVERS * failover_us)
        left_us -= storm.cost_us
        yield storm


def _random_episodes(catalogue: Catalogue, planned: Sequence[Episode], left_us: int, rng: Rng) -> Iterator[Episode]:
    """Yield episodes that fit into `left_us`. Each has the kind of fault that the plan has used least so far."""
    choices = catalogue.choices
    counts = Counter(fault.kind for episode in planned for fault in episode.faults)
    misfits = 0
    while choices and misfits < MISFITS_MAX:
        rarest = min(rng.sample(choices, len(choices)), key=lambda choice: counts[choice.kind])
        episode = catalogue.random_episode(rarest, rng)
        if episode.cost_us > left_us:
            misfits += 1
            continue
        left_us -= episode.cost_us
        counts.update(fault.kind for fault in episode.faults)
        yield episode
