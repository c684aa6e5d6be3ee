"""Draws the episodes of one trial of a search from the catalogue.

Invariants:
- The same scope, trial number and random stream give the same episodes.
- The kinds of episode that the scope allows take turns, evenly spread and in proportion to their weights.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from itertools import accumulate
from typing import Final

from seatrial.env import Rng
from seatrial.harness.faults.catalogue import GENERATORS, MIXED, Generator
from seatrial.harness.faults.episodes import Episode, Scope
from seatrial.harness.faults.generators.storms import LEFT_FAILOVERS_MIN, LEFT_US_MIN
from seatrial.harness.faults.machine import PowerFailure
from seatrial.harness.faults.operations import Maintenance
from seatrial.harness.faults.plan import Choice
from seatrial.harness.faults.registry import built_in_of

# The sizes of a trial, as sums of `Generator.cost`. Its episodes pay for the start of its cluster and its final checks.
SMALL: Final = 6
MEDIUM: Final = 12
LARGE: Final = 32
EPISODE_FAILOVERS: Final = 14  # More and shorter storms try more rules in the same time.
# The share of the trials that have these faults. A frequent failure after one of them would hide all other bugs.
TRIAL_SHARES: Final = {PowerFailure: 0.4, Maintenance: 0.7}


def draw_episodes(
    scope: Scope, number: int, size: int, rng: Rng, *, needs_every_fault: bool = False, is_brief: bool = False
) -> list[Episode]:
    """Return the episodes of the search's trial with this number, counted from 0.

    With `needs_every_fault`, each requested fault that they lack gets one more episode. A storm's faults do not count,
    because their cues may never occur. Otherwise some faults are omitted at random. A trial that `is_brief` is
    small, and has the shortest storms.
    """
    choices = scope.choices if needs_every_fault else _without_some(scope.choices, rng.child("omitted"))
    longest_us = (LEFT_FAILOVERS_MIN if is_brief else EPISODE_FAILOVERS) * scope.setting.failover_us
    scope = replace(scope, choices=choices, uses=Counter(), left_us=max(LEFT_US_MIN, longest_us))
    episodes = []
    for place, generator in enumerate(_turns(scope, number, size, is_brief=is_brief)):
        if episode := generator.draw(scope, rng.child(f"episode {place}")):
            scope.uses.update(fault.kind for fault in episode.faults)
            episodes.append(episode)
    lacking = [choice for choice in choices if needs_every_fault and not scope.uses[choice.kind]]
    of_lacking = (MIXED.draw(Scope([choice], scope.setting), rng.child("lacking")) for choice in lacking)
    return [*episodes, *filter(None, of_lacking)]


def _turns(scope: Scope, number: int, size: int, *, is_brief: bool) -> list[Generator]:
    """Return the generators of a trial's episodes: those whose turns begin in its stretch of an endless cycle."""
    order = _cycle(scope)
    if not order:
        return []
    *starts, length = accumulate((generator.cost for generator in order), initial=0)
    # Episodes with large values cost more. A stretch that is as long as the costliest turn always has one.
    used = max(SMALL, size // 2) if is_brief or scope.setting.has_large_values else size
    turns = dict(zip(starts, order, strict=True))
    stretch = (position % length for position in range(number * size, number * size + used))
    return sorted((turns[position] for position in stretch if position in turns), key=GENERATORS.index)


def _cycle(scope: Scope) -> list[Generator]:
    """Return the possible generators, each as often as it weighs, and evenly spread."""
    possible = [generator for generator in GENERATORS if generator.search and generator.draw(scope, Rng(0))]
    turns = [((turn + 0.5) / generator.search, generator) for generator in possible for turn in range(generator.search)]
    return [generator for _, generator in sorted(turns, key=lambda turn: turn[0])]


def _without_some(choices: Sequence[Choice], rng: Rng) -> Sequence[Choice]:
    """Omit each fault of `TRIAL_SHARES` at random, unless no fault would remain."""
    omitted = [fault for fault, share in TRIAL_SHARES.items() if not rng.chance(share)]
    return [choice for choice in choices if built_in_of(choice.kind) not in omitted] or choices
