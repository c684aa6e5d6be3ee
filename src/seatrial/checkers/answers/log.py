"""The log of a run's declared operations: the changes that were sent, and what each node answered to each read.

The entries are observations, in the order in which they were made. None of them is a conclusion, so a stored run can be
judged again without its cluster. Their times count from the start of the log, which precedes the start of the history.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from typing import Any, Final, NamedTuple, TypeAlias

from msgspec import Struct, field

from seatrial.checkers.access import DECLARED_CHANGE, DECLARED_READ
from seatrial.checkers.answers.sequences import Severity, Step
from seatrial.checkers.problems import Signature

PREFIX: Final = "operations."  # of the keys in the history. The log and the system know them without it.
UNUSED_KEY: Final = "n1"  # No change names it, so its answers show how the system describes a missing object.
TEXT_PREFIX: Final = 8  # characters, which identify a generated text


class Declaration(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An operation as the system declares it. `seatrial.api.operation` describes the fields."""

    name: str
    reads: bool = False
    ignore: tuple[str, ...] = ()
    grows: tuple[str, ...] = ()
    expires: bool = False
    resets: bool = False
    has_key: bool = True
    deferred: bool = False
    atomic: bool = True
    unordered: tuple[str, ...] = ()
    volatile: tuple[str, ...] = ()
    settles_within: float = 0
    adds_read: bool = False  # A recorded read is a step of a sequence, after which its object's read includes it.
    constants: tuple[tuple[str, str], ...] = ()  # The path and the JSON text of each value that its body always has.
    ids: tuple[str, ...] = ()  # The paths in its response of the ids by which the reads find the object.

    @property
    def f(self) -> str:
        """Its name in the history."""
        return f"{DECLARED_READ if self.reads or self.adds_read else DECLARED_CHANGE}{self.name}"


@dataclass(slots=True, kw_only=True)
class RunSettings:
    """All that a comparison knows of a run apart from its log. A live run completes this as it starts.

    Attributes:
        declared: The operations by name.
        has_cohort: Whether the trial tests many objects. Each episode then decides again, because another object with a
            known signature may show another bug.
        is_alone: Whether the log has every change that the system got. Only then are reads without a key compared.
        may_lack_evidence: Whether the run followed other rules, and so may have omitted some readings and twins.
    """

    declared: dict[str, Declaration]
    has_cohort: bool = False
    is_alone: bool = False
    may_lack_evidence: bool = False

    @property
    def durable_reads(self) -> list[Declaration]:
        """The reads whose answers must survive a fault."""
        return [one for one in self.declared.values() if one.reads and "*" not in one.volatile]


class Question(NamedTuple):
    """A declared read of one object."""

    read: str
    key: str


class Failure(StrEnum):
    """The ways in which a node can fail to answer."""

    REFUSED = "refused"  # It responded with an error.
    DISCONNECTED = "disconnected"
    TIMED_OUT = "timed-out"
    NOT_ASKED = "not-asked"  # An earlier read had used up the time for this node.


class ChangeOutcome(StrEnum):
    """The ways in which a change can end."""

    ACCEPTED = "accepted"
    REJECTED = "rejected"
    ERROR = "failed"  # The node responded with an error that leaves the effect open.
    UNKNOWN = "unknown"
    UNSENT = "unsent"

    @property
    def may_have_effect(self) -> bool:
        return self not in (ChangeOutcome.REJECTED, ChangeOutcome.UNSENT)

    @property
    def is_in_doubt(self) -> bool:
        return self in (ChangeOutcome.ERROR, ChangeOutcome.UNKNOWN)


class Role(StrEnum):
    """The role in which a node has declined a read."""

    LEADER = "leader"
    FOLLOWER = "follower"
    UNKNOWN = "unknown"  # The system has reported no leader, or has one for each shard.


class Reply(Struct, frozen=True, omit_defaults=True):
    """An answer or an error, with the nodes that gave it. A node is None if the client hides it.

    Attributes:
        served_by: The node that gave the answer, if the request was redirected.
        is_broken: Whether the read failed, and the node did not decline it as a standby does.
        role: Is set if the node has declined the read, and the system declares that only its leader serves.
    """

    nodes: tuple[int | None, ...]
    value: Any = None
    failure: Failure | None = None
    error: str = ""
    served_by: int | None = None
    is_broken: bool = False
    role: Role | None = None


class SurveyKind(StrEnum):
    """The reasons for a survey."""

    UNTOUCHED = "untouched"  # before any change, to see which fields differ between nodes anyway
    CALIBRATION = "calibration"  # after single changes, before any fault
    REPETITION = "repetition"  # straight after the calibration, to see which fields differ between requests
    BASELINE = "baseline"  # just before a fault, to have answers that later ones can be compared with
    CHECK = "check"  # of a healthy, quiet cluster
    UNFAULTED = "control"  # of objects that no fault has met, such as twins, to see what changes by itself


class _Entry(Struct, frozen=True, omit_defaults=True, tag=str.lower):
    """An entry of the log. Its class is stored under the key `type`."""


class Change(_Entry, frozen=True):
    """A change that was acknowledged, or that may have taken effect.

    Attributes:
        time_ns: The time at which it ended, `lasted_ns` after it was sent.
        texts: The start of each generated text.
        is_queued: Whether it was answered with the status 202.
    """

    operation: str
    key: str
    value: Any = None
    is_acknowledged: bool = True
    time_ns: int = 0
    texts: tuple[str, ...] = ()
    lasted_ns: int = 0
    is_queued: bool = False


class Sent(_Entry, frozen=True):
    """A step of a cohort's object, which is about to be sent. A `Change` follows unless it is rejected."""

    key: str
    step: Step


class Faulted(_Entry, frozen=True):
    """The injection of a fault, when so many `episodes` had begun.

    A fault that `slows_links` keeps every node running and reachable, and has the cohort's changes sent through it.
    The time is 0 if a stored log lacks it.
    """

    episodes: int
    is_graceful: bool = False
    severity: Severity = Severity.MILD
    slows_links: bool = False
    moves_clocks: bool = False
    time_ns: int = 0


class Peak(_Entry, frozen=True):
    """A value of a declared counter, which is higher than in any earlier response about this object."""

    key: str
    path: str
    value: int
    time_ns: int


class Survey(_Entry, frozen=True):
    """The start of a series of readings. A difference counts once it has lasted for `patience_ns`."""

    purpose: SurveyKind
    time_ns: int
    patience_ns: int = 0


class Reading(_Entry, frozen=True):
    """The replies of all nodes to one question. Its round began at `time_ns`, and it had them `lasted_ns` later."""

    question: Question
    time_ns: int
    replies: tuple[Reply, ...]
    lasted_ns: int = 0


class Surveyed(_Entry, frozen=True):
    """The end of a survey. One that lacks this entry was cut short."""


class Responded(_Entry, frozen=True):
    """The end of a change of a cohort's object. It `is_concurrent` if it overlapped another of the same object."""

    key: str
    step: Step
    time_ns: int
    outcome: ChangeOutcome = ChangeOutcome.ACCEPTED
    value: Any = None
    error: str = ""
    node: int | None = None
    is_concurrent: bool = False


class TwinPurpose(Enum):
    """The questions that an experiment with twins can answer."""

    COMPARISON = auto()  # Does the original differ from an object that met no fault?
    EXPIRY = auto()  # Has the original merely expired?
    RECURRENCE = auto()  # Does the difference return if the fault is repeated?


class Twinned(_Entry, frozen=True):
    """A new key that is about to get the changes of another, apart from those with the indexes in `omitted`.

    If the original `is_reference`, the twin gets only the changes before that object was first read.
    """

    key: str
    original: str
    omitted: tuple[int, ...] = ()
    is_reference: bool = field(default=False, name="is_of_witness")
    is_for_expiry: bool = False
    is_for_recurrence: bool = False

    @classmethod
    def of(cls, key: str, original: str, purpose: TwinPurpose) -> Twinned:
        return cls(key, original, **_flags_of(purpose))

    @property
    def purpose(self) -> TwinPurpose:
        return _purpose_of(self)


class TwinsRead(_Entry, frozen=True):
    """The moment at which all twins so far have been changed and read."""


class Retried(_Entry, frozen=True):
    """A further attempt at a change that an object refused and its twins accepted. Without an error, it succeeded."""

    key: str
    error: str


class TwinsEnded(_Entry, frozen=True):
    """The end of an experiment with twins. It has decided the changed answers of the objects with these `keys`.

    The differences that are `postponed` appeared only while the twins were watched, and so need further twins.
    """

    is_complete: bool
    keys: tuple[str, ...] = ()
    is_for_expiry: bool = False
    is_for_recurrence: bool = False
    postponed: tuple[tuple[Question, Signature], ...] = ()

    @classmethod
    def of(cls, purpose: TwinPurpose) -> TwinsEnded:
        return cls(is_complete=True, **_flags_of(purpose))

    @property
    def purpose(self) -> TwinPurpose:
        return _purpose_of(self)


def _flags_of(purpose: TwinPurpose) -> dict[str, Any]:
    return {"is_for_expiry": purpose is TwinPurpose.EXPIRY, "is_for_recurrence": purpose is TwinPurpose.RECURRENCE}


def _purpose_of(entry: Twinned | TwinsEnded) -> TwinPurpose:
    if entry.is_for_expiry:
        return TwinPurpose.EXPIRY
    return TwinPurpose.RECURRENCE if entry.is_for_recurrence else TwinPurpose.COMPARISON


TwinEntry: TypeAlias = Responded | Twinned | TwinsRead | Retried | TwinsEnded
Entry: TypeAlias = Change | Sent | Faulted | Peak | Survey | Reading | Surveyed | TwinEntry


class Repetition(Struct, frozen=True, kw_only=True):
    """A request that had timed out, and was to be sent again to the healthy cluster.

    Attributes:
        has_ended: Whether it got a response within `waited_s`, or None if the run ended before that was known.
        was_refused: Whether that response was an error.
        time_ns: The time of that outcome in the history.
    """

    operation: str
    node: int | None
    has_ended: bool | None = None
    was_refused: bool = False
    waited_s: float = 0
    time_ns: int = 0
