"""Draws rounds. It knows a system's failover time and perhaps its snapshot threshold, and no scenario of any bug.

Each distribution finds mistakes that the others miss.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import StrEnum
from typing import Final

from msgspec import structs

from seatrial.env import Rng
from seatrial.harness.faults.base import storm_delay_ms
from seatrial.harness.faults.episodes import Episode, Scope
from seatrial.harness.faults.network import Partition, Reorder
from seatrial.harness.faults.plan import PlannedFault
from seatrial.harness.faults.process import Kill
from seatrial.harness.faults.rounds import Pivot, Restarted, Round, Rounds, Shape, Writes
from seatrial.harness.faults.targets import Target, budget_of

LENGTH: Final = 8  # A further round finds no more than the first round of a new trial.
SHAPES: Final = (*[Shape.SPLIT] * 4, Shape.STAR, Shape.STAR, Shape.BRIDGE, Shape.HEALED)
PIVOTS: Final = (Pivot.LEADER, Pivot.LEADER, Pivot.PREVIOUS, Pivot.BEHIND)
RESTARTS: Final = (Restarted.PIVOT, Restarted.OTHER, Restarted.ALL)
RESTART_CHANCE: Final = 0.15
IDLE_SUCCESSOR_CHANCE: Final = 0.75
FEW_WRITES: Final = (2, 5)
MANY_WRITES: Final = 20  # in place of a threshold that is unknown, or too large to reach in each round
THRESHOLD_MAX: Final = 128
LATE_WRITES: Final = (4, 24)
LATE_WRITERS: Final = (1, 2, 4, 8)
LATE_DELAY: Final = (0.03, 0.2)  # in failover times
LONG_LOG_WRITES: Final = (150, 600)
LONG_LOG_WRITERS: Final = 8
ROUND_FAILOVERS_MAX: Final = 30  # of the planned duration. Most rounds take less than two.


class Distribution(StrEnum):
    MIXED = "mixed"  # any shape around any pivot
    FAILOVERS = "failovers"  # Each round puts the leader into a minority, and most successors get no write.
    LATE_MESSAGES = "late-messages"  # The leader dies while its messages overtake each other.
    LONG_LOG = "long-log"  # A restart follows hundreds of writes. It is meant for the default tunables.


NEEDED_FAULTS: Final = {
    Distribution.MIXED: {Partition.name},
    Distribution.FAILOVERS: {Partition.name},
    Distribution.LATE_MESSAGES: {Partition.name, Reorder.name, Kill.name},
    Distribution.LONG_LOG: {Kill.name},
}


def allowed_faults(scope: Scope) -> Collection[str]:
    """Return the faults that rounds may use. They choose their own targets, and a kill may leave no majority."""
    kinds = {choice.kind for choice in scope.choices if choice.target is None}
    return kinds if scope.setting.may_crash_all(Kill.name) else kinds - {Kill.name}


def possible_distributions(scope: Scope) -> list[Distribution]:
    allowed = allowed_faults(scope)
    return [one for one in Distribution if NEEDED_FAULTS[one].issubset(allowed)]


def draw_rounds(distribution: Distribution, scope: Scope, snapshot_every: int | None, rng: Rng) -> Episode:
    """Return an episode of one of the `possible_distributions`."""
    threshold = snapshot_every if snapshot_every and snapshot_every <= THRESHOLD_MAX else 0
    failover_ms = scope.setting.failover_us / 1000
    drawer = _Drawer(scope, threshold, failover_ms, rng)
    draw = {
        Distribution.MIXED: drawer.mixed,
        Distribution.FAILOVERS: drawer.failovers,
        Distribution.LATE_MESSAGES: drawer.late_messages,
        Distribution.LONG_LOG: drawer.long_log,
    }
    rounds = tuple(draw[distribution]())
    fault = Rounds(rounds=rounds, failover_ms=failover_ms, snapshot_every=threshold, mode=rng.choice(("hold", "reset")))
    planned = PlannedFault(
        at_us=0,
        duration_us=len(rounds) * ROUND_FAILOVERS_MAX * scope.setting.failover_us,
        kind=Rounds.name,
        target=Target.ALL,
        settings=fault.to_settings(),
        assumes_survival=True,
    )
    return Episode(name=f"rounds ({distribution})", purpose=Rounds.name, faults=[planned])


class _Drawer:
    def __init__(self, scope: Scope, threshold: int, failover_ms: float, rng: Rng) -> None:
        self._nodes = scope.setting.nodes
        self._may_restart = Kill.name in allowed_faults(scope)
        self._threshold = threshold
        self._failover_ms = failover_ms
        self._rng = rng

    def mixed(self) -> Sequence[Round]:
        return [self._round(self._rng.choice(SHAPES), self._rng.choice(PIVOTS)) for _ in range(LENGTH)]

    def failovers(self) -> Sequence[Round]:
        rounds = [self._round(Shape.SPLIT, Pivot.LEADER) for _ in range(LENGTH)]
        return [structs.replace(one, served=0) if self._rng.chance(IDLE_SUCCESSOR_CHANCE) else one for one in rounds]

    def late_messages(self) -> Sequence[Round]:
        """The leader has a bare majority, so each follower's copy counts. The others then elect its successor."""
        rounds = []
        for _ in range(LENGTH // 2):
            dying = Round(
                shape=Shape.SPLIT,
                pivot=Pivot.BEHIND,
                companions=budget_of(self._nodes) - 1,
                order=self._followers_first(),
                served=self._rng.integer(*LATE_WRITES),
                writers=self._rng.choice(LATE_WRITERS),
                reorder_ms=storm_delay_ms(LATE_DELAY, self._failover_ms, self._rng),
                kills_leader=True,
            )
            rounds += [dying, Round()]
        return rounds

    def long_log(self) -> Sequence[Round]:
        filling = Round(served=self._rng.integer(*LONG_LOG_WRITES), writers=LONG_LOG_WRITERS)
        restarts = self._rng.sample(RESTARTS, len(RESTARTS))
        return [filling, *(Round(restart=restart, served=self._rng.integer(0, 1)) for restart in restarts)]

    def _round(self, shape: Shape, pivot: Pivot) -> Round:
        rng = self._rng
        restarts = self._may_restart and rng.chance(RESTART_CHANCE)
        return Round(
            shape=shape,
            pivot=pivot,
            companions=rng.integer(0, budget_of(self._nodes) - 1) if shape is Shape.SPLIT else 0,
            order=tuple(rng.sample(range(self._nodes), self._nodes)),
            restart=rng.choice(RESTARTS) if restarts else Restarted.NONE,
            stranded=0 if shape is Shape.HEALED else self._writes(),
            served=self._writes(),
        )

    def _followers_first(self) -> tuple[int, ...]:
        return tuple(self._rng.sample(range(1, self._nodes), self._nodes - 1))

    def _writes(self) -> Writes:
        """Return none, one, a few, those up to or just past a snapshot, or many."""
        rng, many = self._rng, self._threshold or MANY_WRITES
        boundary: Writes = rng.integer(1, many)
        if self._threshold:
            boundary = "past-snapshot" if rng.chance(1 / 3) else "to-snapshot"
        amounts: list[Writes] = [0, 1, rng.integer(*FEW_WRITES), boundary, rng.integer(many, 3 * many)]
        return rng.choice(amounts)
