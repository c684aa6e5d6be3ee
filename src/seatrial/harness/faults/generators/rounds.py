"""Draws rounds. It knows a system's failover time and perhaps its snapshot threshold, and no scenario of any bug.

Each distribution finds mistakes that the others miss. Writes are most of a trial's cost, so most rounds send few.
A trial that is about snapshots first fills the log to just below the threshold, from where a few writes reach it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from enum import Enum, StrEnum, auto
from itertools import pairwise
from typing import Final

from msgspec import structs

from seatrial.env import Rng
from seatrial.harness.faults.base import storm_delay_ms
from seatrial.harness.faults.episodes import Episode, Scope
from seatrial.harness.faults.generators.member_changes import count_of_removals, requested_change
from seatrial.harness.faults.membership import AddMember
from seatrial.harness.faults.network import Partition, Reorder
from seatrial.harness.faults.plan import PlannedFault
from seatrial.harness.faults.process import Kill
from seatrial.harness.faults.rounds import Change, Pivot, Restarted, Round, Rounds, Shape, Writes
from seatrial.harness.faults.targets import Target, budget_of

LENGTH: Final = 6
FAILOVERS_LENGTH: Final = 12  # A node must lead twice before it can misuse what it remembers of an earlier term.
NEW_MEMBERS_LENGTH: Final = 3
BRIEF_LENGTH: Final = 4
LEADERLESS_MAX: Final = 2  # Each such round costs the whole wait for a leader.
SHAPES: Final = (*[Shape.SPLIT] * 5, Shape.STAR, Shape.BRIDGE, Shape.HEALED)
PIVOTS: Final = (*[Pivot.LEADER] * 4, Pivot.BEHIND, Pivot.BEHIND, Pivot.PREVIOUS)
RESTARTS: Final = (Restarted.PIVOT, Restarted.OTHER, Restarted.ALL)
RESTART_CHANCE: Final = 0.25
RARE_RESTART_CHANCE: Final = 0.05
NEW_MEMBERS_RESTART_CHANCE: Final = 0.6  # A restart makes a node read its members from its disk.
NEW_MEMBERS_RESTARTS: Final = (*RESTARTS, Restarted.PIVOT, Restarted.PIVOT)  # One node then differs from the others.
REMOVALS: Final = (Change.REMOVE_LEADER, Change.REMOVE_FOLLOWER, Change.REMOVE_FOLLOWER)
KILL_CHANCE: Final = 0.1  # The followers then hold entries of which they do not know that they are committed.
LARGEST_MINORITY_CHANCE: Final = 0.75
FEW_WRITES: Final = (2, 5)
SEVERAL_WRITES: Final = (2, 12)
FILLING_WRITERS: Final = 8
MANY_WRITES: Final = 20  # in place of a threshold that is unknown, or too large to reach in each trial
THRESHOLD_MAX: Final = 128
LATE_DEATHS: Final = 6
LATE_WRITES: Final = (4, 10)  # Only the last ones matter.
LATE_WRITERS: Final = (1, 8, 8, 8)
LATE_DELAY: Final = (
    0.08,
    0.25,
)  # in failover times: more than between two heartbeats, and less than before an election
LONG_LOG_WRITES: Final = (150, 600)
ROUND_FAILOVERS_MAX: Final = 30  # of the planned duration. Most rounds take less than two.


class Amount(Enum):
    """The sizes of a batch of writes."""

    NONE = auto()
    ONE = auto()
    FEW = auto()
    SEVERAL = auto()
    BOUNDARY = auto()  # up to or just past the next snapshot
    MANY = auto()  # those of one or two snapshots


# The weights of the amounts for a leader without a majority, and for one that serves.
STRANDED: Final = {Amount.NONE: 2, Amount.ONE: 4, Amount.FEW: 4, Amount.SEVERAL: 9, Amount.MANY: 1}
SHORT_STRANDED: Final = {Amount.ONE: 1, Amount.FEW: 1, Amount.SEVERAL: 2}
SERVED: Final = {Amount.NONE: 6, Amount.ONE: 3, Amount.FEW: 3, Amount.BOUNDARY: 6, Amount.MANY: 1}
RARELY_SERVED: Final = {Amount.NONE: 6, Amount.ONE: 1, Amount.FEW: 1}
SERVED_BY_NEW_MEMBERS: Final = {Amount.ONE: 2, Amount.FEW: 2, Amount.BOUNDARY: 1}
SERVED_NEAR_SNAPSHOT: Final = {Amount.NONE: 3, Amount.ONE: 1, Amount.FEW: 1, Amount.BOUNDARY: 1}


class Distribution(StrEnum):
    MIXED = "mixed"  # any shape around any pivot, on a filled log
    FAILOVERS = "failovers"  # Each round puts the leader into a minority, and most successors get no write.
    SNAPSHOTS = "snapshots"  # the same on a filled log, and with more restarts
    LATE_MESSAGES = "late-messages"  # The leader dies while its messages overtake each other.
    LONG_LOG = "long-log"  # A restart follows hundreds of writes. It is meant for the default tunables.


NEEDED_FAULTS: Final = {
    Distribution.MIXED: {Partition.name},
    Distribution.FAILOVERS: {Partition.name},
    Distribution.SNAPSHOTS: {Partition.name},
    Distribution.LATE_MESSAGES: {Partition.name, Reorder.name, Kill.name},
    Distribution.LONG_LOG: {Kill.name},
}


def allowed_faults(scope: Scope) -> Collection[str]:
    """Return the faults that rounds may use. They choose their own targets, and a kill may leave no majority.

    A system that needs all its nodes gets no partition, because no round with one would have its leader and its writes.
    """
    kinds = {choice.kind for choice in scope.choices if choice.target is None}
    if not scope.setting.may_spare_a_node:
        kinds.discard(Partition.name)
    return kinds if scope.setting.may_crash_all(Kill.name) else kinds - {Kill.name}


def possible_distributions(scope: Scope) -> list[Distribution]:
    allowed = allowed_faults(scope)
    return [one for one in Distribution if NEEDED_FAULTS[one].issubset(allowed)]


def draw_rounds(
    distribution: Distribution, scope: Scope, snapshot_every: int | None, rng: Rng, *, is_brief: bool = False
) -> Episode:
    """Return an episode of one of the `possible_distributions`."""
    threshold = snapshot_every if snapshot_every and snapshot_every <= THRESHOLD_MAX else 0
    failover_ms = scope.setting.failover_us / 1000
    drawer = _Drawer(scope, threshold, failover_ms, rng)
    draw = {
        Distribution.MIXED: drawer.mixed,
        Distribution.FAILOVERS: drawer.failovers,
        Distribution.SNAPSHOTS: drawer.snapshots,
        Distribution.LATE_MESSAGES: drawer.late_messages,
        Distribution.LONG_LOG: drawer.long_log,
    }
    rounds = tuple(_without_futile_writes(draw[distribution]()))
    if is_brief:
        rounds = rounds[:BRIEF_LENGTH]
    if removals := count_of_removals(scope, rng):
        rounds += tuple(_without_futile_writes(drawer.with_new_members(removals, scope)))
    fault = Rounds(
        rounds=rounds,
        failover_ms=failover_ms,
        snapshot_every=threshold,
        mode=rng.choice(("hold", "reset")),
        leaderless_max=LEADERLESS_MAX,
    )
    planned = PlannedFault(
        at_us=0,
        duration_us=len(rounds) * ROUND_FAILOVERS_MAX * scope.setting.failover_us,
        kind=Rounds.name,
        target=Target.ALL,
        settings=fault.to_settings(),
        assumes_survival=True,
    )
    return Episode(name=f"rounds ({distribution})", purpose=Rounds.name, faults=[planned])


def _without_futile_writes(rounds: Sequence[Round]) -> Iterator[Round]:
    """Keep the stranded writes only of the rounds that cut off a leader which is still running."""
    for previous, one in pairwise((Round(), *rounds)):
        is_stopped = previous.kills_leader or one.restart in (Restarted.PIVOT, Restarted.ALL)
        yield one if one.cuts_off_leader and not is_stopped else structs.replace(one, stranded=0)


class _Drawer:
    def __init__(self, scope: Scope, threshold: int, failover_ms: float, rng: Rng) -> None:
        self._nodes = scope.setting.nodes
        self._may_restart = Kill.name in allowed_faults(scope)
        self._threshold = threshold
        self._failover_ms = failover_ms
        self._rng = rng

    def mixed(self) -> Sequence[Round]:
        rng = self._rng
        rounds = [self._round(rng.choice(SHAPES), rng.choice(PIVOTS), STRANDED, SERVED) for _ in range(LENGTH)]
        return [*self._filling(), *map(self._with_stops, rounds)]

    def failovers(self) -> Sequence[Round]:
        rounds = [self._failover(RARELY_SERVED) for _ in range(FAILOVERS_LENGTH)]
        return [self._with_restart(one, RARE_RESTART_CHANCE) for one in rounds]

    def snapshots(self) -> Sequence[Round]:
        rounds = [self._failover(SERVED_NEAR_SNAPSHOT) for _ in range(LENGTH)]
        return [*self._filling(), *map(self._with_stops, rounds)]

    def late_messages(self) -> Sequence[Round]:
        """The leader has a bare majority, so each follower's copy counts. The others then elect its successor."""
        rounds = []
        for _ in range(LATE_DEATHS):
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
        filling = Round(served=self._rng.integer(*LONG_LOG_WRITES), writers=FILLING_WRITERS)
        restarts = self._rng.sample(RESTARTS, len(RESTARTS))
        return [filling, *(Round(restart=restart, served=self._rng.integer(0, 1)) for restart in restarts)]

    def with_new_members(self, removals: int, scope: Scope) -> Sequence[Round]:
        """Remove some nodes, perhaps add one again, and then restart and split the new members."""
        rng = self._rng
        rounds = [self._changing(rng.choice(REMOVALS)) for _ in range(removals)]
        members = self._nodes - removals
        if removals == 1 and requested_change(scope.choices, AddMember) and (members < 3 or rng.chance(0.5)):
            rounds += [self._with_restart(self._changing(Change.NONE), NEW_MEMBERS_RESTART_CHANCE)]
            rounds += [self._changing(Change.ADD)]
            members += 1
        shape = Shape.SPLIT if members >= 3 and Partition.name in allowed_faults(scope) else Shape.HEALED
        for _ in range(NEW_MEMBERS_LENGTH):
            later = self._round(shape, rng.choice(PIVOTS), SHORT_STRANDED, SERVED_BY_NEW_MEMBERS)
            rounds.append(self._with_restart(later, NEW_MEMBERS_RESTART_CHANCE, NEW_MEMBERS_RESTARTS))
        return rounds

    def _changing(self, change: Change) -> Round:
        return Round(change=change, order=self._followers_first(), served=self._writes(SERVED_NEAR_SNAPSHOT))

    def _filling(self) -> list[Round]:
        return [Round(served="before-snapshot", writers=FILLING_WRITERS)] if self._threshold else []

    def _failover(self, served: Mapping[Amount, int]) -> Round:
        return self._round(Shape.SPLIT, Pivot.LEADER, SHORT_STRANDED, served)

    def _round(self, shape: Shape, pivot: Pivot, stranded: Mapping[Amount, int], served: Mapping[Amount, int]) -> Round:
        rng, companions_max = self._rng, budget_of(self._nodes) - 1
        companions = companions_max if rng.chance(LARGEST_MINORITY_CHANCE) else 0
        return Round(
            shape=shape,
            pivot=pivot,
            companions=companions if shape is Shape.SPLIT else 0,
            order=tuple(rng.sample(range(self._nodes), self._nodes)),
            stranded=self._writes(stranded),
            served=self._writes(served),
        )

    def _with_restart(self, one: Round, chance: float, choices: Sequence[Restarted] = RESTARTS) -> Round:
        restarts = self._may_restart and self._rng.chance(chance)
        return structs.replace(one, restart=self._rng.choice(choices)) if restarts else one

    def _with_stops(self, one: Round) -> Round:
        kills_leader = self._may_restart and bool(one.served) and self._rng.chance(KILL_CHANCE)
        return structs.replace(self._with_restart(one, RESTART_CHANCE), kills_leader=kills_leader)

    def _followers_first(self) -> tuple[int, ...]:
        return tuple(self._rng.sample(range(1, self._nodes), self._nodes - 1))

    def _writes(self, weights: Mapping[Amount, int]) -> Writes:
        rng, many = self._rng, self._threshold or MANY_WRITES
        match rng.choice([amount for amount, weight in weights.items() for _ in range(weight)]):
            case Amount.NONE:
                return 0
            case Amount.ONE:
                return 1
            case Amount.FEW:
                return rng.integer(*FEW_WRITES)
            case Amount.SEVERAL:
                return rng.integer(*SEVERAL_WRITES)
            case Amount.BOUNDARY if self._threshold:
                return "past-snapshot" if rng.chance(1 / 3) else "to-snapshot"
            case Amount.BOUNDARY:
                return rng.integer(1, many)
            case Amount.MANY:
                return rng.integer(many, 2 * many)
