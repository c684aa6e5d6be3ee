"""Converts other tools' conventions for keys and values to Seatrial's.

Invariant: only unambiguous forms are converted, and they are converted consistently across the history.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from typing import Final, TypeAlias

from seatrial.checkers.formats.decoding import UnreadableHistory
from seatrial.checkers.formats.records import StoredOp, key_text
from seatrial.checkers.formats.transaction_values import TransactionValues, is_transaction
from seatrial.checkers.txn.ops import READ as READ_PART
from seatrial.checkers.txn.ops import TRANSACTION
from seatrial.history import Json, OpType

_TAKEN: Final = [None, "held"]
_LOCKS: Final = {"acquire": _TAKEN, "lock": _TAKEN, "release": _TAKEN[::-1], "unlock": _TAKEN[::-1]}
_SWAPPED: Final = (("from", "to"), ("old", "new"), ("expected", "new"))
_KEYED_FORMS: Final = {"write": "[key, value]", "cas": "[key, [old, new]] or [key, old, new]"}
_ADDING: Final = ("add", "broadcast", "enqueue")
NOTHING: Final = ("", "nil", "null", "None")
_NUMBER: Final = re.compile(r"-?(0|[1-9]\d{0,999})")
_Converted: TypeAlias = Iterator[tuple[StoredOp, str, Json]]  # an example: the event, its text and the new value


def translate(ops: Sequence[StoredOp], *, transactions: bool = False, locks: bool = False) -> list[str]:
    """Convert the keys and values of the events to Seatrial's conventions, in place.

    With `transactions`, any operation whose value looks like a transaction is treated as one, whatever its `f`.
    The operations of a lock keep their names if one has a value, such as a token. With `locks`, all locks then do.
    Return a warning if values that were read were converted.
    """
    _take_transactions(ops, any_name=transactions)
    others = [op for op in ops if op.f != TRANSACTION]
    _take_keys_from_values(others)
    keys_with_tokens = {op.key for op in others if op.f in _LOCKS and op.value is not None}
    if not (locks and keys_with_tokens):
        _take_locks([op for op in others if op.key not in keys_with_tokens])
    _take_swaps(others)
    converted = [*_take_values_from_text(others), *_take_elements_from_text(others), *_take_lists_from_text(ops)]
    if not converted:
        return []
    op, text, value = converted[0]
    return [f"{op.place}: the text {json.dumps(text)} was read as {json.dumps(value)}; later ones were converted alike"]


def _take_transactions(ops: Sequence[StoredOp], *, any_name: bool) -> None:
    """Rename transactions to `txn`, and give their micro-operations the standard names.

    This is needed because Elle's histories may use any `:f`, and Knossos writes `:read` and `:write` for `:r` and `:w`.
    With `any_name`, a transaction is recognized by its value alone.
    """
    names = {""}
    if any_name:
        names |= {op.f for op in ops if op.f != TRANSACTION and op.value and is_transaction(op.value)}
    values = TransactionValues()
    for op in ops:
        if op.f in names:
            op.f = TRANSACTION
            values.normalize(op.value if type(op.value) is list else [])
        value = op.value
        is_keyed = type(value) is list and len(value) == 2 and type(value[0]) is not list
        if is_keyed and op.f == TRANSACTION and is_transaction(value[1]):
            op.key = key_text(value[0])  # The value is [key, transaction], as in Jepsen's `independent` workloads.
            op.value = [[part[0], [value[0], part[1]], *part[2:]] for part in value[1]]
            values.normalize(op.value)


def _take_elements_from_text(ops: Sequence[StoredOp]) -> _Converted:
    """Convert the text that a set, counter or queue returned to numbers, if only numbers were put in."""
    if {type(op.value) for op in ops if op.f in _ADDING and op.type is OpType.INVOKE} != {int}:
        return
    keys = {op.key for op in ops if op.f in _ADDING}
    answers = [op for op in ops if op.f in ("read", "dequeue", "drain") and op.type is OpType.OK and op.key in keys]
    lists = [(op, op.value if type(op.value) is list else [op.value]) for op in answers if op.value is not None]
    if all(type(one) is str and _NUMBER.fullmatch(one) for _, values in lists for one in values):
        for op, values in lists:
            yield from ((op, one, int(one)) for one in values[:1])
            op.value = [*map(int, values)] if type(op.value) is list else int(op.value)


def _take_keys_from_values(ops: Sequence[StoredOp]) -> None:
    """Split values of the form `[key, value]` into the event's key and value.

    Jepsen's `independent` workloads use this form. It is recognized if every read is invoked with `[key, null]`.
    """
    asked = [op.value for op in ops if op.f == "read" and op.type is OpType.INVOKE]
    if asked and all(_is_pair(value) and value[1] is None for value in asked):
        for op in ops:
            if op.key is None:
                _take_key(op)


def _take_key(op: StoredOp) -> None:
    """Raise UnreadableHistory for a change without a key, because the reads that saw it would look wrong."""
    is_flat_swap = op.f == "cas" and type(op.value) is list and len(op.value) == 3
    if is_flat_swap:
        op.key, op.value = key_text(op.value[0]), op.value[1:]
    elif _is_pair(op.value):
        op.key, op.value = key_text(op.value[0]), op.value[1]
    if op.type is not OpType.INVOKE or op.f not in _KEYED_FORMS:
        return
    if op.key is None or (op.f == "cas" and not isinstance(op.value, list | dict)):
        raise UnreadableHistory(f"{op.place}: the reads have keys, so a {op.f} needs the value {_KEYED_FORMS[op.f]}")


def _take_locks(ops: Sequence[StoredOp]) -> None:
    """Rewrite the operations of a lock to a `cas` of its state."""
    for op in ops:
        if op.f in _LOCKS and op.value is None:
            op.f, op.value = "cas", _LOCKS[op.f]


def _take_swaps(ops: Sequence[StoredOp]) -> None:
    """Rewrite `cas` operations to the standard form, a `cas` with the value `[old, new]`.

    For example, the value `{"from": 1, "to": 2}` becomes `[1, 2]`.
    """
    for op in ops:
        if op.f == "cas" and isinstance(op.value, dict):
            op.value = next(
                ([op.value[old], op.value[new]] for old, new in _SWAPPED if op.value.keys() == {old, new}), op.value
            )


def _take_values_from_text(ops: Sequence[StoredOp]) -> _Converted:
    """Convert the reads of string-only stores, which return "3" for 3 and "" or "nil" for a missing value."""
    answers = [op for op in ops if op.f == "read" and op.type is not OpType.INVOKE and op.value is not None]
    if not any(type(op.value) is str for op in answers):
        return
    asked = [op for op in ops if op.type is OpType.INVOKE and op.value is not None]
    written = [op.value for op in asked if op.f == "write"]
    written += [value for op in asked if op.f == "cas" and _is_pair(op.value) for value in op.value]
    nothing = [word for word in NOTHING if word not in written]
    for op in answers:
        if op.value in nothing:
            yield op, op.value, None
            op.value = None
    kinds = {type(op.value) for op in answers if op.value is not None}
    if kinds == {str} and {type(value) for value in written if value is not None} == {int}:
        for op in answers:
            if op.value is not None and _NUMBER.fullmatch(op.value):
                yield op, op.value, int(op.value)
                op.value = int(op.value)


def _take_lists_from_text(ops: Sequence[StoredOp]) -> _Converted:
    """Convert strings such as "3" to numbers in the reads of transactions.

    This is done only if every written value is an integer and every value read is a numeric string.
    """

    def parts(kind: OpType | None) -> Iterator[Json]:
        chosen = (op for op in ops if op.f == TRANSACTION and type(op.value) is list and kind in (None, op.type))
        return ((op, part) for op in chosen for part in op.value if _is_part(part))

    def reads() -> Iterator[Json]:
        return ((op, part) for op, part in parts(OpType.OK) if part[0] == READ_PART and part[2] is not None)

    seen = (value for _, part in reads() for value in (part[2] if type(part[2]) is list else [part[2]]))
    if not all(type(one) is str and _NUMBER.fullmatch(one) for one in seen):
        return
    if all(type(part[2]) is int for _, part in parts(None) if part[0] != READ_PART):
        for op, part in reads():
            yield from ((op, one, int(one)) for one in (part[2][:1] if type(part[2]) is list else [part[2]]))
            part[2] = [int(one) for one in part[2]] if type(part[2]) is list else int(part[2])


def _is_part(part: Json) -> bool:
    return type(part) is list and len(part) == 3


def _is_pair(value: Json) -> bool:
    return type(value) is list and len(value) == 2
