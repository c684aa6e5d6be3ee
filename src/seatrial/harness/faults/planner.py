"""Planner 2, which draws a plan from the catalogue: first the obligations, and then random episodes while time is left.

The faults keep their planned order and spacing even if restarts and elections are slow.

Invariant: the same requested faults, settings and seed give the same plan. It contains exactly the requested kinds.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from seatrial.env import Rng
from seatrial.harness.faults.catalogue import GENERATORS, Generator
from seatrial.harness.faults.episodes import Episode, Scope, Setting, in_sequence
from seatrial.harness.faults.generators.obligations import Rank, obligations_of
from seatrial.harness.faults.plan import FIRST_AT_US, Choice, FaultPlan, Load
from seatrial.harness.faults.targets import Target

RELEASED_STREAMS: Final = {"storm": "storms", "mixed": "more"}  # With these random streams, a seed keeps its plan.
MISFITS_MAX: Final = 12  # A plan is full once this many random episodes were too long for it.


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
    uses = Counter(fault.kind for episode in (*basic, *closing) for fault in episode.faults)
    episodes = [*basic, *_drawn(Scope(choices, setting, uses, left_us), rng), *closing]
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


def _drawn(scope: Scope, rng: Rng) -> Iterator[Episode]:
    """Yield the episodes that fill the time that is left. Each generator gets its share, and passes on what remains."""
    generators = [generator for generator in GENERATORS if generator.run]
    left_us = scope.left_us
    for place, generator in enumerate(generators):
        share = generator.run / sum(later.run for later in generators[place:])
        stream = rng.child(RELEASED_STREAMS.get(generator.purpose, generator.purpose))
        for episode in _filling(generator, replace(scope, left_us=round(left_us * share)), stream):
            left_us -= episode.cost_us
            yield episode


def _filling(generator: Generator, scope: Scope, rng: Rng) -> Iterator[Episode]:
    """Yield episodes of one kind while they fit, and count their faults in `scope.uses`."""
    misfits = 0
    while misfits < MISFITS_MAX and (episode := generator.draw(scope, rng)):
        if episode.cost_us > scope.left_us:
            misfits += 1
            continue
        scope = replace(scope, left_us=scope.left_us - episode.cost_us)
        scope.uses.update(fault.kind for fault in episode.faults)
        yield episode
