"""The data of an exploration: faults, recorded incarnations, crash states, experiments and their outcomes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

import msgspec

from seatrial.harness.local.persistence import Mode, Operation, surviving
from seatrial.harness.workloads.base import Completion, Request
from seatrial.history import OpType

FIRST_BOOT, STEADY, SHUTDOWN, RECOVERY, RECOVERED = (
    "first boot",
    "steady state",
    "shutdown",
    "recovery",
    "after recovery",
)
LAG, RESTART, CATCH_UP, LEADER_CHANGE, REJOIN = "lag", "restart", "catch-up", "leader change", "rejoin"
PHASES: Final = (FIRST_BOOT, STEADY, LAG, RESTART, CATCH_UP, LEADER_CHANGE, REJOIN)  # The phases of a cluster.
NO_START, NO_SERVICE, NO_WRITES, NOT_HEALED = "does-not-start", "does-not-serve", "rejects-writes", "is-not-healed"
UNAVAILABLE: Final = (NO_START, NO_SERVICE, NO_WRITES, NOT_HEALED)
DIVERGED = "replicas-differ"
PARTIAL = "serves-incomplete-data"
SYNC_THEN_POWER = "EIO+power"
CHANGES: Final = frozenset({"create", "mkdir", "symlink", "link", "unlink", "rename", "write", "truncate"})
NOT_SITES: Final = frozenset({"open", "read", "close"})


class FaultMode(NamedTuple):
    """A kind of crash or I/O error, and a column of the coverage map.

    `fails` lists the operations that an error hits.
    """

    event: str
    certainty: str
    file_systems: str
    fails: tuple[str, ...] = ()


# The order is from the weakest fault to the strongest. A finding is reported under the first mode that shows it.
MODES: Final[Mapping[str, FaultMode]] = {
    "kill": FaultMode("a kill", "certain", "any"),
    "ENOSPC": FaultMode("ENOSPC", "certain", "any", ("write", "create", "mkdir", "rename", "link")),
    "EMFILE": FaultMode("EMFILE", "certain", "any", ("open", "create")),
    "EIO": FaultMode("EIO", "certain", "any", ("read", "write", "sync", "truncate", "unlink")),
    "short": FaultMode("a short write", "certain", "any", ("write",)),
    "power": FaultMode("a power failure that drops unsynced data", "likely", "ext4, XFS"),
    "rollback": FaultMode("a power failure that also rolls back unsynced names", "likely", "ext4, XFS"),
    "torn": FaultMode("a power failure that tears the last write", "likely", "ext4, XFS"),
    SYNC_THEN_POWER: FaultMode("a power failure after EIO", "likely", "ext4, XFS", ("sync",)),
    "hole": FaultMode("a power failure that skips one unsynced page", "possible", "depends on the mount options"),
    "posix": FaultMode("a power failure under strict POSIX rules", "theoretical", "none with an ordered journal"),
}
RANK: Final = {mode: rank for rank, mode in enumerate(MODES)}


class Site(NamedTuple):
    """A place to inject faults, and a row of the coverage map: a file operation's label and that of its predecessor."""

    phase: str
    previous: str
    label: str


class Point(NamedTuple):
    """The nth operation with a label in a phase. It identifies the same operation in another run."""

    phase: str
    label: str
    nth: int


class Fault(msgspec.Struct, frozen=True):
    """A crash after the operation `at`, or a failure of that operation.

    To reproduce a kill on a live node, the node is stopped at the next operation, `following`.
    """

    mode: str
    at: Point
    following: Point | None = None

    @property
    def is_error(self) -> bool:
        return bool(MODES[self.mode].fails)

    def describe(self) -> str:
        return f"{MODES[self.mode].event} {'on' if self.is_error else 'at'} `{self.at.label}` ({self.at.phase})"


class Step(NamedTuple):
    """A client operation. `sent` and `answered` count the file operations before its request and its response."""

    request: Request
    completion: Completion
    sent: int = 0
    answered: int = 0
    scripted: bool = True  # False for a read that belongs to a check.
    client: int = 0  # The index of the workload's client.
    session: int = 0  # A number that changes when the client is replaced.


class Symptom(NamedTuple):
    """One way in which a node failed its check. `facts` identifies the affected client operations."""

    kind: str
    details: tuple[str, ...]
    facts: frozenset[tuple[object, ...]] = frozenset()
    timed_out: bool = False  # Whether a busy machine could explain the symptom.


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """A directory after a crash, and the client operations that determine what it must contain."""

    operations: Sequence[Operation]
    steps: Sequence[Step]
    set_up: bool
    configuration: Mapping[str, bytes]  # The files that the driver wrote, which may contain addresses and paths.
    unsynced_remain: bool  # True after a kill, which does not make anything durable.
    before: Sequence[Operation] = ()  # All operations up to the crash, including those that did not survive.


@dataclass(slots=True, kw_only=True)
class Incarnation:
    """The recording of one run of a node. The operations before the index `first` come from earlier runs."""

    configuration: Mapping[str, bytes]
    operations: Sequence[Operation] = ()
    first: int = 0
    steps: list[Step] = field(default_factory=list)
    set_up_at: int | None = None
    symptoms: list[Symptom] = field(default_factory=list)
    fired: bool = False
    log: str = ""
    problems: Sequence[str] = ()

    def crash(self, position: int, mode: str, *, auto_da_alloc: bool = False) -> State | None:
        """Return the state after a crash at a position, or None if the mode does not apply there."""
        before = self.operations[:position]
        kept = surviving(before, Mode(mode), auto_da_alloc=auto_da_alloc)
        if kept is None:
            return None
        cut_off = Completion(type=OpType.INFO, error="the node crashed")
        steps = [
            step._replace(completion=step.completion if step.answered <= position else cut_off, sent=0, answered=0)
            for step in self.steps
            if step.sent <= position
        ]
        return State(
            operations=before if mode == "kill" else kept,
            steps=steps,
            set_up=self.set_up_at is not None and self.set_up_at <= position,
            configuration=self.configuration,
            unsynced_remain=mode == "kill",
            before=before,
        )

    def points(self) -> dict[int, Point]:
        """Return the points at which a fault can be injected, by index.

        These are this run's operations that have a phase.
        """
        counts: dict[tuple[str, str], int] = {}
        points = {}
        for index in range(self.first, len(self.operations)):
            if (operation := self.operations[index]).phase and not operation.external:
                key = (operation.phase, operation.label)
                counts[key] = counts.get(key, 0) + 1
                points[index] = Point(*key, counts[key])
        return points


@dataclass(frozen=True, slots=True, kw_only=True)
class Experiment:
    """The steps of one test: start from `state`, inject each fault in `pending` in its own run, and check the recovery.

    A `state` of None is an empty directory.

    `trail` lists all faults since the first boot, including those that led to `state`.
    """

    trail: tuple[Fault, ...]
    state: State | None = None
    pending: tuple[Fault, ...] = ()
    # The `Symptom.facts` that an earlier fault in `trail` already explains.
    inherited: frozenset[tuple[object, ...]] = frozenset()
    auto_da_alloc: bool = False
    records_reads: bool = False  # Whether the opens and reads of the recovery become sites for errors.

    @property
    def mode(self) -> str:
        return self.trail[-1].mode

    def from_scratch(self) -> Experiment:
        """Return the experiment that runs the workload again and injects every fault of the trail."""
        return replace(self, state=None, pending=self.trail)


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The result of an experiment. `error` describes a failure of the harness."""

    reached: bool = True
    error: str = ""
    symptoms: Sequence[Symptom] = ()
    state: State | None = None  # The state that was checked.
    node: int = 1  # The node into which the fault was injected.
    abstained: bool = False  # That node did not form a majority with the lagging nodes until the others returned.
    recovery: Incarnation | None = None
    logs: Sequence[tuple[str, str]] = ()  # A title and the log of each incarnation.
    seconds: float = 0.0
    recovery_s: float = 0.0  # The part of `seconds` from the restart to the end of the check.
