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
LOAD_MAX: Final = 1000  # the highest load that `Storm` accepts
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
    absent_ms, load = _draw_duration_and_load(extreme, storm.failover_ms, rate, rng)
    outage_rule = _outage_from_start(rng.choice(kinds), absent_ms)
    recovery_rules = [reaction for reaction in storm.reactions if reaction.on is CueKind.RECOVERY]
    storm = structs.replace(
        storm,
        reactions=(outage_rule, *recovery_rules),
        standstill=None,  # The storm must not end the outage early.
        load=round(min(load, LOAD_MAX), 2),
    )
    duration_us = round(1000 * (absent_ms + RETURN_FAILOVERS * storm.failover_ms))
    return [replace(episode, faults=[planned_storm(storm, duration_us)])]


def _draw_duration_and_load(extreme: Extreme, failover_ms: float, rate: float, rng: Rng) -> tuple[float, float]:
    """Return the duration of a node's absence in ms, and the load meanwhile as a multiple of the request `rate`."""
    if extreme is Extreme.LONG_OUTAGE:
        return 1000 * log_uniform(OUTAGE_S, rng), IDLE_LOAD
    absent_ms = ABSENT_FAILOVERS * failover_ms
    requests_to_miss = log_uniform(BACKLOG_REQUESTS if extreme is Extreme.BACKLOG else LARGE_REQUESTS, rng)
    requests_at_usual_rate = rate * absent_ms / 1000
    return absent_ms, requests_to_miss / requests_at_usual_rate


def _outage_from_start(kind: str, duration_ms: float) -> Reaction:
    """Return the rule that injects this kind of fault into one follower when the storm starts."""
    # The node must miss the writes, so a network cut must drop its traffic instead of delivering it later.
    placeholder = PlannedFault(at_us=0, duration_us=0, kind=kind, target=())
    settings = dict(without_delivery(placeholder).settings)
    fixed_duration_ms = (round(duration_ms), round(duration_ms))
    return Reaction(on=CueKind.START, kind=kind, aim=Aim.OTHER, settings=settings, duration_ms=fixed_duration_ms)
