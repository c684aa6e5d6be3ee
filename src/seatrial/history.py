"""The records of a run (operations, faults and node statuses) and their JSON Lines encoding.

Invariant: records are append-only, are ordered by one monotonic clock, and are the only input of every checker. All
evidence for a verdict can therefore be read back from the run directory.
"""

from __future__ import annotations

import json
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, fields
from enum import StrEnum
from pathlib import Path
from typing import Any, ClassVar, Self, TypeAlias, TypeVar, cast, get_args

from seatrial.fault_traits import Trait, hold_in_sentence, traits_by_name
from seatrial.membership import Membership

Json: TypeAlias = Any


class OpType(StrEnum):
    """The type of an operation's event, in Jepsen's terminology."""

    INVOKE = "invoke"  # the client sent the request
    OK = "ok"  # it took effect between the invocation and this event
    FAIL = "fail"  # it definitely did not take effect and never will
    INFO = "info"  # unknown: it may take effect at any time after its invocation, or never

    @classmethod
    def _missing_(cls, value: object) -> OpType | None:
        """Accept other tools' spellings, such as the Clojure keyword ":ok" and upper-case "OK"."""
        word = str(value).strip().removeprefix(":").lower()
        return next((kind for kind in cls if kind.value == word), None)


@dataclass(frozen=True, slots=True, kw_only=True)
class Op:
    """One event of an operation: its invocation or its completion.

    Both events have the same `client`, and a client runs one operation at a time. A client number is never reused after
    an `info` completion. `node` is the node that responded, if the client was pinned to it or could identify it.
    """

    index: int
    time_ns: int  # since the run began, monotonic
    client: int
    type: OpType
    f: str  # "read", "write", "cas", "append", "poll", "final-read", ...
    key: str | None = None
    value: Json = None
    error: str | None = None
    node: int | None = None

    @property
    def place(self) -> str:
        """The label that identifies this record in messages."""
        return f"op {self.index}"


STORM = "storm"  # the fault whose events enclose those of a storm's faults
ROUNDS = "rounds"  # the same for rounds
ENCLOSING = (STORM, ROUNDS)
ENDING = "ending"  # in the evidence of the injection that keeps a minority away while all else is healed
HANDWRITTEN = "handwritten"  # in the evidence of a storm's injection, if the user's own plan asked for it


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultEvent:
    """The injection, healing or skipping of a fault, with the evidence that it took effect."""

    time_ns: int
    type: str  # "inject", "heal" or "skip" (not injected; see `reason`)
    id: int  # the same for a fault's inject and heal
    fault: str  # "partition", "kill", ...
    description: str
    targets: tuple[int, ...] = ()  # node ids
    bit: bool | None = None  # on heal: whether there is evidence that the fault took effect; None if not yet known
    evidence: Mapping[str, Json] | None = None
    reason: str | None = None
    majority: tuple[int, ...] | None = None  # the fully connected majority of live nodes after this event, if any
    traits: tuple[Trait, ...] | None = None  # as the fault declares them; None takes them from its name
    # If the fault's trigger held a thread: its node, the call, and the site of the call as "KIND:ID", if that is known.
    held_node: int | None = None
    held_call: str | None = None
    held_site: str | None = None
    # For a storm's fault: its cue and its step, from which a script repeats it.
    struck: Mapping[str, Json] | None = None
    # On a storm's heal: for each reaction and then each step, the number of faults `injected`, or else the `reason`.
    rules: list[Mapping[str, Json]] | None = None
    out_of_time: bool | None = None  # on skip: true if the run had no time left to try the fault
    signalled_ns: int | None = None  # on the injection of a graceful stop, which is recorded once the nodes are gone
    round: int | None = None  # for a fault of a round: the number of that round, from 1
    played: list[Mapping[str, Json]] | None = None  # on the heal of rounds: the `outcome` of each, and what it did
    membership: Membership | None = None  # the members after this event, or None while all nodes are voters

    def __post_init__(self) -> None:
        """Fill in the fields that an event from an earlier release lacks.

        The traits follow from the fault's name. The call at which a trigger held a thread is parsed from the evidence.
        """
        if self.traits is not None:
            return
        object.__setattr__(self, "traits", traits_by_name(self.fault))
        if isinstance(self.evidence, Mapping) and (hold := hold_in_sentence(str(self.evidence.get("trigger")))):
            object.__setattr__(self, "held_node", hold.node)
            object.__setattr__(self, "held_site", hold.site)
            object.__setattr__(self, "held_call", hold.call)

    @property
    def onset_ns(self) -> int:
        """The time at which the fault began to act."""
        return self.time_ns if self.signalled_ns is None else self.signalled_ns

    @property
    def is_ending(self) -> bool:
        """Whether the fault keeps a minority away while the rest of its episode is healed."""
        return ENDING in (self.evidence or {})

    def has(self, trait: Trait) -> bool:
        """Return whether the fault has a trait."""
        return trait in (self.traits or ())


def membership_at(faults: Iterable[FaultEvent], time_ns: float, nodes: Iterable[int]) -> Membership:
    """Return the members of a cluster with these nodes at a time of its run. `math.inf` stands for the end."""
    recorded = [event.membership for event in faults if event.time_ns <= time_ns]
    return recorded[-1] if recorded and recorded[-1] else Membership(tuple(sorted(nodes)))


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusSample:
    """The status that one node reported for one Raft group. `role` is None if the node did not respond."""

    time_ns: int
    node: int
    group: str  # "metadata", "kv" or "topic/0"; other systems use a single name
    role: str | None = None  # "follower", "pre-candidate", "candidate", "leader"
    term: int | None = None
    leader: int | None = None
    commit_index: int | None = None
    last_applied: int | None = None
    last_index: int | None = None
    digest: str | None = None  # hash of the state at last_applied
    incarnation: int | None = None  # increases each time the node's process starts
    error: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageSeen:
    """Data that one node sent to another, as observed by the proxy between them.

    Bytes that were sent together and delivered together form one record.
    """

    time_ns: int  # send time
    source: int
    target: int
    arrived_ns: int | None = None  # None if never delivered
    bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Standstill:
    """An interval in which the harness was stalled: suspended, starved of CPU, or blocked by user code."""

    time_ns: int
    end_ns: int
    place: str | None = None  # the user's method that was seen running meanwhile, if any


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbePause:
    """An interval in which the harness itself paused nodes, to examine the test. It is not a fault."""

    time_ns: int
    end_ns: int
    nodes: tuple[int, ...]
    purpose: str  # completes "Seatrial paused the nodes ..."


@dataclass(frozen=True, slots=True, kw_only=True)
class Assertion:
    """A report of one node on an assertion in its code. The SDKs report no time."""

    name: str
    outcome: str  # "held", "failed", "not-reached", or "unreadable" with the error as the name
    kind: str = ""  # "Always", "Sometimes", "Unreachable", ...
    node: int | None = None
    source: str = ""  # the process's name if it is not a node
    location: str = ""  # "file:line"
    details: str = ""  # as JSON
    # The kinds of fault that excuse a failure. If it is empty, every failure is excused, and if it is None, none is.
    excused_under: tuple[str, ...] | None = None


AnyRecord = Op | FaultEvent | StatusSample | MessageSeen | Standstill
# `asdict` is avoided because its deep copies take longer than the rest of writing a record.
_FIELDS = {kind: tuple(field.name for field in fields(kind)) for kind in get_args(AnyRecord)}

Record = TypeVar("Record", Op, FaultEvent, StatusSample, MessageSeen, Standstill)


class History:
    """An append-only list of operation events in time order.

    The events of a whole run have the indexes 0, 1, 2, … In a filtered history (see `select`), events keep their
    original indexes, so that a checker's findings point to the right events of the run. `history[i]` is the event whose
    `index` is i.
    """

    __slots__ = ("_first_of", "_ops", "_partial", "_requests")

    is_in_memory: ClassVar[bool] = True  # False if each iteration reads the events from a file

    def __init__(self, ops: Iterable[Op] = ()) -> None:
        self._ops: list[Op] = []
        self._partial = False
        self._requests: Sequence[int] | None = None
        self._first_of: Mapping[tuple[str, str | None], int] | None = None
        for op in ops:
            self.append(op)

    @classmethod
    def paired(
        cls,
        ops: Sequence[Op],
        requests: Sequence[int] | None,
        first_of: Mapping[tuple[str, str | None], int] | None = None,
    ) -> Self:
        """Build a history from events whose invocations and completions have already been matched.

        Args:
            ops: All events of a run, or a subset of them.
            requests: For the index of each completion, the index of its invocation, or -1 if it has none. If None,
                events are matched by assuming that each client runs one operation at a time.
            first_of: The result of `History.first_of()`, if the caller has already computed it.
        """
        history = cls()
        # `ops` may be a lazy sequence that reads each event on access.
        history._ops, history._partial, history._requests = cast(list[Op], ops), True, requests
        history._first_of = first_of
        return history

    def append(self, op: Op) -> None:
        assert not self._partial, "cannot append to a selection of a history"
        assert op.index == len(self._ops), f"op index {op.index} is not {len(self._ops)}"
        self._ops.append(op)

    def select(self, wanted: Callable[[Op], bool]) -> History:
        """Return the operations whose invocation satisfies `wanted`, with their completions and original indexes."""
        part = History()
        part._partial, part._requests = True, self._requests
        for op, request in self.answered():
            invoked = op if op.type is OpType.INVOKE else request
            if invoked is not None and wanted(invoked):
                part._ops.append(op)
        return part

    def __len__(self) -> int:
        return len(self._ops)

    def __iter__(self) -> Iterator[Op]:
        return iter(self._ops)

    def __getitem__(self, index: int) -> Op:
        """Return the event with this index, or raise IndexError. Negative indexes count from the end."""
        if not self._partial or index < 0 or (index < len(self._ops) and self._ops[index].index == index):
            return self._ops[index]
        place = bisect_left(self._ops, index, key=lambda op: op.index)
        if place == len(self._ops) or self._ops[place].index != index:
            raise IndexError(f"this part of the history has no event with index {index}")
        return self._ops[place]

    def since(self, time_ns: int) -> Iterator[Op]:
        """Yield the events at or after this time."""
        first = bisect_left(self._ops, time_ns, key=lambda op: op.time_ns)
        return map(self._ops.__getitem__, range(first, len(self._ops)))

    def answered(self) -> Iterator[tuple[Op, Op | None]]:
        """Yield every event in order, paired with the invocation that it completes.

        The second item is None if the event is itself an invocation, or if no matching invocation was recorded.
        """
        requests, invoke = self._requests, OpType.INVOKE
        open_ops: dict[int, Op] = {}  # keyed by client, or by index if `requests` is known
        for op in self._ops:
            if op.type is invoke:
                open_ops[op.client if requests is None else op.index] = op
                yield op, None
            else:
                yield op, open_ops.pop(op.client if requests is None else requests[op.index], None)

    def pairs(self) -> Iterator[tuple[Op, Op | None]]:
        """Yield (invocation, completion) in invocation order. The completion is None if none was recorded."""
        requests, invoke = self._requests, OpType.INVOKE  # enum member lookups would dominate the loop
        if requests is None:
            completions = {request.index: op for op, request in self.answered() if request is not None}
        else:
            completions = {requests[op.index]: op for op in self._ops if op.type is not invoke}
        for op in self._ops:
            if op.type is invoke:
                yield op, completions.get(op.index)

    def first_of(self) -> Mapping[tuple[str, str | None], int]:
        """Map each pair of operation name and key, such as ("read", "x"), to the index of its first event.

        The mapping is ordered by that index.
        """
        if self._first_of is not None:
            return self._first_of
        found: dict[tuple[str, str | None], int] = {}
        for op in self._ops:
            if (op.f, op.key) not in found:
                found[op.f, op.key] = op.index
        if self._partial:  # nothing can be appended
            self._first_of = found
        return found

    @classmethod
    def load(cls, path: Path) -> Self:
        """Read a JSON Lines file. Raises MalformedRecord with file and line."""
        return cls(load_records(path, Op))


_COMPACT_JSON = json.JSONEncoder(separators=(",", ":"))  # `json.dumps` would create one for each record.


class MalformedRecord(ValueError):
    """A line of a stored file is not a record of the expected kind."""


def to_json(record: AnyRecord) -> str:
    """Encode a record as one line of JSON, omitting fields that are None."""
    present = {name: value for name in _FIELDS[type(record)] if (value := getattr(record, name)) is not None}
    if "membership" in present:
        present["membership"] = {name: nodes for name, nodes in asdict(present["membership"]).items() if nodes}
    return _COMPACT_JSON.encode(present)


def load_records(path: Path, kind: type[Record]) -> list[Record]:
    """Read records from a JSON Lines file. Raises MalformedRecord with the file name and line number."""
    records: list[Record] = []
    with path.open(encoding="utf-8") as lines:
        for number, line in enumerate(lines, 1):
            if not line.strip():
                continue
            try:
                records.append(parse_record(line, kind, index=len(records)))
            except ValueError as error:
                raise MalformedRecord(f"{path}:{number}: not a {kind.__name__} record: {error}") from error
    return records


def parse_record(line: str | bytes, kind: type[Record], *, index: int | None = None) -> Record:
    """Decode one line of JSON as a record of the class `kind`. Raises ValueError.

    If `index` is given and the record is an operation's event, the event must have that index in the history.
    """
    try:
        return _from_json(json.loads(line), kind, index)
    except (TypeError, KeyError, AttributeError, RecursionError) as error:
        raise ValueError(str(error)) from error


def _from_json(raw: dict[str, Json], kind: type[Record], index: int | None) -> Record:
    known = {k: v for k, v in raw.items() if k in _FIELDS[kind]}
    if kind is Op:
        known["type"] = OpType(known["type"])
        if index is not None and known.setdefault("index", index) != index:
            raise ValueError(f"the record has index {known['index']} where {index} was expected")
    for name in ("targets", "majority"):
        if isinstance(known.get(name), list):
            known[name] = tuple(known[name])
    if known.get("traits") is not None:
        known["traits"] = tuple(map(Trait, known["traits"]))
    if known.get("membership") is not None:
        known["membership"] = Membership(**{name: tuple(nodes) for name, nodes in known["membership"].items()})
    return kind(**known)
