"""The parts of a run's result: its problems, each with a signature, its doubts, and the things that it did not test."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

import msgspec

from seatrial.checkers.answers.sequences import FailedObject

PROCESS_CRASHED: Final = "process-crashed"
THREAD_DIED: Final = "thread-died"
NO_RECOVERY: Final = "no-recovery"
REQUEST_HANGS: Final = "request-hangs"
MAJORITY_STALLS: Final = "majority-stalls"
STOP_HANGS: Final = "stop-hangs"
ADD_MEMBER_FAILED: Final = "add-member-failed"
UNDECLARED_HABIT: Final = "undeclared-habit"
READ_NEEDS_WRITE: Final = "read-needs-write"
EXIT_WHILE_JOINING: Final = "exit-while-joining"
# These never fail a run. Every other problem makes it INVALID, in every command.
ONLY_WARNINGS: Final = frozenset({UNDECLARED_HABIT, READ_NEEDS_WRITE, EXIT_WHILE_JOINING})
# The keys of an anomaly's details that give `Problem.keys` and `Problem.objects`.
EXCUSED: Final = "excused"  # the statistic that names the excuse for each kind of difference between answers
FAILED_KEYS: Final = "failed_object_keys"
FAILED_OBJECTS: Final = "failed_object_sequences"
RETURNED_LATER: Final = "returned_later_by"  # The key that gives `Problem.is_stale_read`. It names the later read.
SPECIFIC_ERROR_WORDS_MIN: Final = 3  # "AssertionError" or "exit status" fits many bugs.


class Harm(StrEnum):
    """The effect of a problem on users. The worst is listed first."""

    DATA = "wrong data"
    CRASH = "crash"
    OUTAGE = "outage"


HARMS: Final = {
    PROCESS_CRASHED: Harm.CRASH,
    THREAD_DIED: Harm.CRASH,
    NO_RECOVERY: Harm.OUTAGE,
    REQUEST_HANGS: Harm.OUTAGE,
    MAJORITY_STALLS: Harm.OUTAGE,
    STOP_HANGS: Harm.OUTAGE,
    "endless-loop": Harm.OUTAGE,
    "replica-stuck": Harm.OUTAGE,
    "replica-behind": Harm.OUTAGE,
    "unavailable": Harm.OUTAGE,
}
LOSSES: Final = frozenset({"lost", "lost-write", "lost-effect", "lost-transaction"})
# Only the nodes' statuses show these, so no client may have been affected.
OF_STATUSES: Final = frozenset({"term-went-back", "commit-index-went-back", "two-leaders-in-one-term"})


class Signature(msgspec.Struct, frozen=True, order=True):
    """The identity of a problem. Two problems with different signatures are never reported as one.

    Attributes:
        anomaly: The name of the anomaly, such as "lost-write".
        error: The words of a crash's or a dead thread's message, without its numbers and paths.
        place: The innermost function of the program in a stack trace, or else the source line that failed. For a
            trial with a single sequence of changes, it is the name of that sequence.
    """

    anomaly: str
    error: str = ""
    place: str = ""

    @property
    def harm(self) -> Harm:
        return HARMS.get(self.anomaly, Harm.DATA)

    @property
    def is_weak(self) -> bool:
        """Whether many different bugs can have this signature."""
        return not self.place and len(self.error.split()) < SPECIFIC_ERROR_WORDS_MIN

    @property
    def rank(self) -> tuple[int, bool, bool]:
        """A key that sorts the most harmful signature first."""
        return list(Harm).index(self.harm), self.anomaly not in LOSSES, self.anomaly in OF_STATUSES

    def resembles(self, other: Signature) -> bool:
        """Return whether one mistake often gives both. Only the places of crashes tell equal harms apart."""
        if self.harm is not other.harm:
            return False
        known_places = {self.place, other.place} - {""}
        return self.harm is not Harm.CRASH or len(known_places) <= 1

    def recurs_as(self, problem: Problem) -> bool:
        return self.resembles(problem.signature)

    def describe(self) -> str:
        return f"{self.anomaly} in {self.place}" if self.place else self.anomaly


class Problem(msgspec.Struct, frozen=True, kw_only=True):
    """The first occurrence of a signature in a run.

    Attributes:
        location: The source file and line of the signature's place, if they are known.
        time_ns: The time at which the problem was seen, if it has one.
        written_ns: The time at which the write that it misses was acknowledged.
        documented: The statement of the system's manual that permits every occurrence, or "".
        threads: For a hang, a sentence for each place at which threads waited.
        keys: For a problem of declared operations, the keys of all objects that showed it.
        lost_keys: Those of them that seem to have lost data.
        objects: Those of them with the shortest sequences of changes.
        is_stale_read: Whether a read missed an acknowledged value that a later read returned, so that it was not lost.
    """

    signature: Signature
    message: str
    location: str = ""
    node: int | None = None
    time_ns: int | None = None
    written_ns: int | None = None
    documented: str = ""
    threads: tuple[str, ...] = ()
    keys: tuple[str, ...] = ()
    lost_keys: tuple[str, ...] = ()
    objects: tuple[FailedObject, ...] = ()
    is_stale_read: bool = False

    @property
    def seen_ns(self) -> int | None:
        """The time after which no fault can have caused it. A loss has none, because it is dated by its write."""
        return None if self.signature.anomaly in LOSSES else self.time_ns

    def describe(self) -> str:
        """Return the message, followed by the place in the program if that is known."""
        if self.objects:  # Their changes are in the message.
            return self.message
        if not self.location and f" in {self.signature.place} (" in self.message:  # It gives the line too.
            return self.message
        places = dict.fromkeys(filter(None, (self.signature.place, self.location)))
        return f"{self.message} (in {', '.join(places)})" if places else self.message


class DoubtKind(StrEnum):
    """The kinds of reason for which a run proves less than it should."""

    NOT_RUN = "not-run"  # It ended before it could be checked.
    INCOMPLETE = "incomplete"  # It ended early, or lacks some of its final checks.
    FAULT_WITHOUT_EFFECT = "fault-without-effect"
    CONDITION = "condition"  # It misses another of the conditions for VALID.
    HOST = "host"  # The host or the harness may have caused what it saw.
    UNDECIDED = "undecided"  # A checker could not decide.


class Doubt(msgspec.Struct, frozen=True):
    """One reason why a run is not a pass.

    Attributes:
        subject: The name of the checker, condition or kind of stop. It is the same in every run with this doubt.
        caused_by: The problem of the same run that explains it. Accepting any other problem leaves the doubt.
    """

    kind: DoubtKind
    text: str
    subject: str = ""
    caused_by: Signature | None = None

    @property
    def identity(self) -> tuple[DoubtKind, str]:
        """The key by which the doubts of several runs are grouped."""
        return self.kind, self.subject or self.text


class OmissionKind(StrEnum):
    """The kinds of thing that a run may leave untested. The comment on each names its subjects."""

    ASSUMPTION = "assumption"  # a check whose assumption does not hold, by its summary
    CHECK = "check"  # a check that could not be made, by its name
    FAULT = "fault"  # a kind of fault, or a part of the plan
    OPERATION = "operation"  # an operation that was never sent or never accepted
    STEP = "step"  # a recorded step whose replays were all refused, by its operation and line
    FIELD = "field"  # a part of the answers or statuses that was not compared
    RESTART = "restart"  # a declared read of which no object was compared across a restart
    READ = "read"  # a declared read that a search must compare in some other trial, by its name
    NODE = "node"  # a node that took no part in its cluster, by its number
    SPARE = "spare"  # such a node, if it may be idle by design, by its number
    WITNESS = "witness"  # a node that is known to get no writes, by its number
    MEMBER = "member"  # a node that may be a witness, because no write was seen on it, by its number
    REPLICA = "replica"  # a node that should show the writes, but none was seen, by its number
    UNCONFIRMED = "unconfirmed"  # a failure beside other runs that did not recur alone, by its anomaly if it has one
    TRAFFIC = "traffic"  # the network, which no node used; it has no subject
    OTHER = "other"  # an omission that was stored without a kind


class Omission(msgspec.Struct, frozen=True):
    """Something that a run did not test, with the reason and the setting that would test it.

    Attributes:
        subject: The name of that thing. It is the same in every run with this omission.
    """

    text: str
    kind: OmissionKind = OmissionKind.OTHER
    subject: str = ""

    @property
    def identity(self) -> tuple[OmissionKind, str]:
        """The key by which the omissions of several runs are grouped."""
        return self.kind, self.subject or self.text
