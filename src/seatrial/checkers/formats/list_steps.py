"""Reads a long `list-append` history into integer columns in one pass, without keeping its records.

The file must have one JSON or EDN record on each line, in the order of time, with integers as list elements. Each read
is compared as text with the longest read of its key, so only one read per key is ever parsed.

Invariant: any other file raises NotPlain, and the general reader loads it or reports what is wrong with it.
"""

from __future__ import annotations

import contextlib
import json
from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import chain, count
from operator import attrgetter
from pathlib import Path
from typing import Any, Final, Literal, TypeAlias

import msgspec
import numpy as np

from seatrial.checkers.formats import edn
from seatrial.checkers.formats.decoding import StoredText, whole_lines
from seatrial.checkers.formats.fast_jsonl import NotPlain
from seatrial.checkers.formats.ordering import is_coarse

Column: TypeAlias = np.ndarray[Any, Any]
_NEMESIS: Final = ("nemesis", ":nemesis")
_NULL: Final = msgspec.Raw(b"null")
_COLUMNS: Final = ("lines", "begins", "sessions", "acknowledged", "aborted")
_AROUND: Final = b"[], \t\r"  # what may surround a record in an array
_KEYWORD_MAX: Final = 11
_IN_KEYWORD: Final = np.array([code < 128 and (chr(code).isalnum() or chr(code) in "-_?") for code in range(256)])
_AS_JSON: Final = bytes.maketrans(b" :", b',"')


class _Step(msgspec.Struct, gc=False, array_like=True, forbid_unknown_fields=True):
    key: int | str


class _Read(_Step, tag="r"):
    value: msgspec.Raw


class _Append(_Step, tag="append"):
    value: int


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
    value: msgspec.Raw = _NULL  # parsed only if the transaction is not acknowledged


class _Ok(_Event, tag="ok"):
    value: list[_Read | _Append] | None = None


class _Fail(_Event, tag="fail"): ...


class _Info(_Event, tag="info"): ...


_decoder: Final = msgspec.json.Decoder(_Invoke | _Ok | _Fail | _Info)
_steps_of: Final = msgspec.json.Decoder(list[_Read | _Append]).decode
_integers_of: Final = msgspec.json.Decoder(list[int]).decode


class ListSteps:
    """The transactions of a file, numbered in the order of invocation, and their reads and appends, called steps.

    A position is the number of client events before an event. The steps of a transaction are adjacent. Those that
    aborted have none, and those with an unknown outcome have only their appends.

    Attributes:
        lines: The line of each position.
        begins: The position of each invocation. `ends` has that of its completion, or -1.
        acknowledged: The transactions that committed. `finals` has those that are marked as final.
        sessions: The transaction that the same client had last committed before each one, or -1.
        steps: The columns transaction, key, whether it is a read, and the value appended or the length read.
        lengths: The length of the longest read of each key. `elements` has these reads, end to end.
        forked: The keys with a read that is not a prefix of the longest one. The lengths of their reads mean nothing.
        aborted: The transactions that aborted. `undone` has the columns transaction and key of their appends.
    """

    def __init__(self, path: Path) -> None:
        """Read the file. Raises OSError or NotPlain."""
        self.keys: dict[int | str, int] = defaultdict(count().__next__)
        self.finals: list[int] = []
        self.forked: set[int] = set()
        self._longest: dict[int | str, bytes] = defaultdict(bytes)  # the text of each longest read, without its bracket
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
            self._count_elements(*self.steps[1:])
        except (msgspec.MsgspecError, ValueError, TypeError, OverflowError, RecursionError) as error:
            raise NotPlain from error

    @property
    def has_indexes(self) -> bool:
        return self._index >= 0

    def _store(self, kind: type[Any] = np.int32, **columns: Iterable[Any]) -> None:
        for name, values in columns.items():
            self._blocks[name].append(values if isinstance(values, np.ndarray) else np.fromiter(values, kind))

    def _column(self, name: str) -> Column:
        return np.concatenate(self._blocks.pop(name, []))

    def _read(self, text: StoredText) -> None:
        is_edn = is_array = False
        for numbers, block in whole_lines(text.blocks()):
            if numbers[0] == 1:
                is_edn, is_array = edn.is_edn(block[:1000].decode(errors="replace")), block.startswith(b"[")
            events, lines = _events(block.replace(b"},\n", b"}\n") if is_array else block, numbers, is_edn=is_edn)
            if events:
                self._require_order(events)
                self._store(lines=np.arange(numbers.start, numbers.stop, dtype=np.int32) if lines is numbers else lines)
                self._pair(events)
        self._add_unanswered([*self._in_flight.values()])
        if text.torn or (self._time > 0 and is_coarse(self._distinct_times, self._events)):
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
        begins, sessions, completed, ends, acknowledged, values, unanswered, aborted = [], [], [], [], [], [], [], []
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
                values.append(event.value)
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
        self._add_steps(acknowledged, values)
        self._add_unanswered(unanswered)
        undone = [(own, self.keys[step.key]) for own, request in aborted for step in _appends(request)]
        self._store(aborted=(own for own, _ in aborted), undone=(own for own, _ in undone))
        self._store(undone_key=(key for _, key in undone))

    def _add_unanswered(self, requests: Sequence[tuple[int, _Event]]) -> None:
        self._add_steps([number for number, _ in requests], [_appends(event) for _, event in requests])

    def _add_steps(self, transactions: Sequence[int], values: Sequence[Any]) -> None:
        """Record the steps of some transactions. For now, the length of a read is that of its text."""
        if not any(map(len, values)):
            return
        keys, longest = self.keys, self._longest
        steps = [*chain.from_iterable(values)]
        numbers = []
        for step in steps:
            if type(step) is _Append:
                numbers.append(step.value)
                continue
            text = bytes(step.value)[:-1]
            if not longest[step.key].startswith(text):
                if text == b"nul":
                    text = b"["
                elif text.startswith(longest[step.key]):
                    longest[step.key] = text
                else:
                    _integers_of(step.value)  # it must be well formed
                    self.forked.add(keys[step.key])
                    text = b"["
            numbers.append(len(text))
        transaction = np.repeat(np.array(transactions, np.int32), [*map(len, values)])
        self._store(transaction=transaction, key=map(keys.__getitem__, map(attrgetter("key"), steps)))
        self._store(np.int64, number=numbers)
        self._store(bool, is_read=[type(step) is _Read for step in steps])

    def _count_elements(self, keys: Column, is_read: Column, numbers: Column) -> None:
        """Parse the longest reads, and replace the size of each read's text by its number of elements."""
        texts = [self._longest.pop(key, b"") or b"[" for key in self.keys]
        lists = [np.array(_integers_of(text + b"]"), np.int64) for text in texts]
        self.lengths, self.elements = np.array([*map(len, lists)]), np.concatenate(lists)
        starts = np.cumsum([0, *(len(text) + 1 for text in texts)])
        # A read must end where an element of the longest one does, or right after the opening bracket.
        joined = np.frombuffer(b",".join(texts) + b",", np.uint8)
        commas, sizes, start = np.flatnonzero(joined == ord(",")), numbers[is_read], starts[keys[is_read]]
        if not (sizes > 0).all():
            raise NotPlain
        self.forked.update(keys[is_read][(joined[start + sizes] != ord(",")) & (sizes > 1)].tolist())
        counts = np.searchsorted(commas, start + sizes) - np.searchsorted(commas, starts)[keys[is_read]] + 1
        numbers[is_read] = np.where(sizes == 1, 0, np.minimum(counts, self.lengths[keys[is_read]]))


def _appends(request: _Event) -> list[_Append]:
    return [step for step in _steps_of(request.value) if type(step) is _Append]


def _events(block: bytes, numbers: range, *, is_edn: bool) -> tuple[list[_Event], Sequence[int]]:
    """Return the client events of some whole lines, and their line numbers."""
    text = _as_json(block) if is_edn else block
    has_strings = is_edn and b'"' in block  # `_as_json` may have changed them
    with contextlib.suppress(msgspec.MsgspecError):
        events = [] if has_strings else _decoder.decode_lines(text)
        if len(events) == len(numbers):
            return events, numbers
    events, lines = [], []
    for number, (line, original) in enumerate(zip(text.split(b"\n"), block.split(b"\n"), strict=True), numbers.start):
        try:
            event: _Event | None = _decoder.decode(b"" if has_strings and b'"' in original else line)
        except msgspec.MsgspecError:
            event = _unusual(original.strip(_AROUND).decode(), is_edn=is_edn)
        if event is not None:
            events.append(event)
            lines.append(number)
    return events, lines


def _as_json(block: bytes) -> bytes:
    """Rewrite the usual EDN of transactions as JSON. A line of any other shape becomes invalid JSON."""
    text = bytearray(block.replace(b"#jepsen.history.Op{", b"{") if b"#" in block else block)
    codes = np.frombuffer(text, np.uint8)
    colons = np.flatnonzero(codes == ord(":"))
    ends, longer = colons + 1, np.arange(len(colons))
    for _ in range(_KEYWORD_MAX):  # this stays inside the text, which ends with a newline
        longer = longer[_IN_KEYWORD[codes[ends[longer]]]]
        ends[longer] += 1
    is_key = (codes[colons - 1] == ord("{")) | (codes[colons - 2] == ord(","))
    # The closing quote replaces a comma. In place of a space, a control character stands for two characters.
    # Any other end of a keyword becomes 0, which JSON rejects.
    after = codes[ends] * (ends > colons + 1)
    codes[ends] = np.where(after == ord(" "), 2 - is_key, np.where(after == ord(","), ord('"'), 0))
    return bytes(text.translate(_AS_JSON, b",").replace(b"\1", b'":').replace(b"\2", b'",').replace(b"nil", b"null"))


def _unusual(line: str, *, is_edn: bool) -> _Event | None:
    """Parse a line with the general parser. Return None if it is empty or an event of the nemesis."""
    if not line:
        return None
    record, end = (edn.decode if is_edn else json.JSONDecoder().raw_decode)(line)
    if end < len(line) or type(record) is not dict:
        raise NotPlain
    return None if record.get("process") in _NEMESIS else _decoder.decode(msgspec.json.encode(record))
