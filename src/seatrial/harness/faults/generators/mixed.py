"""Generates the episodes of `Composer`: a single fault, or a compound such as a rolling outage.

Invariant: every kind of fault can have such an episode, so this generator suits every trial.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Composer, Episode, Scope, untargeted
from seatrial.harness.faults.generators.obligations import is_abrupt_crash, with_power_cuts
from seatrial.harness.faults.machine import PowerFailure
from seatrial.harness.faults.plan import Choice
from seatrial.harness.faults.process import Kill
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.service_groups import alone, moved, suits_services

PARTNER_CHANCE: Final = 0.5  # The probability that an episode may use a second kind of fault.
CRASH_OF_ALL_CHANCE: Final = 0.1


def draw_mixed(scope: Scope, rng: Rng) -> Episode | None:
    """Return a random episode with the kind of fault that the plan has used least."""
    if not scope.choices:
        return None
    shuffled = rng.sample(scope.choices, len(scope.choices))
    return _episode_with(min(shuffled, key=lambda choice: scope.uses[choice.kind]), scope, rng)


def _episode_with(choice: Choice, scope: Scope, rng: Rng) -> Episode:
    """Return a random episode that includes this requested fault, and sometimes a second one.

    If the cluster has groups of service nodes, the episode may be composed for one such group instead.
    """
    setting = scope.setting
    may_hit_services = bool(setting.service_groups) and suits_services(choice)
    group: list[int] = rng.choice([[], *map(list, setting.service_groups)]) if may_hit_services else []
    if group:
        # Compose the episode as if the group were a cluster of its own, and then move it to the group's nodes.
        of_group = Scope(list(filter(suits_services, scope.choices)), alone(setting, group))
        return moved(_episode_with(choice, of_group, rng), group, rng)
    may_hit_all = is_abrupt_crash(choice) and setting.may_crash_all(choice.kind)
    composer = Composer(_with_partners(choice, scope.choices, rng), setting, rng)
    if may_hit_all and rng.chance(CRASH_OF_ALL_CHANCE):
        name = f"{by_name(choice.kind).name} of all nodes"
        return with_power_cuts(composer.episode([composer.crash_of_all(choice.kind)], name))
    while True:  # The composer may use only the other faults, so retry until the episode has the requested one.
        episode = composer.any_episode()
        if any(fault.kind == choice.kind for fault in episode.faults):
            return with_power_cuts(episode)


def _with_partners(choice: Choice, choices: Sequence[Choice], rng: Rng) -> list[Choice]:
    """Return the faults that an episode may use: this one, and sometimes another of the requested faults."""
    usable = [choice, rng.choice(choices)] if rng.chance(PARTNER_CHANCE) else [choice]
    has_power_failure = bool(untargeted(usable, lambda other: other.is_a(PowerFailure)))
    kills = untargeted(choices, lambda other: other.is_a(Kill))
    if has_power_failure and kills:  # A kill is the cheaper way to crash a node at a system call.
        usable.append(Choice(kills[0]))
    return usable
