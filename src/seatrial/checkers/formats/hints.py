"""Explains an anomaly that may come from how its history was written down, and not from the system.

Invariant: a hint only adds to a message. It never changes a verdict.
"""

from __future__ import annotations

import unicodedata
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import islice, zip_longest
from typing import Final, NamedTuple, cast

from seatrial.checkers.base import Anomaly
from seatrial.checkers.formats.records import StoredOp
from seatrial.checkers.formats.spellings import WRITES, Reading
from seatrial.checkers.formats.transaction_values import is_transaction
from seatrial.history import History, Json, OpType

KEY_SHOWN_MAX: Final = 60


class TwinKeys(NamedTuple):
    """Keys that look the same, such as "é" as one code point and as two, or with a no-break space."""

    spellings: Sequence[str]

    def describe(self) -> str:
        first, second = self.spellings[:2]
        differs_at = next(index for index, (one, other) in enumerate(zip_longest(first, second)) if one != other)
        start = max(0, differs_at - KEY_SHOWN_MAX // 2)
        first, second = (("…" if start else "") + ascii(key[start : start + KEY_SHOWN_MAX]) for key in (first, second))
        return (
            f"the keys {first} and {second} differ only in their Unicode normalization, and count as different keys; "
            "if the system treats them as one, write them alike"
        )


def twin_keys(keys: Iterable[Json]) -> list[TwinKeys]:
    spellings_by_form: defaultdict[str, list[str]] = defaultdict(list)
    for key in dict.fromkeys(key for key in keys if type(key) is str):
        spellings_by_form[unicodedata.normalize("NFKC", key)].append(key)
    return [TwinKeys(spellings) for spellings in spellings_by_form.values() if len(spellings) > 1]


def keys_in(ops: Iterable[StoredOp]) -> Iterator[Json]:
    """Yield the key of each event, and those inside its transaction."""
    for op in ops:
        yield op.key
        if op.f == "txn" and is_transaction(op.value):
            yield from (part[1] for part in op.value)


class Hints:
    """The twin keys of a history, and its events whose meaning a further field has decided."""

    def __init__(
        self, twins: Sequence[TwinKeys], readings: Sequence[tuple[StoredOp, Reading]], history: History
    ) -> None:
        self._twins_by_key = {key: one for one in twins for key in one.spellings}
        self._by_line = {op.line: (op, reading) for op, reading in readings}
        self._by_written_value: defaultdict[tuple[Json, str], list[tuple[StoredOp, Reading]]] = defaultdict(list)
        for op, reading in readings:
            if op.f == "cas" and (arguments := _arguments_of(op)):
                self._by_written_value[op.key, repr(arguments[-1])].append((op, reading))
        answered = history.answered() if self._by_written_value else ()
        self._invoked_at = {op.index: request.index for op, request in answered if request is not None}

    def added_to(self, anomaly: Anomaly, ops: Sequence[StoredOp]) -> Anomaly:
        """Return the anomaly with the hints that concern the events that it cites."""
        cited = [ops[index] for index in anomaly.ops]
        keys = [key for key in (anomaly.key, *keys_in(cited)) if type(key) is str]
        twins = [self._twins_by_key[key].describe() for key in keys if key in self._twins_by_key]
        readings = [f"in {op.place}, {reading.describe()}" for op, reading in islice(self._readings_behind(cited), 1)]
        return replace(anomaly, message="; ".join([anomaly.message, *readings, *twins[:1]]))

    def _readings_behind(self, cited: Sequence[StoredOp]) -> Iterator[tuple[StoredOp, Reading]]:
        """Yield the readings of the cited events, and then of each `cas` whose new value one of them may have seen."""
        yield from (self._by_line[op.line] for op in cited if op.line in self._by_line)
        answers = [op for op in cited if op.type is not OpType.INVOKE]
        writes = [op for op in answers if op.type is OpType.OK and op.f in (*WRITES, "cas")]
        for reader in answers:
            earlier_writes = [write for write in writes if self._has_ended_before(write, reader)]
            for value in _arguments_of(reader)[:1] if reader.f == "cas" else [reader.value]:
                for cas, reading in self._by_written_value.get((reader.key, repr(value)), ()):
                    is_overwritten = any(self._has_ended_before(cas, write) for write in earlier_writes)
                    if not is_overwritten and not self._has_ended_before(reader, cas):
                        yield cas, reading

    def _has_ended_before(self, first: StoredOp, second: StoredOp) -> bool:
        """Return whether the operation of one answer had ended when that of another began."""
        return cast(int, first.index) < self._invoked_at.get(cast(int, second.index), -1)


def _arguments_of(cas: StoredOp) -> list[Json]:
    return cas.value if type(cas.value) is list else []
