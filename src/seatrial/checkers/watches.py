"""Checks watches, the streams of every change to a store from a given revision, against etcd's guarantees.

A `change` operation is one transaction. A `watch` operation holds the events that a stream delivered. The anomalies:

    early-event        a change from before the watch's start revision
    unordered-event    a change delivered after a later one
    repeated-event     a change that this watch had already delivered
    torn-revision      one transaction's changes split across two responses
    missing-event      a skipped change that was acknowledged or delivered to another watch
    differing-event    a key and revision with a different value than another client saw
    invented-event     a value that had not been written, or whose write definitely failed
    wrong-revision     one transaction with two revisions, or two transactions with the same one

A change that has not been delivered yet is not an anomaly, because the watch may be slow.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeAlias

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.findings import Findings
from seatrial.checkers.notation import whole
from seatrial.history import Json, Op, OpType

WATCH_OPERATIONS: Final = frozenset({"change", "watch", "compact"})

Place: TypeAlias = tuple[int, str]  # revision and key


@dataclass(slots=True)
class _Observations:
    """The changes, writes and watch streams that all clients of a history recorded."""

    # The value, and the first operation that reported it.
    changes: dict[Place, tuple[Json, Op]] = field(default_factory=dict)
    # The invocation and completion of each write of a (key, value).
    written: dict[tuple[str, str], list[tuple[Op, Op | None]]] = field(default_factory=dict)
    # Each (revision, key, value) that was acknowledged or delivered, and the first operation that reported it.
    puts: dict[tuple[int, str, str], Op] = field(default_factory=dict)
    watches: list[tuple[Op, int, list[list[tuple[int, str, Json]]]]] = field(default_factory=list)


class Watches:
    """Checks that every change is delivered once, atomically and in order."""

    name = "watches"

    def check(self, evidence: Evidence) -> Verdict:
        known = _Observations()
        for request, ended in evidence.history.pairs():
            try:
                _learn(known, request, ended)
            except (TypeError, ValueError, AttributeError, LookupError) as error:
                reason = f"{(ended or request).place}: invalid value for {request.f}: {error!r}"
                return Verdict(checker=self.name, validity=Validity.UNKNOWN, reason=reason)
        delivered = sum(len(answer) for _, _, answers in known.watches for answer in answers)
        misnumbered = _attribute_revisions(known)
        found = Findings(self.name, listed_max=10)
        order = sorted(known.changes)
        for watch in known.watches:
            found.extend(_wrong(*watch, known, order))
        if not found.counts:  # Otherwise they repeat a finding.
            found.extend(misnumbered)
        stats = {"watches": len(known.watches), "events": delivered, "changes": len(order), **found.counts}
        return found.verdict(stats, doubt="" if delivered else "nothing to check: no watch received an event")


def _learn(known: _Observations, request: Op, ended: Op | None) -> None:
    if request.f == "change":
        for key, value in request.value.items():
            known.written.setdefault((key, str(value)), []).append((request, ended))
    if ended is None or ended.type is not OpType.OK:
        return
    if request.f == "change":
        new = {(int(ended.value), key): str(value) for key, value in request.value.items() if value is not None}
        for place, written in new.items():
            known.changes.setdefault(place, (written, ended))
            known.puts.setdefault((*place, written), ended)
    elif request.f == "watch":
        responses = [[(int(at), str(key), _text(value)) for at, key, value in one] for one in ended.value["told"]]
        known.watches.append((ended, int(ended.value["from"]), responses))
        for revision, key, value in (event for answer in responses for event in answer):
            known.changes.setdefault((revision, key), (value, ended))
            if value is not None:
                known.puts.setdefault((revision, key, value), ended)


def _attribute_revisions(known: _Observations) -> list[Anomaly]:
    """Match revisions with transactions, and return the contradictions.

    One event of a transaction with an unknown outcome reveals its other changes, which are added to `known`.
    """
    found = []
    owners: dict[int, tuple[int, Op]] = {}
    revisions: dict[int, tuple[int, Op]] = {}
    for (revision, key, value), teller in known.puts.items():
        if len(writes := known.written.get((key, value), [])) != 1:
            continue
        request = writes[0][0]
        owner, rival = owners.setdefault(revision, (request.index, teller))
        first, witness = revisions.setdefault(request.index, (revision, teller))
        if owner != request.index:
            found.append(_anomaly(teller, key, "wrong-revision", f"two transactions have revision {revision}", rival))
        elif first != revision:
            message = f"{key} = {whole(value)} was written once, but has the revisions {first} and {revision}"
            found.append(_anomaly(teller, key, "wrong-revision", message, witness))
        else:
            for other, written in request.value.items():
                if written is not None:
                    known.changes.setdefault((revision, other), (str(written), teller))
    return found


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
            agreed, teller = known.changes[revision, key]
            if agreed != value:
                yield anomaly("differing-event", f"{text}, but other clients observed {whole(agreed)}", teller)
            ends = [ended for begun, ended in known.written.get((key, value), ()) if begun.index < op.index]
            if value is not None and not ends:
                yield anomaly("invented-event", f"{text}, which no client wrote")
            elif ends and all(ended and ended.type is OpType.FAIL for ended in ends):
                yield anomaly("invented-event", f"{text}, although its write had failed", ends[0])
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


def _anomaly(op: Op, key: str, name: str, message: str, other: Op | None = None) -> Anomaly:
    ops = (op.index,) if other is None or other is op else (other.index, op.index)
    return Anomaly(name=name, message=message, ops=ops, key=key, node=op.node, time_ns=op.time_ns)
