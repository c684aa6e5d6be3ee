"""Parses the transactions of a history. Each is a list of micro-operations in Jepsen's `txn` format.

    {:type :ok, :f :txn, :value [[:append 1 2] [:r 1 [1 2]]]}

Transactions that definitely aborted are kept apart from those that committed or may have.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, TypeAlias

import msgspec

from seatrial.checkers.notation import shown as shown
from seatrial.history import History, Json, Op, OpType

TRANSACTION: Final = "txn"
READ: Final = "r"
Identity: TypeAlias = int | str | tuple[str]  # the hashable form of a key or value


class MalformedTransaction(ValueError):
    """A transaction's value is not a list of the model's operations. The message shows the wrong part."""


class Transaction(msgspec.Struct, gc=False):
    """One transaction. `begin` and `end` are the history indexes of its invocation and its `ok` completion.

    `end` is None if the outcome is unknown. The transaction may then commit at any time after `begin`.
    """

    begin: int
    end: int | None
    completion: int | None
    client: int
    operations: Sequence[Sequence[Json]]  # from the `ok` completion, or else from the invocation

    @property
    def is_ok(self) -> bool:
        return self.end is not None


@dataclass(slots=True)
class Transactions:
    """The transactions that committed or may have (`possible`, in invocation order), and those that aborted."""

    possible: list[Transaction] = field(default_factory=list)
    aborted: list[Transaction] = field(default_factory=list)


# A callback for anomalies that are not cycles. It takes the name, a message that refers to the transactions as T1, T2,
# …, those transactions in that order, and the key.
Find: TypeAlias = Callable[[str, str, Sequence[Transaction], Json], None]


def transactions(history: History, operations: Collection[str]) -> Transactions:
    """Parse all transactions, which may only use these operations. Raises MalformedTransaction."""
    found = Transactions()
    ok, fail = OpType.OK, OpType.FAIL
    operations = tuple(operations)  # not a set, because the value looked up may be unhashable
    for begun, ended in history.pairs():
        if begun.f != TRANSACTION:
            continue
        outcome = None if ended is None else ended.type
        latest = ended if outcome is ok and ended is not None else begun
        parts = latest.value
        if parts is None and ended is not None:
            parts = ended.value
        if type(parts) is not list:
            raise _malformed(latest, parts, operations)
        for part in parts:
            if type(part) is not list or not 2 <= len(part) <= 3 or part[0] not in operations:
                raise _malformed(latest, part, operations)
        if latest is not begun and _contradicts(begun.value, parts):
            raise MalformedTransaction(
                f"{latest.place}: the response {shown(parts)[:80]} has other steps than its request "
                f"{shown(begun.value)[:80]} ({begun.place})"
            )
        completion = None if ended is None else ended.index
        made = Transaction(begun.index, completion if outcome is ok else None, completion, begun.client, parts)
        (found.aborted if outcome is fail else found.possible).append(made)
    return found


def _contradicts(request: Json, response: Sequence[Sequence[Json]]) -> bool:
    """Return whether a response differs from the steps that its request lists, apart from the results of reads."""
    if type(request) is not list or not request:
        return False
    for asked, told in zip(request, response, strict=False):
        if type(asked) is not list:
            return False
        if asked != told and (told[0] != READ or asked[:2] != told[:2]):
            return True
    return len(request) != len(response)


def successive(possible: Sequence[Transaction]) -> Iterator[tuple[int, int]]:
    """Yield (earlier, later) index pairs for transactions that one client ran one after the other.

    A transaction with an unknown outcome is never the earlier one, because it may commit at any later time.
    """
    latest: dict[int, int] = {}
    for number, one in enumerate(possible):
        before = latest.get(one.client)
        if before is not None and (end := possible[before].end) is not None and end < one.begin:
            yield before, number
        if one.end is not None:
            latest[one.client] = number


def _malformed(op: Op, wrong: Json, operations: Collection[str]) -> MalformedTransaction:
    shapes = " or ".join(f'["{name}", key, value]' for name in sorted(operations))
    why = f"a transaction must be a list of {shapes}, but this one has {json.dumps(wrong)[:80]}"
    return MalformedTransaction(f"{op.place}: {why}")


def value_of(part: Sequence[Json]) -> Json:
    """Return the value that a micro-operation wrote or read, or None if it is omitted."""
    return part[2] if len(part) == 3 else None


def identity(value: Json) -> Identity:
    """Return a hashable form of a key or value with JSON equality: 1 equals 1.0 but not true."""
    kind = type(value)
    if kind is float and value.is_integer():
        return int(value)
    return value if kind is int or kind is str else (json.dumps(value, sort_keys=True),)


def shown_identity(name: Identity) -> str:
    """Format a key or value for a message, given the hashable form that `identity` returned for it."""
    return shown(json.loads(name[0]) if isinstance(name, tuple) else name)


def described(transaction: Transaction) -> str:
    """Format a transaction's operations for a message, as in `append x 1, r x [1]`."""
    return ", ".join(" ".join((part[0], *map(_plain, part[1:]))) for part in transaction.operations)


def _plain(value: Json) -> str:
    return value if type(value) is str else shown(value)


def written(transaction: Transaction) -> Iterator[tuple[Json, Json]]:
    """Yield the (key, value) of each write in order."""
    for part in transaction.operations:
        if part[0] != READ:
            yield part[1], value_of(part)
