"""Proves in one pass over a file that a `list-append` history is strictly serializable, without keeping its records.

The file must be JSON Lines in time order, with integers as list elements. A read is compared with the longest read of
its key as text, so only one read per key is ever parsed.

Invariant: a result means that `Transactional` would find nothing at any level. In every other case, including
unreadable input, there is no result, and the general reader and checker decide.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Final, Literal, NamedTuple

import msgspec

from seatrial.checkers.formats.decoding import StoredText
from seatrial.checkers.txn.graph import RW, WR, WW, Dependencies
from seatrial.checkers.txn.writes import NOBODY

# This many transactions are checked first, so that most invalid histories are rejected early.
TRIAL_TRANSACTIONS: Final = 4_000
_EMPTY: Final = (b"null", b"[]")


class Proof(NamedTuple):
    """The result of a successful proof of strict serializability: the numbers of events and transactions checked."""

    events: int
    transactions: int
    aborted: int


class _Event(msgspec.Struct, gc=False, forbid_unknown_fields=True):
    type: Literal["invoke", "ok", "fail", "info"]
    f: Literal["txn"]
    client: int
    time_ns: int
    value: list[tuple[Literal["r", "append"], int | str, msgspec.Raw]] | None = None
    index: int | None = None
    key: str | None = None
    error: str | None = None
    node: int | None = None


class _NoProof(Exception):
    """The single-pass check cannot prove the history valid, because of an anomaly or input that it cannot handle."""


@dataclass(slots=True)
class _List:
    """The reads and appends of one key so far.

    A step is one read or append. A read is stored as the length of the list that it returned, and an append as the
    tuple `(value,)`.
    """

    text: bytes = b"["  # the longest read, with a comma in place of its closing bracket
    writers: dict[int, int] = field(default_factory=dict)
    readers: list[int] = field(default_factory=list)
    lengths: list[int] = field(default_factory=list)
    user: int = NOBODY  # the transaction of the latest step
    step: int | tuple[int] = 0
    # The pairs of consecutive steps that one transaction made on this key.
    successive: list[tuple[int | tuple[int], int | tuple[int]]] = field(default_factory=list)


def prove(path: Path) -> Proof | None:
    """Return the size of the history if it is strictly serializable, or None if that cannot be shown quickly."""
    stream = _Stream()
    try:
        is_tried = False
        for events in _blocks(path):
            stream.add(events)
            if not is_tried and len(stream.begins) >= TRIAL_TRANSACTIONS:
                is_tried = True
                stream.check()
        stream.check()
    except (_NoProof, msgspec.MsgspecError, ValueError, RecursionError, OSError):
        return None  # the general reader reports what is wrong with the file
    if not any(one.readers for one in stream.lists.values()):
        return None
    return Proof(stream.events, len(stream.begins) - stream.aborted, stream.aborted)


def _blocks(path: Path) -> Iterator[list[_Event]]:
    text, decode = StoredText(path), msgspec.json.Decoder(_Event).decode_lines
    rest: list[bytes] = []
    for block in text.blocks():
        lines, newline, after = block.rpartition(b"\n")
        if newline:
            yield decode(b"".join((*rest, lines)))
            rest.clear()
        rest.append(after)
    if text.torn:
        raise _NoProof
    yield decode(b"".join(rest))


class _Stream:
    """The transactions so far, numbered in the order of invocation. Times are positions in the file."""

    def __init__(self) -> None:
        self.events = self.aborted = 0
        self.begins: list[int] = []
        self.ends: list[int | None] = []  # None unless the transaction was acknowledged
        self.lists: dict[int | str, _List] = {}
        self._time_ns = 0
        self._in_flight: dict[int, tuple[int, _Event]] = {}
        self._indeterminate: list[tuple[int, _Event]] = []

    def add(self, events: Sequence[_Event]) -> None:
        """Record the next events of the file.

        Events with equal times are taken in line order. This can add real-time constraints but never removes any, so a
        proof remains valid.
        """
        begins, ends, in_flight, time_ns = self.begins, self.ends, self._in_flight, self._time_ns
        for position, event in enumerate(events, self.events):
            if event.time_ns < time_ns:
                raise _NoProof
            time_ns, kind = event.time_ns, event.type
            number, request = in_flight.pop(event.client, (NOBODY, event))
            if kind == "invoke":
                if number != NOBODY or event.value is None:
                    raise _NoProof
                in_flight[event.client] = len(begins), event
                begins.append(position)
                ends.append(None)
            elif number == NOBODY or event.key != request.key:
                raise _NoProof
            elif kind == "ok":
                ends[number] = position
                self._enter(number, event)
            elif kind == "info":
                self._indeterminate.append((number, request))
            else:
                self.aborted += 1
        self.events, self._time_ns = self.events + len(events), time_ns

    def _enter(self, number: int, event: _Event) -> None:
        if event.value is None:
            raise _NoProof
        lists = self.lists
        step: int | tuple[int]
        for name, key, raw in event.value:
            here = lists.get(key) or lists.setdefault(key, _List())
            text = bytes(raw)
            if name == "append":
                value = int(text)
                if value in here.writers:
                    raise _NoProof
                here.writers[value], step = number, (value,)
            else:
                step = 0
                if text not in _EMPTY:
                    text = text[:-1] + b","
                    if not here.text.startswith(text):
                        if not text.startswith(here.text):
                            raise _NoProof
                        here.text = text
                    step = text.count(b",")
                here.readers.append(number)
                here.lengths.append(step)
            if here.user == number:
                here.successive.append((here.step, step))
            here.user, here.step = number, step

    def check(self) -> None:
        """Raise _NoProof unless the transactions so far have a serial order that respects real time."""
        open_appends: dict[int | str, list[tuple[int, int]]] = {}
        for number, request in (*self._indeterminate, *self._in_flight.values()):
            for name, key, raw in request.value or ():
                if name == "append":
                    self.lists.setdefault(key, _List())
                    open_appends.setdefault(key, []).append((int(bytes(raw)), number))
        graph = Dependencies(len(self.begins))
        committed: set[int] = set()  # the indeterminate transactions of which an append was read
        orders = [_Order(here, open_appends.get(key, ()), committed) for key, here in self.lists.items()]
        for order in orders:
            order.connect(graph, committed)
        if not graph.has_order_in_time(self.begins, self.ends):
            raise _NoProof


class _Order:
    """The version order of one key, which its longest read reveals."""

    def __init__(self, here: _List, open_appends: Sequence[tuple[int, int]], committed: set[int]) -> None:
        values = [] if here.text == b"[" else msgspec.json.decode(here.text[:-1] + b"]", type=list[int])
        writers = {**here.writers, **dict(open_appends)} if open_appends else here.writers
        self._places = places = {value: place for place, value in enumerate(values)}
        is_unique = len(writers) == len(here.writers) + len(open_appends) and len(places) == here.text.count(b",")
        if not is_unique or not places.keys() <= writers.keys():
            raise _NoProof
        self._here, self._open_appends = here, open_appends
        self._writers = [writers[value] for value in values]
        committed.update(number for value, number in open_appends if value in places)

    def connect(self, graph: Dependencies, committed: set[int]) -> None:
        """Add the dependencies that arise from this key to the graph.

        Raises _NoProof if another transaction's append falls between two operations of one transaction on the key.
        """
        here, order, places, end = self._here, self._writers, self._places, len(self._writers)
        successive = here.successive + [
            ((first,), (second,)) for (first, one), (second, other) in pairwise(self._open_appends) if one == other
        ]
        for first, second in successive:
            # An append that was never read comes after the whole known list, where no read can follow it.
            after = first if isinstance(first, int) else places.get(first[0], end) + 1
            if (second != after) if isinstance(second, int) else (places.get(second[0], end) != min(after, end)):
                raise _NoProof
        unread = {here.writers[value] for value in here.writers.keys() - places.keys()}
        unread |= {number for value, number in self._open_appends if value not in places and number in committed}
        graph.add_each(order, order[1:], WW)
        graph.add_each(map([NOBODY, *order].__getitem__, here.lengths), here.readers, WR)
        graph.add_each(here.readers, map([*order, NOBODY].__getitem__, here.lengths), RW)
        if unread:
            last = [reader for reader, length in zip(here.readers, here.lengths, strict=True) if length == end]
            graph.add_all([*last, *order[-1:]], sorted(unread), RW)
