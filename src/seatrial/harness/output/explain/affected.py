"""Finds the operations behind the anomalies of a run: the lost, diverged, stale and duplicated ones."""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final

from seatrial.checkers.access import access_of
from seatrial.checkers.base import Anomaly, Verdict
from seatrial.checkers.problems import LOSSES
from seatrial.checkers.txn.ops import identity
from seatrial.history import History, Op, OpType

DUPLICATED: Final = frozenset({"duplicate", "duplicated"})
STALE: Final = frozenset({"stale-read", "read-your-writes", "monotonic-reads"})
# These are stale reads if their last operation only reads.
MISORDERED: Final = frozenset({"impossible-order", "G-single-realtime", "G-single-item-realtime"})
HIDDEN_READS: Final = 9  # If a client hides the nodes, this many of a key's last reads are compared.


class Fate(Enum):
    """The fate of an operation. The value is the noun for such an operation."""

    LOST = "lost write"
    DIVERGED = "diverged write"
    MISSED = "missed write"
    OUTDATED = "outdated value"  # that a stale read returned
    STALE = "stale read"
    DUPLICATED = "duplicated request"


@dataclass(frozen=True, slots=True)
class Affected:
    """An operation behind an anomaly. Only a fault between `since_ns` and `until_ns` can have caused the anomaly."""

    request: Op
    response: Op
    since_ns: float = 0
    until_ns: float = math.inf
    missing_on: frozenset[int] = frozenset()  # the nodes that lack a diverged write
    newer_on: int | None = None  # the node that had a newer value than a stale read

    @property
    def node(self) -> int | None:
        return self.request.node if self.response.node is None else self.response.node

    @property
    def written(self) -> object:
        """The identity of the value that a write or compare-and-set of a register stores."""
        return identity(self.request.value[1] if self.request.f == "cas" else self.request.value)

    @property
    def is_acknowledged_write(self) -> bool:
        return self.response.type is OpType.OK and access_of(self.request) == "write"


@dataclass(frozen=True, slots=True)
class AffectedOperations:
    """The known operations with one symptom, in the order of their responses. `total` also counts unlisted ones."""

    anomaly: str
    symptom: Fate
    operations: Sequence[Affected]
    total: int
    is_counted: bool = False  # whether the operations beyond `operations` are known to be different

    def __post_init__(self) -> None:
        object.__setattr__(self, "operations", sorted(self.operations, key=lambda one: one.response.index))


def affected_groups(verdict: Verdict, history: History) -> Iterator[AffectedOperations]:
    """Yield the operations behind one checker's anomalies. A stale read also gives the write that it missed."""
    by_name: dict[str, list[Anomaly]] = defaultdict(list)
    for anomaly in verdict.anomalies:
        if "caused_by" not in anomaly.detail:
            by_name[anomaly.name].append(anomaly)
    operations = cited_operations(verdict.anomalies, history)
    for name, anomalies in by_name.items():
        found: dict[Fate, dict[int, Affected]] = defaultdict(dict)
        for anomaly in anomalies:
            for symptom, one in _behind(anomaly, operations):
                found[symptom][one.request.index] = one
        if name == "diverged":
            workload = (anomalies[0].key or "").rpartition(".")[0]
            found[Fate.DIVERGED] = dict(enumerate(_diverged_writes(history, workload)))
        for symptom, some in found.items():
            total = len(some) if symptom in (Fate.STALE, Fate.MISSED) else _count(verdict, name)
            yield AffectedOperations(name, symptom, list(some.values()), max(total, len(some)))


def _count(verdict: Verdict, name: str) -> int:
    counts = verdict.stats.get("anomalies")
    return int(counts.get(name, 0)) if isinstance(counts, dict) else 0


def _acknowledgements(anomaly: Anomaly) -> Sequence[int]:
    """Return the events of all lost writes, if the anomaly lists them. A user's details may hold anything."""
    listed = anomaly.detail.get("acknowledgements")
    return [index for index in listed if isinstance(index, int)] if isinstance(listed, list | tuple) else ()


def _events(anomaly: Anomaly) -> Sequence[int]:
    return _acknowledgements(anomaly) or anomaly.ops


def cited_operations(anomalies: Sequence[Anomaly], history: History) -> dict[int, Affected]:
    """Return the completed operations that anomalies cite, by the index of each of their events."""
    wanted = {index for anomaly in anomalies for index in _events(anomaly)}
    found: dict[int, Affected] = {}
    for response, request in history.answered() if wanted else ():
        if request is not None and not wanted.isdisjoint((request.index, response.index)):
            found[request.index] = found[response.index] = Affected(request, response)
    return found


def _behind(anomaly: Anomaly, operations: Mapping[int, Affected]) -> Iterator[tuple[Fate, Affected]]:
    cited = [operations[index] for index in _events(anomaly) if index in operations]
    if not cited:
        return
    cited.sort(key=lambda one: one.response.index)
    writes = [one for one in cited if one.is_acknowledged_write]
    names = {anomaly.name, anomaly.detail.get("kind")}
    if anomaly.name in LOSSES:
        for write in writes if _acknowledgements(anomaly) else writes[:1]:
            yield Fate.LOST, write
    elif anomaly.name in DUPLICATED and access_of(cited[0].request) == "write":
        yield Fate.DUPLICATED, cited[0]
    elif names & STALE or (names & MISORDERED and _ends_with_a_read(cited)):
        yield from _stale_read(cited)


def _ends_with_a_read(cited: Sequence[Affected]) -> bool:
    succeeded = [one for one in cited if one.response.type is OpType.OK]
    return bool(succeeded) and access_of(succeeded[-1].request) == "read"


def _stale_read(cited: Sequence[Affected]) -> Iterator[tuple[Fate, Affected]]:
    """Yield the stale read among the operations of a proof, and the last write that ended before it."""
    succeeded = [one for one in cited if one.response.type is OpType.OK]
    if not succeeded:
        return
    read = succeeded[-1]
    answered = [one for one in cited if one.response.type is not OpType.INFO]
    earlier = [one for one in answered if one.response.index < read.request.index]
    if not earlier:
        return
    written_ns = [one.request.time_ns for one in earlier if one.is_acknowledged_write]
    yield Fate.STALE, replace(read, since_ns=max(written_ns, default=0), newer_on=earlier[-1].node)
    if earlier[-1].is_acknowledged_write:
        yield Fate.MISSED, replace(earlier[-1], until_ns=read.response.time_ns)


def _diverged_writes(history: History, prefix: str) -> Iterator[Affected]:
    """Yield, for each register on which the nodes' final reads differ, the newest write that some node holds."""
    last_reads: dict[str | None, dict[int, object]] = defaultdict(dict)
    hidden_reads: dict[str | None, deque[object]] = defaultdict(lambda: deque(maxlen=HIDDEN_READS))
    writes: dict[tuple[str | None, object], Affected] = {}
    for response, request in history.answered():
        if request is None or not (request.key or "").startswith(prefix):
            continue
        one = Affected(request, response)
        if request.f != "read":
            last_reads[request.key].clear()
            hidden_reads[request.key].clear()
        elif response.type is OpType.OK and one.node is not None:
            last_reads[request.key][one.node] = identity(response.value)
        elif response.type is OpType.OK:
            hidden_reads[request.key].append(identity(response.value))
        if one.is_acknowledged_write:
            writes[request.key, one.written] = one
    for key, by_node in last_reads.items():
        values = {*by_node.values(), *hidden_reads[key]}
        held = [value for value in values if (key, value) in writes]
        if len(values) > 1 and held:
            newest = max(held, key=lambda value: writes[key, value].request.index)
            missing_on = frozenset(node for node, value in by_node.items() if value != newest)
            yield replace(writes[key, newest], missing_on=missing_on)
