"""Proves a long `rw-register` history strictly serializable, or finds the transactions that stand in the way.

Each transaction gets the period in which it must have taken effect, as in `suspects`. A version precedes another if its
writer's period ends before that of a reader of the other begins, which narrows the periods further. If no contradiction
appears, `serial_order` searches for an order.

Invariant: a selection is complete only if an order was found. In any other, a violation is real, but a level that holds
in the selection may not hold in the history.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import compress
from typing import Any, Final

import numpy as np

from seatrial.checkers.formats.edn_tokens import Column
from seatrial.checkers.formats.fast_jsonl import NotPlain
from seatrial.checkers.formats.transaction_steps import RegisterSteps
from seatrial.checkers.txn.serial_order import Entry, SerialOrder
from seatrial.checkers.txn.suspects import Selection, last_reads, on_cycles, spread

_NONE: Final = -1
_NEIGHBORS: Final = 4  # the later versions of its key with which each version is compared
_ROUNDS: Final = 2
_AROUND: Final = 200  # the events before and after an obstacle whose transactions are selected
_BATCH: Final = 4096


def select(history: RegisterSteps) -> Selection:
    """Return the transactions that the general checker must examine. Raises NotPlain."""
    registers = _Registers(history)
    transaction, key, version = registers.transaction, registers.key, registers.version
    lossy, acknowledged = registers.losses(history)
    whole = registers.irregular | lossy
    graph = _Versions(registers)
    suspect = graph.contradictions()
    suspect[transaction[registers.is_odd]] = True
    if not (suspect.any() or whole.any()) and (time := graph.obstacle()) is not None:
        suspect = (registers.begins < time + _AROUND) & (graph.latest[: len(suspect)] > time - _AROUND)
    is_complete = not (suspect.any() or whole.any())
    # All who saw the versions that they used are the evidence for the order of these versions.
    suspect[transaction[np.isin(version, version[suspect[transaction]], kind="table") | whole[key]]] = True
    suspect[history.undone[0][whole[history.undone[1]]]] = True
    suspect[[0, transaction[registers.is_read.argmax()]]] = True  # so that there is something to examine
    keys = frozenset(compress(history.keys, whole))
    return Selection(np.flatnonzero(suspect).tolist(), keys, keys, acknowledged, is_complete)


class _Registers:
    """The steps of a history, sorted by key, each with the number of the version that it reads or writes.

    Attributes:
        writers: The transaction that wrote each version, or _NONE. `keys` has its key.
        irregular: For each key, whether one of its values has several writers, or was read and has none.
        reads: The steps that are a transaction's first use of a key, and read it.
        writes: The steps that are a committed transaction's last write of a key. `is_update` marks those after a read.
        is_odd: For each step, whether it is a read that no serial order explains.
    """

    def __init__(self, history: RegisterSteps) -> None:
        by_key = np.argsort(history.steps[1], kind="stable")
        self.transaction, self.key, self.is_read, values = (history.steps.pop(0)[by_key] for _ in range(4))
        if not self.is_read.any():
            raise NotPlain
        self.begins = history.begins
        self.ends = history.acknowledgements()
        self.never = len(history.lines)
        self._number_versions(values, history)
        self._classify_steps()

    def _number_versions(self, values: Column, history: RegisterSteps) -> None:
        order = np.lexsort((values, self.key))
        is_new = _changes(self.key) | _changes(values[order])
        self.version = np.empty(len(values), np.int32)
        self.version[order] = np.cumsum(is_new) - 1
        self.keys = self.key[is_new]
        self.is_initial = values[order[is_new]] == history.initial
        written = self.version[~self.is_read]
        self.writers = np.full(len(self.keys), _NONE, np.int32)
        self.writers[written] = self.transaction[~self.is_read]
        self.irregular = np.zeros(len(history.keys), bool)
        self.irregular[self.keys[np.bincount(written, minlength=len(self.keys)) + self.is_initial != 1]] = True

    def _classify_steps(self) -> None:
        transaction, version, is_read = self.transaction, self.version, self.is_read
        is_regular = ~self.irregular[self.key]
        is_first = _changes(self.key) | _changes(transaction)
        use = np.cumsum(is_first, dtype=np.int32) - 1  # numbers the pairs of a transaction and a key
        committed = self.ends < self.never
        sources = self.writers[version[is_read]]
        committed[sources[sources != _NONE]] = True
        writes = np.flatnonzero(~is_read & is_regular & committed[transaction])
        self.writes = writes[np.roll(_changes(use[writes]), -1)]
        is_visible = self.is_initial.copy()
        is_visible[version[self.writes]] = True
        is_foreign = is_visible[version] & (self.writers[version] != transaction)
        self.is_odd = is_read & np.where(is_first, ~is_foreign, _changes(version))
        is_external = is_read & is_first & is_regular & is_foreign
        self.reads = np.flatnonzero(is_external)
        first_steps = np.flatnonzero(is_first)[use[self.writes]]
        self.is_update = is_external[first_steps]
        self.overwritten = first_steps[self.is_update]

    def losses(self, history: RegisterSteps) -> tuple[Column, int]:
        """Return a flag for each key that may have lost a write, and the number of writes before a final read."""
        last_begin, last, _ = last_reads(history, self.transaction, self.key, self.is_read)
        writers = self.writers[self.version[last]]
        written_by = np.full(len(history.keys), _NONE, np.int32)
        written_by[self.key[last]] = np.where(writers == _NONE, _NONE, self.ends[writers])
        due = ~self.is_read & (self.ends[self.transaction] < last_begin[self.key])
        lossy = np.zeros(len(history.keys), bool)
        lossy[self.key[due & (self.begins[self.transaction] > written_by[self.key])]] = True
        return lossy, int(due.sum())


class _Versions:
    """The order that every strictly serial execution has.

    Its nodes are the transactions, and the exit of each version, which follows its readers and precedes the writers of
    later versions. If a reader overwrites the version, it is the exit, and if there is no reader, the writer is.
    """

    def __init__(self, registers: _Registers) -> None:
        self._registers = registers
        self._count = len(registers.begins)
        readers, read = registers.transaction[registers.reads], registers.version[registers.reads]
        self._readers = np.bincount(read, minlength=len(registers.keys)).astype(np.int32)
        self._exits = registers.writers.copy()
        self._exits[read] = readers  # likewise a single reader
        shared = np.flatnonzero(self._readers > 1)
        self._exits[shared] = self._count + np.arange(len(shared))
        updaters, updated = registers.transaction[registers.overwritten], registers.version[registers.overwritten]
        self._exits[updated] = updaters
        self.earliest = np.concatenate((registers.begins, np.zeros(len(shared), np.int32)))
        self.latest = np.concatenate((registers.ends, np.zeros(len(shared), np.int32)))
        is_shared = self._exits[read] >= self._count
        np.maximum.at(self.latest, self._exits[read[is_shared]], registers.ends[readers[is_shared]])
        initial_exits = np.full(len(registers.irregular), _NONE, np.int32)
        initial_exits[registers.keys[registers.is_initial]] = self._exits[registers.is_initial]
        self._sources = self._targets = np.zeros(0, np.int32)
        self._add(registers.writers[read], readers)
        self._add(readers, self._exits[read])
        self._add(self._exits[updated], updaters)  # a cycle, if two transactions updated the same version
        self._add(initial_exits[registers.key[registers.writes]], registers.transaction[registers.writes])

    def _add(self, sources: Column, targets: Column) -> None:
        """Add the edges that time does not imply."""
        is_new = (sources != _NONE) & (sources != targets) & (self.latest[sources] >= self.earliest[targets])
        self._sources = np.concatenate((self._sources, sources[is_new]))
        self._targets = np.concatenate((self._targets, targets[is_new]))

    def _narrow(self) -> None:
        self.earliest = spread(self.earliest, self._sources, self._targets)
        self.latest = -spread(-self.latest, self._targets, self._sources)

    def contradictions(self) -> Column:
        """Derive what can be known of the order. Return a flag for each transaction that may lie on a cycle."""
        registers = self._registers
        versions = registers.version[registers.writes]
        self._narrow()
        for _ in range(_ROUNDS):
            versions = versions[np.lexsort((self.latest[registers.writers[versions]], registers.keys[versions]))]
            keys, writers, exits = registers.keys[versions], registers.writers[versions], self._exits[versions]
            written_by, used_until = self.latest[writers], self.earliest[exits]
            for distance in range(1, _NEIGHBORS + 1):
                head, tail = slice(None, -distance), slice(distance, None)
                for old, new in ((head, tail), (tail, head)):
                    is_older = (keys[old] == keys[new]) & (written_by[old] < used_until[new])
                    self._add(exits[old][is_older], writers[new][is_older])
            self._narrow()
            if (self.earliest > self.latest).any():  # Further rounds would only spread the contradiction.
                break
        return on_cycles(self._sources, self._targets, self.earliest, self.latest)[: self._count]

    def obstacle(self) -> int | None:
        """Return None if a strictly serial order exists, and otherwise the time at which the search for one ended."""
        registers = self._registers
        readers = np.zeros(len(registers.irregular), np.int32)
        readers[registers.keys[registers.is_initial]] = self._readers[registers.is_initial]
        return SerialOrder(self._entries(), self._count, readers.tolist()).obstacle()

    def _entries(self) -> Iterator[Entry]:
        registers = self._registers
        order = np.argsort(self.earliest[: self._count], kind="stable")
        rank = np.empty(self._count, np.int32)
        rank[order] = np.arange(self._count)
        owner = rank[registers.transaction]
        change = np.zeros(len(owner), np.int32)
        change[registers.reads] = -1
        change[registers.writes] = self._readers[registers.version[registers.writes]]
        is_harmless = np.ones(self._count, bool)
        is_harmless[owner[change > 0]] = False
        sources, targets = self._between_transactions()
        tables = (
            _Table(rank[targets], rank[sources]),
            _Table(owner[registers.writes], registers.key[registers.writes], registers.is_update.view(np.int8)),
            _Table(owner[change != 0], registers.key[change != 0], change[change != 0]),
        )
        for first in range(0, self._count, _BATCH):
            ranks = np.arange(first, min(first + _BATCH, self._count), dtype=np.int32)
            columns = self.latest[order[ranks]], ranks, self.earliest[order[ranks]], is_harmless[ranks]
            yield from zip(*(one.tolist() for one in columns), *(one.rows(ranks) for one in tables), strict=True)

    def _between_transactions(self) -> tuple[Column, Column]:
        """Return the edges that time does not imply. The writer of a version stands in for its exit."""
        stand_ins = np.arange(len(self.earliest), dtype=np.int32)
        is_shared = self._exits >= self._count
        stand_ins[self._exits[is_shared]] = self._registers.writers[is_shared]
        sources, targets = stand_ins[self._sources], self._targets
        kept = (sources != _NONE) & (targets < self._count) & (self.latest[sources] >= self.earliest[targets])
        return sources[kept], targets[kept]


class _Table:
    """Rows that belong to transactions. They become Python objects one batch at a time."""

    def __init__(self, owners: Column, *columns: Column) -> None:
        order = np.argsort(owners)
        self._owners = owners[order]
        self._columns = [column[order] for column in columns]

    def rows(self, owners: Column) -> Iterator[list[Any]]:
        """Yield the rows of each of some consecutive transactions."""
        starts, ends = (np.searchsorted(self._owners, owners, side) for side in ("left", "right"))
        columns = [column[starts[0] : ends[-1]].tolist() for column in self._columns]
        rows = columns[0] if len(columns) == 1 else [*zip(*columns, strict=True)]
        return map(rows.__getitem__, map(slice, (starts - starts[0]).tolist(), (ends - starts[0]).tolist()))


def _changes(values: Column) -> Column:
    """Return a flag for each value that is the first or differs from the one before it."""
    flags = np.ones(len(values), bool)
    flags[1:] = values[1:] != values[:-1]
    return flags
