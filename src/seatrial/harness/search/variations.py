"""Varies a round: it loses a part, gets other times, or gains a part of a freshly drawn round.

Invariant: a variation has only faults of the round and of the fresh ones.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from seatrial.env import Rng
from seatrial.harness.faults.base import log_uniform
from seatrial.harness.faults.episodes import Episode, end_us
from seatrial.harness.faults.plan import Load, PlannedFault
from seatrial.harness.faults.storm import REACTIONS_MAX
from seatrial.harness.search.shrinking import at_any_site, has_storm, reactions_of, with_reactions

RULE_SCALE: Final = (1 / 3, 3.0)
# A planned outage is not made longer, because the planner has limited it to what a node's start can wait for.
ROUND_SCALE: Final = (0.3, 1.0)
ANY_SITE_CHANCE: Final = 0.3

Rule = Mapping[str, Any]


def vary(episode: Episode, fresh: Sequence[Episode], rng: Rng) -> Episode:
    """Return a random variation of the episode, which may borrow a part of one of the newly generated `fresh` ones.

    In a storm (a fault whose rules react to the cluster's events), the rules are varied. Otherwise the faults are. The
    episode may also stay unchanged, since another seed already gives another execution.
    """
    if not has_storm([episode]):
        return replace(episode, faults=_varied_faults(episode.faults, fresh, rng))
    storm = next(fault for fault in episode.faults if reactions_of(fault))  # Only a storm has reactions (rules).
    fresh_faults = [fault for other in fresh for fault in other.faults]
    fresh_rules = [rule for fault in fresh_faults for rule in reactions_of(fault)]
    rules = _varied_rules(reactions_of(storm), fresh_rules, rng)
    return replace(episode, faults=[with_reactions(storm, rules)])


def _varied_rules(rules: Sequence[Rule], spares: Sequence[Rule], rng: Rng) -> Sequence[Rule]:
    """Return a storm's rules with at most one change: one is rescaled or dropped, or one of `spares` is added."""
    index = rng.integer(0, len(rules) - 1)
    before, after = rules[:index], rules[index + 1 :]
    variants = [rules, [*before, _rescaled(rules[index], rng), *after]]
    if index > 0:  # The first rule is never dropped, because it keeps a storm going.
        variants.append([*before, *after])
    if spares and len(rules) < REACTIONS_MAX:
        variants += [[*rules, rng.choice(spares)]] * 2  # Listing it twice doubles its chance.
    return rng.choice(variants)


def _rescaled(rule: Rule, rng: Rng) -> Rule:
    """Return the rule with its delay or its duration scaled by a random factor.

    No time shrinks below 1 ms, which is the shortest period, and a time that is already shorter does not shrink.
    """
    name = rng.choice([name for name in ("delay_ms", "duration_ms") if name in rule])
    scale = log_uniform(RULE_SCALE, rng)

    def scaled(time_ms: float) -> float:
        shortest_ms = min(time_ms, 1)
        return round(max(shortest_ms, time_ms * scale), 2)

    return {**rule, name: [scaled(time_ms) for time_ms in rule[name]]}


def _varied_faults(faults: Sequence[PlannedFault], fresh: Sequence[Episode], rng: Rng) -> Sequence[PlannedFault]:
    """Return an episode's faults unchanged, rescaled, without one of them, or followed by an episode from `fresh`."""
    # A fault's trigger may name a call site by its id, which changes when the program is rebuilt. So the triggers are
    # sometimes widened to any call site of the same kind.
    if rng.chance(ANY_SITE_CHANCE):
        faults = [at_any_site(fault) for fault in faults]
    scale = log_uniform(ROUND_SCALE, rng)
    rescaled = [
        replace(fault, at_us=int(fault.at_us * scale), duration_us=int(fault.duration_us * scale)) for fault in faults
    ]
    variants = [faults, rescaled]
    if len(faults) > 1:
        dropped = rng.choice(faults)
        variants.append([fault for fault in faults if fault is not dropped])
    # A sequel contributes only its faults, so it must not depend on a particular load.
    sequels = [other.faults for other in fresh if other.load is Load.ANY and not has_storm([other])]
    if sequels:
        sequel = rng.choice(sequels)  # It follows at once, before the cluster has recovered.
        shift_us = end_us(faults) - min(fault.at_us for fault in sequel)
        extended = [*faults, *(replace(fault, at_us=fault.at_us + shift_us) for fault in sequel)]
        variants += [extended] * 2  # Listing it twice doubles its chance.
    return rng.choice(variants)
