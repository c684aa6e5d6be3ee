"""Chooses the next trial of a search: a freshly drawn one, or variations of rounds that reached something rare.

Invariant: learning only inserts trials. The drawn ones have the same seeds as they would without it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from msgspec.structs import replace

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Episode, episodes_of, plan_of
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.faults.registry import by_name
from seatrial.harness.search.campaign import Campaign
from seatrial.harness.search.findings import Examination
from seatrial.harness.search.memory import KeptRound, Memory
from seatrial.harness.search.shrinking import has_storm
from seatrial.harness.search.trials import SEQUENCE, Space, Unusable
from seatrial.harness.search.variations import vary
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan

BREADTH_FIRST: Final = 12  # drawn trials. An earlier start gained nothing in benchmarks/learning.py.
DRAWN_PER_VARIED: Final = 3
VARIED_STORMS: Final = 4  # in a trial
VARIED_ROUNDS: Final = 12  # in a trial without storms
VARIED_SEEDS: Final = 2000 * SEQUENCE  # The distance of their seeds from those of the drawn trials.


class Schedule:
    """The order of a search's trials."""

    def __init__(self, space: Space, campaign: Campaign, memory: Memory) -> None:
        self._space = space
        self._campaign = campaign
        self._memory = memory
        self._drawn_in_a_row = 0
        self._varied_seeds: set[int] = set()

    @property
    def varied(self) -> int:
        """The number of trials in this search that varied kept rounds instead of drawing new ones."""
        return len(self._varied_seeds)

    def next_trial(self) -> Trial:
        """Return a newly drawn trial, or at intervals one that varies the rounds which reached something rare."""
        avoided = self._campaign.avoided()
        has_drawn_enough = self._memory.drawn >= BREADTH_FIRST
        is_variation_due = has_drawn_enough and self._drawn_in_a_row >= DRAWN_PER_VARIED
        candidates = self._memory.rounds if is_variation_due else []
        kept = [kept_round for kept_round in candidates if self._is_usable(kept_round, avoided)]
        trial = self._variations(kept, avoided) if kept else self._drawn(avoided)
        rng = Rng(trial.seed).child("avoid")
        return self._space.without(self._campaign.avoided_tunables(rng), trial, rng)

    def learn(self, trial: Trial, examination: Examination) -> None:
        """Remember what the rounds of a finished trial have reached, so that later trials can vary the best."""
        is_drawn = trial.seed not in self._varied_seeds
        self._memory.learn(trial, examination, self._space.base.faults, is_drawn=is_drawn)

    def _drawn(self, avoided: Collection[str]) -> Trial:
        """Draw the trial of the next seed, without the cluster sizes or large values that have proved unusable."""
        campaign = self._campaign
        seed = self._space.base.seed + self._memory.drawn
        self._memory.drawn += 1
        self._drawn_in_a_row += 1
        unusable = Unusable(node_counts=set(campaign.unusable), large_values=bool(campaign.large_values_refused))
        space = self._space.for_seed(seed, is_interpreted=bool(campaign.coverage.interpreters))
        return space.trial(seed, unusable=unusable, avoided=avoided)

    def _is_usable(self, kept: KeptRound, avoided: Collection[str]) -> bool:
        """Return whether a kept round suits this search, and has none of the `avoided` kinds of fault."""
        if not kept.suits(self._space) or kept.setup.nodes in self._campaign.unusable:
            return False
        kinds = (kind for fault in kept.episode.faults for kind in fault.kinds)
        return not any(by_name(kind).name in avoided for kind in kinds)

    def _variations(self, kept: Sequence[KeptRound], avoided: Collection[str]) -> Trial:
        """Return a trial that consists of variations of kept rounds.

        The first round that is chosen decides the trial's settings. The others have the same settings, and are storms
        (faults injected by rules, in reaction to the cluster's events) if and only if it is one.
        """
        seed = self._space.base.seed + VARIED_SEEDS + self._memory.varied
        self._varied_seeds.add(seed)
        self._memory.varied += 1
        self._drawn_in_a_row = 0
        rng = Rng(seed).child("vary")
        first = _take(kept, rng)
        is_storm = has_storm([first.episode])
        alike = [other for other in kept if other.setup == first.setup and has_storm([other.episode]) == is_storm]
        count = VARIED_STORMS if is_storm else VARIED_ROUNDS
        chosen = [first, *(_take(alike, rng) for _ in range(count - 1))]
        # A newly drawn trial supplies the upgrades, and fresh rounds from which the variations can take faults.
        trial = self._space.trial(seed, avoided=avoided, like=first.setup)
        rounds = episodes_of(FaultPlan.from_data(trial.plan))
        upgrades = [episode for episode in rounds if episode.is_upgrade]
        fresh = [episode for episode in rounds if not episode.is_upgrade]
        varied = [vary(kept_round.episode, fresh, rng) for kept_round in chosen]
        for upgrade in upgrades:
            _insert_upgrade(varied, upgrade)
        return with_plan(replace(trial, value_size=first.value_size), plan_of(varied))


def _insert_upgrade(rounds: list[Episode], upgrade: Episode) -> None:
    """Insert an upgrade so that one round separates it from the previous upgrade. The first one follows two rounds."""
    upgrade_indexes = [index for index, episode in enumerate(rounds) if episode.is_upgrade]
    position = upgrade_indexes[-1] + 2 if upgrade_indexes else 2
    rounds.insert(position, upgrade)


def _take(kept: Sequence[KeptRound], rng: Rng) -> KeptRound:
    """Choose a round in proportion to its weight, and count its variation."""
    # This is weighted sampling by the largest random key (Efraimidis and Spirakis).
    chosen = max(kept, key=lambda kept_round: rng.random() ** (1 / kept_round.weight))
    chosen.variations += 1
    return chosen
