"""Stores register operations as integer columns per key, which the register checks work on.

Times are positions in the history (`Op.index`), so they are distinct and each row identifies its records.

Invariant: exactly the information that constrains the verdict is kept. Reads that failed or have an unknown result are
dropped. A compare-and-set that returned "mismatch" observed the register and is kept.
"""

from __future__ import annotations

from array import array
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import chain, starmap
from operator import lt
from typing import Final, NamedTuple

from seatrial.checkers.findings import NEVER as NEVER
from seatrial.checkers.notation import whole
from seatrial.checkers.txn.ops import identity
from seatrial.history import History, Json, Op, OpType

# Kinds of operation.
READ: Final = 0  # observed the value `old`
WRITE: Final = 1  # produced the value `new`
CAS: Final = 2  # observed `old` and produced `new` in one step
MISMATCH: Final = 3  # a compare-and-set that changed nothing because the value was not `old`

# Whether the operation took effect.
OK: Final = 0  # it did, between start and end
FAIL: Final = 1  # it did not, and never will
INFO: Final = 2  # at any time after its start, or never; its end is NEVER

NO_VALUE: Final = -1
INITIAL: Final = 0  # the id of the value that a register has before the first write

# Cached, because an enum lookup would dominate the cost per event.
_OK: Final = OpType.OK
_INFO: Final = OpType.INFO

REGISTER_OPERATIONS: Final = frozenset({"read", "write", "cas", "delete"})


class MalformedHistory(ValueError):
    """An operation's value does not have the shape that its `f` requires."""


class Row(NamedTuple):
    """One operation on one register.

    `start` is the history index of its invocation, and so identifies the operation.
    """

    kind: int
    old: int  # id of the value observed or expected; NO_VALUE for a write
    new: int  # id of the value produced; NO_VALUE for reads and mismatches
    start: int  # x precedes y exactly when x.end < y.start
    end: int
    status: int


@dataclass(slots=True)
class Columns:
    """All operations on one register, stored as one integer array for each field of `Row`.

    The arrays have equal length, and the operations may be in any order. They refer to values by ID: `values[i]` is the
    value with ID i, and `values[INITIAL]` is the register's initial value.
    """

    key: str | None
    values: list[Json]
    kind: array[int] = field(default_factory=lambda: array("q"))
    old: array[int] = field(default_factory=lambda: array("q"))
    new: array[int] = field(default_factory=lambda: array("q"))
    start: array[int] = field(default_factory=lambda: array("q"))
    end: array[int] = field(default_factory=lambda: array("q"))
    status: array[int] = field(default_factory=lambda: array("q"))

    def __len__(self) -> int:
        return len(self.kind)

    def rows(self) -> list[Row]:
        """Return the operations as rows, for searches that need random access."""
        self.put_in_order()
        return list(starmap(Row, zip(self.kind, self.old, self.new, self.start, self.end, self.status, strict=True)))

    def put_in_order(self) -> None:
        """Sort the operations by start, and renumber the values in order of first appearance."""
        if all(map(lt, self.start, self.start[1:])):
            return
        order = sorted(range(len(self)), key=self.start.__getitem__)
        for name in ("kind", "old", "new", "start", "end", "status"):
            setattr(self, name, array("q", map(getattr(self, name).__getitem__, order)))
        met = dict.fromkeys((INITIAL, *chain.from_iterable(zip(self.old, self.new, strict=True))))
        met.pop(NO_VALUE, None)
        met.update(dict.fromkeys(range(len(self.values))))
        ids = {NO_VALUE: NO_VALUE, **{old: new for new, old in enumerate(met)}}
        self.old, self.new = (array("q", map(ids.__getitem__, column)) for column in (self.old, self.new))
        self.values = [self.values[old] for old in met]


class ColumnHistory(History):
    """A history whose register operations were converted to columns while it was read, with null as initial value."""

    __slots__ = ("columns",)

    columns: Mapping[str | None, Columns]


class _Builder:
    """Builds the columns of one register, and assigns an ID to each new value."""

    __slots__ = ("add_row", "ids", "key", "rows", "values")

    def __init__(self, key: str | None, initial: Json) -> None:
        self.key = key
        self.values: list[Json] = []
        self.ids: dict[object, int] = {}
        self.rows = array("q")  # split into columns at the end, which is faster than growing six arrays
        self.add_row = self.rows.fromlist
        self.identify(initial)

    def columns(self) -> Columns:
        return Columns(self.key, self.values, *(self.rows[place::6] for place in range(6)))

    def identify(self, value: Json) -> int:
        name = identity(value)
        known = self.ids.setdefault(name, len(self.values))
        if known == len(self.values):
            self.values.append(value if type(name) is tuple else name)
        return known

    def add(self, invoked: Op, completed: Op | None) -> None:
        """Add one operation. `completed` is None if no completion was recorded."""
        outcome = _INFO if completed is None else completed.type
        f = invoked.f
        if f == "read":
            if completed is not None and outcome is _OK:
                self.add_row([READ, self.identify(completed.value), NO_VALUE, invoked.index, completed.index, OK])
            return
        if completed is None or outcome is _INFO:
            status, end = INFO, NEVER
        else:
            status, end = (OK if outcome is _OK else FAIL), completed.index
        if f == "cas":
            error = None if completed is None else completed.error
            self._add_cas(invoked, end, status, mismatched=error == "mismatch")
        else:
            value = None if f == "delete" else invoked.value
            self.add_row([WRITE, NO_VALUE, self.identify(value), invoked.index, end, status])

    def _add_cas(self, invoked: Op, end: int, status: int, *, mismatched: bool) -> None:
        pair = invoked.value
        if not isinstance(pair, list | tuple) or len(pair) != 2:
            raise MalformedHistory(f"{invoked.place}: the value of a cas must be [expected, new], not {whole(pair)}")
        old, new = self.identify(pair[0]), self.identify(pair[1])
        if status == FAIL and mismatched:
            self.add_row([MISMATCH, old, NO_VALUE, invoked.index, end, OK])
        elif old != new:
            self.add_row([CAS, old, new, invoked.index, end, status])
        elif status == OK:
            # It left the register unchanged, so it is equivalent to a read of `old`.
            self.add_row([READ, old, NO_VALUE, invoked.index, end, OK])


def columns_by_key(
    history: History,
    *,
    initial: Json | Mapping[str | None, Json] = None,
    operations: Collection[str] = REGISTER_OPERATIONS,
    malformed: dict[str | None, str] | None = None,
) -> Mapping[str | None, Columns]:
    """Return the register operations of a history by key. Other operations are skipped.

    `initial` is the value of every register before its first write, or a mapping from key to that value, with None for
    missing keys. Keys that cannot be checked are added to `malformed` with the reason. Without `malformed`, the first
    one raises MalformedHistory.
    """
    if isinstance(history, ColumnHistory) and initial is None:
        names = {f for f, _ in history.first_of()}
        if names & REGISTER_OPERATIONS <= {*operations}:
            return history.columns
    return columns_of(history.pairs(), initial=initial, operations=operations, malformed=malformed)


def columns_of(
    pairs: Iterable[tuple[Op, Op | None]],
    *,
    initial: Json = None,
    operations: Collection[str] = REGISTER_OPERATIONS,
    malformed: dict[str | None, str] | None = None,
) -> dict[str | None, Columns]:
    """Do the same as `columns_by_key` for (invocation, completion) pairs, which may be in any order."""
    builders: dict[str | None, _Builder] = {}
    for invoked, completed in pairs:
        f = invoked.f
        if f not in operations:
            continue
        builder = builders.get(invoked.key)
        if builder is None:
            first = initial.get(invoked.key) if isinstance(initial, Mapping) else initial
            builder = builders[invoked.key] = _Builder(invoked.key, first)
        # The most common cases are inlined, because a call for each would dominate the cost.
        if completed is not None and completed.type is _OK:
            if f == "write" and type(value := invoked.value) is int:
                if (known := builder.ids.setdefault(value, len(builder.values))) == len(builder.values):
                    builder.values.append(value)
                builder.add_row([WRITE, NO_VALUE, known, invoked.index, completed.index, OK])
                continue
            if f == "read" and type(value := completed.value) is int:
                known = builder.ids.get(value) or builder.identify(value)
                builder.add_row([READ, known, NO_VALUE, invoked.index, completed.index, OK])
                continue
        try:
            builder.add(invoked, completed)
        except MalformedHistory as error:
            if malformed is None:
                raise
            malformed.setdefault(invoked.key, str(error))
    return {key: builder.columns() for key, builder in builders.items()}
