"""Draws the episodes of one trial of a search from the catalogue.

Invariants:
- The same scope, trial number and random stream give the same episodes.
- The kinds of episode that the scope allows take turns, evenly spread and in proportion to their weights.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import accumulate
from typing import Final

from seatrial.env import Rng
from seatrial.harness.faults.catalogue import GENERATORS, MIXED, Generator
from seatrial.harness.faults.episodes import Episode, Scope
from seatrial.harness.faults.generators.endings import with_endings
from seatrial.harness.faults.generators.member_changes import MemberChanges, without_changes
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


@dataclass(frozen=True, slots=True, kw_only=True)
class Turn:
    """The place of a trial in its search.

    Attributes:
        number: Its number, counted from 0.
        size: The size of the search's trials.
        is_brief: Whether it is smaller than that, and has the shortest storms.
        has_operations: Whether any trial of the search sends declared operations.
        without_operations: The number of trials just before it that sent none.
        due: The faults whose turn it is. Many occur only in `mixed` episodes, which are too few to draw them all.
    """

    number: int
    size: int
    is_brief: bool = False
    has_operations: bool = False
    without_operations: int = 0
    due: Sequence[Choice] = ()


def draw_episodes(scope: Scope, turn: Turn, rng: Rng, *, needs_every_fault: bool = False) -> list[Episode]:
    """Return the episodes of one trial of a search.

    With `needs_every_fault`, each requested fault that they lack gets one more episode. A storm's faults do not count,
    because their cues may never occur. Otherwise only the due faults get one, and some others are omitted at random.
    """
    needed = [choice for choice in scope.choices if needs_every_fault or choice in turn.due]
    choices = scope.choices if needs_every_fault else _without_some(scope.choices, rng.child("omitted"))
    longest_us = (LEFT_FAILOVERS_MIN if turn.is_brief else EPISODE_FAILOVERS) * scope.setting.failover_us
    scope = replace(scope, choices=choices, uses=Counter(), left_us=max(LEFT_US_MIN, longest_us))
    members = MemberChanges(scope, rng.child("members"), required=needed)
    episodes = []
    ordinary = replace(scope, choices=without_changes(choices))
    for place, generator in enumerate(_generators_of(turn, ordinary)):
        for episode in members.next_episodes(partial(generator.draw, rng=rng.child(f"episode {place}")), scope):
            scope.uses.update(fault.kind for fault in episode.faults)
            episodes.append(episode)
    episodes += members.last_episodes()
    for choice in without_changes(needed):
        if scope.uses[choice.kind]:
            continue
        draw, alone = partial(MIXED.draw, rng=rng.child("lacking")), Scope([choice], scope.setting)
        if members.can_get(choice):
            episodes += members.next_episodes(draw, alone)
        elif first := draw(alone):
            episodes.insert(0, first)
    return with_endings(episodes, scope, rng)


def due_faults(order: Sequence[Choice], number: int, size: int) -> list[Choice]:
    """Return the faults of a trial's stretch of an endless cycle. Larger trials get more."""
    count = min(size // SMALL, len(order))
    return [order[place % len(order)] for place in range(number * count, (number + 1) * count)]


def _generators_of(turn: Turn, scope: Scope) -> list[Generator]:
    """Return the generators of a trial's episodes: those that begin in its stretch of an endless cycle.

    Trials share one cycle, or some kinds would fall between their stretches. So a trial without operations has the
    heaviest kind in place of one that needs them, and the next trial with operations makes up for that.
    """
    possible = _possible(scope)
    if not possible:
        return []
    omits_operations = turn.has_operations and not scope.setting.has_operations
    order = _cycle(_possible(_with_operations(scope, sent=True)) if omits_operations else possible)
    *starts, length = accumulate((generator.cost for generator in order), initial=0)
    # Episodes with large values cost more. A stretch that is as long as the costliest turn always has one.
    used = max(SMALL, turn.size // 2) if turn.is_brief or scope.setting.has_large_values else turn.size
    by_start = dict(zip(starts, order, strict=True))
    first = turn.number * turn.size

    def beginning_in(positions: range) -> list[Generator]:
        return [by_start[position % length] for position in positions if position % length in by_start]

    due = beginning_in(range(first, first + used))
    if scope.setting.has_operations and turn.without_operations and not turn.is_brief:
        earlier = beginning_in(range(first - turn.without_operations * turn.size, first))
        passed_over = set(earlier) - {*due, *_possible(_with_operations(scope, sent=False))}
        due += passed_over
    heaviest = max(possible, key=lambda generator: generator.search)
    return sorted((generator if generator in possible else heaviest for generator in due), key=GENERATORS.index)


def _with_operations(scope: Scope, *, sent: bool) -> Scope:
    return replace(scope, setting=replace(scope.setting, has_operations=sent))


def _possible(scope: Scope) -> list[Generator]:
    return [generator for generator in GENERATORS if generator.search and generator.draw(scope, Rng(0))]


def _cycle(generators: Sequence[Generator]) -> list[Generator]:
    """Return the generators, each as often as it weighs, and evenly spread."""
    turns = [((turn + 0.5) / one.search, one) for one in generators for turn in range(one.search)]
    return [generator for _, generator in sorted(turns, key=lambda turn: turn[0])]


def _without_some(choices: Sequence[Choice], rng: Rng) -> Sequence[Choice]:
    """Omit each fault of `TRIAL_SHARES` at random, unless no fault would remain."""
    omitted = [fault for fault, share in TRIAL_SHARES.items() if not rng.chance(share)]
    return [choice for choice in choices if built_in_of(choice.kind) not in omitted] or choices
