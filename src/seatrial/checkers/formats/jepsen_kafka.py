"""Convert the Kafka workload of Jepsen and Maelstrom to the operations of the `log` model.

    {:type :ok, :f :txn, :value [[:send "t" [0 7]] [:poll {"t" [[0 7]]}]]}

One such operation becomes an `append` for each send and a `poll` for each key polled, all over the same interval.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from seatrial.checkers.formats.decoding import UnreadableHistory
from seatrial.checkers.formats.records import StoredOp, key_text
from seatrial.history import Json, OpType

_PARTS: Final = ("send", "poll")
_REPOSITIONING: Final = ("assign", "subscribe", "crash")
_DIAGNOSTIC: Final = "debug-topic-partitions"


class _Part(NamedTuple):
    f: str
    key: str | None = None
    requested: Json = None
    returned: Json = None


def is_kafka(ops: Sequence[StoredOp]) -> bool:
    """Return whether the first send, poll or transaction has Jepsen's shape."""
    first = next((op for op in ops if op.f in (*_PARTS, "txn") and op.value), None)
    return first is not None and _has_parts(first)


def _has_parts(op: StoredOp) -> bool:
    return type(op.value) is list and all(type(part) is list and part and part[0] in _PARTS for part in op.value)


def expand(ops: Sequence[StoredOp], requests: Sequence[int]) -> tuple[list[StoredOp], list[int]]:
    """Return the converted events, and the request of each as in `Pairs`. Raises UnreadableHistory."""
    responses = {requests[op.index]: op for op in ops if op.type is not OpType.INVOKE}
    events: list[StoredOp] = []
    paired: list[int] = []
    pending: dict[int, list[tuple[int, _Part]]] = {}
    subscribers: set[Json] = set()

    def emit(op: StoredOp, part: _Part, request: int = -1) -> int:
        value = part.returned if op.type is OpType.OK else part.requested
        events.append(replace(op, index=len(events), f=part.f, key=part.key, value=value))
        paired.append(request)
        return len(events) - 1

    for op in ops:
        if op.type is not OpType.INVOKE:
            for request, part in pending.pop(requests[op.index], ()):
                emit(op, part, request)
            continue
        if op.f in ("assign", "subscribe"):
            (subscribers.add if op.f == "subscribe" else subscribers.discard)(op.client)
        parts = _parts(op, responses.get(op.index), is_subscribed=op.client in subscribers)
        pending[op.index] = [(emit(op, part), part) for part in parts]
    return events, paired


def _parts(request: StoredOp, response: StoredOp | None, *, is_subscribed: bool) -> list[_Part]:
    if request.f in _REPOSITIONING:
        return [_Part("assign")]
    if request.f == _DIAGNOSTIC:
        return []
    is_ok = response is not None and response.type is OpType.OK
    op = response if is_ok and response is not None else request
    if not _has_parts(op):
        return [_Part(request.f, request.key, request.value, op.value)]  # the model names what it does not know
    parts: list[_Part] = []
    polled: dict[str, list[Json]] = {}
    for part in op.value:
        if part[0] == "send" and len(part) == 3:
            record = part[2] if type(part[2]) is list and len(part[2]) == 2 else [None, part[2]]
            parts.append(_Part("append", key_text(part[1]), record[1], record))
        elif part[0] == "send" or not _is_polled(records := part[1] if len(part) > 1 else None):
            raise UnreadableHistory("expected [:send key value] or [:poll {key [[offset value] …]}]", op.line)
        elif is_ok:
            for key, pairs in (records or {}).items():
                polled.setdefault(key, []).extend(pairs)
    # A rebalance or a failed poll may move the consumer's position.
    if is_subscribed or (not is_ok and any(part[0] == "poll" for part in op.value)):
        parts.append(_Part("assign"))
    return parts + [_Part("poll", key, None, pairs) for key, pairs in polled.items()]


def _is_polled(records: Json) -> bool:
    return not records or (type(records) is dict and all(type(pairs) is list for pairs in records.values()))
