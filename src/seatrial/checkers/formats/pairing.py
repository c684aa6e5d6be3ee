"""Matches each completion in a stored history with its invocation.

Events are matched by client. If a client has several operations in flight, `f`, key and value are compared too. Values
are compared only if the file's completions repeat the values of their invocations. Some tools record the server's reply
there instead.

Identical invocations with equal results are matched in order. This is safe, because it allows every outcome that any
other matching would allow.

Invariant: nothing is guessed. If an event cannot be matched, its key cannot be VALID, and the reason names its line.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from seatrial.checkers.formats.decoding import UnreadableHistory
from seatrial.checkers.formats.records import StoredOp
from seatrial.checkers.formats.transaction_values import is_same_transaction
from seatrial.checkers.txn.ops import TRANSACTION, shown
from seatrial.history import Json, OpType

# The operations whose completion repeats the value of the invocation.
_REPEATED: Final = frozenset({"write", "cas", "delete", "append", "add", "broadcast", "enqueue"})
_STORING: Final = frozenset({"write", "put", "append", "add", "broadcast", "enqueue"})


@dataclass(slots=True)
class Pairs:
    """The result of matching completions with their invocations.

    `requests[i]` is the position of the invocation that event i completes, or -1 if there is none.
    """

    requests: list[int]
    repeats: bool = True  # whether completions repeat their invocations' values
    several: set[Json] = field(default_factory=set)  # clients with more than one operation in flight
    # For each key, the reason why it cannot be VALID. For a key in `unusable`, not even a violation is reliable.
    undecided: dict[str | None, str] = field(default_factory=dict)
    unusable: set[str | None] = field(default_factory=set)


@dataclass(slots=True)
class _Equals:
    """One client's overlapping invocations that are equal in `f`, key and value."""

    open: deque[int] = field(default_factory=deque)
    requests: list[int] = field(default_factory=list)
    answers: list[int] = field(default_factory=list)
    mixed: bool = False  # a completion arrived while more than one was in flight


def pair(ops: Sequence[StoredOp]) -> Pairs:
    """Match each completion with its invocation. `ops` must be sorted by time.

    If a client's overlapping invocations cannot be told apart, they all get the time of the earliest one. This only
    allows more orders, so any violation that is found is still real. Raises UnreadableHistory.
    """
    _require_values(ops)
    pairs = Pairs([-1] * len(ops))
    requests, invoke = pairs.requests, OpType.INVOKE
    latest: dict[Json, int] = {}
    # The clients that invoked again before a completion. They may have abandoned the earlier request.
    went_on: set[Json] = set()
    repeated = 0
    differing: list[int] = []
    for place, op in enumerate(ops):
        if op.type is invoke:
            if op.client in latest:
                went_on.add(op.client)
            latest[op.client] = place
            continue
        request = latest.pop(op.client, -1)
        if request < 0 or not _is_alike(op, ops[request]):
            pairs.several.add(op.client)
            continue
        requests[place] = request
        if op.f in _REPEATED and op.value is not None:
            if _is_same(_echoed(op), ops[request].value):
                repeated += 1
            else:
                differing.append(place)
    if differing:
        pairs.repeats = _repeats(ops, [ops[place] for place in differing], repeated)
        if pairs.repeats:
            pairs.several.update(ops[place].client for place in differing)
    if pairs.several and _pair_several(ops, pairs, pairs.several):
        # One client has concurrent operations, so treat the other clients' overlapping requests as concurrent too, and
        # not as abandoned.
        others = went_on - pairs.several
        pairs.several |= others
        _pair_several(ops, pairs, others)
    return pairs


def pair_by_line(ops: Sequence[StoredOp]) -> Pairs:
    """Match the events of a file with one record for each operation. Raises UnreadableHistory."""
    begun: dict[Json, int] = {}
    for place, op in enumerate(ops):
        if op.type is OpType.INVOKE:
            begun[op.line] = place
        elif op.line not in begun:
            raise UnreadableHistory("the operation returns before it is called", op.line)
    requests = [-1 if op.type is OpType.INVOKE else begun[op.line] for op in ops]
    return Pairs(requests, several={op.client for op in ops})


def _require_values(ops: Sequence[StoredOp]) -> None:
    """Raise UnreadableHistory if the operations that store a value have it only in their completions."""
    for f in {op.f for op in ops} & _STORING:
        requests = [op for op in ops if op.f == f and op.type is OpType.INVOKE]
        is_bare = requests and all(op.value is None for op in requests)
        if is_bare and any(op.f == f and op.value is not None for op in ops):
            raise UnreadableHistory(
                f"the invocation of {'an' if f[0] in 'ae' else 'a'} {f} has no value; record the written value in the "
                "invocation, not only in the completion",
                requests[0].line,
            )


def _pair_several(ops: Sequence[StoredOp], pairs: Pairs, clients: Collection[Json]) -> bool:
    """Match the completions of these clients by `f`, key and value, and store the result in `pairs`.

    Return whether any of the clients definitely had several operations in flight.
    """
    events: dict[Json, list[int]] = defaultdict(list)
    for place, op in enumerate(ops):
        if op.client in clients:
            events[op.client].append(place)
    concurrent = [_Several(ops, pairs).pair(places) for places in events.values()]
    return any(concurrent)


def _repeats(ops: Sequence[StoredOp], differing: Sequence[StoredOp], repeated: int) -> bool:
    """Return whether this file's completions usually repeat the values of their invocations.

    `differing` holds the completions whose value differs from that of their client's latest invocation. `repeated` is
    the number of completions with the same value.
    """
    requests = [op for op in ops if op.type is OpType.INVOKE]
    clients = {op.client for op in differing}
    asked = {(op.client, op.f, op.key, repr(op.value)) for op in requests if op.client in clients}
    of_others = sum((op.client, op.f, op.key, repr(_echoed(op))) in asked for op in differing)
    return repeated + of_others >= len(differing) - of_others


def _is_alike(answer: StoredOp, request: StoredOp) -> bool:
    return answer.f == request.f and (answer.key == request.key or answer.key is None)


def _echoed(answer: StoredOp) -> Json:
    """Return the part of a completion's value that should equal the value of its invocation.

    For an append that returns `[offset, value]`, that is `value`. Otherwise it is the whole value.
    """
    value = answer.value
    if answer.f == "append" and isinstance(value, list) and len(value) == 2:
        return value[1]
    return value


def _is_same(one: Json, other: Json) -> bool:
    """Compare with JSON equality: 1 equals 1.0 but not true."""
    if type(one) is list and type(other) is list:
        return len(one) == len(other) and all(map(_is_same, one, other))
    return bool(one == other) and isinstance(one, bool) is isinstance(other, bool)


class _Several:
    """The pairing state of one client that had several operations in flight."""

    def __init__(self, ops: Sequence[StoredOp], pairs: Pairs) -> None:
        self.ops, self.pairs = ops, pairs
        # The operations in flight, by `f` and then by key and value.
        self.in_flight: dict[str, dict[tuple[str | None, str], _Equals]] = defaultdict(dict)

    def pair(self, places: Sequence[int]) -> bool:
        """Match one client's completions with its invocations. `places` holds the positions of its events.

        Return whether any completion arrived out of order, that is, after the client had invoked a later operation.
        """
        latest, is_several = -1, False
        ahead: set[int] = set()  # invocations that follow their completion in the file but have the same time
        for number, place in enumerate(places):
            op = self.ops[place]
            if op.type is OpType.INVOKE:
                latest = place
                if place not in ahead:
                    self._begin(place)
                continue
            if not self._requests_of(op):
                for later in self._requests_below(places, number):
                    if later not in ahead:
                        ahead.add(later)
                        self._begin(later)
            request = self.pairs.requests[place] = self._request_of(place, op)
            is_several |= 0 <= request < latest
        for same_name in self.in_flight.values():
            for equals in same_name.values():
                self._settle(equals)
        return is_several

    def _requests_below(self, places: Sequence[int], number: int) -> Iterator[int]:
        """Yield the positions of the invocations that follow the event at `places[number]` and have the same time."""
        time_ns = self.ops[places[number]].time_ns
        for below in range(number + 1, len(places)):
            op = self.ops[places[below]]
            if op.time_ns != time_ns:
                return
            if op.type is OpType.INVOKE:
                yield places[below]

    def _begin(self, place: int) -> None:
        op = self.ops[place]
        equals = self.in_flight[op.f].setdefault((op.key, repr(op.value)), _Equals())
        equals.open.append(place)
        equals.requests.append(place)

    def _request_of(self, place: int, answer: StoredOp) -> int:
        same_name = self.in_flight[answer.f]
        found = self._requests_of(answer)
        if len(found) != 1:
            self._give_up(answer, [same_name[known].open[0] for known in found])
            return -1
        equals = same_name[found[0]]
        equals.mixed |= len(equals.open) > 1
        equals.answers.append(place)
        request = equals.open.popleft()
        if not equals.open:
            self._settle(equals)
            del same_name[found[0]]
        return request

    def _requests_of(self, answer: StoredOp) -> list[tuple[str | None, str]]:
        """Return the (key, value) of each operation in flight that this completion could belong to."""
        same_name = self.in_flight[answer.f]
        exact = (answer.key, repr(_echoed(answer)))
        if exact in same_name:
            return [exact]
        asked_nothing = (answer.key, repr(None))
        if answer.f not in _REPEATED and asked_nothing in same_name:
            return [asked_nothing]  # a read, which is the usual case
        return [known for known, equals in same_name.items() if self._may_answer(answer, self.ops[equals.open[0]])]

    def _may_answer(self, answer: StoredOp, request: StoredOp) -> bool:
        if answer.f == TRANSACTION and not is_same_transaction(request.value, answer.value):
            return False
        value_counts = self.pairs.repeats and answer.f in _REPEATED and answer.value is not None
        return _is_alike(answer, request) and (not value_counts or _is_same(_echoed(answer), request.value))

    def _give_up(self, answer: StoredOp, possible: Sequence[int]) -> None:
        ops, what = self.ops, _completion(answer)
        if possible:
            lines = " and ".join(ops[request].place for request in possible[:2])
            why = f"{what}, but it could belong to either of {lines}"
        elif other := next(
            (ops[one.open[0]] for one in self.in_flight[answer.f].values() if _is_alike(answer, ops[one.open[0]])), None
        ):
            values = f"{shown(_echoed(answer))[:80]} differs from {shown(other.value)[:80]}"
            why = f"{what}, but its value {values} in the invocation on {other.place}"
        elif other := next((ops[one.open[0]] for one in self.in_flight[answer.f].values()), None):
            keys = f"{answer.key!r:.80} differs from {other.key!r:.80}"
            why = f"{what}, but its key {keys} in the invocation on {other.place}"
        else:
            why = f"{what}, but no such operation is in flight: part of the history is missing"
        for key in {answer.key, *(ops[request].key for request in possible)}:
            self.pairs.undecided.setdefault(key, why)
            self.pairs.unusable.add(key)

    def _settle(self, equals: _Equals) -> None:
        """Handle a group of identical, overlapping invocations whose results differ.

        It is unknown which result belongs to which invocation. They all get the earliest start time, and their key can
        no longer be VALID.
        """
        ops = self.ops
        answers = {(ops[place].type, repr(ops[place].value)) for place in equals.answers}
        # If one has no completion, it matters which one failed, because the other may have taken effect.
        alike = len(answers) == 1 and not (equals.open and ops[equals.answers[0]].type is OpType.FAIL)
        if not equals.mixed or alike:
            return
        first, answer = ops[equals.requests[0]], ops[equals.answers[0]]
        for request in equals.requests:
            ops[request].time_ns = first.time_ns
        why = f"{_completion(answer)}, which had several identical ones in flight, so it cannot be matched"
        self.pairs.undecided.setdefault(first.key, f"{why}. Give each concurrent operation its own client")


def _completion(answer: StoredOp) -> str:
    return f"{answer.place} is a completion ({answer.type}) of a {answer.f} of client {answer.client}"
