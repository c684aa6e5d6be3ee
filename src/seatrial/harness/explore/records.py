"""The data of an exploration: faults, recorded incarnations, crash states, experiments and their outcomes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final, NamedTuple

import msgspec

from seatrial.harness.environments.local.linux.seccomp_confinement import Observation
from seatrial.harness.environments.local.persistence import (
    ATTRIBUTES,
    INSPECTIONS,
    NAMES,
    Mode,
    Operation,
    PieceName,
    Tree,
    surviving,
)
from seatrial.harness.workloads.base import Completion, Request
from seatrial.history import OpType


class Phase(StrEnum):
    """A part of the workload. The phase of a cluster's node is followed by a comma and its role."""

    FIRST_BOOT, STEADY = "first boot", "steady state"
    LAG, RESTART, CATCH_UP, LEADER_CHANGE, REJOIN = "lag", "restart", "catch-up", "leader change", "rejoin"
    MAINTENANCE = "maintenance: "  # It is followed by the name of the operation.
    SHUTDOWN, RECOVERY, RECOVERED = "shutdown", "recovery", "after recovery"
    COMMAND = "command"  # The only phase of an ordinary program.


class Harm(StrEnum):
    """The kinds of symptom, apart from the anomalies that the checkers of other workloads report."""

    NO_START, NO_SERVICE, NO_WRITES, NOT_HEALED = "does-not-start", "does-not-serve", "rejects-writes", "is-not-healed"
    LOST, RESURRECTED, CORRUPT = "lost-write", "resurrected", "corrupt-value"
    DIVERGED, PARTIAL, CHECK_FAILS = "replicas-differ", "serves-incomplete-data", "check-fails"


OUTAGES: Final = (Harm.NO_START, Harm.NO_SERVICE, Harm.NO_WRITES, Harm.NOT_HEALED)
CORRUPTIONS: Final = ("flip", "cut")
SINGLE_NODE_MODES: Final = ("zeros", "reorder", "posix")
CHANGES: Final = NAMES | ATTRIBUTES | {"write", "truncate"}
NOT_SITES: Final = INSPECTIONS | {"close"}


class FaultMode(NamedTuple):
    """A kind of crash or I/O error. Each is one column of the coverage report."""

    event: str
    certainty: str
    file_systems: str
    fails: tuple[str, ...] = ()  # For an I/O error, the kinds of file operation that can fail with it.


# The order is from the weakest fault to the strongest. A finding is reported under the first mode that shows it.
MODES: Final[Mapping[str, FaultMode]] = {
    "kill": FaultMode("a kill", "certain", "any"),
    "ENOSPC": FaultMode("ENOSPC", "certain", "any", ("write", "create", "mkdir", "rename", "link")),
    "EMFILE": FaultMode("EMFILE", "certain", "any", ("open", "create")),
    "EIO": FaultMode(
        "EIO", "certain", "any", ("read", "stat", "fstat", "access", "write", "sync", "truncate", "unlink")
    ),
    "short": FaultMode("a short write", "certain", "any", ("write",)),
    "power": FaultMode("a power failure that drops unsynced data", "likely", "ext4, XFS"),
    "rollback": FaultMode("a power failure that also rolls back unsynced names", "likely", "ext4, XFS"),
    "torn": FaultMode("a power failure that tears the last write", "likely", "ext4, XFS"),
    "EIO+power": FaultMode("a power failure after EIO", "likely", "ext4, XFS", ("sync",)),
    "hole": FaultMode("a power failure that skips one unsynced page", "possible", "depends on the mount options"),
    "zeros": FaultMode(
        "a power failure that keeps the size of a file without its data", "possible", "ext4 with data=writeback"
    ),
    "reorder": FaultMode(
        "a power failure that keeps only some unsynced writes", "possible", "depends on the mount options"
    ),
    "posix": FaultMode("a power failure under strict POSIX rules", "theoretical", "none with an ordered journal"),
    "flip": FaultMode("a flipped bit", "possible", "those without data checksums"),
    "cut": FaultMode("a truncation", "possible", "any, after a repair of the file system"),
}
# The names that stand for several modes. Most stores make no promise about corruption, so `all` omits it.
MODE_GROUPS: Final[Mapping[str, tuple[str, ...]]] = {
    "all": tuple(mode for mode in MODES if mode not in CORRUPTIONS),
    "power-failure": ("power", "rollback", "torn", "hole", "zeros", "reorder"),
    "disk-full": ("ENOSPC", "short"),
    "disk-error": ("EIO", "EIO+power"),
    "corruption": CORRUPTIONS,
}
CRASHES: Final = ("kill", *MODE_GROUPS["power-failure"])
RANK: Final = {mode: rank for rank, mode in enumerate(MODES)}


class Site(NamedTuple):
    """A place in the workload at which faults are injected. One with a `state` is a crash state."""

    phase: str
    previous: str  # The label of the operation before it.
    label: str  # The kind and the masked path of the file operation.
    state: str = ""  # See `crash_states.states_after`.

    def in_any_state(self) -> Site:
        """Return the site's row in the coverage report."""
        return self._replace(state="")


class Point(NamedTuple):
    """The `nth` file operation with a label during a phase. It is also valid in another run of the workload."""

    phase: str
    label: str
    nth: int

    @property
    def kind(self) -> str:
        return self.label.partition(" ")[0]

    @property
    def stage(self) -> int:
        """The position of a cluster's phase in the order of its run."""
        return list(Phase).index(Phase(self.phase.partition(", ")[0]))


class Injection(msgspec.Struct, frozen=True, omit_defaults=True):
    """A fault at one file operation: a crash right after the operation `at`, or an I/O error of that operation."""

    mode: str
    at: Point
    following: Point | None = None  # The next file operation, at which a live node is frozen and then killed.
    # Whether the node is shut down with SIGTERM: after an error, or at the end of the workload instead of a kill.
    graceful: bool = False
    sudden: bool = False  # Whether the node is killed as soon as it has responded to the request that met the error.
    computed: bool = False  # Whether a store to mapped memory comes next, so that a live node cannot be stopped here.
    file: str = ""  # For a corruption, the masked path of the file, and how far into its data the damage is.
    percent: int = 0
    lost: tuple[PieceName, ...] = ()  # For the mode "reorder", the unsynced data that does not reach the disk.
    omitted: tuple[int, ...] = ()  # The numbers of the workload's requests that the run with this fault skips.
    shown: str = ""  # The operation `at` or the corrupted file, with its real name.

    @property
    def is_error(self) -> bool:
        return bool(MODES[self.mode].fails)

    @property
    def is_live(self) -> bool:
        """Whether the fault can be injected into a running process, without the persistence model."""
        return MODES[self.mode].certainty == "certain" and not self.computed

    def describe(self) -> str:
        event = MODES[self.mode].event
        stop = "a graceful shutdown" if self.graceful else "a kill"
        if self.file:
            return f"{stop} and {event} in `{self.shown or self.file}`"
        place = f"`{self.shown or self.at.label}`"
        if self.at.phase != Phase.COMMAND:
            place += f" ({self.at.phase})"
        if self.is_error:
            ends = self.graceful or self.sudden
            return f"{event} on {place}" + (f" and {stop}" if ends else "")
        return stop if self.graceful else f"{event} at {place}"


def strongest_mode(trail: Sequence[Injection]) -> str:
    """Return the mode of the most severe of these faults."""
    return max((fault.mode for fault in trail), key=RANK.__getitem__)


class Step(NamedTuple):
    """A client request and its outcome."""

    request: Request
    completion: Completion
    sent: int = 0  # The number of file operations that the node had performed when the request was sent.
    answered: int = 0  # That number when the response arrived.
    scripted: bool = True  # False for a read that belongs to a check.
    client: int = 0  # The index of the workload's client.
    session: int = 0  # A number that changes when the client is replaced.

    @property
    def ok(self) -> bool:
        return self.completion.type is OpType.OK


class RecoverySymptom(NamedTuple):
    """A problem found when a node was checked after a fault, such as a lost write or a failure to start."""

    kind: str
    details: tuple[str, ...]
    facts: frozenset[tuple[object, ...]] = frozenset()  # The affected client operations, to compare experiments.
    timed_out: bool = False  # Whether a busy machine could explain the symptom.


class NodeCommand(NamedTuple):
    """How a node is started, with $DATA in place of its directory."""

    argv: Sequence[str]
    environment: Mapping[str, str]
    directory: str  # The directory that $DATA stood for, which the driver's configuration files may name.
    http: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """The state of a node after a crash."""

    operations: Sequence[Operation]  # Replaying them builds the data directory.
    steps: Sequence[Step]  # The requests up to the crash, which determine the data that the node must still have.
    set_up: bool
    configuration: Mapping[str, bytes]  # The files that the driver wrote, which may contain addresses and paths.
    unsynced_remain: bool  # True after a kill, which does not make anything durable.
    before: Sequence[Operation] = ()  # All operations up to the crash, including those that did not survive.
    maintenance: Sequence[tuple[int, str]] = ()  # The last run's maintenance operations, each after this many steps.
    acknowledged: int = 0  # The number of operations in `before` that precede the last acknowledgement.
    omitted: tuple[int, ...] = ()  # See `Injection.omitted`.

    @property
    def has_data(self) -> bool:
        """Whether a request of the workload has been acknowledged."""
        return any(step.scripted and step.ok for step in self.steps)

    def identity(self) -> tuple[object, ...]:
        """Return a key that is equal for states with identical files whose client requests had the same outcomes."""
        outcomes = "".join(step.completion.type.value[0] for step in self.steps)
        return Tree(self.operations).fingerprint(), self.set_up, outcomes


@dataclass(slots=True, kw_only=True)
class Incarnation:
    """The recording of a node from one start to its exit: its file operations, client requests and log."""

    configuration: Mapping[str, bytes]
    operations: Sequence[Operation] = ()
    first: int = 0  # The index of this run's first operation. Those before it come from earlier runs.
    steps: list[Step] = field(default_factory=list)
    maintenance: list[tuple[int, int, str]] = field(default_factory=list)  # The position, number of steps and name.
    set_up_at: int | None = None
    responded_at: int | None = None  # The position after the request that met an injected error.
    terminated_at: int | None = None  # The position at which the node got SIGTERM after an injected error.
    symptoms: list[RecoverySymptom] = field(default_factory=list)
    fired: bool = False
    log: str = ""
    problems: Sequence[str] = ()
    hung_s: float = 0.0  # See `ExperimentResult.hung_s`.
    omitted: tuple[int, ...] = ()  # See `Injection.omitted`.

    def crash(
        self, position: int, mode: str, *, auto_da_alloc: bool = False, lost: Sequence[PieceName] = ()
    ) -> State | None:
        """Return the node's state if it had crashed after the first `position` file operations.

        `mode` is the kind of crash. Return None if that kind is impossible there, such as a torn write after a rename.
        """
        before = self.operations[:position]
        kept = surviving(before, Mode(mode), auto_da_alloc=auto_da_alloc, lost=lost)
        if kept is None:
            return None
        cut_off = Completion(type=OpType.INFO, error="the node crashed")
        steps = [
            step._replace(completion=step.completion if step.answered <= position else cut_off, sent=0, answered=0)
            for step in self.steps
            if step.sent <= position
        ]
        answers = [step.answered for step in self.steps if step.ok and step.answered <= position]
        return State(
            operations=before if mode == "kill" else kept,
            steps=steps,
            set_up=self.set_up_at is not None and self.set_up_at <= position,
            configuration=self.configuration,
            unsynced_remain=mode == "kill",
            before=before,
            maintenance=[(steps, name) for at, steps, name in self.maintenance if at <= position],
            acknowledged=max(answers, default=0),
            omitted=self.omitted,
        )

    def killed(self) -> State:
        """Return the state after a kill at the end of the recording."""
        state = self.crash(len(self.operations), "kill")
        assert state is not None
        return state

    def points(self) -> dict[int, Point]:
        """Return the operations that the node itself performed in this run during a named phase, by their index."""
        counts: Counter[tuple[str, str]] = Counter()
        points = {}
        for index in range(self.first, len(self.operations)):
            if (operation := self.operations[index]).phase and not operation.external:
                key = (operation.phase, operation.label)
                counts[key] += 1
                points[index] = Point(*key, counts[key])
        return points


@dataclass(frozen=True, slots=True, kw_only=True)
class Experiment:
    """One test: start a node from `state`, inject each fault in `pending` in one run, and check that it recovers."""

    trail: tuple[Injection, ...]  # All faults since the first boot, including those that produced `state`.
    state: State | None = None  # None stands for an empty directory.
    pending: tuple[Injection, ...] = ()
    # The `RecoverySymptom.facts` that an earlier fault in `trail` already explains.
    inherited: frozenset[tuple[object, ...]] = frozenset()
    auto_da_alloc: bool = False
    records_reads: bool = False  # Whether the opens and reads of the recovery become sites for errors.

    @property
    def mode(self) -> str:
        return self.trail[-1].mode

    def from_scratch(self) -> Experiment:
        """Return a copy that starts from an empty directory, runs the workload, and injects all of the faults again."""
        return replace(self, state=None, pending=self.trail)


@dataclass(frozen=True, slots=True, kw_only=True)
class ExperimentResult:
    """The result of an experiment. `error` describes a failure of the harness."""

    reached: bool = True
    error: str = ""
    symptoms: Sequence[RecoverySymptom] = ()
    state: State | None = None  # The state that was checked.
    start: State | None = None  # The state in which the run with the last fault began.
    # The states that an error would have left if the node had been killed sooner, each with the fault that leaves it.
    sooner: Sequence[tuple[Injection, State]] = ()
    left: State | None = None  # The state that the failed check of a single node left.
    launch: NodeCommand | None = None  # It is set if there are symptoms.
    node: int = 1  # The node into which the fault was injected.
    abstained: bool = False  # That node did not form a majority with the lagging nodes until the others returned.
    recovery: Incarnation | None = None
    logs: Sequence[tuple[str, str]] = ()  # A title and the log of each incarnation.
    assertions: Mapping[str, Sequence[str]] | None = None  # The statistics of those in the system's own code.
    observed: frozenset[Observation] = frozenset()  # The actions that were kept out of the experiment.
    hung_s: float = 0.0  # If a command did not exit after the fault, the time until it was killed.
    seconds: float = 0.0
    recovery_s: float = 0.0  # The part of `seconds` from the restart to the end of the check.

    @property
    def kinds(self) -> set[str]:
        return {symptom.kind for symptom in self.symptoms}

    def symptom(self, kind: str) -> RecoverySymptom:
        return next(one for one in self.symptoms if one.kind == kind)
