"""Chooses the next trial of a search: that of the next seed, without what the earlier trials have ruled out."""

from __future__ import annotations

from msgspec.structs import replace

from seatrial.env import Rng
from seatrial.harness.search.campaign import Campaign
from seatrial.harness.search.memory import Memory
from seatrial.harness.search.trials import Space, Unusable
from seatrial.harness.trial.settings.model import Trial


def next_trial(space: Space, campaign: Campaign, memory: Memory) -> Trial:
    """Draw the next trial, and count it in `memory`.

    It has no size or large values that have proved unusable, and usually avoids the causes of frequent findings.
    """
    seed = space.base.seed + memory.drawn
    memory.drawn += 1
    unusable = Unusable(
        node_counts=set(campaign.unusable),
        large_values=bool(campaign.large_values_refused),
        failover_s=campaign.checklist.slower_failover_s(space.driver.failover_time),
    )
    of_seed = space.for_seed(seed, is_interpreted=bool(campaign.totals.coverage.interpreters))
    trial = of_seed.trial(seed, unusable=unusable, avoided=campaign.avoided())
    trial = replace(trial, deletions=trial.deletions or campaign.deletions)
    rng = Rng(seed).child("avoid")
    return space.without(campaign.avoided_tunables(rng), trial, rng)
