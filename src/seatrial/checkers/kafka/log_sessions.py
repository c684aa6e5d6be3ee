"""Checks the end offsets that readers observe against session guarantees and earlier acknowledgements.

Besides appends (see `log_records`), it uses `tail`, whose `ok` value is the offset after the last record visible to the
reader. A follower that serves reads without asking its leader can violate all three guarantees:

    monotonic-tail       the end never decreases for one client, whichever nodes it asks
    read-your-writes     the end is after every record that was acknowledged to this client earlier
    stale-tail           the same for all clients' records, which makes the read linearizable

Invariant: INVALID only for results that no linearizable read could return. Times are positions in the history.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.history import History, Op, OpType

TAIL: Final = "tail"
_SHOWN_MAX: Final = 10


@dataclass(slots=True)
class _HighestOffset:
    """The highest acknowledged offset of a partition so far, and its operation."""

    offset: int = -1
    op: Op | None = None

    def learn(self, offset: int, op: Op) -> None:
        if offset > self.offset:
            self.offset, self.op = offset, op


@dataclass(frozen=True, slots=True)
class LogSessions:
    """A checker of the log end offsets that readers observe.

    An end offset must never decrease for one client, and it must lie beyond every record that was acknowledged before
    the read began.
    """

    @property
    def name(self) -> str:
        return "log-sessions"

    def check(self, evidence: Evidence) -> Verdict:
        verdict = partial(Verdict, checker=self.name)
        malformed: dict[str | None, str] = {}
        tails, found = _judged(evidence.history, malformed)
        found = [anomaly for anomaly in found if anomaly.key not in malformed]
        undecided = next(iter(malformed.values()), "")
        stats = {"tails": tails, "anomalies": len(found)}
        if found:
            shown = tuple(found[:_SHOWN_MAX])
            return verdict(validity=Validity.INVALID, anomalies=shown, reason=undecided, stats=stats)
        if undecided:
            return verdict(validity=Validity.UNKNOWN, reason=undecided, stats=stats)
        if not tails:
            return verdict(
                validity=Validity.UNKNOWN, reason="nothing to check: no client read an end offset", stats=stats
            )
        return verdict(validity=Validity.VALID, stats=stats)


def _judged(history: History, malformed: dict[str | None, str]) -> tuple[int, list[Anomaly]]:
    """Check every `tail` operation, which reads a partition's end offset. Return their number and the anomalies.

    Keys that cannot be checked are added to `malformed`, with the reason.
    """
    everybody: dict[str, _HighestOffset] = {}
    own: dict[tuple[int, str], _HighestOffset] = {}
    last: dict[tuple[int, str], tuple[int, Op]] = {}
    # For each pending read: what had been acknowledged when it began.
    under_way: dict[int, tuple[Op, _HighestOffset, _HighestOffset]] = {}
    found: list[Anomaly] = []
    tails = 0
    for op, request in history.answered():
        key = op.key or ""
        session = (op.client, key)
        if op.type is OpType.INVOKE:
            if op.f == TAIL:
                all_known, known = everybody.get(key, _HighestOffset()), own.get(session, _HighestOffset())
                began = (op, _HighestOffset(all_known.offset, all_known.op), _HighestOffset(known.offset, known.op))
                under_way[op.index] = began
        elif op.type is OpType.OK and op.f == "append":
            offset = op.value[0] if isinstance(op.value, list | tuple) and op.value else None
            if isinstance(offset, int):
                everybody.setdefault(key, _HighestOffset()).learn(offset, op)
                own.setdefault(session, _HighestOffset()).learn(offset, op)
        elif op.type is OpType.OK and op.f == TAIL and request is not None:
            began = under_way.pop(request.index)
            if type(op.value) is not int:
                malformed.setdefault(op.key, f"{op.place}: the response to tail must be an offset, not {op.value!r}")
                continue
            tails += 1
            found += _wrong(op, op.value, began, last.get(session))
            last[session] = (op.value, op)
    return tails, found


def _wrong(
    op: Op, end: int, began: tuple[Op, _HighestOffset, _HighestOffset], before: tuple[int, Op] | None
) -> Iterator[Anomaly]:
    invoked, everybody, own = began
    where = "" if op.node is None else f" from node {op.node}"
    told = f"client {op.client} read the end offset {end} of {op.key}{where}"
    anomaly = partial(Anomaly, key=op.key, node=op.node, time_ns=op.time_ns)
    if before is not None and before[1].index < invoked.index and end < before[0]:
        message = f"{told}, after it had read {before[0]}"
        yield anomaly(name="monotonic-tail", message=message, ops=(before[1].index, invoked.index, op.index))
    if own.op is not None and own.offset >= end:
        message = f"{told}, after its own append was acknowledged at {own.offset}"
        yield anomaly(name="read-your-writes", message=message, ops=(own.op.index, invoked.index, op.index))
    elif everybody.op is not None and everybody.offset >= end:
        message = f"{told}, after an append of client {everybody.op.client} was acknowledged at {everybody.offset}"
        yield anomaly(name="stale-tail", message=message, ops=(everybody.op.index, invoked.index, op.index))
