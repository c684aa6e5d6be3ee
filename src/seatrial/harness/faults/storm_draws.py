"""Generates a storm from independent random choices.

Each storm has its own subset of the faults, its own pace, and its own typical delays and durations. All times are
relative to the system's failover time, and span orders of magnitude.

Invariant: no choice describes a particular bug, and a storm has only the requested faults.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final, TypeVar

import msgspec

from seatrial.env import Rng
from seatrial.harness.cluster.cues import CueKind
from seatrial.harness.faults.base import log_uniform
from seatrial.harness.faults.episodes import Episode, Setting
from seatrial.harness.faults.plan import Choice, Load, PlannedFault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.storm import Aim, Reaction, Storm
from seatrial.harness.faults.targets import Target
from seatrial.inputs.fault_traits import Trait

T = TypeVar("T")

FAILOVERS: Final = (8, 14)  # the length of a storm
RECOVERY_FAILOVERS: Final = 2  # an estimate of the time after it
FAILOVER_MS_MIN: Final = 50.0
KINDS_IN_A_STORM: Final = (1, 2, 2, 3)
REACTIONS: Final = (1, 1, 2, 2, 3, 3)
CUES: Final = {CueKind.LOG: 4, CueKind.ELECTION: 2, CueKind.COMMIT: 1, CueKind.RECOVERY: 1}
ENGINE_CUES: Final = {**CUES, CueKind.LOG: 6, CueKind.MESSAGE: 4, CueKind.SYNC: 1}
CUE_AIMS: Final = {Aim.NODE: 20, Aim.LINK: 8, Aim.LEADER: 4, Aim.OTHER: 4, Aim.OTHERS: 1}
CLOCK_AIMS: Final = {Aim.LEADER: 12, Aim.ONE: 4, Aim.LINK: 2, Aim.OTHER: 1, Aim.ALL: 1}
CHANCES: Final = (1.0, 0.7, 0.4)
CHASE_CHANCES: Final = (1.0, 1.0, 0.7)
CUT_PREFERENCE: Final = 3
RESTORING_CHANCE: Final = 0.9
CHASE_CHANCE: Final = 0.9
SLOW_NETWORK_CHANCE: Final = 0.45  # for each requested fault that only slows the links down
# Ranges of times, in failover times. A storm draws a typical time from a range, and each fault varies it by SPREAD.
PERIOD: Final = (0.7, 3.0)
DELAY: Final = (0.001, 0.25)
REIGN: Final = (0.002, 0.6)
BRIEF: Final = (0.003, 0.05)
LONG: Final = (0.3, 1.5)
UNTIL_REPLACED: Final = 3.0
SPREAD: Final = 2.0
PATIENCE: Final = (2.0, 5.0)
LOAD: Final = (0.3, 0.9)
LOAD_SHARE_MIN: Final = 0.1
LOAD_FAILOVER_MS: Final = 1500.0  # A slower system gets a lower load, and so as many requests in a storm.


def storm_kinds(choices: Sequence[Choice], setting: Setting) -> list[str]:
    """Return those of the requested faults that a storm can use, or [] if they cannot keep this cluster busy."""
    kinds = [choice.kind for choice in choices if choice.target is None and by_name(choice.kind).storm_weight]
    is_replicated = setting.nodes > 1 and not setting.service_groups
    return kinds if is_replicated and any(by_name(kind).takes_out for kind in kinds) else []


def draw_storm(kinds: Sequence[str], setting: Setting, rng: Rng, longest_us: float = math.inf) -> Episode:
    """Return a storm with some of the `storm_kinds`."""
    failover_ms = max(setting.failover_us / 1000, FAILOVER_MS_MIN)
    duration_ms = min(failover_ms * rng.uniform(*FAILOVERS), longest_us / 1000)
    draws = _Draws(kinds, failover_ms, rng)
    cues = ENGINE_CUES if setting.has_engine else CUES
    reactions = [draws.pace(), *draws.slow_network(duration_ms)]
    reactions += [draws.chase()] if rng.chance(CHASE_CHANCE) else []
    reactions += [draws.reaction(_weighted(cues, rng)) for _ in range(rng.choice(REACTIONS))]
    load_share = max(LOAD_SHARE_MIN, min(1, LOAD_FAILOVER_MS / failover_ms))
    storm = Storm(
        reactions=tuple(reactions),
        failover_ms=failover_ms,
        patience=round(rng.uniform(*PATIENCE), 1),
        restores_majority=rng.chance(RESTORING_CHANCE),
        load=round(log_uniform(LOAD, rng) * load_share, 2),
    )
    duration_us = round(duration_ms * 1000)
    return Episode(
        name=Storm.name,
        faults=[planned_storm(storm, duration_us)],
        load=Load.STEADY,
        calm_us=setting.failover_us,
        cost_us=duration_us + RECOVERY_FAILOVERS * setting.failover_us,
    )


def planned_storm(storm: Storm, duration_us: int) -> PlannedFault:
    settings = msgspec.json.decode(msgspec.json.encode(storm))
    return PlannedFault(at_us=0, duration_us=duration_us, kind=Storm.name, target=Target.ALL, settings=settings)


class _Draws:
    """The random choices of one storm."""

    def __init__(self, kinds: Sequence[str], failover_ms: float, rng: Rng) -> None:
        self._failover_ms = failover_ms
        self._rng = rng
        weights = {kind: by_name(kind).storm_weight for kind in kinds}
        self._slowing = [kind for kind in kinds if _only_slows_links(kind)]
        # A restart costs more than a cut, and can repair a node, so crashes rarely set the pace.
        outages = {kind: weights[kind] * (1 if _is_crash(kind) else CUT_PREFERENCE) for kind in kinds}
        self._outage = _weighted({kind: outages[kind] for kind in kinds if by_name(kind).takes_out}, rng)
        self._kinds = [_weighted(weights, rng) for _ in range(rng.choice(KINDS_IN_A_STORM))]

    def pace(self) -> Reaction:
        """Return the reaction to the clock, which disturbs a cluster that has settled."""
        return Reaction(
            on=CueKind.CLOCK,
            kind=self._outage,
            aim=_weighted(CLOCK_AIMS, self._rng),
            settings=self._settings(self._outage),
            delay_ms=self._times(PERIOD),
            duration_ms=self._times(LONG),
        )

    def chase(self) -> Reaction:
        """Return a reaction that takes out each new leader, so that the system's elections set the pace."""
        replaces = self._rng.chance(0.5)
        return Reaction(
            on=CueKind.ELECTION,
            kind=self._outage,
            settings=self._settings(self._outage),
            chance=self._rng.choice(CHASE_CHANCES),
            delay_ms=self._times(REIGN),
            duration_ms=self._until_replaced() if replaces else self._times(LONG),
            replaces=replaces,
        )

    def slow_network(self, duration_ms: float) -> list[Reaction]:
        """Return faults that last for the whole storm, and widen the windows of all races."""
        kinds = [kind for kind in self._slowing if self._rng.chance(SLOW_NETWORK_CHANCE)]
        whole = (round(duration_ms), round(duration_ms))
        return [
            Reaction(on=CueKind.START, kind=kind, aim=Aim.ALL, settings=self._settings(kind), duration_ms=whole)
            for kind in kinds
        ]

    def reaction(self, cue: CueKind) -> Reaction:
        rng = self._rng
        kind = rng.choice(self._kinds)
        # Only a fault that destroys something, such as a process or a connection, matters however brief it is.
        is_brief = _is_crash(kind) and rng.chance(0.85)
        is_brief |= rng.chance(0.1)
        replaces = not is_brief and rng.chance(0.4)
        return Reaction(
            on=cue,
            kind=kind,
            aim=_weighted(CUE_AIMS, rng),
            settings=self._settings(kind),
            pick=rng.integer(1, 9999),
            chance=rng.choice(CHANCES),
            delay_ms=(0, 0) if rng.chance(0.1) else self._times(DELAY),
            duration_ms=self._until_replaced() if replaces else self._times(BRIEF if is_brief else LONG),
            replaces=replaces,
        )

    def _settings(self, kind: str) -> dict[str, object]:
        return by_name(kind).draw_for_storm(self._rng, self._failover_ms)

    def _until_replaced(self) -> tuple[float, float]:
        longest_ms = UNTIL_REPLACED * self._failover_ms
        return longest_ms, longest_ms

    def _times(self, limits: tuple[float, float]) -> tuple[float, float]:
        typical_ms = self._failover_ms * log_uniform(limits, self._rng)
        return round(typical_ms / SPREAD, 2), round(typical_ms * SPREAD, 2)


def _is_crash(kind: str) -> bool:
    return Trait.STOPS_PROCESS in by_name(kind).traits


def _only_slows_links(kind: str) -> bool:
    return by_name(kind).needs == "links" and not by_name(kind).takes_out


def _weighted(weights: Mapping[T, int], rng: Rng) -> T:
    return rng.choice([item for item, weight in weights.items() for _ in range(weight)])
