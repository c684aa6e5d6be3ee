"""Checks partition logs such as Kafka's: every acknowledged record is kept, in one order for all readers.

Anomalies are named as in jepsen.tests.kafka. A partition's version order comes from acknowledged offsets and all reads.
A correct log may have gaps, so the rules compare indexes, which are the ranks of offsets among the known ones. Apart
from sorting offsets, the time is linear in the data sent and read.

Invariant: INVALID only for histories that no correct log could produce under any faults. Records that were never read
make the verdict UNKNOWN.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from typing import Final

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.durability import with_loss_summary
from seatrial.checkers.findings import LISTED_MAX, Findings, located
from seatrial.checkers.kafka.log_columns import LogColumns, LogHistory
from seatrial.checkers.kafka.log_records import Append, Offset, PartitionRecords, Read, Value, partitions
from seatrial.checkers.notation import whole
from seatrial.history import History, OpType
from seatrial.text.wording import plural

BATCH_EVENTS: Final = 20_000
_BATCHES_MAX: Final = 8  # The number of batches is limited, because each one reads the history twice.


@dataclass(frozen=True, slots=True)
class PartitionLog:
    """A checker of Kafka log anomalies over all partitions of a history.

    Records that the broker has deleted are the only ones exempt from the checks. If `asked_only` is true, a deletion
    that no client requested is an anomaly. Set it to false for topics with time or size retention. With `real_time`,
    the offsets of different clients must follow the order of their appends.
    """

    asked_only: bool = True
    real_time: bool = True
    name = "partition-log"

    def check(self, evidence: Evidence) -> Verdict:
        sound, history = _without_sound_logs(evidence.history)
        found = Findings(self.name, by_key=True)
        anomalies, unseen, unread = list[Anomaly](), list[Anomaly](), list[Anomaly]()
        stats = Counter(partitions=len(sound), appends=0, acknowledged=0, reads=0)
        for log in sound:
            stats.update(appends=log.sent, acknowledged=log.acknowledged, reads=log.answered)
        for batch in _batches(history):
            by_key, malformed = partitions(batch)
            found.undecided = found.undecided or [*malformed.values()][:1]
            for records in by_key.values():
                partition = _Partition(records, history, asked_only=self.asked_only)
                stats.update(partitions=1, appends=len(records.appends), reads=len(records.reads))
                stats["acknowledged"] += sum(append.outcome is OpType.OK for append in records.appends.values())
                anomalies += (one for one in partition.anomalies() if self.real_time or one.name != "G0-realtime")
                unseen += partition.unseen()
                unread += partition.unread_nodes()
        found.extend(with_loss_summary(anomalies, "lost-write", history, stats["acknowledged"]))
        verdict = found.verdict(
            stats, doubt="" if stats["acknowledged"] else "nothing to check: no append was acknowledged"
        )
        if verdict.validity is Validity.VALID and (unchecked := (*unseen[:LISTED_MAX], *unread[:LISTED_MAX])):
            reason = "; ".join(anomaly.message for anomaly in unchecked)
            verdict = replace(verdict, validity=Validity.UNKNOWN, anomalies=unchecked, reason=reason)
        return replace(verdict, examined=stats["appends"] + stats["reads"])


@dataclass(frozen=True, slots=True)
class PartitionReads:
    """A checker for partitions whose appends are not in the history. It compares their reads with each other.

    Any value may appear, at any number of offsets. With `may_be_compacted`, a record may also be absent from a read.
    The last record must still remain, unless it is empty and may thus be a tombstone.
    """

    may_be_compacted: bool = False
    name = "partition-reads"

    def check(self, evidence: Evidence) -> Verdict:
        by_key, malformed = partitions(evidence.history)
        found = Findings(self.name, by_key=True)
        found.undecided += malformed.values()
        for records in by_key.values():
            partition = _Partition(records, evidence.history, asked_only=False)
            found.extend(partition.anomalies_of_reads(may_be_compacted=self.may_be_compacted))
        reads = sum(len(records.reads) for records in by_key.values())
        return replace(found.verdict({"partitions": len(by_key), "reads": reads}), examined=reads)


def _batches(history: History) -> Iterator[History]:
    """Yield the history in batches of whole partitions, so that only one batch is in memory at a time.

    A history that is short or already in memory is yielded whole.
    """
    if history.is_in_memory or len(history) <= BATCH_EVENTS:
        yield history
        return
    keys = list(dict.fromkeys(key for _, key in history.first_of() if key is not None))
    count = max(1, min(len(keys), math.ceil(len(history) / BATCH_EVENTS), _BATCHES_MAX))
    for number in range(count):
        yield _of_keys(history, {None, *keys[number::count]})  # an `assign` without a key applies to every partition


def _of_keys(history: History, keys: set[str | None]) -> History:
    return history.select(lambda op: op.key in keys)


def _without_sound_logs(history: History) -> tuple[list[LogColumns], History]:
    """Run the fast NumPy check, if the history supports it.

    Return the partitions that passed, and a history of the remaining partitions, which need the full check.
    """
    if not isinstance(history, LogHistory):
        return [], history
    from seatrial.checkers.kafka.partition_log_numpy import is_sound  # importing NumPy is slow

    sound = {key: log for key, log in history.logs.items() if is_sound(log)}
    others = history.logs.keys() - sound.keys()
    return [*sound.values()], history.select(lambda op: op.key in others) if others else History()


def _needs_real_time(first: Append, second: Append) -> bool:
    """Return whether only real time orders two appends. One client's acknowledged offsets have their own check."""
    return first.client != second.client or (first.offset is not None and second.offset is None)


class _Partition:
    """Applies the checks to one partition."""

    def __init__(self, records: PartitionRecords, history: History, *, asked_only: bool) -> None:
        self.records, self.history = records, history
        self.asked_only = asked_only
        self.key = records.key
        # The version order, with the operation that first reported each pair. It may contradict itself.
        self.by_offset: dict[Offset, dict[Value, int]] = {}
        self.by_value: dict[Value, dict[Offset, int]] = {}
        placed = ((one.offset, one.value, one.end) for one in records.appends.values() if one.offset is not None)
        for offset, value, op in chain(placed, ((*pair, read.end) for read in records.reads for pair in read.pairs)):
            self.by_offset.setdefault(offset, {}).setdefault(value, op)
            self.by_value.setdefault(value, {}).setdefault(offset, op)
        self.rank = {offset: index for index, offset in enumerate(sorted(self.by_offset))}
        self.read_values = {value for read in records.reads for _, value in read.pairs}
        self._anomaly = partial(located, history, key=records.key)

    def anomalies(self) -> Iterator[Anomaly]:
        yield from self._deleted_unasked()
        yield from self._lost_writes()
        yield from self._vanished()
        yield from self._inconsistent_offsets()
        yield from self._duplicates()
        yield from self._unsent_values()
        yield from self._order_of_sends()
        yield from self._order_across_clients()
        yield from self._order_of_reads()

    def anomalies_of_reads(self, *, may_be_compacted: bool) -> Iterator[Anomaly]:
        """Apply the checks that do not depend on the appends."""
        yield from self._inconsistent_offsets()
        if may_be_compacted:
            last = max(self.by_offset, default=None)
            yield from self._vanished_offsets({last} if last is not None and "" not in self.by_offset[last] else set())
        else:
            yield from self._vanished_offsets(set(self.by_offset))
            yield from self._order_of_reads()

    def _vanished_offsets(self, kept: set[Offset]) -> Iterator[Anomaly]:
        """Report the offsets among `kept` that a read returned and a later final read lacks."""
        for final in (read for read in self.records.reads if read.complete):
            for offset in sorted(kept - {offset for offset, _ in final.pairs}):
                value, op = next(iter(self.by_offset[offset].items()))
                if op < final.start:
                    message = f"{whole(value)} was read at offset {offset} of {self.key}, but a final read lacks it"
                    yield self._anomaly("vanished-record", message, op, final.end, node=final.node)

    def _is_deleted(self, append: Append) -> bool:
        return append.offset is not None and append.offset < self.records.log_start

    def _deleted_unasked(self) -> Iterator[Anomaly]:
        records = self.records
        if self.asked_only and records.log_start > records.asked_start and records.log_start_op is not None:
            yield self._anomaly(
                "deleted-unasked",
                f"the log of {self.key} starts at offset {records.log_start}, but deletion was requested only "
                f"up to offset {records.asked_start}",
                records.log_start_op,
            )

    def _lost_writes(self) -> Iterator[Anomaly]:
        final = [(read, {value for _, value in read.pairs}) for read in self.records.reads if read.complete]
        # The highest offset that any read reached. A value that appears at several offsets counts at the lowest one.
        reached = ((min(self.by_value[value]), read) for read in self.records.reads for _, value in read.pairs)
        bound, witness = max(reached, key=lambda one: one[0], default=(-1, None))
        for append in self.records.appends.values():
            if append.outcome is not OpType.OK or self._is_deleted(append):
                continue
            missing = [read for read, values in final if append.end < read.start and append.value not in values]
            if missing:
                yield self._missing_on_nodes(append, missing)
            elif (
                witness
                and append.offset is not None
                and append.offset <= bound
                and append.value not in self.read_values
            ):
                message = (
                    f"value {whole(append.value)} was acknowledged at offset {append.offset} of {self.key}, "
                    "but was never read, although consumers read beyond that offset"
                )
                yield self._anomaly("lost-write", message, append.start, append.end, witness.end, node=witness.node)

    def _vanished(self) -> Iterator[Anomaly]:
        """Report the records with an unknown outcome that a consumer received and a later final read lacks."""
        unanswered = {one.value for one in self.records.appends.values() if one.outcome is OpType.INFO}
        polled: dict[Value, Read] = {}
        for read in self.records.reads if unanswered else ():
            kept = [value for offset, value in read.pairs if value in unanswered and offset >= self.records.log_start]
            if not read.final:
                polled.update({value: read for value in kept if value not in polled})
            elif read.complete:
                for value in sorted(polled.keys() - kept, key=str):
                    if polled[value].end < read.start:
                        message = f"a consumer received {whole(value)} from {self.key}, but a final read lacks it"
                        yield self._anomaly("vanished-record", message, polled.pop(value).end, read.end, node=read.node)

    def _missing_on_nodes(self, append: Append, missing: list[Read]) -> Anomaly:
        nodes = sorted({read.node for read in missing if read.node is not None})
        of_one = f" of node {nodes[0]}" if nodes else ""
        where = of_one if len(nodes) < 2 else f" of nodes {', '.join(map(str, nodes))}"
        at = " in" if append.offset is None else f" at offset {append.offset} of"
        return self._anomaly(
            "lost-write",
            f"value {whole(append.value)} was acknowledged{at} {self.key}, but is missing from the final read{where}",
            append.start,
            append.end,
            missing[0].end,
            node=missing[0].node,
        )

    def _inconsistent_offsets(self) -> Iterator[Anomaly]:
        for offset, sightings in sorted(self.by_offset.items()):
            if len(sightings) > 1:
                said = " and ".join(f"{whole(value)} ({self._who(op)})" for value, op in list(sightings.items())[:3])
                yield self._anomaly(
                    "inconsistent-offsets",
                    f"offset {offset} of {self.key} held different records: {said}",
                    *sightings.values(),
                    node=self.history[list(sightings.values())[-1]].node,
                )

    def _duplicates(self) -> Iterator[Anomaly]:
        for value, offsets in self.by_value.items():
            if len(offsets) > 1:
                places = sorted(offsets)
                yield self._anomaly(
                    "duplicate",
                    f"{whole(value)} was sent once but appears at {len(places)} offsets of {self.key}: "
                    f"{', '.join(map(str, places[:5]))}",
                    *offsets.values(),
                )

    def _unsent_values(self) -> Iterator[Anomaly]:
        judged: set[Value] = set()
        for read in self.records.reads:
            for offset, value in read.pairs:
                if value in judged:
                    continue
                judged.add(value)
                append = self.records.appends.get(value)
                if append is None or append.start > read.end:
                    yield self._anomaly(
                        "phantom",
                        f"a read of {self.key} returned {whole(value)} at offset {offset}, which no client had sent",
                        read.start,
                        read.end,
                        node=read.node,
                    )
                elif append.outcome is OpType.FAIL:
                    yield self._anomaly(
                        "G1a",
                        f"a read of {self.key} returned {whole(value)} at offset {offset}, although its append had "
                        "definitely failed",
                        append.start,
                        append.end,
                        read.end,
                        node=read.node,
                    )

    def _order_of_sends(self) -> Iterator[Anomaly]:
        last: dict[int, tuple[int, Append]] = {}
        for append in sorted(self.records.appends.values(), key=lambda append: append.start):
            if append.offset is None:
                continue
            offset, before = last.get(append.client, (-1, append))
            if append.offset <= offset:
                yield self._anomaly(
                    "nonmonotonic-send",
                    f"client {append.client} appended {whole(before.value)} and then {whole(append.value)} "
                    f"to {self.key}, "
                    f"but they received the offsets {before.offset} and {append.offset}",
                    before.start,
                    before.end,
                    append.start,
                    append.end,
                )
            last[append.client] = append.offset, append

    def _order_across_clients(self) -> Iterator[Anomaly]:
        """Check that no append completed before one at a lower offset began."""
        latest: Append | None = None
        placed = (
            self.records.appends.get(value) for value in sorted(self.by_value, key=lambda it: min(self.by_value[it]))
        )
        for append in (one for one in placed if one and one.outcome is not OpType.FAIL):
            if latest is not None and append.end < latest.start and _needs_real_time(append, latest):
                yield self._anomaly(
                    "G0-realtime",
                    f"the append of {whole(append.value)} to {self.key} completed before that of {whole(latest.value)} "
                    "began, but it has a higher offset",
                    append.start,
                    append.end,
                    latest.start,
                )
            if latest is None or append.start > latest.start:
                latest = append

    def _order_of_reads(self) -> Iterator[Anomaly]:
        position: dict[int, tuple[int, Read]] = {}
        for read in self.records.reads:
            before = position.get(read.client) if read.continues else None
            previous = None if before is None else before[0]
            for number, (offset, _) in enumerate(read.pairs):
                delta = 1 if previous is None else self.rank[offset] - self.rank[previous]
                if delta < 1 or (delta > 1 and self._skips_what_is_kept(previous, offset)):
                    within = "" if number == 0 else "int-"
                    ops = (read.end,) if number or before is None else (before[1].end, read.end)
                    yield self._misread(
                        f"{within}{'poll-skip' if delta > 1 else 'nonmonotonic-poll'}", read, ops, previous, offset
                    )
                previous = offset
            if read.pairs and not read.final:
                position[read.client] = (read.pairs[-1][0], read)

    def _skips_what_is_kept(self, previous: int | None, offset: int) -> bool:
        first = max(self.records.log_start, -1 if previous is None else previous + 1)
        return any(first <= known < offset for known in self.rank)

    def _misread(self, name: str, read: Read, ops: tuple[int, ...], previous: int | None, offset: int) -> Anomaly:
        what = f"node {read.node}'s final read" if read.final else f"consumer {read.client}"
        how = "skipped records" if name.endswith("skip") else "went back"
        return self._anomaly(
            name, f"{what} of {self.key} {how}: from offset {previous} to {offset}", *ops, node=read.node
        )

    def _who(self, op: int) -> str:
        record = self.history[op]
        teller = "acknowledged" if record.f == "append" else "read"
        return f"{teller} by client {record.client}" if record.node is None else f"{teller} at node {record.node}"

    def unseen(self) -> Iterator[Anomaly]:
        """Report acknowledged records that were never read. They are unchecked, not violations."""
        missed = [
            a
            for a in self.records.appends.values()
            if a.outcome is OpType.OK and a.value not in self.read_values and not self._is_deleted(a)
        ]
        if missed:
            yield self._anomaly(
                "unseen",
                f"{plural(len(missed), 'acknowledged record')} of {self.key} "
                f"{'was' if len(missed) == 1 else 'were'} never read, starting with {whole(missed[0].value)}",
                missed[0].start,
                missed[0].end,
            )

    def unread_nodes(self) -> Iterator[Anomaly]:
        """Report nodes that never returned a complete final read."""
        for node, op in sorted(self.records.unread_nodes.items()):
            message = f"no final read of {self.key} on node {node} was complete"
            yield self._anomaly("unread-node", message, op, node=node)
