"""Transactions that write and read registers. A read identifies its writer, but none of the earlier writers.

The version order is known only in part. Every write follows the initial value, null. A transaction that reads a value
and writes another one wrote a later version. If the level includes session order or real time, a value that was
observed before another one is older. The exact search covers the remaining orders.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from itertools import permutations, product
from typing import Final, NamedTuple

from seatrial.checkers.findings import NEVER
from seatrial.checkers.txn.graph import BY_SESSION, BY_TIME, RW, WR, Dependencies, Edge
from seatrial.checkers.txn.levels import LEVELS
from seatrial.checkers.txn.ops import (
    READ,
    Find,
    Identity,
    Transaction,
    Transactions,
    identity,
    shown,
    shown_identity,
    value_of,
    written,
)
from seatrial.checkers.txn.writes import NOBODY, UNORDERED, Footprint, KeyWrites, TransactionObjects
from seatrial.history import Json

WRITE: Final = "w"
_BESIDE_MAX: Final = 64  # maximum number of concurrent values that are compared with each value


@dataclass(slots=True)
class _Register(KeyWrites):
    readers: dict[Identity, list[int]] = field(default_factory=dict)
    ahead: list[int] = field(default_factory=list)  # transactions that wrote a value they had already read
    # By value: the transactions that read it and overwrote it.
    updates: dict[Identity, list[int]] = field(default_factory=dict)
    # By two values that one client observed in this order: the two transactions that observed them.
    sessions: dict[tuple[Identity, Identity], tuple[int, int]] = field(default_factory=dict)


class _Seen(NamedTuple):
    """A register value, and the times at which transactions wrote or read it.

    `last` is the latest start among these transactions, and `first` is the earliest end.
    """

    last: int
    first: int
    value: Identity


class RwRegister(TransactionObjects[_Register]):
    """Infers the dependencies between the transactions of a read-write register history."""

    operations = frozenset({WRITE, READ})

    def __init__(
        self, history: Transactions, find: Find, initial: Json = None, *, whole_keys: Collection[Identity] | None = None
    ) -> None:
        """Analyze a history, or an excerpt that may omit the writers of all keys except `whole_keys`."""
        self._whole_keys = whole_keys
        self._initial = identity(initial)
        super().__init__(history, find, _Register)

    def _enter(self, number: int, one: Transaction) -> None:
        known: dict[Identity, Json] = {}
        latest: dict[Identity, Identity] = {}  # key -> the last value that this transaction wrote
        for part in one.operations:
            here, name, value = self._object(part[1]), identity(part[1]), value_of(part)
            seen = identity(value)
            if part[0] == WRITE:
                here.writers[seen] = NOBODY if seen in here.writers else number
                if number in here.readers.get(seen, ())[-1:]:
                    here.ahead.append(number)
                if name in latest:
                    here.followed.add(latest[name])
                elif name in known and identity(known[name]) != seen:
                    here.updates.setdefault(identity(known[name]), []).append(number)
                latest[name] = seen
                known[name] = value
            elif one.is_ok:
                self.reads += 1
                if name in known and identity(known[name]) != seen:
                    did = "written" if name in latest else "read"
                    message = f"T1 had {did} {shown(known[name])} and then read {shown(part[1])} as {shown(value)}"
                    self._find("internal", message, here, one)
                if latest.get(name) != seen:
                    here.readers.setdefault(seen, []).append(number)
                known[name] = value

    def _has_unique_values(self, here: _Register) -> bool:
        if self._initial in here.writers or self._initial in here.aborted:
            self.undecided.append(
                f"{shown_identity(self._initial)} was written to {shown(here.key)}, and is its initial value"
            )
            return False
        for value, writer in here.writers.items():
            if writer == NOBODY:
                self.undecided.append(f"{shown_identity(value)} was written to {shown(here.key)} more than once")
                return False
        return True

    def _check_key(self, here: _Register) -> None:
        for number in here.ahead:
            message = f"T1 read a value of {shown(here.key)} before it wrote that value"
            self._find("future-read", message, here, self._all[number])
        for value, readers in here.readers.items():
            reader = self._all[readers[0]]
            writer = here.writers.get(value)
            if writer is not None:
                self._happened[writer] = True
                others = [number for number in readers if number != writer]
                if value in here.followed and others:
                    message = (
                        f"T1 read {shown_identity(value)} from {shown(here.key)}, which T2 overwrote before "
                        "it committed"
                    )
                    self._find("G1b", message, here, self._all[others[0]], self._all[writer])
            elif self._whole_keys is not None and identity(here.key) not in self._whole_keys:
                continue
            elif value in here.aborted:
                message = (
                    f"T1 read {shown_identity(value)} from {shown(here.key)}, which T2 had written before it aborted"
                )
                self._find("G1a", message, here, reader, here.aborted[value])
            elif value != self._initial:
                message = f"T1 read {shown_identity(value)} from {shown(here.key)}, which no transaction tried to write"
                self._find("phantom", message, here, reader)
        for value, updating in here.updates.items():
            for other in updating[1:]:
                message = f"T1 and T2 both read {shown_identity(value)} from {shown(here.key)}, and then both wrote it"
                self._find("lost-update", message, here, self._all[updating[0]], self._all[other])

    def connect(self, graph: Dependencies, *, has_real_time: bool) -> None:
        for here in self._objects.values():
            for value, readers in here.readers.items():
                writer = here.writers.get(value, NOBODY)
                if writer != NOBODY:
                    for reader in readers:
                        graph.add(writer, reader, WR)
                        if value in here.followed:
                            graph.add(reader, writer, RW)
                graph.add_all(readers, here.updates.get(value, ()), RW)
            writers = sorted({writer for writer in here.writers.values() if self._happened[writer]})
            graph.add_all(here.readers.get(self._initial, ()), writers, RW)
            if has_real_time:
                self._connect_by_time(here, graph)
            self._connect_by_session(here, graph)

    def _connect_by_session(self, here: _Register, graph: Dependencies) -> None:
        """Add the dependency edges that follow from the order in which each client saw a register's values.

        If a client saw one value and then another in a later transaction, the first value is older. Its readers must
        then precede the writer of the second.
        """
        seen = sorted(
            (
                (number, value)
                for value, writer in here.writers.items()
                if value not in here.followed
                for number in (writer, *here.readers.get(value, ()))
                if self._all[number].is_ok
            ),
            key=lambda one: (one[0], here.writers[one[1]] == one[0]),
        )
        latest: dict[Json, tuple[int, Identity]] = {}
        newer: dict[Identity, list[int]] = {}
        for number, value in seen:
            one = self._all[number]
            before, old = latest.get(one.client, (number, value))
            if old != value and (self._all[before].end or NEVER) < one.begin and (old, value) not in here.sessions:
                here.sessions[old, value] = before, number
                newer.setdefault(old, []).append(here.writers[value])
            latest[one.client] = (number, value)
        for old, writers in newer.items():
            graph.add_all(here.readers.get(old, ()), writers, BY_SESSION)

    def find_fractured_reads(self, suspects: Collection[int], find: Find) -> None:
        # This finds a read of one write of T2 beside a read of the initial value of another key that T2 wrote.
        # The search over version orders finds the other fractured reads.
        for number in suspects:
            reads = (self.footprint(number) or Footprint([], {})).reads
            for (seen_at, seen), (missed_at, missed) in permutations(enumerate(reads), 2):
                source = self.footprint(seen.writer) if missed.writer == NOBODY != seen.writer else None
                if source is not None and missed.key in source.writes:
                    keys = shown_identity(seen.key), shown_identity(missed.key)
                    message = f"T1 read the write of T2 to {keys[0]}, but missed its write to {keys[1]}"
                    name = "non-monotonic-view" if seen_at < missed_at else "fractured-read"
                    find(name, message, (self._all[number], self._all[seen.writer]), self._objects[missed.key].key)

    def to_search(self, suspects: Collection[int]) -> tuple[Collection[str], Collection[int]]:
        is_open = suspects or any(len(here.writers) > 1 for here in self._objects.values())
        return LEVELS if is_open else (), range(len(self._all))

    def _rank(self, here: _Register, value: Json) -> int | None:
        return UNORDERED

    def _source(self, here: _Register, read: Json) -> int | None:
        return NOBODY if identity(read) == self._initial else here.writers.get(identity(read))

    def _seen(self, here: _Register) -> list[_Seen]:
        """Return the committed values of a register, each with the times at which transactions wrote or read it.

        The initial value is not included. The list is sorted by the latest start among each value's transactions.
        """
        found = []
        for value, number in here.writers.items():
            if self._happened[number] and value not in here.followed:
                seeing = [self._all[one] for one in (number, *here.readers.get(value, ()))]
                ends = [one.end for one in seeing if one.end is not None]
                found.append(_Seen(max(one.begin for one in seeing), min(ends, default=NEVER), value))
        return sorted(found)

    def _connect_by_time(self, here: _Register, graph: Dependencies) -> None:
        """Add the dependency edges that follow from the real-time order of a register's values.

        Value A is older than value B if a transaction that saw A ended before one that saw B began. The transactions
        that saw A must then precede the writer of B.
        """
        values = self._seen(here)
        if len(values) < 2:
            return
        writers = [here.writers[one.value] for one in values]
        writing, later = set(writers), graph.chain(writers)
        lasts = [one.last for one in values]
        for place, one in enumerate(values):
            # Skip readers that wrote another value of this key, because their own write implies the same edges.
            seeing = {writers[place], *(set(here.readers.get(one.value, ())) - writing)}
            first = bisect_right(lasts, one.first)
            following = max(first, place + 1)
            beside = writers[max(first, place - _BESIDE_MAX) : place]
            for number in seeing:
                for writer in beside:
                    graph.add(number, writer, BY_TIME)
                if following < len(later):
                    graph.add(number, later[following], BY_TIME)

    def why(self, edge: Edge, source: str, target: str) -> str:
        if edge.kind == WR:
            for part in self._all[edge.target].operations:
                here = self._objects.get(identity(part[1]))
                if part[0] == READ and here and here.writers.get(identity(value_of(part))) == edge.source:
                    return f"{target} read {shown(value_of(part))} from {shown(part[1])}, which {source} had written"
        here, part, value = self._overwrite(edge)
        key, old, new = shown(part[1]), shown(value_of(part)), shown(value)
        if edge.kind == RW:
            return f"{source} read {old} from {key}, and {target} overwrote it with {new}"
        older = f"which is older than {target}'s {new}"
        if edge.kind == BY_SESSION:
            client = self._all[here.sessions[identity(value_of(part)), identity(value)][0]].client
            return f"{source} read {old} from {key}, {older}: client {client} observed them in that order"
        saw = f"{source} {'read' if part[0] == READ else 'wrote'} {old} in {key}"
        return f"{saw}, {older}: a transaction that saw {old} ended before one that saw {new} began"

    def witnesses(self, edge: Edge) -> Collection[int]:
        """Return the two transactions that justify an edge inferred from session order or real time.

        The first saw the older value and ended before the second, which saw the newer value, began.
        """
        if edge.kind not in (BY_SESSION, BY_TIME):
            return ()
        here, part, value = self._overwrite(edge)
        old, new = identity(value_of(part)), identity(value)
        if edge.kind == BY_SESSION:
            return here.sessions[old, new]
        earlier, later = ([here.writers[one], *here.readers.get(one, ())] for one in (old, new))
        return min(earlier, key=lambda number: self._all[number].end or NEVER), max(later)

    def _overwrite(self, edge: Edge) -> tuple[_Register, Sequence[Json], Json]:
        """Return the register of an anti-dependency, the step of its source, and the value that its target wrote."""
        for (key, value), part in product(written(self._all[edge.target]), self._all[edge.source].operations):
            here, old, new = self._objects.get(identity(key)), identity(value_of(part)), identity(value)
            if here is None or identity(part[1]) != identity(key) or old == new:
                continue
            if (
                (edge.kind == RW and part[0] == READ and self._is_next(here, old, edge.target))
                or (edge.kind == BY_SESSION and part[0] == READ and (old, new) in here.sessions)
                or (edge.kind == BY_TIME and self._is_older(here, old, new))
            ):
                return here, part, value
        raise AssertionError(f"no operation of the two transactions explains the dependency {edge}")

    def _is_next(self, here: _Register, old: Identity, writer: int) -> bool:
        return old == self._initial or writer in here.updates.get(old, ()) or here.writers.get(old) == writer

    def _is_older(self, here: _Register, old: Identity, new: Identity) -> bool:
        times = {one.value: one for one in self._seen(here)}
        return old in times and new in times and times[old].first < times[new].last
