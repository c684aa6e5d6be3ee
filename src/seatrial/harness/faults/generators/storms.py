"""Generates a storm from independent random choices.

Each storm has its own subset of the faults, its own beat and rules from `storm_patterns`, and a few random rules.

Invariant: a storm has only the requested faults.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final, TypeVar

import msgspec

from seatrial.env import Rng
from seatrial.harness.cluster.cues import CueKind
from seatrial.harness.faults.base import log_uniform
from seatrial.harness.faults.episodes import Episode, Scope
from seatrial.harness.faults.generators.storm_patterns import (
    ANY_TIME,
    AT_ONCE,
    BEATS,
    BRIEF,
    LONG,
    SHORT,
    SOON,
    SUCCESSION,
    UNTIL_NEEDED,
    Beat,
    Pattern,
    Range,
    Suits,
    only_slows_down,
    splits_the_cluster,
    stops_the_process,
)
from seatrial.harness.faults.plan import Load, PlannedFault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.storm import Aim, Reaction, Storm
from seatrial.harness.faults.targets import Target, budget_of

T = TypeVar("T")

# Times are in failover times.
RECOVERY_FAILOVERS: Final = 2  # an estimate of the time after a storm
LEFT_FAILOVERS_MIN: Final = 6  # A storm and its recovery need this much time, and at least `LEFT_US_MIN`.
LEFT_US_MIN: Final = 2_000_000
RESTART_SHARE: Final = 0.25
PATIENCE: Final = (1.5, 5.0)
STANDSTILL: Final = (0.08, 0.4)
FAILOVER_MS_MIN: Final = 50.0
LOAD_SHARE_MIN: Final = 0.1
LOAD_FAILOVER_MS: Final = 1000.0  # A slower system gets a lower load, and so as many requests in a storm.
KIND_CHANCE: Final = 0.85
SPLIT_CHANCE: Final = 0.6
RANDOM_KIND_COUNTS: Final = (1, 2, 2, 3)
CUES: Final = {CueKind.LOG: 4, CueKind.ELECTION: 2, CueKind.COMMIT: 1, CueKind.RECOVERY: 1}
ENGINE_CUES: Final = {**CUES, CueKind.LOG: 6, CueKind.MESSAGE: 4, CueKind.SYNC: 1}
OPERATION_CUES: Final = {CueKind.OPERATION: 8}
RANDOM_AIMS: Final = {Aim.NODE: 20, Aim.LINK: 6, Aim.LEADER: 4, Aim.OTHER: 4, Aim.OTHERS: 1, Aim.ALL: 1}


def _storm_kinds(scope: Scope) -> list[str]:
    """Return those of the requested faults that a storm can use, or [] if they cannot keep this cluster busy."""
    choices, setting = scope.choices, scope.setting
    kinds = [choice.kind for choice in choices if choice.target is None and by_name(choice.kind).storm_weight]
    is_replicated = setting.nodes > 1 and not setting.service_groups
    has_outage = any(by_name(kind).takes_out for kind in kinds)
    return kinds if is_replicated and has_outage else []


def draw_storm(scope: Scope, rng: Rng, beats: Sequence[Beat] = BEATS) -> Episode | None:
    """Return an episode with one random storm, which uses some of the requested faults.

    A storm is a set of rules that inject faults in reaction to the cluster's events. Its rules, duration and load are
    drawn from one of `beats`, each of which describes a style of storm.
    """
    kinds, setting = _storm_kinds(scope), scope.setting
    if not kinds or scope.left_us < max(LEFT_US_MIN, LEFT_FAILOVERS_MIN * setting.failover_us):
        return None
    longest_us = scope.left_us - RECOVERY_FAILOVERS * setting.failover_us
    failover_ms = max(setting.failover_us / 1000, FAILOVER_MS_MIN)
    beat = _weighted([(candidate, candidate.weight) for candidate in beats], rng)
    duration_ms = min(failover_ms * rng.uniform(*beat.duration), longest_us / 1000)
    draws = _Draws(_subset(kinds, rng), setting.nodes, failover_ms, rng)
    cue_weights = (ENGINE_CUES if setting.has_engine else CUES) | (OPERATION_CUES if setting.has_operations else {})
    rules = draws.all_rules(beat, duration_ms, cue_weights=cue_weights)
    # A slow system has a longer storm, so its load is reduced to keep the number of requests about the same.
    load_share = max(LOAD_SHARE_MIN, min(1, LOAD_FAILOVER_MS / failover_ms))
    storm = Storm(
        reactions=tuple(rules),
        failover_ms=failover_ms,
        patience=round(rng.uniform(*PATIENCE), 1),
        standstill=round(log_uniform(STANDSTILL, rng), 2),
        load=round(log_uniform(beat.load, rng) * load_share, 2),
        restart_share=RESTART_SHARE,
    )
    duration_us = round(duration_ms * 1000)
    return Episode(
        name=Storm.name,
        faults=[planned_storm(storm, duration_us)],
        load=Load.STEADY,
        calm_us=setting.failover_us,
        cost_us=duration_us + RECOVERY_FAILOVERS * setting.failover_us,
    )


def draw_succession(scope: Scope, rng: Rng) -> Episode | None:
    """Return a storm that takes out new leaders, and has none of the rules that disturb the other nodes."""
    return draw_storm(scope, rng, [SUCCESSION])


def with_reaction_to(cue: CueKind, planned: PlannedFault, scope: Scope, rng: Rng) -> PlannedFault:
    """Return a storm with one more random rule, which reacts to this kind of cue. Any other fault is unchanged."""
    storm = planned.build()
    if not isinstance(storm, Storm):
        return planned
    outages = [kind for kind in planned.kinds if by_name(kind).takes_out] or planned.kinds
    rule = _Draws(outages, scope.setting.nodes, storm.failover_ms, rng).random_rule({cue: 1})
    reactions = (*storm.reactions, msgspec.structs.replace(rule, pick=0))
    settings = planned_storm(msgspec.structs.replace(storm, reactions=reactions), planned.duration_us).settings
    return replace(planned, settings=settings)


def _subset(kinds: Sequence[str], rng: Rng) -> Sequence[str]:
    """Omit some of the faults, because one may hide the damage of another. An outage always remains."""
    subset = [kind for kind in kinds if rng.chance(KIND_CHANCE)]
    return subset if any(by_name(kind).takes_out for kind in subset) else kinds


def planned_storm(storm: Storm, duration_us: int) -> PlannedFault:
    """Return a storm as the fault of a plan, with its fields as the settings."""
    fields = msgspec.json.decode(msgspec.json.encode(storm))
    settings = {name: value for name, value in fields.items() if value is not None}  # TOML has no null.
    return PlannedFault(at_us=0, duration_us=duration_us, kind=Storm.name, target=Target.ALL, settings=settings)


class _Draws:
    """The random choices of one storm."""

    def __init__(self, kinds: Sequence[str], nodes: int, failover_ms: float, rng: Rng) -> None:
        self._kinds = kinds
        self._failover_ms = failover_ms
        self._rng = rng
        self._kinds_for_random_rules = [self._one_of(kinds) for _ in range(rng.choice(RANDOM_KIND_COUNTS))]
        # Some storms partition the leader off together with a few followers, if a minority has room for them.
        largest_minority = budget_of(nodes)
        partitions_leader_with_followers = largest_minority > 1 and rng.chance(SPLIT_CHANCE)
        self._partition_kinds = self._kinds_that(splits_the_cluster) if partitions_leader_with_followers else []

    def all_rules(self, beat: Beat, duration_ms: float, cue_weights: Mapping[CueKind, int]) -> list[Reaction]:
        """Return a storm's rules: some from the patterns of `beat`, any slowdowns, and a few entirely random ones."""
        from_patterns = [rule for pattern in beat.patterns if (rule := self.rule(pattern)) is not None]
        slowdowns = self.slowdowns(chance=beat.slowdown, duration_ms=duration_ms)
        random_rules = [self.random_rule(cue_weights) for _ in range(self._rng.choice(beat.random_rules))]
        return [*from_patterns, *slowdowns, *random_rules]

    def rule(self, pattern: Pattern) -> Reaction | None:
        """Return a rule of this pattern, unless this storm omits it or no requested fault suits it."""
        rng = self._rng
        kinds_by_predicate = [self._kinds_that(predicate) for predicate in pattern.faults]
        candidates = [kinds for kinds in kinds_by_predicate if kinds]
        if not candidates or not rng.chance(pattern.share):
            return None
        kind = self._one_of(rng.choice(candidates))
        aim = rng.choice(pattern.aims)
        if aim is Aim.LEADER and self._partition_kinds:  # This storm cuts the leader off together with some followers.
            kind, aim = self._one_of(self._partition_kinds), Aim.MINORITY
        settings = self._settings(kind)
        if pattern.drops_traffic and "mode" in settings:
            settings["mode"] = "reset"  # The other mode, "hold", would deliver the traffic after the cut.
        return Reaction(
            on=pattern.cue,
            kind=kind,
            aim=aim,
            settings=settings,
            chance=rng.choice(pattern.chances),
            delay_ms=self._in_ms(rng.choice(pattern.delays)),
            duration_ms=self._in_ms(rng.choice(pattern.durations)),
        )

    def slowdowns(self, chance: float, duration_ms: float) -> list[Reaction]:
        """Return faults that last for the whole storm, and widen the windows of all races."""
        kinds = [kind for kind in self._kinds_that(only_slows_down) if self._rng.chance(chance)]
        whole = (round(duration_ms), round(duration_ms))
        return [
            Reaction(on=CueKind.START, kind=kind, aim=Aim.ALL, settings=self._settings(kind), duration_ms=whole)
            for kind in kinds
        ]

    def random_rule(self, cue_weights: Mapping[CueKind, int]) -> Reaction:
        """Return a rule that follows no pattern: its cue (the triggering event), fault, aim and times are random."""
        rng = self._rng
        kind = rng.choice(self._kinds_for_random_rules)
        # Stopping a process destroys its state, however brief the stop is. Other faults need time to have an effect.
        matters_if_brief = stops_the_process(by_name(kind))
        durations = (BRIEF, BRIEF, BRIEF, LONG) if matters_if_brief else (SHORT, LONG, UNTIL_NEEDED)
        return Reaction(
            on=_weighted(list(cue_weights.items()), rng),
            kind=kind,
            aim=_weighted(list(RANDOM_AIMS.items()), rng),
            settings=self._settings(kind),
            pick=rng.integer(1, 9999),  # a seed that narrows the cue to one subject, such as one log line
            chance=rng.choice((1.0, 0.7, 0.4)),
            delay_ms=self._in_ms(rng.choice((AT_ONCE, SOON, SOON, ANY_TIME))),
            duration_ms=self._in_ms(rng.choice(durations)),
        )

    def _kinds_that(self, suits: Suits) -> list[str]:
        return [kind for kind in self._kinds if suits(by_name(kind))]

    def _one_of(self, kinds: Sequence[str]) -> str:
        return _weighted([(kind, by_name(kind).storm_weight) for kind in kinds], self._rng)

    def _settings(self, kind: str) -> dict[str, object]:
        return by_name(kind).draw_for_storm(self._rng, self._failover_ms)

    def _in_ms(self, failovers: Range) -> Range:
        """Convert a range of times from multiples of the failover time to milliseconds."""
        shortest, longest = failovers
        return round(shortest * self._failover_ms, 2), round(longest * self._failover_ms, 2)


def _weighted(weights: Sequence[tuple[T, int]], rng: Rng) -> T:
    return rng.choice([item for item, weight in weights for _ in range(weight)])
