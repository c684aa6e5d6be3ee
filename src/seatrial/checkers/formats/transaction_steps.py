"""Reads a long history of transactions into integer columns in one pass, without keeping its records.

The file must have one JSON or EDN record on each line, in the order of time, with integers or strings as keys and
values.

Invariant: any other file raises NotPlain, and the general reader loads it or reports what is wrong with it.
"""

from __future__ import annotations

import contextlib
import json
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import chain, compress, count
from pathlib import Path
from typing import Any, ClassVar, Final, Literal

import msgspec
import numpy as np

from seatrial.checkers.formats import edn
from seatrial.checkers.formats.decoding import StoredText, whole_lines
from seatrial.checkers.formats.edn_tokens import Column, as_json
from seatrial.checkers.formats.fast_jsonl import NotPlain
from seatrial.checkers.formats.ordering import is_coarse

_NEMESIS: Final = ("nemesis", ":nemesis")
_COLUMNS: Final = ("lines", "begins", "sessions", "acknowledged", "aborted")
_AROUND: Final = b"[], \t\r"  # what may surround a record in an array
_NUMBER_MAX: Final = 2**63 - 1


class _Step(msgspec.Struct, gc=False, array_like=True, forbid_unknown_fields=True):
    f: Literal["r", "w", "append"]
    key: int | str
    value: msgspec.Raw


class _Event(msgspec.Struct, gc=False, tag_field="type"):
    f: Literal["txn", ""] = ""
    value: Any = None
    process: int | str | None = None
    client: int | str | None = None
    time: int = 0
    time_ns: int = 0
    timestamp: None = None
    index: int = -1
    key: str | None = None
    final: bool = msgspec.field(default=False, name="final?")


class _Invoke(_Event, tag="invoke"):
    value: list[_Step] | None = None


class _Ok(_Event, tag="ok"):
    value: list[_Step] | None = None


class _Fail(_Event, tag="fail"): ...


class _Info(_Event, tag="info"): ...


_decoder: Final = msgspec.json.Decoder(_Invoke | _Ok | _Fail | _Info)
_values_of: Final = msgspec.json.Decoder(list[int | str | None]).decode


class TransactionSteps(ABC):
    """The transactions of a file, numbered in the order of invocation, and their reads and writes, called steps.

    A position is the number of client events before an event. The steps of a transaction are adjacent. Those that
    aborted have none, and those with an unknown outcome have only their writes.

    Attributes:
        lines: The line of each position.
        begins: The position of each invocation. `ends` has that of its completion, or -1.
        acknowledged: The transactions that committed. `finals` has those that are marked as final.
        sessions: The transaction that the same client had last committed before each one, or -1.
        steps: The columns transaction, key, whether it is a read, and a number for its value.
        aborted: The transactions that aborted. `undone` has the columns transaction and key of their writes.
        other_lines: The lines without a client's event, such as those of Jepsen's nemesis.
    """

    write: ClassVar[str]

    def __init__(self, path: Path) -> None:
        """Read the file. Raises OSError or NotPlain."""
        self.keys: dict[int | str, int] = defaultdict(count().__next__)
        self.finals: list[int] = []
        self.other_lines: list[int] = []
        self._codes: dict[int | str | None, int] = defaultdict(count(-1, -1).__next__)
        self._in_flight: dict[Any, tuple[int, _Event]] = {}
        self._last_of: dict[Any, int] = {}
        self._blocks: dict[str, list[Column]] = defaultdict(list)
        self._events = self._transactions = self._distinct_times = 0
        self._time = self._index = -1
        try:
            self._read(StoredText(path))
            self.lines, self.begins, self.sessions, self.acknowledged, self.aborted = map(self._column, _COLUMNS)
            self.ends = np.full(len(self.begins), -1, np.int32)
            self.ends[self._column("completed")] = self._column("ends")
            self.undone = self._column("undone"), self._column("undone_key")
            self.steps = [*map(self._column, ("transaction", "key", "is_read", "number"))]
            self._finish()
            self._require_one_notation()
            self._codes.clear()
        except (msgspec.MsgspecError, ValueError, TypeError, OverflowError, RecursionError) as error:
            raise NotPlain from error

    @property
    def has_indexes(self) -> bool:
        return self._index >= 0

    def acknowledgements(self) -> Column:
        """Return the position of each transaction's `ok`, or the number of positions if it has none."""
        ends = np.full(len(self.begins), len(self.lines), np.int32)
        ends[self.acknowledged] = self.ends[self.acknowledged]
        return ends

    @abstractmethod
    def _read_numbers(self, reads: Sequence[_Step]) -> Sequence[int]:
        """Return the number that stands for the result of each read."""

    @abstractmethod
    def _finish(self) -> None:
        """Complete the columns after the last line."""

    def _numbers(self, text: bytes) -> list[int]:
        """Return a number for each value of a JSON array. Any value but a natural number gets a negative code."""
        return self._coded(_values_of(text))

    def _coded(self, values: Iterable[int | str | None]) -> list[int]:
        codes = self._codes
        return [one if type(one) is int and 0 <= one <= _NUMBER_MAX else codes[one] for one in values]

    def _value_numbers(self, steps: Iterable[_Step]) -> list[int]:
        return self._numbers(b"[%b]" % b",".join([step.value for step in steps]))

    def _require_one_notation(self) -> None:
        """Raise NotPlain if strings may stand for integers, which only the whole file can show."""
        _, _, is_read, numbers = self.steps
        has_integers = (numbers[~is_read] >= 0).any() or int in map(type, self._codes)
        if has_integers and any(type(one) is str and one.lstrip("-").isdigit() for one in self._codes):
            raise NotPlain

    def _store(self, kind: type[Any] = np.int32, **columns: Iterable[Any]) -> None:
        for name, values in columns.items():
            self._blocks[name].append(values if isinstance(values, np.ndarray) else np.fromiter(values, kind))

    def _column(self, name: str) -> Column:
        return np.concatenate(self._blocks.pop(name, []))

    def _read(self, text: StoredText) -> None:
        is_edn = is_array = False
        last = b""
        for numbers, block in whole_lines(text.blocks()):
            if numbers[0] == 1:
                is_edn, is_array = edn.is_edn(block[:1000].decode(errors="replace")), block.startswith(b"[")
            last = block.rstrip()[-1:] or last
            events, lines = _events(_unwrapped(block) if is_array else block, numbers, is_edn=is_edn)
            if lines is not numbers:
                self.other_lines += sorted({*numbers}.difference(lines))
            if events:
                self._require_order(events)
                self._store(lines=np.arange(numbers.start, numbers.stop, dtype=np.int32) if lines is numbers else lines)
                self._pair(events)
        self._add_unanswered([*self._in_flight.values()])
        is_cut_off = text.torn or (is_array and last != b"]")
        if is_cut_off or (self._time > 0 and is_coarse(self._distinct_times, self._events)):
            raise NotPlain

    def _require_order(self, events: Sequence[_Event]) -> None:
        """Raise NotPlain unless the times and the indexes, if there are any, agree with the order of the lines."""
        times = np.array([self._time, *[event.time_ns or event.time for event in events]], np.int64)
        indexes = np.array([self._index, *[event.index for event in events]], np.int64)
        is_indexed = (indexes[1:] > indexes[:-1]).all() and (self.has_indexes or not self._events)
        if (times[1:] < times[:-1]).any() or not (is_indexed or indexes.max() < 0):
            raise NotPlain
        self._distinct_times += int(np.count_nonzero(times[1:] != times[:-1]))
        self._time, self._index = int(times[-1]), int(indexes[-1])

    def _pair(self, events: Sequence[_Event]) -> None:
        in_flight, last_of, number = self._in_flight, self._last_of, self._transactions
        begins, sessions, completed, ends = [], [], [], []
        acknowledged, requests, responses = [], [], []
        unanswered, aborted = [], []
        for position, event in enumerate(events, self._events):
            client = event.process if event.client is None else event.client
            if type(event) is _Invoke:
                if client in in_flight:  # the client abandoned its previous transaction
                    unanswered.append(in_flight[client])
                in_flight[client] = number, event
                begins.append(position)
                sessions.append(last_of.get(client, -1))
                number += 1
                continue
            if client not in in_flight:
                raise NotPlain
            own, request = in_flight.pop(client)
            if event.key != request.key:
                raise NotPlain
            completed.append(own)
            ends.append(position)
            if type(event) is _Ok:
                last_of[client] = own
                acknowledged.append(own)
                requests.append(request.value)
                responses.append(event.value)
                if event.final or request.final:
                    self.finals.append(own)
            elif type(event) is _Info:
                unanswered.append((own, request))
            else:
                aborted.append((own, request))
        if any(client in last_of or client in in_flight for client in (None, *_NEMESIS)):
            raise NotPlain
        self._events, self._transactions = self._events + len(events), number
        self._store(begins=begins, sessions=sessions, completed=completed, ends=ends, acknowledged=acknowledged)
        _require_same_steps(requests, responses)
        self._add_steps(acknowledged, responses)
        self._add_unanswered(unanswered)
        self._add_aborted(aborted)

    def _add_aborted(self, requests: Sequence[tuple[int, _Event]]) -> None:
        undone = [(own, step) for own, request in requests for step in _writes(request)]
        if any(step.f != self.write for _, step in undone):
            raise NotPlain
        self._store(aborted=(own for own, _ in requests), undone=(own for own, _ in undone))
        self._store(undone_key=(self.keys[step.key] for _, step in undone))
        self._store(np.int64, undone_number=self._value_numbers(step for _, step in undone))

    def _add_unanswered(self, requests: Sequence[tuple[int, _Event]]) -> None:
        self._add_steps([number for number, _ in requests], [_writes(event) for _, event in requests])

    def _add_steps(self, transactions: Sequence[int], values: Sequence[Any]) -> None:
        if not (steps := [*chain.from_iterable(values)]):
            return
        flags = [step.f == "r" for step in steps]
        is_read = np.array(flags)
        writes = [step for step in steps if step.f == self.write]
        if len(writes) + is_read.sum() < len(steps):
            raise NotPlain
        numbers = np.empty(len(steps), np.int64)
        numbers[~is_read] = self._value_numbers(writes)
        numbers[is_read] = self._read_numbers([*compress(steps, flags)])
        transaction = np.repeat(np.array(transactions, np.int32), [*map(len, values)])
        self._store(
            transaction=transaction, key=[self.keys[step.key] for step in steps], is_read=is_read, number=numbers
        )


class RegisterSteps(TransactionSteps):
    """The steps of an `rw-register` history. `initial` is the number of the registers' initial value."""

    write = "w"

    def __init__(self, path: Path, initial: Any) -> None:
        if type(initial) not in (int, str, type(None)):
            raise NotPlain
        self._initial_value = initial
        super().__init__(path)

    def _read_numbers(self, reads: Sequence[_Step]) -> Sequence[int]:
        return self._value_numbers(reads)

    def _finish(self) -> None:
        (self.initial,) = self._coded([self._initial_value])
        if self.initial in self._column("undone_number"):
            raise NotPlain


class ListSteps(TransactionSteps):
    """The steps of a `list-append` history, in which the number of a read is its length.

    Each read is compared as text with the longest read of its key, so only one read per key is ever parsed.

    Attributes:
        lengths: The length of the longest read of each key. `elements` has these reads, end to end.
        forked: The keys with a read that may not be a prefix of the longest. The lengths of their reads mean nothing.
    """

    write = "append"

    def __init__(self, path: Path) -> None:
        self.forked: set[int] = set()
        self._longest: dict[int | str, bytes] = defaultdict(bytes)  # the text of each longest read, without its bracket
        super().__init__(path)

    def _read_numbers(self, reads: Sequence[_Step]) -> Sequence[int]:
        """Return the size of each read's text."""
        longest, sizes = self._longest, []
        for step in reads:
            text = bytes(step.value)[:-1]
            if not longest[step.key].startswith(text):
                if text == b"nul":
                    text = b"["
                elif text.startswith(longest[step.key]):
                    longest[step.key] = text
                else:
                    self._numbers(bytes(step.value))  # it must be well formed
                    self.forked.add(self.keys[step.key])
                    text = b"["
            sizes.append(len(text))
        return sizes

    def _finish(self) -> None:
        """Parse the longest reads, and replace the size of each read's text by its number of elements."""
        _, keys, is_read, numbers = self.steps
        texts = [self._longest.pop(key, b"") or b"[" for key in self.keys]
        lists = [np.array(self._numbers(text + b"]"), np.int64) for text in texts]
        self.lengths, self.elements = np.array([*map(len, lists)]), np.concatenate(lists)
        for key, text in enumerate(texts):
            if text.count(b",") >= max(self.lengths[key], 1):  # an element contains a comma
                self.forked.add(key)
        starts = np.cumsum([0, *(len(text) + 1 for text in texts)])
        # A read must end where an element of the longest one does, or right after the opening bracket.
        joined = np.frombuffer(b",".join(texts) + b",", np.uint8)
        commas, sizes, start = np.flatnonzero(joined == ord(",")), numbers[is_read], starts[keys[is_read]]
        if not (sizes > 0).all():
            raise NotPlain
        self.forked.update(keys[is_read][(joined[start + sizes] != ord(",")) & (sizes > 1)].tolist())
        counts = np.searchsorted(commas, start + sizes) - np.searchsorted(commas, starts)[keys[is_read]] + 1
        numbers[is_read] = np.where(sizes == 1, 0, np.minimum(counts, self.lengths[keys[is_read]]))


def _writes(request: _Event) -> list[_Step]:
    return [step for step in request.value if step.f != "r"]


def _require_same_steps(requests: Sequence[Any], responses: Sequence[Any]) -> None:
    """Raise NotPlain unless each response repeats its request, apart from the results of reads."""
    if [*map(len, requests)] != [*map(len, responses)]:
        raise NotPlain
    for asked, told in zip(chain.from_iterable(requests), chain.from_iterable(responses), strict=True):
        if asked.f != told.f or asked.key != told.key:
            raise NotPlain
        if asked.f != "r" and asked.value != told.value:
            raise NotPlain


def _unwrapped(block: bytes) -> bytes:
    """Return the lines of an array without what surrounds their records."""
    return b"\n".join([line.strip(_AROUND) for line in block.split(b"\n")])


def _events(block: bytes, numbers: range, *, is_edn: bool) -> tuple[list[_Event], Sequence[int]]:
    """Return the client events of some whole lines, and their line numbers."""
    text = as_json(block) if is_edn else block
    with contextlib.suppress(msgspec.MsgspecError):
        events = _decoder.decode_lines(text)
        if len(events) == len(numbers):
            return events, numbers
    events, lines = [], []
    for number, (line, original) in enumerate(zip(text.split(b"\n"), block.split(b"\n"), strict=True), numbers.start):
        try:
            event: _Event | None = _decoder.decode(line)
        except msgspec.MsgspecError:
            event = _unusual(original.strip(_AROUND).decode(), is_edn=is_edn)
        if event is not None:
            events.append(event)
            lines.append(number)
    return events, lines


def _unusual(line: str, *, is_edn: bool) -> _Event | None:
    """Parse a line with the general parser. Return None if it is empty or an event of the nemesis."""
    if not line:
        return None
    record, end = (edn.decode if is_edn else json.JSONDecoder().raw_decode)(line)
    if end < len(line) or type(record) is not dict:
        raise NotPlain
    return None if record.get("process") in _NEMESIS else _decoder.decode(msgspec.json.encode(record))
