"""Checks compacted topics: the last record of each key stays at its offset, and a deleted key stays deleted.

A `put` has the value {"key", "value"}, where the value is a unique number or null to delete the key. Its `ok` has
[offset, …]. A put with "aborts" is in a transaction that never commits. A `scan` returns a whole partition as [[offset,
key, value], …], and so does a `final-scan` at the end.

A record may be missing only if a later record of its key may exist. A scan may end early if a leader is isolated, but a
final scan may not. Deleted keys are checked only in final scans, because a tombstone can be removed during an earlier
scan.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, pairwise
from typing import Any, Final, NamedTuple, TypeAlias, TypedDict

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.findings import Findings
from seatrial.checkers.linear.columns import MalformedHistory
from seatrial.checkers.notation import whole
from seatrial.checkers.schemas import Shape
from seatrial.history import History, Json, OpType

COMPACTED_OPERATIONS: Final = frozenset({"put", "scan", "final-scan"})


_Value: TypeAlias = int | float | str | bool | None


class _Keyed(TypedDict):
    key: Any


class _Record(_Keyed, total=False):
    value: _Value


_RECORD: Final = Shape(_Record, '{"key": …, "value": …}')
_SCANNED: Final = Shape(list[tuple[int, Any, _Value]], "[[offset, key, value], …]")


class _Put(NamedTuple):
    """One put of a key. `offset` is the acknowledged offset, or -1 if the outcome is unknown."""

    value: Json
    offset: int
    begun: int  # `begun` and `over` are indexes in the history.
    over: int


class _Scan(NamedTuple):
    """One scan. `records` holds (offset, key, value) in the order read."""

    records: tuple[tuple[int, str, Json], ...]
    begun: int
    over: int
    node: int | None
    is_final: bool


@dataclass(slots=True)
class _Partition:
    key: str
    puts: dict[str, list[_Put]] = field(default_factory=dict)  # by key, excluding puts that definitely did not commit
    uncommitted: set[Json] = field(default_factory=set)
    refused: set[Json] = field(default_factory=set)
    scans: list[_Scan] = field(default_factory=list)


class CompactedLog:
    """Checks that compaction keeps the last record of each key."""

    name = "compacted-log"

    def check(self, evidence: Evidence) -> Verdict:
        try:
            partitions = _partitions(evidence.history)
        except MalformedHistory as error:
            return Verdict(checker=self.name, validity=Validity.UNKNOWN, reason=str(error))
        found = Findings(self.name, chain.from_iterable(map(_anomalies, partitions)), listed_max=20)
        compacted = sum(map(_compacted, partitions))
        stats: dict[str, Json] = {
            "puts": sum(len(puts) for partition in partitions for puts in partition.puts.values()),
            "scans": sum(len(partition.scans) for partition in partitions),
            "compacted": compacted,
        }
        if not any(scan.is_final for partition in partitions for scan in partition.scans):
            return found.verdict(stats, doubt="no partition has a complete final read")
        doubt = "" if compacted else "nothing was compacted: every acknowledged record is still present"
        return found.verdict(stats, doubt=doubt)


def _partitions(history: History) -> list[_Partition]:
    """Group the operations by partition. Raises MalformedHistory."""
    found: dict[str, _Partition] = {}
    for begun, over in history.pairs():
        partition = found.setdefault(begun.key or "", _Partition(begun.key or ""))
        end = len(history) if over is None else over.index
        if begun.f == "put":
            _RECORD.parse(begun)
            key, value = str(begun.value["key"]), begun.value.get("value")
            if begun.value.get("aborts"):
                partition.uncommitted.add(value)
            elif over is not None and over.type is OpType.FAIL:
                partition.refused.add(value)
            else:
                answer = over.value if over is not None and over.type is OpType.OK else None
                offset = answer[0] if isinstance(answer, list | tuple) and answer and answer[0] is not None else -1
                if type(offset) is not int:
                    why = f"the response to put must be [offset, …], not {answer!r:.80}"
                    raise MalformedHistory(f"{(over or begun).place}: {why}")
                partition.puts.setdefault(key, []).append(_Put(value, offset, begun.index, end))
        elif begun.f in COMPACTED_OPERATIONS and over is not None and over.type is OpType.OK:
            records = tuple((offset, str(key), value) for offset, key, value in _SCANNED.parse(over))
            partition.scans.append(_Scan(records, begun.index, over.index, over.node, begun.f != "scan"))
    return list(found.values())


def _compacted(partition: _Partition) -> int:
    """Return how many acknowledged records compaction removed, according to the last scan at the end of the run."""
    finals = [scan for scan in partition.scans if scan.is_final]
    if not finals:
        return 0
    there = {offset for offset, _, _ in finals[-1].records}
    return sum(put.offset >= 0 and put.offset not in there for puts in partition.puts.values() for put in puts)


def _anomalies(partition: _Partition) -> Iterator[Anomaly]:
    for scan in partition.scans:
        for before, after in pairwise(offset for offset, _, _ in scan.records):
            if after <= before:
                message = f"a scan of {partition.key} went from offset {before} to {after}"
                yield Anomaly(name="nonmonotonic-scan", message=message, ops=(scan.over,), key=partition.key)
    yield from _places(partition)
    for scan in partition.scans:
        latest: dict[str, tuple[int, Json]] = {}
        for offset, key, value in scan.records:
            if value is None or value not in partition.uncommitted:
                latest[key] = offset, value
        for key, puts in partition.puts.items():
            yield from _last_of_key(partition, scan, key, puts, latest.get(key))


def _last_of_key(
    partition: _Partition,
    scan: _Scan,
    key: str,
    puts: Iterable[_Put],
    shown: tuple[int, Json] | None,
) -> Iterator[Anomaly]:
    """Check that a scan of the partition contains the last acknowledged record of `key`, or a later one.

    `puts` holds the writes of the key. `shown` is the (offset, value) that the scan returned for it, or None.
    """
    reached = scan.records[-1][0] if scan.records else -1
    acknowledged = [
        put for put in puts if put.offset >= 0 and put.over < scan.begun and (scan.is_final or put.offset <= reached)
    ]
    if not acknowledged:
        return
    last = max(acknowledged, key=lambda put: put.offset)
    if shown is not None and shown[0] >= last.offset:
        return
    for put in puts:  # a put that the scan missed may have superseded the last record
        if put.begun < scan.over and (put.offset > last.offset or put.offset < 0):
            return
    instead = "nothing" if shown is None else f"{whole(shown[1])} at offset {shown[0]}"
    where = "" if scan.node is None else f" on node {scan.node}"
    if last.value is not None:
        message = (
            f"the last record of {key} is {whole(last.value)} at offset {last.offset} of {partition.key}, and there is "
            f"{instead}{where}"
        )
        yield Anomaly(name="lost-write", message=message, ops=(last.over, scan.over), key=partition.key, node=scan.node)
    elif shown is not None and shown[1] is not None and scan.is_final:
        message = f"{key} was deleted at offset {last.offset} of {partition.key}, but a scan{where} returned {instead}"
        yield Anomaly(
            name="deleted-key-is-back", message=message, ops=(last.over, scan.over), key=partition.key, node=scan.node
        )


def _places(partition: _Partition) -> Iterator[Anomaly]:
    """Check that each offset has one record, each value has one offset, and every value was written."""
    at: dict[int, tuple[str, Json, int]] = {}
    places: dict[Json, int] = {}
    puts = [(key, put) for key, some in partition.puts.items() for put in some]
    first_sent = {(key, put.value): put.begun for key, put in reversed(puts)}
    acknowledged = ((put.offset, key, put.value, put.over) for key, put in puts if put.offset >= 0)
    scanned = ((*record, scan.over) for scan in partition.scans for record in scan.records)
    anomaly = partial(Anomaly, key=partition.key)
    for offset, key, value, op in chain(acknowledged, scanned):
        known = at.setdefault(offset, (key, value, op))
        if known[:2] != (key, value):
            message = f"offset {offset} of {partition.key} held {known[0]}={whole(known[1])} and {key}={whole(value)}"
            yield anomaly(name="inconsistent-offsets", message=message, ops=(known[2], op))
        if value in partition.uncommitted:
            continue
        if known[:2] == (key, value) and value is not None and places.setdefault(value, offset) != offset:
            message = (
                f"{whole(value)} was written once to {partition.key}, but appears at offsets {places[value]} "
                f"and {offset}"
            )
            yield anomaly(name="duplicate", message=message, ops=(op,))
        if first_sent.get((key, value), op) >= op:
            what = "its write had definitely failed" if value in partition.refused else "no client had written it"
            message = f"a scan of {partition.key} returned {key}={whole(value)} at offset {offset}, but {what}"
            yield anomaly(name="phantom", message=message, ops=(op,))
