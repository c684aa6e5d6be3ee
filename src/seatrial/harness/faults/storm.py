"""The description of a storm: rules by which faults follow the events of a cluster, and overlap without a heal.

`generators.storms` generates these rules, and `storm_runner` executes them.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import StrEnum
from typing import Annotated, Any, ClassVar

import msgspec

from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.cues import CueKind
from seatrial.harness.faults.base import Delay, Fault, Period
from seatrial.harness.faults.targets import Target

REACTIONS_MAX = 32
STEPS_MAX = 1000


class Aim(StrEnum):
    """The nodes that a reaction hits. For a cue without a node, the leader takes that node's place."""

    NODE = "node"  # the node of the cue
    FOLLOWER = "follower"  # that node, unless it is the leader
    LINK = "link"  # that node, and in a network fault only its link to the cue's peer or to a random node
    OTHER = "other"  # one of the other nodes
    OTHERS = "others"
    LEADER = "leader"
    MINORITY = "minority"  # the leader, and as many random nodes as leave a majority of others
    ONE = "one"
    ALL = "all"
    PREVIOUS = "previous"  # the nodes that the storm's previous fault hit


class Reaction(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """One rule of a storm: the cue `on` starts a fault. Each time is drawn log-uniformly from its range.

    Attributes:
        pick: Selects one sort of cue among those of that kind, such as one log line. With 0, all of them count.
        chance: The probability that a cue starts the fault.
        delay_ms: The time from the cue to the fault. For the cue `clock`, it is the time between two faults.
    """

    on: CueKind
    kind: str
    aim: Aim = Aim.NODE
    settings: dict[str, Any] = {}
    pick: int = 0
    chance: Annotated[float, msgspec.Meta(gt=0, le=1)] = 1.0
    delay_ms: tuple[Delay, Delay] = (0, 0)
    duration_ms: tuple[Delay, Delay]

    def __post_init__(self) -> None:
        # For the clock, the delay is the period of the rule. With 0, the rule would fire without a pause.
        if self.on is CueKind.CLOCK and min(self.delay_ms) < 1:
            raise ValueError("a reaction to the clock requires a delay_ms of at least 1")


class Step(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """One fault of a storm's script. It follows the cue `on`, or shares the previous step's cue if that is omitted.

    Attributes:
        what: The sort of cue, such as a log line with * for its numbers. If it is empty, any cue of the kind counts.
        wait_ms: The earliest and the latest time of the cue, from the previous step's cue or the start of the storm.
            At the latest time, the step goes ahead without one.
        delay_ms: The time from the cue to the fault.
        seats: If given, the nodes that it hits, or the two ends of its link. Seat 0 is the node that led when the storm
            began, and the others follow it in a circle.
    """

    on: CueKind | None = None
    what: str = ""
    wait_ms: tuple[Delay, Delay] = (0, 0)
    delay_ms: Delay = 0
    kind: str
    aim: Aim
    seats: tuple[Annotated[int, msgspec.Meta(ge=0)], ...] = ()
    settings: dict[str, Any] = {}
    duration_ms: Delay

    def to_data(self) -> dict[str, Any]:
        """Return the step as plain data for JSON or TOML, with its times rounded to microseconds."""
        earliest_ms, latest_ms = (round(time_ms, 3) for time_ms in self.wait_ms)
        rounded = {"delay_ms": round(self.delay_ms, 3), "duration_ms": round(self.duration_ms, 3)}
        step = msgspec.structs.replace(self, wait_ms=(earliest_ms, latest_ms), **rounded)
        data: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(step))
        if not latest_ms:
            data.pop("wait_ms", None)
        return data


class Struck(msgspec.Struct, frozen=True, kw_only=True):
    """The record of a storm's fault, from which a script can repeat it.

    Attributes:
        cue_ms: The time of its cue, from the start of the storm.
        previous_cue_ms: That of the last cue of the same sort before it, or 0.
        ended_term_ms: If it was the first outage of a leader, the time of that leader's election, or 0.
        seats: The seats of its nodes, and of its link's other end.
        leader_seat: That of the last known leader.
        circle: The number of seats.
    """

    step: Step
    cue_ms: float
    previous_cue_ms: float = 0
    ended_term_ms: float | None = None
    seats: tuple[int, ...] = ()
    leader_seat: int | None = None
    circle: int = 0


class RuleOutcome(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The result of one reaction or step of a storm.

    Attributes:
        injected: The number of its faults.
        reason: If there was none, what prevented the last. It is empty if no fault was ever due.
    """

    injected: int
    reason: str = ""

    def note_injection(self) -> None:
        self.injected += 1
        self.reason = ""

    def note_obstacle(self, reason: str) -> None:
        if not self.injected:
            self.reason = reason


class Storm(Fault):
    """Inject overlapping faults in reaction to the cluster's events, for as long as writes keep succeeding.

    `failover_ms` is the time scale of the system. After `patience` such times without an acknowledged write, the storm
    pauses until there is one. If no majority has been connected for `standstill` such times, the oldest outages end.
    Unless `standstill` is None, they also end after half the patience without an election or a write. If the pause
    brings no write either, all faults end, and later the storm itself. `load` scales the clients' request rate. No
    process is stopped while restarts have taken more than `restart_share` of the storm's time.

    A storm with a `script` injects those faults in order, never pauses, and ends soon after the last.
    """

    reactions: Annotated[tuple[Reaction, ...], msgspec.Meta(max_length=REACTIONS_MAX)] = ()
    script: Annotated[tuple[Step, ...], msgspec.Meta(max_length=STEPS_MAX)] = ()
    failover_ms: Period = 1000
    patience: Annotated[float, msgspec.Meta(gt=0)] = 3
    standstill: Annotated[float, msgspec.Meta(ge=0)] | None = None
    load: Annotated[float, msgspec.Meta(gt=0, le=1000)] = 1
    restart_share: Annotated[float, msgspec.Meta(gt=0)] | None = None

    traits: ClassVar[Collection[Trait]] = (Trait.NEEDS_LOAD,)
    targets: ClassVar[tuple[Target, ...]] = (Target.ALL,)
    takes_out: ClassVar[bool] = False

    @property
    def rules(self) -> tuple[Reaction | Step, ...]:
        """The reactions and the steps, each of which names a cue and a fault."""
        return (*self.reactions, *self.script)

    def unavailable(self, cluster: Cluster) -> str | None:
        return "a storm is an episode of a plan, and cannot be injected as a single fault"
