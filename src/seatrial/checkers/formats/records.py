"""Reads the records of a stored history, with their line numbers, from JSON, EDN, a table or Jepsen's log.

Invariant: a record that is cut off by the end of the file is dropped, and `cut_off` says so. Any other damage is an
error. Both name the line.
"""

from __future__ import annotations

import contextlib
import json
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, TypeAlias

import msgspec

from seatrial.checkers.formats import csv_table, edn, intervals, jepsen_log, spellings
from seatrial.checkers.formats.decoding import DEPTH_MAX, TOO_DEEP, TOO_LONG, StoredText, UnreadableHistory, whole_lines
from seatrial.checkers.formats.extra_fields import Extras, extras_of
from seatrial.checkers.formats.spellings import Doubt, Guess, Reading
from seatrial.checkers.formats.transaction_values import TransactionValues, is_transaction
from seatrial.checkers.formats.unknown_values import counters_in, marks_of_success
from seatrial.history import Json, OpType
from seatrial.text.wording import plural

_BLANK: Final = b" \t\r\n\0"
_NOT_CLIENTS: Final = ("nemesis", ":nemesis")  # Jepsen records its faults among the operations
_Decode: TypeAlias = Callable[[str, int], tuple[Json, int]]  # (text, position) -> (value, end position)
_NOT_BRACKETS: Final = bytes(set(range(256)) - set(b"[]{}"))
_AS_SQUARE: Final = bytes.maketrans(b"{}", b"[]")
_FIELDS_OF: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_BETWEEN: Final = re.compile(r"[\s,\[\]]*")
_COMMENT: Final = re.compile(r";.*")


class StoredOp(msgspec.Struct, gc=False):
    """A `history.Op` as other tools write it. `process` and `time` are Jepsen's names, and keys may be lists."""

    type: OpType
    f: str = ""  # Elle does not require it of a transaction
    client: Json = None
    time_ns: Json = None
    index: Json = None  # the file's own index, later replaced by the position in time order
    key: Json = None
    value: Json = None
    error: Json = None
    node: Json = None
    process: Json = None
    time: Json = None
    timestamp: Json = None
    final: Json = msgspec.field(default=None, name="final?")  # Maelstrom's mark on a read after recovery
    # An option of `assign` in Jepsen's Kafka workload.
    seeks: Json = msgspec.field(default=None, name="seek-to-beginning?")
    line: Json = None  # the line in the file; a `line` field in the record is overwritten
    number: Json = None  # its number in reports: the file's own index, or else its position

    @property
    def place(self) -> str:
        """The record's location, for messages."""
        return f"line {self.line}"


class _UsualOp(StoredOp, forbid_unknown_fields=True, gc=False):
    """An event without further fields, which needs no second look."""


OWN_FIELDS: Final = frozenset(StoredOp.__struct_encode_fields__)


@dataclass(slots=True)
class StoredRecords:
    """The events in file order. `warnings` describe what was skipped."""

    ops: list[StoredOp] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    cut_off: str = ""  # what shows that the end of the file is missing, if it is
    fields: tuple[str, ...] = ()  # field names of the first record
    # For each unknown field, the client and the value of each event that lacks a key or a time.
    columns: dict[str, list[tuple[Json, Json]]] = field(default_factory=lambda: defaultdict(list))
    faults: list[StoredOp] = field(default_factory=list)  # the events of Jepsen's nemesis
    has_intervals: bool = False  # each record was a whole operation, so its two events have the same line
    edn_strings: set[str] | None = None  # None unless the file is EDN, in which any other text was a keyword
    guesses: list[tuple[StoredOp, Guess]] = field(default_factory=list)  # events that may have been misread
    readings: list[tuple[StoredOp, Reading]] = field(default_factory=list)  # events that a further field has decided
    ignored: dict[str, None] = field(default_factory=dict)  # the unknown fields that get a warning
    extras: list[tuple[StoredOp, Extras]] = field(default_factory=list)  # the events whose further fields may matter
    stored: frozenset[tuple[Json, str]] = frozenset()  # the results of writes that are values, as (key, repr)
    _results: set[tuple[Json, str]] = field(default_factory=set)  # the results of writes that were read as failures
    _with_null_error: set[str] = field(default_factory=set)  # the operations that write null for no error
    _counters: set[str] = field(default_factory=set)  # the unknown fields whose numbers are no outcomes
    _of_successes: set[tuple[str, str]] = field(default_factory=set)  # see `marks_of_success`
    _names: dict[str, str] = field(default_factory=dict)
    _keys: dict[str, str] = field(default_factory=dict)
    _transactions: TransactionValues = field(default_factory=TransactionValues)

    def add(self, ops: Iterable[StoredOp], lines: Iterable[int | str]) -> None:
        """Append events, interning names and keys and converting other tools' field names."""
        names, keys, normalize = self._names, self._keys, self._transactions.normalize
        for op, line in zip(ops, lines, strict=True):
            op.line = line
            if op.f not in names:
                names[op.f] = _operation_name(op.f)
            op.f = names[op.f]
            if op.f == "txn" and type(op.value) is list:
                normalize(op.value)
            if op.key is not None:
                key = key_text(op.key)
                op.key = keys.setdefault(key, key)
            if op.client is None:
                op.client = op.process
            (self.faults if op.client in _NOT_CLIENTS else self.ops).append(op)

    def note_extras(self, op: StoredOp, event: Json) -> None:
        if not isinstance(event, dict):
            return
        if extras := extras_of(event, OWN_FIELDS):
            self.extras.append((op, extras))
        if op.key is None or op.time_ns is op.time is op.timestamp is None:
            self._note_columns(op, {name: event[name] for name in event if name not in OWN_FIELDS})

    def _note_columns(self, op: StoredOp, unknown: Mapping[str, Json]) -> None:
        client = op.process if op.client is None else op.client
        for name, value in unknown.items():
            if name and type(value) in (str, int, float) and client not in _NOT_CLIENTS:
                self.columns[name].append((client, value))

    def cut_at(self, line: int) -> None:
        self.cut_off = f"line {line} is truncated"

    def drop(self, names: Collection[str]) -> None:
        """Remove the operations and the unknown fields that have these names."""
        operations = {_operation_name(name) for name in names}
        kept = [op for op in self.ops if op.f not in operations]
        if len(kept) < len(self.ops):
            self.warnings.append(f"ignored {plural(len(self.ops) - len(kept), 'event')}, as --ignore asks")
        self.ops = kept
        self.guesses = [(op, guess) for op, guess in self.guesses if op.f not in operations]
        self.columns = {name: column for name, column in self.columns.items() if name not in names}

    def add_interval(self, record: dict[str, Json], line: int, place: int | str) -> None:
        """Append the events of a whole operation. Raises UnreadableHistory."""
        interval = intervals.read(record, line, lambda key, result: (key_text(key), repr(result)) in self.stored)
        ops = [_event(one, line) for one in interval.events]
        self.ignored |= dict.fromkeys(interval.ignored)
        if ops[0].key is None:
            self._note_columns(ops[0], interval.ignored)
        self._counters.update(counters_in(interval.ignored))
        if ops[-1].type is OpType.OK and ops[-1].f in spellings.READS and ops[-1].value:
            self._of_successes.update(marks_of_success(interval.ignored))
        self.guesses += [(ops[0 if one.doubt is Doubt.VALUE else -1], one) for one in interval.guesses]
        self._results.update((key_text(ops[0].key), repr(result)) for result in interval.results)
        if interval.has_null_error:
            self._with_null_error.add(ops[0].f)
        self._note_reading(ops[-1], interval.reading)
        if interval.is_respelled:
            self.extras.append((ops[-1], Extras(value=ops[-1].value)))
            ops[-1].value = None
        self.add(ops, [place] * len(ops))

    def _note_reading(self, op: StoredOp, reading: Reading | None) -> None:
        if reading is not None:
            self.readings.append((op, reading))

    def misread_results(self) -> frozenset[tuple[Json, str]]:
        """Return the results that were read as failures, although their key also has them as values."""
        return self._among_values(self._results)

    def _among_values(self, results: set[tuple[Json, str]]) -> frozenset[tuple[Json, str]]:
        keys = {key for key, _ in results}
        ops = [op for op in self.ops if key_text(op.key) in keys] if keys else []
        values = ((key_text(op.key), repr(one)) for op in ops for one in spellings.values_in(op.f, op.value))
        return frozenset(results.intersection(values))

    def apply_extras(self) -> None:
        """Use the further fields of events. A value counts only if its operation never has one under the usual name."""
        with_value = {(op.type, op.f) for op in self.ops if op.value is not None} if self.extras else set()
        respelled = {(op.type, op.f) for op, extras in self.extras if extras.value is not None}
        replies = {(key_text(op.key), repr(extras.reply)) for op, extras in self.extras if extras.reply is not None}
        stored = self._among_values(replies)
        for op, extras in self.extras:
            if extras.has_not_swapped:
                if (key_text(op.key), repr(extras.reply)) not in stored:
                    op.type, op.error = OpType.FAIL, "mismatch"
                    self._note_reading(op, extras.reading)
            elif op.f != "cas" and (op.type, op.f) in with_value:
                continue
            elif (op.type, op.f) in respelled:
                op.value = extras.value
                self._note_reading(op, extras.reading)
                if op.f == "txn" and type(op.value) is list:
                    self._transactions.normalize(op.value)
            elif extras.guess:
                self.guesses.append((op, extras.guess))
                self.ignored |= dict.fromkeys(extras.guess.fields)

    def settle_guesses(self) -> None:
        """Remove the guesses that the rest of the file answers. Raises UnreadableHistory if no write has a value."""
        has_values = any(op.type is OpType.INVOKE and op.value is not None for op in self.ops)
        remaining = []
        for op, guess in self.guesses:
            if guess.doubt is Doubt.VALUE and not has_values:
                raise UnreadableHistory(guess.describe(), op.line)
            if guess.doubt is Doubt.EMPTY_ERROR and op.f in self._with_null_error:
                op.type, op.error = OpType.INFO, "error"
            elif not self._is_no_failure(guess):
                remaining.append((op, guess))
        self.guesses = [(op, guess) for op, guess in remaining if op.type is not OpType.INFO]

    def _is_no_failure(self, guess: Guess) -> bool:
        if guess.may_be_counter and self._counters.issuperset(guess.fields):
            return True
        return guess.value is not None and (guess.fields[0], guess.value) in self._of_successes

    def drop_repeats(self) -> None:
        """Remove duplicated records, which occur if exports overlap or a log is shipped twice.

        Nothing is removed unless the remaining records all differ in index or time. If they do not, the clock is
        coarse, and equal records may be separate operations.
        """
        indexes = [op.index for op in self.ops]
        if self.has_intervals or (set(map(type, indexes)) <= {int} and len(set(indexes)) == len(indexes)):
            return
        try:
            stamps = {_stamp(op) for op in self.ops}
        except TypeError:  # unhashable values are reported where they are used
            return
        if len(stamps) == len(self.ops):
            return
        distinct: dict[tuple[Json, ...], StoredOp] = {}
        for op in self.ops:
            distinct.setdefault((_stamp(op), op.type, op.f, str(op.client), op.key, repr(op.value)), op)
        if len(stamps) == len(distinct):
            self.warnings.append(f"ignored {plural(len(self.ops) - len(distinct), 'duplicated record')}")
            self.ops = list(distinct.values())


def _operation_name(f: str) -> str:
    return f.strip().removeprefix(":").lower()


def _stamp(op: StoredOp) -> tuple[Json, ...]:
    return op.index, op.time_ns, op.time, op.timestamp


def key_text(key: Json) -> str:
    """Convert a key to a string. JSON has one number type, so 1.0 becomes "1"."""
    if type(key) is str:
        return key
    whole = int(key) if type(key) is float and key.is_integer() else key
    return json.dumps(whole, sort_keys=True, ensure_ascii=False)


def read_records(path: Path, only_lines: Sequence[int] | None = None) -> StoredRecords:
    """Read a whole file, or only some of its lines. Raises OSError or UnreadableHistory."""
    records = StoredRecords()
    text = StoredText(path)
    blocks = whole_lines(text.blocks() if only_lines is None else text.excerpt(only_lines))
    for numbers, block in blocks:
        if not block.isspace() and not _add_json_lines(block, numbers, records):
            # An array, multi-line objects or damage. Use the slower parser, which reports exact lines.
            rest = b"".join((block, *(later for _, later in blocks)))
            _scan(rest, numbers.start, records, text)
            if stored := records.misread_results():
                _scan(rest, numbers.start, records := StoredRecords(stored=stored), text)
    records.apply_extras()
    records.settle_guesses()
    records.drop_repeats()
    if records.ops and (unknown := _unknown_fields(records)):
        records.warnings.append(unknown)
    records.cut_off = "" if only_lines is not None else text.torn or records.cut_off
    return records


def _add_json_lines(block: bytes, numbers: range, records: StoredRecords) -> bool:
    """Add the events of some whole lines, and return True, if each line is one event in JSON or is empty."""
    try:
        ops, events = _decode_lines(block)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return False
    lines: Sequence[int] = numbers
    if len(ops) != len(lines):
        lines = [number for number, line in enumerate(block.split(b"\n"), numbers.start) if line.strip()]
    if len(ops) != len(lines) or not all(op.f or is_transaction(op.value) for op in ops):
        return False
    if _may_be_deep(block):
        for op, number in zip(ops, lines, strict=True):
            _require_shallow(msgspec.structs.astuple(op), number)
    if not records.fields:
        records.fields = tuple(_FIELDS_OF(block.lstrip().partition(b"\n")[0]))
        if intervals.has_interval(records.fields):
            return False
    records.add(ops, lines)
    for op, event in zip(ops, events, strict=False):
        records.note_extras(op, event)
    return True


def _decode_lines(block: bytes) -> tuple[Sequence[StoredOp], Sequence[Json]]:
    """Return the events of some lines. If any has further fields, return them as plain objects too."""
    try:
        return msgspec.json.Decoder(_UsualOp).decode_lines(block), ()
    except msgspec.ValidationError:
        return msgspec.json.Decoder(StoredOp).decode_lines(block), msgspec.json.Decoder().decode_lines(block)


def _may_be_deep(text: bytes) -> bool:
    """Return False if the brackets of a text rule out deep nesting. This is much faster than walking its values."""
    brackets = text.translate(_AS_SQUARE, _NOT_BRACKETS)
    for _ in range(8):
        brackets = brackets.replace(b"[]", b"")
    return brackets.count(b"[") > DEPTH_MAX // 2


def _require_shallow(values: Iterable[Json], line: int) -> None:
    for _ in range(DEPTH_MAX):
        nested = [one.values() if type(one) is dict else one for one in values if type(one) in (list, dict)]
        if not nested:
            return
        values = [inner for one in nested for inner in one]
    raise UnreadableHistory(TOO_DEEP, line)


def _unknown_fields(records: StoredRecords) -> str:
    """Return a warning that lists the file's unknown fields, or an empty string.

    Events often have further fields, so they get a warning only for those that may hold a result, or if none has a key
    or none has a time. One of the unknown fields may then be the missing one under another name.
    """
    unknown = [name for name in records.fields if name and name not in OWN_FIELDS]
    if unknown and not records.has_intervals:
        has_time = any(time is not None for op in records.ops for time in (op.time_ns, op.time, op.timestamp))
        lacking = ["key"] * all(op.key is None for op in records.ops) + ["time"] * (not has_time)
        if lacking:
            names = dict.fromkeys(unknown) | records.ignored
            return f"no record has a {' or '.join(lacking)}; ignored fields: {', '.join(names)}"
    return f"ignored {spellings.unknown_fields(records.ignored)}" if records.ignored else ""


def _scan(text: bytes, line: int, records: StoredRecords, file: StoredText) -> None:
    """Parse `text`, which may be in any supported format, and append its records to `records`.

    `line` is the line number at which the text starts in `file`, which has been read to its end.
    """
    before, may_be_deep = 0, _may_be_deep(text)
    for count, (number, value) in enumerate(_values(text, line, records, file), 1):
        if isinstance(value, dict):
            records.fields = records.fields or tuple(value)
            if may_be_deep:
                _require_shallow(value.values(), number)
            if count == 1 and not records.ops:
                records.has_intervals = intervals.has_interval(value) and value.get("type") != "invoke"
        place = number if number != before else f"{number}, record {count}"
        if records.has_intervals and isinstance(value, dict):
            records.add_interval(value, number, place)
        else:
            op = _event(value, number)
            records.note_extras(op, value)
            records.add([op], [place])
        before = number


def _event(value: Json, line: int) -> StoredOp:
    if isinstance(value, dict):
        if value.get("f") is None and (is_transaction(value.get("value")) or value.get("process") in _NOT_CLIENTS):
            value["f"] = ""
        if lacking := [name for name in ("type", "f") if name not in value]:
            why = f"not an operation record: it has no {lacking[0]} (its fields: {', '.join(value) or 'none'})"
            raise UnreadableHistory(
                f"{why}. An operation has two records, its invocation and its completion, or one with the times call "
                "and return",
                line,
            )
    try:
        return msgspec.convert(value, StoredOp)
    except (msgspec.ValidationError, UnicodeError) as error:
        why = str(error)
        if why.endswith("`$.type`") and isinstance(value, dict):
            why = f"its type must be one of {', '.join(OpType)}, not {value['type']!r:.80}"
        raise UnreadableHistory(f"not an operation record: {why}", line) from error


def _values(text: bytes, line: int, records: StoredRecords, file: StoredText) -> Iterator[tuple[int, Json]]:
    decoded = _decoded(text, line, file)
    if edn.is_edn(decoded):
        records.edn_strings = edn.strings(decoded)
        return _objects(decoded, line, records, edn.BETWEEN, edn.decode, is_torn=bool(file.torn))
    if decoded and not records.ops and not decoded.lstrip().startswith(("{", "[")):
        if file.torn and not file.ends_line:  # The rest of a line may look whole, as when 123 has become 12.
            decoded = decoded.rpartition("\n")[0]
        ends_line = file.ends_line or bool(file.torn)
        rows = csv_table.rows(decoded, records.cut_at, ends_line=ends_line)
        if rows is not None:
            return rows
        if jepsen_log.is_log(decoded):
            records.edn_strings = edn.strings(decoded)
            return jepsen_log.events(decoded, records.cut_at, ends_line=ends_line)
        why = "the file is not JSON, EDN, a Jepsen log, or a table with the columns type, f and client"
        raise UnreadableHistory(why, line)
    return _objects(decoded, line, records, _BETWEEN, json.JSONDecoder().raw_decode, is_torn=bool(file.torn))


def _decoded(text: bytes, line: int, file: StoredText) -> str:
    text = text.rstrip(_BLANK).replace(b"\r\n", b"\n").replace(b"\r", b"\n")
    try:
        return text.decode()
    except UnicodeDecodeError as error:
        if error.reason == "unexpected end of data":
            file.torn = file.torn or "its last character is truncated"
            return text[: error.start].decode()
        number = line + text.count(b"\n", 0, error.start)
        why = f"byte 0x{text[error.start]:02x} is not UTF-8; save the file as UTF-8"
        raise UnreadableHistory(why, number) from error


def _objects(
    text: str, line: int, records: StoredRecords, between: re.Pattern[str], decode: _Decode, *, is_torn: bool
) -> Iterator[tuple[int, Json]]:
    """Yield (line number, object) for each object in a JSON or EDN text that starts on line `line`.

    `decode` parses one object. `between` matches the separators, which are white space, commas and array brackets.
    `is_torn` says that the text is known to be cut off.
    """
    position = counted = 0
    while (found := between.match(text, position)) and (position := found.end()) < len(text):
        line += text.count("\n", counted, position)
        counted = position
        try:
            value, position = decode(text, position)
        except (ValueError, RecursionError) as error:
            is_cut = (is_torn and "\n" not in text[position:]) or _is_torn(text[position:], decode)
            if not records.ops or not is_cut:
                why = getattr(error, "msg", TOO_LONG if isinstance(error, ValueError) else TOO_DEEP)
                raise UnreadableHistory(f"damaged: {why}", line) from error
            records.cut_at(line)
            return
        yield line, value
    before, after = (_COMMENT.sub("", one[0]) if one else "" for one in (between.match(text), found))
    if {*before} & {*"[("} and not {*after} & {*"])"}:
        records.cut_off = "the list of its records is not closed"


def _is_torn(text: str, decode: _Decode) -> bool:
    """Return whether the unparsable record at the start of `text` was merely cut off by the end of the file.

    That is not the case if a complete record follows it.
    """
    if not edn.is_truncated(text):
        return False
    _, _, later = text.partition("\n")
    for line in later.splitlines():
        with contextlib.suppress(ValueError, RecursionError):
            if isinstance(decode(line.strip(" \t,]"), 0)[0], dict):
                return False
    return True
