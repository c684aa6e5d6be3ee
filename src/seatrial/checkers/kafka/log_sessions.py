"""Checks the end offsets that readers observe against session guarantees and earlier acknowledgements.

Besides appends (see `log_records`), it uses `tail`, whose `ok` value is the offset after the last record visible to the
reader. A follower that serves reads without asking its leader can violate all three guarantees:

    monotonic-tail       the end never decreases for one client, whichever nodes it asks
    read-your-writes     the end is after every record that was acknowledged to this client earlier
    stale-tail           the same for all clients' records, which makes the read linearizable

Invariant: INVALID only for results that no linearizable read could return. Times are positions in the history.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from typing import Final, NamedTuple

from seatrial.checkers.base import Anomaly, Evidence, Verdict
from seatrial.checkers.findings import Findings
from seatrial.history import History, Op, OpType

TAIL: Final = "tail"


class _Highest(NamedTuple):
    """The highest acknowledged offset of a partition so far, and its operation."""

    offset: int = -1
    op: Op | None = None


class LogSessions:
    """A checker of the log end offsets that readers observe.

    An end offset must never decrease for one client, and it must lie beyond every record that was acknowledged before
    the read began.
    """

    name = "log-sessions"

    def check(self, evidence: Evidence) -> Verdict:
        malformed: dict[str | None, str] = {}
        tails, anomalies = _judged(evidence.history, malformed)
        found = Findings(self.name, (one for one in anomalies if one.key not in malformed), listed_max=10)
        found.undecided += [*malformed.values()][:1]
        doubt = "" if tails else "nothing to check: no client read an end offset"
        return found.verdict({"tails": tails, "anomalies": found.counts.total()}, doubt=doubt)


def _judged(history: History, malformed: dict[str | None, str]) -> tuple[int, list[Anomaly]]:
    """Check every `tail` operation, which reads a partition's end offset. Return their number and the anomalies.

    Keys that cannot be checked are added to `malformed`, with the reason.
    """
    highest: dict[tuple[int | None, str], _Highest] = defaultdict(_Highest)  # by client, or None for all, and key
    last: dict[tuple[int, str], Op] = {}
    # For each pending read: what had been acknowledged when it began.
    under_way: dict[int, tuple[Op, _Highest, _Highest]] = {}
    found: list[Anomaly] = []
    tails = 0
    for op, request in history.answered():
        key = op.key or ""
        session = (op.client, key)
        if op.type is OpType.INVOKE:
            if op.f == TAIL:
                under_way[op.index] = op, highest[None, key], highest[session]
        elif op.type is OpType.OK and op.f == "append":
            offset = op.value[0] if isinstance(op.value, list | tuple) and op.value else None
            for who in (None, op.client):
                if isinstance(offset, int) and offset > highest[who, key].offset:
                    highest[who, key] = _Highest(offset, op)
        elif op.type is OpType.OK and op.f == TAIL and request is not None:
            began = under_way.pop(request.index)
            if type(op.value) is not int:
                malformed.setdefault(op.key, f"{op.place}: the response to tail must be an offset, not {op.value!r}")
                continue
            tails += 1
            found += _wrong(op, began, last.get(session))
            last[session] = op
    return tails, found


def _wrong(op: Op, began: tuple[Op, _Highest, _Highest], before: Op | None) -> Iterator[Anomaly]:
    (invoked, everybody, own), end = began, op.value
    where = "" if op.node is None else f" from node {op.node}"
    subject = f"client {op.client} read the end offset {end} of {op.key}{where}"
    anomaly = partial(Anomaly, key=op.key, node=op.node, time_ns=op.time_ns)
    if before is not None and before.index < invoked.index and end < before.value:
        message = f"{subject}, after it had read {before.value}"
        yield anomaly(name="monotonic-tail", message=message, ops=(before.index, invoked.index, op.index))
    if own.op is not None and own.offset >= end:
        message = f"{subject}, after its own append was acknowledged at {own.offset}"
        yield anomaly(name="read-your-writes", message=message, ops=(own.op.index, invoked.index, op.index))
    elif everybody.op is not None and everybody.offset >= end:
        message = f"{subject}, after an append of client {everybody.op.client} was acknowledged at {everybody.offset}"
        yield anomaly(name="stale-tail", message=message, ops=(everybody.op.index, invoked.index, op.index))
