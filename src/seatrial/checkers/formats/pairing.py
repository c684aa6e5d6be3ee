"""Which request each answer of a stored history belongs to.

By client; where a client has several requests under way, by f, key and value as well.  Values count only where the
file's answers repeat those of their requests: others write down what the server said.  Requests that are equal in all
of these and were answered alike need not be told apart: the first answer goes to the first of them, which allows
whatever any other way would.

Rule: nothing is guessed.  What cannot be paired makes its key undecided, for a reason that names the line.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from seatrial.checkers.formats.decoding import UnreadableHistory
from seatrial.checkers.formats.records import StoredOp
from seatrial.history import Json, OpType

_REPEATED: Final = frozenset({"write", "cas", "delete", "append"})  # whose answer has the value of the request


@dataclass(slots=True)
class Pairs:
    """`requests[i]` is the place of the request that event i answers, or -1."""

    requests: list[int]
    repeats: bool = True  # whether answers repeat the values of their requests
    several: set[Json] = field(default_factory=set)  # clients with more than one operation under way
    # By key, why it cannot be called valid.  Of those in `unusable` not even a violation would prove anything.
    undecided: dict[str | None, str] = field(default_factory=dict)
    unusable: set[str | None] = field(default_factory=set)


@dataclass(slots=True)
class _Equals:
    """Requests of one client that are equal in f, key and value, since one of them was last alone."""

    open: deque[int] = field(default_factory=deque)
    requests: list[int] = field(default_factory=list)
    answers: list[int] = field(default_factory=list)
    mixed: bool = False  # an answer came while more than one was under way


def pair(ops: Sequence[StoredOp]) -> Pairs:
    """Pair events that are in the order of time.

    Requests that cannot be told apart are given the earliest time that each could have: a violation stands even so.
    Raises UnreadableHistory.
    """
    pairs = Pairs([-1] * len(ops))
    requests, invoke = pairs.requests, OpType.INVOKE
    latest: dict[Json, int] = {}
    went_on: set[Json] = set()  # clients that asked again before an answer, for all we know because they gave up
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
            if _is_same(_told(op), ops[request].value):
                repeated += 1
            else:
                differing.append(place)
    if differing:
        pairs.repeats = _repeats(ops, [ops[place] for place in differing], repeated)
        if pairs.repeats:
            pairs.several.update(ops[place].client for place in differing)
    if pairs.several and _pair_several(ops, pairs, pairs.several):
        # Some client did not give up, so that others may not have either.
        others = went_on - pairs.several
        pairs.several |= others
        _pair_several(ops, pairs, others)
    return pairs


def _pair_several(ops: Sequence[StoredOp], pairs: Pairs, clients: Collection[Json]) -> bool:
    """Pair the events of these clients; whether one surely had several operations under way."""
    events: dict[Json, list[int]] = defaultdict(list)
    for place, op in enumerate(ops):
        if op.client in clients:
            events[op.client].append(place)
    surely = [_Several(ops, pairs).pair(places) for places in events.values()]
    return any(surely)


def _repeats(ops: Sequence[StoredOp], differing: Sequence[StoredOp], repeated: int) -> bool:
    """Whether answers have the values of requests, although some differ from that of their client's latest.

    Raises UnreadableHistory where the values of writes stand in their answers alone.
    """
    requests = [op for op in ops if op.type is OpType.INVOKE]
    writes = [op for op in requests if op.f == "write"]
    if any(op.f == "write" for op in differing) and all(op.value is None for op in writes):
        raise UnreadableHistory("a write without its value, which its request needs too", writes[0].line)
    clients = {op.client for op in differing}
    asked = {(op.client, op.f, op.key, repr(op.value)) for op in requests if op.client in clients}
    of_others = sum((op.client, op.f, op.key, repr(_told(op))) in asked for op in differing)
    return repeated + of_others >= len(differing) - of_others


def _is_alike(answer: StoredOp, request: StoredOp) -> bool:
    return answer.f == request.f and (answer.key == request.key or answer.key is None)


def _told(answer: StoredOp) -> Json:
    """What an answer says of its request's value."""
    value = answer.value
    if answer.f == "append" and isinstance(value, list) and len(value) == 2:
        return value[1]
    return value


def _is_same(one: Json, other: Json) -> bool:
    """In JSON, 1 is 1.0 and not true."""
    if type(one) is list and type(other) is list:
        return len(one) == len(other) and all(map(_is_same, one, other))
    return bool(one == other) and isinstance(one, bool) is isinstance(other, bool)


class _Several:
    """Pairs one client's events where it had several operations under way."""

    def __init__(self, ops: Sequence[StoredOp], pairs: Pairs) -> None:
        self.ops, self.pairs = ops, pairs
        # By f, then by key and value: only what is under way.
        self.under_way: dict[str, dict[tuple[str | None, str], _Equals]] = defaultdict(dict)

    def pair(self, places: Sequence[int]) -> bool:
        """Whether an answer was to another request than the latest."""
        latest, is_several = -1, False
        ahead: set[int] = set()  # requests of the same time whose lines stand below those of their answers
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
        for same_name in self.under_way.values():
            for equals in same_name.values():
                self._settle(equals)
        return is_several

    def _requests_below(self, places: Sequence[int], number: int) -> Iterator[int]:
        """Those of the same time."""
        time_ns = self.ops[places[number]].time_ns
        for below in range(number + 1, len(places)):
            op = self.ops[places[below]]
            if op.time_ns != time_ns:
                return
            if op.type is OpType.INVOKE:
                yield places[below]

    def _begin(self, place: int) -> None:
        op = self.ops[place]
        equals = self.under_way[op.f].setdefault((op.key, repr(op.value)), _Equals())
        equals.open.append(place)
        equals.requests.append(place)

    def _request_of(self, place: int, answer: StoredOp) -> int:
        same_name = self.under_way[answer.f]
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
        """What is under way that it can be an answer to, by key and value."""
        same_name = self.under_way[answer.f]
        exact = (answer.key, repr(_told(answer)))
        if exact in same_name:
            return [exact]
        asked_nothing = (answer.key, repr(None))
        if answer.f not in _REPEATED and asked_nothing in same_name:
            return [asked_nothing]  # a read, as nearly always
        return [known for known, equals in same_name.items() if self._may_answer(answer, self.ops[equals.open[0]])]

    def _may_answer(self, answer: StoredOp, request: StoredOp) -> bool:
        value_counts = self.pairs.repeats and answer.f in _REPEATED and answer.value is not None
        return _is_alike(answer, request) and (not value_counts or _is_same(_told(answer), request.value))

    def _give_up(self, answer: StoredOp, possible: Sequence[int]) -> None:
        ops, what = self.ops, f"{answer.place} is an answer ({answer.type}) to a {answer.f} of client {answer.client}"
        if possible:
            lines = " and ".join(ops[request].place for request in possible[:2])
            why = f"{what}, and whether to that of {lines} cannot be told"
        else:
            why = f"{what}, and no such request is under way there: part of the history is missing"
        for key in {answer.key, *(ops[request].key for request in possible)}:
            self.pairs.undecided.setdefault(key, why)
            self.pairs.unusable.add(key)

    def _settle(self, equals: _Equals) -> None:
        """Equal requests that were under way together and answered differently began, for all we know, at once."""
        ops = self.ops
        answers = {(ops[place].type, repr(ops[place].value)) for place in equals.answers}
        # Had one of them no answer, it matters whose a failure was: the other may have been done.
        alike = len(answers) == 1 and not (equals.open and ops[equals.answers[0]].type is OpType.FAIL)
        if not equals.mixed or alike:
            return
        first, answer = ops[equals.requests[0]], ops[equals.answers[0]]
        for request in equals.requests:
            ops[request].time_ns = first.time_ns
        self.pairs.undecided.setdefault(
            first.key,
            f"{answer.place} is an answer ({answer.type}) to a {answer.f} of client {answer.client}, which had several "
            "equal ones under way: which it answers cannot be told.  Give each operation under way a client of its own",
        )
