"""Convert the Kafka workload of Jepsen and Maelstrom to the operations of the `log` model.

    {:type :ok, :f :txn, :value [[:send "t" [0 7]] [:poll {"t" [[0 7]]}]]}

One such operation becomes an `append` for each send and a `poll` for each key polled, all over the same interval.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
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
    # True for a send that is known to be committed although its operation has an unknown outcome.
    is_committed: bool = False


def is_kafka(ops: Sequence[StoredOp]) -> bool:
    """Return whether the first send, poll or transaction has Jepsen's shape."""
    first = next((op for op in ops if op.f in (*_PARTS, "txn") and op.value), None)
    return first is not None and _has_parts(first)


def _has_parts(op: StoredOp) -> bool:
    return type(op.value) is list and all(type(part) is list and part and part[0] in _PARTS for part in op.value)


def expand(ops: Sequence[StoredOp], requests: Sequence[int]) -> tuple[list[StoredOp], list[int]]:
    """Split Jepsen's Kafka operations into the events of the `log` model.

    `requests[i]` is the position of the invocation that event i completes, or -1. Return the new events and the same
    kind of list for them. Raises UnreadableHistory.
    """
    responses = {requests[op.index]: op for op in ops if op.type is not OpType.INVOKE}
    events: list[StoredOp] = []
    paired: list[int] = []
    pending: dict[int, list[tuple[int, _Part]]] = {}
    consumers = _Consumers()
    polled = {
        (key, repr(pair[1]))
        for op in ops
        if op.type is OpType.OK and _has_parts(op)
        for part in op.value
        if part[0] == "poll" and len(part) > 1 and _is_polled(part[1])
        for key, pairs in (part[1] or {}).items()
        for pair in pairs
        if type(pair) is list and len(pair) == 2
    }

    def emit(op: StoredOp, part: _Part, request: int = -1) -> int:
        kind = OpType.OK if part.is_committed and op.type is OpType.INFO else op.type
        value = part.returned if kind is OpType.OK else part.requested
        events.append(replace(op, index=len(events), type=kind, f=part.f, key=part.key, value=value))
        paired.append(request)
        return len(events) - 1

    for op in ops:
        if op.type is not OpType.INVOKE:
            for request, part in pending.pop(requests[op.index], ()):
                emit(op, part, request)
            continue
        response = responses.get(op.index)
        if op.f in _REPOSITIONING:
            parts = consumers.reposition(op, response)
        else:
            parts = _parts(op, response, is_subscribed=op.client in consumers.subscribed)
            consumers.record_polls(op, parts)
            if response is not None and response.type is OpType.INFO:
                parts = _with_commit_evidence(parts, response, polled)
        pending[op.index] = [(emit(op, part), part) for part in parts]
    return events, paired


class _Consumers:
    """The subscription of each consumer, and the keys on which it has a position.

    They show when a consumer's position may change between two polls.
    """

    def __init__(self) -> None:
        self.subscribed: set[Json] = set()
        self._positioned: dict[Json, set[str | None]] = defaultdict(set)

    def reposition(self, request: StoredOp, response: StoredOp | None) -> list[_Part]:
        """Convert a Jepsen `assign` or `subscribe` to `assign` events, which reset the consumer's position.

        A key that stays assigned keeps its position and gets no event. An event without a key resets all positions.
        """
        (self.subscribed.add if request.f == "subscribe" else self.subscribed.discard)(request.client)
        keys = self._positioned[request.client]
        if response is None or response.type is not OpType.OK or request.seeks or type(request.value) is not list:
            keys.clear()
            return [_Part("assign")]
        dropped = keys - set(map(key_text, request.value))
        keys -= dropped
        return [_Part("assign", key) for key in sorted(dropped, key=str)]

    def record_polls(self, request: StoredOp, parts: Sequence[_Part]) -> None:
        self._positioned[request.client].update(part.key for part in parts if part.f == "poll")


def _with_commit_evidence(parts: list[_Part], response: StoredOp, polled: Collection[tuple[str, str]]) -> list[_Part]:
    """Return the parts of a transaction with an unknown outcome, marking its sends as committed if possible.

    The transaction must have committed if a consumer polled one of its records. `polled` holds the (key, value) of all
    polled records. Only the sends for which the response has an offset are marked.
    """
    if not _has_parts(response) or not any((part.key, repr(part.requested)) in polled for part in parts):
        return parts
    sends = (part for part in response.value if part[0] == "send" and len(part) == 3)
    records = {(key_text(key), repr(sent[1])): sent for _, key, sent in sends if type(sent) is list and len(sent) == 2}
    placed = [(part, records.get((part.key or "", repr(part.requested)))) for part in parts]
    return [part if record is None else part._replace(returned=record, is_committed=True) for part, record in placed]


def _parts(request: StoredOp, response: StoredOp | None, *, is_subscribed: bool) -> list[_Part]:
    if request.f == _DIAGNOSTIC:
        return []
    is_ok = response is not None and response.type is OpType.OK
    op = response if is_ok and response is not None else request
    if not _has_parts(op):
        # Pass the operation on unchanged, so that the model reports it as unknown.
        return [_Part(request.f, request.key, request.value, op.value)]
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
