"""The description of rounds: a few steps on a quiet cluster, each with its connectivity and an exact number of writes.

A steady load destroys the states that many bugs of logs, votes and snapshots need, and repairs their damage.
`generators.rounds` draws rounds, and `round_runner` plays them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from enum import StrEnum
from typing import Annotated, Any, ClassVar, Final, Literal, TypeAlias

import msgspec
from msgspec import structs

from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster, CutMode
from seatrial.harness.faults.base import CENTURY_MS, Fault, Period
from seatrial.harness.faults.membership import AddMember, RemoveMember
from seatrial.harness.faults.network import Partition, Reorder
from seatrial.harness.faults.process import Kill, Terminate
from seatrial.harness.faults.targets import Target
from seatrial.history import FaultEvent
from seatrial.membership import Membership

ROUNDS_MAX: Final = 100
WRITES_MAX: Final = 10_000
WRITERS_MAX: Final = 32
# The entries by which the log passes the next snapshot after each of these numbers of writes.
PAST_SNAPSHOT: Final = {"before-snapshot": -5, "to-snapshot": 0, "past-snapshot": 1}

Writes: TypeAlias = (
    Annotated[int, msgspec.Meta(ge=0, le=WRITES_MAX)] | Literal["before-snapshot", "to-snapshot", "past-snapshot"]
)


class Shape(StrEnum):
    """The links that work in a round."""

    HEALED = "healed"  # all
    SPLIT = "split"  # those within a minority, which has the pivot, and those among the other nodes
    STAR = "star"  # those of the pivot
    BRIDGE = "bridge"  # those within each of two halves, both of which have the pivot


class Pivot(StrEnum):
    """The node around which a round lays its shape."""

    LEADER = "leader"  # the last node that served
    PREVIOUS = "previous"  # the one that served before it
    BEHIND = "behind"  # the follower that has applied least


class Restarted(StrEnum):
    """The nodes that a round kills and starts again, once its links are set."""

    NONE = "none"
    PIVOT = "pivot"
    OTHER = "other"  # the last of the round's `order`
    ALL = "all"


class Change(StrEnum):
    """The change of members that a round's leader is asked for, before it gets its writes."""

    NONE = "none"
    REMOVE_LEADER = "remove-leader"
    REMOVE_FOLLOWER = "remove-follower"  # the last follower of the round's `order`
    ADD = "add"  # of the node that was removed last


class Round(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """One round. It sets the links, waits for a leader that a majority follows, and sends writes.

    A number of writes may also be "before-snapshot", "to-snapshot" or "past-snapshot". The log then ends five entries
    before the next multiple of `snapshot_every`, at it, or one entry after it.

    Attributes:
        companions: The number of nodes that a split leaves with the pivot. They always remain a minority.
        order: The order in which other nodes join the pivot, by their ranks. Rank 0 is the last leader, and the
            earlier leaders follow it. The nodes that have never led come last.
        stranded: The writes that the newest leader without a majority gets, all at once.
        served: The writes that the leader with a majority gets.
        writers: The number of clients that share the latter. Each waits for its last write's acknowledgement.
        reorder_ms: If it is not 0, some messages of that leader are delayed by up to this time while it is written to.
            The writes then begin at least a fifth of this time apart, so that successive messages differ.
        kills_leader: Whether that leader is killed after those writes. It returns at the end of the next round.
        change: A lasting change of the members. A removed node keeps running until the rounds end or a node is added.
            Every split puts it on the side of the pivot, where it could complete a majority of the former members.
    """

    shape: Shape = Shape.HEALED
    pivot: Pivot = Pivot.LEADER
    companions: Annotated[int, msgspec.Meta(ge=0)] = 0
    order: tuple[Annotated[int, msgspec.Meta(ge=0)], ...] = ()
    restart: Restarted = Restarted.NONE
    stranded: Writes = 0
    served: Writes = 0
    writers: Annotated[int, msgspec.Meta(ge=1, le=WRITERS_MAX)] = 1
    reorder_ms: Annotated[int, msgspec.Meta(ge=0, le=CENTURY_MS)] = 0
    kills_leader: bool = False
    change: Change = Change.NONE

    @property
    def stops_nodes(self) -> bool:
        return self.kills_leader or self.restart is not Restarted.NONE

    @property
    def cuts_off_leader(self) -> bool:
        return self.shape is Shape.SPLIT and self.pivot is Pivot.LEADER

    @property
    def has_fault(self) -> bool:
        has_network_fault = self.shape is not Shape.HEALED or bool(self.reorder_ms)
        return has_network_fault or self.stops_nodes or self.change is not Change.NONE

    @property
    def changing_fault(self) -> Fault | None:
        if self.change is Change.NONE:
            return None
        return AddMember() if self.change is Change.ADD else RemoveMember()


class Rounds(Fault):
    """Stop the load, and play rounds one after another. The links change between them without a heal.

    `failover_ms` is the time scale of the system, and `snapshot_every` the number of entries between its snapshots.
    `mode` is that of the partitions, and `stop` the fault that stops nodes. No round begins after the planned duration,
    or after `leaderless_max` rounds in a row have had no leader.

    Nothing has to serve during a round. Once all nodes run and are connected, the replicas are compared before any
    write. If they differ, they get a read and then a single write. If they still differ, the other rounds are omitted.
    """

    rounds: Annotated[tuple[Round, ...], msgspec.Meta(min_length=1, max_length=ROUNDS_MAX)]
    failover_ms: Period = 1000
    snapshot_every: Annotated[int, msgspec.Meta(ge=0, le=WRITES_MAX)] = 0
    mode: CutMode = "hold"
    stop: Literal["kill", "terminate"] = "kill"
    leaderless_max: Annotated[int, msgspec.Meta(ge=1, le=ROUNDS_MAX)] = ROUNDS_MAX

    traits: ClassVar[Collection[Trait]] = ()
    targets: ClassVar[tuple[Target, ...]] = (Target.ALL,)
    takes_out: ClassVar[bool] = False
    nodes_min: ClassVar[int] = 3

    def __post_init__(self) -> None:
        amounts = (writes for one in self.rounds for writes in (one.stranded, one.served))
        if not self.snapshot_every and (relative := next((one for one in amounts if isinstance(one, str)), None)):
            raise ValueError(f'"{relative}" requires the setting snapshot_every')

    @property
    def parts(self) -> list[Fault]:
        """One fault of each kind that the rounds inject."""
        parts: list[Fault] = []
        if any(one.shape is not Shape.HEALED for one in self.rounds):
            parts.append(Partition(mode=self.mode))
        if any(one.reorder_ms for one in self.rounds):
            parts.append(Reorder())
        if any(one.stops_nodes for one in self.rounds):
            parts.append(self.stopping_fault)
        changes = filter(None, (one.changing_fault for one in self.rounds))
        return [*parts, *{fault.name: fault for fault in changes}.values()]

    @property
    def stopping_fault(self) -> Fault:
        return Kill() if self.stop == Kill.name else Terminate()

    @property
    def writes_max(self) -> int:
        """The number of writes that the rounds send at most."""
        relative = {name: max(0, self.snapshot_every + entries) for name, entries in PAST_SNAPSHOT.items()}
        amounts = (writes for one in self.rounds for writes in (one.stranded, one.served))
        return sum(writes if isinstance(writes, int) else relative[writes] for writes in amounts)

    def without(self, kinds: Collection[str]) -> Rounds:
        """Return the same rounds and writes without any fault of these kinds."""
        changes: dict[str, Any] = {}
        if Partition.name in kinds:
            changes |= {"shape": Shape.HEALED, "stranded": 0}
        if Reorder.name in kinds:
            changes |= {"reorder_ms": 0}
        if self.stop in kinds:
            changes |= {"restart": Restarted.NONE, "kills_leader": False}

        def reduced(one: Round) -> Round:
            fault = one.changing_fault
            change = Change.NONE if fault and fault.name in kinds else one.change
            return structs.replace(one, change=change, **changes)

        return structs.replace(self, rounds=tuple(map(reduced, self.rounds)))

    def to_settings(self) -> dict[str, Any]:
        """Return the settings as plain data for JSON or TOML."""
        settings: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(self))
        return settings

    def unavailable(self, cluster: Cluster) -> str | None:
        return "rounds are an episode of a plan, and cannot be injected as a single fault"


class RoundOutcome(StrEnum):
    TOOK_PLACE = "took-place"
    NO_LEADER = "no-leader"  # No leader served in time.
    WRITES_MISSING = "writes-missing"  # Its leader did not acknowledge all writes, or no leader was there to strand.
    FAULT_MISSING = "fault-missing"  # One of its faults could not be injected, or had to end early.
    CUT_SHORT = "cut-short"  # The run or the rounds ended during it.
    NOT_REACHED = "not-reached"


class Sent(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The writes that one node got in a round. Each has a key of its own."""

    node: int
    count: int = 0
    acknowledged: int = 0
    first_key: str = ""
    last_key: str = ""


class PlayedRound(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The record of a round.

    Attributes:
        is_faultless: Whether it was planned without any fault, and with all nodes running.
        leader_before: The last node that had served when it began.
        sides: The two sides of a split or a bridge. The first side of a split has the pivot.
        stranded: The leader without a majority, with its writes.
        acknowledged_at_once: The number of those writes that it acknowledged before the round ended.
        served: The leader that served, with its writes.
        returned: The node that the previous round had killed, and that this one started again.
        removed, added: The node whose membership it has asked to change.
        membership: The members after its change.
        obstacle: The reason for the outcome "fault-missing".
    """

    outcome: RoundOutcome
    is_faultless: bool = False
    time_ns: int = 0
    shape: Shape = Shape.HEALED
    leader_before: int | None = None
    pivot: int | None = None
    sides: tuple[tuple[int, ...], ...] = ()
    restarted: tuple[int, ...] = ()
    stranded: Sent | None = None
    acknowledged_at_once: int = 0
    served: Sent | None = None
    term: int | None = None
    was_reordered: bool = False
    killed: int | None = None
    returned: int | None = None
    removed: int | None = None
    added: int | None = None
    membership: Membership | None = None
    obstacle: str = ""


def decisive_among(played: Sequence[PlayedRound]) -> Sequence[PlayedRound]:
    """Return the rounds that can be evidence. Beside rounds with faults, one without any only prepares them."""
    return [one for one in played if not one.is_faultless] or played


def played_in(faults: Iterable[FaultEvent]) -> list[PlayedRound]:
    """Return the records of all rounds of a run, in their order."""
    return [msgspec.convert(record, PlayedRound) for event in faults for record in event.played or ()]
