"""The one catalogue of episodes. `run`, `search` and pytest differ only in how they draw from it.

It has the obligations, storms, the random episodes of `episodes.Composer`, and the chains of `chains.Chains`.

Invariant: an episode has only the requested faults, and a fault that was requested with a target has that target.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.env import Rng
from seatrial.harness.faults.chains import Chains
from seatrial.harness.faults.episodes import Composer, Episode, Setting, name_of, untargeted
from seatrial.harness.faults.machine import PowerFailure
from seatrial.harness.faults.obligations import Obligation, is_abrupt_crash, obligations_of, with_power_cuts
from seatrial.harness.faults.plan import Choice
from seatrial.harness.faults.process import Kill
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.service_groups import alone, moved, suits_services
from seatrial.harness.faults.storm_draws import draw_storm, storm_kinds
from seatrial.inputs.suggestions import unknown_name_message

PARTNER_CHANCE: Final = 0.5  # The probability that a random episode may use a second kind of fault.
CRASH_OF_ALL_CHANCE: Final = 0.1


@dataclass(frozen=True, slots=True)
class Catalogue:
    """The episodes that the requested faults and the cluster allow."""

    choices: Sequence[Choice]
    setting: Setting

    def obligations(self, seed: int) -> list[Obligation]:
        """Return the episodes that a complete plan must include, the strongest first.

        Raises ValueError if the cluster does not support a fault.
        """
        return obligations_of(self.choices, self.setting, seed)

    @property
    def storm_kinds(self) -> list[str]:
        """The requested faults that a storm can use. The list is empty if there can be no storm."""
        return storm_kinds(self.choices, self.setting)

    def storm(self, rng: Rng, longest_us: float = math.inf) -> Episode:
        """Return a random storm. Call this only if `storm_kinds` is not empty."""
        return draw_storm(self.storm_kinds, self.setting, rng, longest_us)

    def random_episode(self, choice: Choice, rng: Rng) -> Episode:
        """Return a random episode that includes this requested fault, and sometimes a second one.

        If the cluster has groups of service nodes, the episode may be composed for one such group instead.
        """
        setting = self.setting
        group = self._random_service_group(rng) if self._may_hit_services(choice) else []
        if group:
            # Compose the episode as if the group were a cluster of its own, and then move it to the group's nodes.
            service_faults = [other for other in self.choices if suits_services(other)]
            of_group = Catalogue(service_faults, alone(setting, group))
            return moved(of_group.random_episode(choice, rng), group, rng)
        may_hit_all = is_abrupt_crash(choice) and setting.may_crash_all(choice.kind)
        composer = Composer(self._with_partners(choice, rng), setting, rng)
        if may_hit_all and rng.chance(CRASH_OF_ALL_CHANCE):
            name = f"{by_name(choice.kind).name} of all nodes"
            return with_power_cuts(composer.episode([composer.crash_of_all(choice.kind)], name))
        while True:  # The composer may use only the other faults, so retry until the episode has the requested one.
            episode = composer.any_episode()
            if any(fault.kind == choice.kind for fault in episode.faults):
                return with_power_cuts(episode)

    def _with_partners(self, choice: Choice, rng: Rng) -> list[Choice]:
        """Return the faults that an episode may use: this one, and sometimes another of the requested faults."""
        usable = [choice, rng.choice(self.choices)] if rng.chance(PARTNER_CHANCE) else [choice]
        has_power_failure = bool(untargeted(usable, lambda other: other.is_a(PowerFailure)))
        if has_power_failure:
            # If kills were requested too, add one. It is the cheaper way to crash a node at a system call.
            kills = untargeted(self.choices, lambda other: other.is_a(Kill))
            if kills:
                usable.append(Choice(kills[0]))
        return usable

    def _random_service_group(self, rng: Rng) -> list[int]:
        """Return the nodes of a random group of services, or [] if the main nodes are drawn instead."""
        groups = [list(group) for group in self.setting.service_groups]
        return rng.choice([[], *groups])

    def _may_hit_services(self, choice: Choice) -> bool:
        return bool(self.setting.service_groups) and suits_services(choice)

    def episode(self, name: str, seed: int) -> Episode:
        """Return the episode with this name. Raises ValueError with the possible names."""
        rng = Rng(seed).child("catalogue")
        episodes = {obligation.episode.name: obligation.episode for obligation in self.obligations(seed)}
        for compose in Composer(self.choices, self.setting, rng).compounds():
            episodes[name_of(compose)] = Episode(name=name_of(compose), faults=compose())
        chains = Chains(self.choices, self.setting, rng)
        if chains.are_possible:
            chain = chains.draw()
            episodes[chain.name] = chain
        if self.storm_kinds:
            storm = self.storm(rng.child("storm"))
            episodes[storm.name] = storm
        if name not in episodes:
            raise ValueError(unknown_name_message("episode", name, episodes))
        return episodes[name]
