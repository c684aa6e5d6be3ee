"""Makes a storm large or long, so that a search also crosses the limits for which a system has no option."""

from __future__ import annotations

from dataclasses import replace
from enum import StrEnum
from typing import Final

from msgspec import structs

from seatrial.env import Rng
from seatrial.harness.cluster.cues import CueKind
from seatrial.harness.faults.base import log_uniform
from seatrial.harness.faults.catalogue import Catalogue
from seatrial.harness.faults.episodes import Episode, is_crash, is_cut, untargeted, without_delivery
from seatrial.harness.faults.plan import PlannedFault
from seatrial.harness.faults.storm import Aim, Reaction, Storm
from seatrial.harness.faults.storm_draws import planned_storm

BACKLOG_REQUESTS: Final = (1200, 3000)
LARGE_REQUESTS: Final = (60, 200)
OUTAGE_S: Final = (40.0, 300.0)
IDLE_LOAD: Final = 0.05
ABSENT_FAILOVERS: Final = 3
RETURN_FAILOVERS: Final = 1  # The storm lasts this much longer than the absence, so that it can disturb the return.


class Extreme(StrEnum):
    """The unusual scale of a trial."""

    NONE = "none"
    BACKLOG = "backlog"  # A node misses thousands of writes.
    LARGE_VALUES = "large-values"
    LONG_OUTAGE = "long-outage"  # A node is absent for minutes, while the cluster is almost idle.


def absence(extreme: Extreme, catalogue: Catalogue, rate: float, rng: Rng) -> list[Episode]:
    """Return a storm in which one node is down or cut off for very many requests or for a very long time.

    Of a random storm's rules, only those that react to a node's recovery are kept. `rate` is the usual number of
    requests per second. The list is empty if the trial has no extreme, or no requested fault is suitable.
    """
    kinds = untargeted(catalogue.choices, lambda choice: is_crash(choice) or is_cut(choice))
    kinds = [kind for kind in kinds if kind in catalogue.storm_kinds]
    if extreme is Extreme.NONE or not kinds:
        return []
    episode = catalogue.storm(rng)
    storm = episode.faults[0].build()
    assert isinstance(storm, Storm)
    absent_ms = ABSENT_FAILOVERS * storm.failover_ms
    if extreme is Extreme.LONG_OUTAGE:
        absent_ms, load = 1000 * log_uniform(OUTAGE_S, rng), IDLE_LOAD
    else:
        requests = log_uniform(BACKLOG_REQUESTS if extreme is Extreme.BACKLOG else LARGE_REQUESTS, rng)
        load = requests / (rate * absent_ms / 1000)
    # Only the kind and the settings of this fault are used. A cut must drop its traffic, not deliver it later.
    outage = without_delivery(PlannedFault(at_us=0, duration_us=0, kind=rng.choice(kinds), target=()))
    duration_range_ms = (round(absent_ms), round(absent_ms))
    absent_from_start = Reaction(
        on=CueKind.START, kind=outage.kind, aim=Aim.OTHER, settings=dict(outage.settings), duration_ms=duration_range_ms
    )
    on_return = [reaction for reaction in storm.reactions if reaction.on is CueKind.RECOVERY]
    # With `standstill=None`, the storm never ends an outage early. 1000 is the highest load that `Storm` accepts.
    storm = structs.replace(
        storm, reactions=(absent_from_start, *on_return), standstill=None, load=round(min(load, 1000), 2)
    )
    duration_us = round(1000 * (absent_ms + RETURN_FAILOVERS * storm.failover_ms))
    return [replace(episode, faults=[planned_storm(storm, duration_us)])]
