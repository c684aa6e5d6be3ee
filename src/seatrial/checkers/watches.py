"""Checks watches, the streams of every change to a store from a given revision, against etcd's guarantees.

A `change` operation is one transaction. A `watch` operation holds the events that a stream delivered. The anomalies:

    early-event        a change from before the watch's start revision
    unordered-event    a change delivered after a later one
    repeated-event     a change that this watch had already delivered
    torn-revision      one transaction's changes split across two responses
    missing-event      a skipped change that was acknowledged or delivered to another watch
    differing-event    a key and revision with a different value than another client saw
    invented-event     a value that was never written, or whose write definitely failed

A change that has not been delivered yet is not an anomaly, because the watch may be slow.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeAlias

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.notation import whole
from seatrial.history import History, Json, Op, OpType

WATCH_OPERATIONS: Final = frozenset({"change", "watch", "compact"})
SHOWN_MAX: Final = 10  # The most anomalies listed under one name.

Place: TypeAlias = tuple[int, str]  # revision and key


@dataclass(slots=True)
class _Observations:
    """The changes, writes and watch streams that all clients of a history recorded."""

    # The value, and the first operation that reported it.
    changes: dict[Place, tuple[Json, Op]] = field(default_factory=dict)
    written: dict[tuple[str, str], Op | None] = field(default_factory=dict)  # the completion of each (key, value) write
    watches: list[tuple[Op, int, list[list[tuple[int, str, Json]]]]] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Watches:
    """Checks that every change is delivered once, atomically and in order."""

    @property
    def name(self) -> str:
        return "watches"

    def check(self, evidence: Evidence) -> Verdict:
        try:
            known = _known(evidence.history)
        except ValueError as error:
            return Verdict(checker=self.name, validity=Validity.UNKNOWN, reason=str(error))
        told = sum(len(answer) for _, _, answers in known.watches for answer in answers)
        found: dict[str, list[Anomaly]] = {}
        order = sorted(known.changes)
        for watch in known.watches:
            for anomaly in _wrong(*watch, known, order):
                found.setdefault(anomaly.name, []).append(anomaly)
        stats: Mapping[str, Json] = {
            "watches": len(known.watches),
            "events": told,
            "changes": len(order),
            **{name: len(all_of_it) for name, all_of_it in found.items()},
            "anomalies": {name: len(all_of_it) for name, all_of_it in found.items()},
        }
        verdict = partial(Verdict, checker=self.name, stats=stats)
        if found:
            shown = [anomaly for all_of_it in found.values() for anomaly in all_of_it[:SHOWN_MAX]]
            return verdict(validity=Validity.INVALID, anomalies=tuple(shown))
        if not told:
            return verdict(validity=Validity.UNKNOWN, reason="nothing to check: no watch received an event")
        return verdict(validity=Validity.VALID)


def _known(history: History) -> _Observations:
    """Collect the changes, writes and watch streams of a history. Raises ValueError for a malformed value."""
    known = _Observations()
    for request, ended in history.pairs():
        try:
            _learn(known, request, ended)
        except (TypeError, ValueError, AttributeError, LookupError) as error:
            place = request.place if ended is None else ended.place
            raise ValueError(f"{place}: invalid value for {request.f}: {error!r}") from error
    return known


def _learn(known: _Observations, request: Op, ended: Op | None) -> None:
    if request.f == "change":
        known.written |= {(key, str(value)): ended for key, value in request.value.items()}
    if ended is None or ended.type is not OpType.OK:
        return
    if request.f == "change":
        new = {(int(ended.value), key): str(value) for key, value in request.value.items() if value is not None}
        for place, written in new.items():
            known.changes.setdefault(place, (written, ended))
    elif request.f == "watch":
        told = [[(int(at), str(key), _text(value)) for at, key, value in one] for one in ended.value["told"]]
        known.watches.append((ended, int(ended.value["from"]), told))
        for revision, key, value in (event for answer in told for event in answer):
            known.changes.setdefault((revision, key), (value, ended))


def _text(value: Json) -> str | None:
    """Convert a value to a string. None means that the key was deleted."""
    return None if value is None else str(value)


def _wrong(
    op: Op, start: int, answers: list[list[tuple[int, str, Json]]], known: _Observations, order: list[Place]
) -> Iterator[Anomaly]:
    where = "" if op.node is None else f" of node {op.node}"
    met: set[Place] = set()
    last = before = 0  # the latest revision overall, and in earlier responses
    for answer in answers:
        for revision, key, value in answer:
            text = f"a watch{where} from revision {start} delivered {key} = {whole(value)} at revision {revision}"
            anomaly = partial(_anomaly, op, key)
            if revision < start:
                yield anomaly("early-event", text)
            elif (revision, key) in met:
                yield anomaly("repeated-event", f"{text} for the second time")
            elif revision < last:
                yield anomaly("unordered-event", f"{text}, after revision {last}")
            elif revision == before:
                yield anomaly("torn-revision", f"{text}, but other events of this revision were in an earlier response")
            yield from _false(anomaly, text, (revision, key), value, known)
            met.add((revision, key))
            last = max(last, revision)
        before = last
    due = order[bisect_left(order, (start, "")) : bisect_left(order, (last + 1, ""))]
    for revision, key in due if len(due) > len(met) or not met.issuperset(due) else ():
        if (revision, key) not in met:
            value, teller = known.changes[revision, key]
            missed = f"{key} = {whole(value)} at revision {revision}"
            text = f"a watch{where} delivered revisions {start} to {last} without {missed}"
            yield _anomaly(op, key, "missing-event", text, teller)


def _false(anomaly: partial[Anomaly], text: str, place: Place, value: Json, known: _Observations) -> Iterator[Anomaly]:
    """Yield an anomaly if a watch event has a value that no client wrote or that differs from what others saw.

    `place` is the event's (revision, key), and `text` describes the event for messages.
    """
    agreed, teller = known.changes[place]
    if agreed != value:
        yield anomaly("differing-event", f"{text}, but other clients observed {whole(agreed)}", teller)
    if value is not None and (place[1], str(value)) not in known.written:
        yield anomaly("invented-event", f"{text}, which no client wrote")
    elif value is not None:
        ended = known.written[place[1], str(value)]
        if ended is not None and ended.type is OpType.FAIL:
            yield anomaly("invented-event", f"{text}, although its write had failed", ended)


def _anomaly(op: Op, key: str, name: str, message: str, other: Op | None = None) -> Anomaly:
    ops = (op.index,) if other is None or other is op else (other.index, op.index)
    return Anomaly(name=name, message=message, ops=ops, key=key, node=op.node, time_ns=op.time_ns)
