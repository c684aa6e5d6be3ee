"""The constraints that an isolation level puts on the order of a set of transactions (Papadimitriou's polygraph).

Reads do not always reveal the order of two writes to a key. Each such pair is a choice between two sets of arcs, and a
level holds if some combination of choices leaves the graph acyclic. For snapshot isolation and prefix consistency, a
transaction is two nodes, its start and its commit. The choices are too many to list, so they are built on demand.

Invariant: a subset of a valid history is valid once the reads of other transactions' writes are dropped. A violation
in any subset is therefore a violation in the history.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from itertools import pairwise
from typing import Final, NamedTuple, TypeAlias

from seatrial.checkers.txn.graph import PROCESS, REALTIME, RW, WR, WW
from seatrial.checkers.txn.ops import Identity, Transaction, successive
from seatrial.checkers.txn.topological import Arc, TopologicalOrder
from seatrial.checkers.txn.writes import NOBODY, UNORDERED, Footprint


class Isolation(Enum):
    """The kinds of isolation. Each value says which anti-dependencies (read-write edges) count in a cycle."""

    VIEW = "on a transaction that the reader has already observed"
    ATOMIC = "on a transaction that the reader observes at any point"
    MONOTONIC = "on a transaction that the reader has already observed, directly or through others"
    CAUSAL = "on a transaction that the reader observes at any point, directly or through others"
    CURSOR = "of a read that the same transaction then overwrites"
    PREFIX = "those that follow a write-read edge"
    SNAPSHOT = "all, but two in a row may be part of a cycle"
    SERIAL = "all"


_NEIGHBORS: Final = 6
BY_OBSERVATION: Final = (Isolation.VIEW, Isolation.ATOMIC, Isolation.MONOTONIC, Isolation.CAUSAL)


class Rules(NamedTuple):
    """An isolation level, and the order that it must also respect: PROCESS for session order, REALTIME, or None."""

    isolation: Isolation
    order: int | None = None


class Link(NamedTuple):
    """A dependency between two transactions. `key` is None for session order and real-time order."""

    source: int
    target: int
    kind: int
    key: Identity | None = None


# That one transaction wrote a key before another: (key, first, second). The first is NOBODY for the initial version.
Before: TypeAlias = tuple[Identity, int, int]


class Polygraph:
    """The graph of a set of transactions at one level. The label of an arc is (kind, key, the `Before` it assumes).

    Here, a transaction is identified by its place in `numbers`. `hints` estimates when each one took effect.
    """

    def __init__(
        self, members: Mapping[int, Footprint], history: Sequence[Transaction], rules: Rules, hints: Sequence[float]
    ) -> None:
        self.numbers, self._footprints = [*members], [*members.values()]
        self._transactions = [history[number] for number in members]
        self._isolation = rules.isolation
        # Transaction t starts at node t and commits at node t + `_commit`.
        self._commit = len(members) if rules.isolation in (Isolation.SNAPSHOT, Isolation.PREFIX) else 0
        self._overwrite = self._commit if rules.isolation is Isolation.PREFIX else 0  # where a ww arc ends
        self._hints = [hints[number] for number in members] * (2 if self._commit else 1)
        self._writers: dict[Identity, list[int]] = defaultdict(list)
        self._readers: dict[tuple[Identity, int], list[int]] = defaultdict(list)
        self._previous: dict[tuple[Identity, int], int] = {}  # the writer before this one, where reads reveal it
        self._places = {number: place for place, number in enumerate(members)} | {NOBODY: NOBODY}
        arcs = [(start, start + self._commit, None) for start in range(self._commit)]
        arcs += [*self._read_arcs(), *self._write_arcs(), *self._order_arcs(rules.order)]
        self.order = TopologicalOrder(self._hints, arcs)
        is_conditional = rules.isolation in BY_OBSERVATION and not self.order.cycle
        self._observed = self._observations() if is_conditional else None

    def _read_arcs(self) -> Iterator[Arc]:
        places, readers, counts_all = self._places, self._readers, self._isolation is not Isolation.CURSOR
        for reader, footprint in enumerate(self._footprints):
            for key, number, is_overwritten in footprint.reads:
                if (writer := places.get(number)) is not None:
                    if counts_all or is_overwritten:
                        readers[key, writer].append(reader)
                    if writer != NOBODY:
                        yield writer + self._commit, reader, (WR, key, None)

    def _write_arcs(self) -> Iterator[Arc]:
        ranked: dict[Identity, list[tuple[int, int]]] = defaultdict(list)
        for writer, footprint in enumerate(self._footprints):
            for key, rank in footprint.writes.items():
                self._writers[key].append(writer)
                if rank != UNORDERED:
                    ranked[key].append((rank, writer))
        for key, ranks in ranked.items():
            known = [writer for _, writer in sorted(ranks)]
            self._previous.update(((key, second), first) for first, second in pairwise(known))
            unread = [(known[-1], one) for one in self._writers[key] if self._footprints[one].writes[key] == UNORDERED]
            for first, second in (*pairwise(known), *unread):
                yield first + self._commit, second + self._overwrite, (WW, key, None)

    def _order_arcs(self, order: int | None) -> Iterator[Arc]:
        if order == PROCESS:
            for first, second in successive(self._transactions):
                yield first + self._commit, second, (PROCESS, None, None)
        if order != REALTIME:
            return
        # Real time is a chain of auxiliary nodes, one for each run of completions.
        ends = sorted(((one.end, at) for at, one in enumerate(self._transactions) if one.end is not None), reverse=True)
        latest = None
        for place, one in enumerate(self._transactions):
            if ends and ends[-1][0] < one.begin:
                node = len(self._hints)
                self._hints.append(-1.0)
                if latest is not None:
                    yield latest, node, None
                while ends and ends[-1][0] < one.begin:
                    yield ends.pop()[1] + self._commit, node, (REALTIME, None, None)
                latest = node
            if latest is not None:
                yield latest, place, None

    def _observations(self) -> dict[tuple[Identity, int, int], int]:
        """Return, for each (key, writer, reader), the transactions that this read must not miss, as a bit set."""
        is_transitive = self._isolation in (Isolation.MONOTONIC, Isolation.CAUSAL)
        counts_later = self._isolation in (Isolation.ATOMIC, Isolation.CAUSAL)
        reveals: dict[tuple[Identity, int], int] = {}  # what a reader of each version observes
        observed = {}
        for reader in sorted(range(len(self.numbers)), key=self.order.position.__getitem__):
            footprint, seen = self._footprints[reader], 0
            versions = [(key, self._places[one]) for key, one, _ in footprint.reads if one in self._places]
            for version in versions:
                observed[*version, reader] = seen
                seen |= reveals.get(version, 0)
            if counts_later:
                observed.update(((*version, reader), seen) for version in versions)
            for key in footprint.writes:
                earlier = reveals.get((key, self._previous.get((key, reader), NOBODY)), 0)
                reveals[key, reader] = earlier | 1 << reader | (seen if is_transitive else 0)
        return observed

    def is_open(self, pair: Before) -> bool:
        """Return whether the reads leave the order of two writes open."""
        key, first, second = pair
        return first != NOBODY and self._footprints[first].writes[key] == self._footprints[second].writes[key]

    def neighbors(self) -> list[Before]:
        """Return the pairs of writes to a key that are close to each other in the current order."""
        for writers in self._writers.values():
            writers.sort(key=lambda writer: self.order.position[writer + self._commit])
        return [
            (key, first, second)
            for key, writers in self._writers.items()
            for place, first in enumerate((NOBODY, *writers))
            for second in writers[place : place + _NEIGHBORS]
        ]

    def choices(self, pair: Before) -> list[Before]:
        """Return the orders of two writes that are possible, the more likely one first."""
        key, first, second = pair
        if not self.is_open(pair):
            return [pair]
        both = [pair, (key, second, first)]
        return sorted(both, key=lambda one: (not self.holds(one), self._hints[one[1]], one[1]))

    def arcs(self, before: Before, *, is_assumed: bool) -> list[Arc]:
        """Return the arcs that follow from the order of two writes."""
        key, first, second = before
        assumed = before if is_assumed else None
        found = [(first + self._commit, second + self._overwrite, (WW, key, assumed))] if is_assumed else []
        for reader in self._readers.get((key, first), ()):
            if reader != second and (self._observed is None or self._observed[key, first, reader] >> second & 1):
                found.append((reader, second + self._commit, (RW, key, assumed)))
        return found

    def holds(self, before: Before) -> bool:
        """Return whether the current order of the nodes agrees with all arcs of this order of two writes."""
        position = self.order.position
        return all(position[tail] < position[head] for tail, head, _ in self.arcs(before, is_assumed=before[1] >= 0))

    def conflicts(self, *, everywhere: bool) -> list[Before]:
        """Return the pairs of writes that contradict the current order of the nodes, the earliest first.

        Unless `everywhere`, look only at the keys of the transactions that have moved since the last call.
        """
        count, position = len(self.numbers), self.order.position
        moved = [self._footprints[node % count] for node in self.order.moved if node < count + self._commit]
        self.order.moved.clear()
        keys = (key for one in moved for key in (*one.writes, *(read[0] for read in one.reads)))
        found: list[Before] = []
        for key in [*self._writers] if everywhere else dict.fromkeys(keys):
            writers = self._writers.get(key, [])
            writers.sort(key=lambda writer: position[writer + self._commit])
            self.order.steps += len(writers)
            found += self._overtaken(key, writers) if self._observed is None else self._missed(key, writers)
        return sorted(found, key=lambda pair: position[pair[2]])

    def _overtaken(self, key: Identity, writers: list[int]) -> Iterator[Before]:
        position, commit, readers = self.order.position, self._commit, self._readers
        for first, second in pairwise((NOBODY, *writers)):
            if first != NOBODY and position[first + commit] >= position[second + self._overwrite]:
                yield key, first, second
                continue
            committed = position[second + commit]
            for reader in readers.get((key, first), ()):
                if position[reader] >= committed and reader != second:
                    yield key, first, second
                    break

    def _missed(self, key: Identity, writers: list[int]) -> Iterator[Before]:
        assert self._observed is not None
        later = 0
        for first in (*reversed(writers), NOBODY):
            for reader in self._readers.get((key, first), ()):
                if missed := self._observed[key, first, reader] & later:
                    yield key, first, missed.bit_length() - 1
            later |= 1 << max(first, 0)

    def links(self, cycle: Sequence[Arc]) -> list[Link]:
        """Convert a cycle of arcs to the dependencies between its transactions."""
        steps = [(tail % len(self.numbers), *label[:2]) for tail, _, label in cycle if label is not None]
        links = []
        for (source, kind, key), (target, _, _) in zip(steps, (*steps[1:], steps[0]), strict=True):
            is_session = kind == REALTIME and self._transactions[source].client == self._transactions[target].client
            links.append(Link(self.numbers[source], self.numbers[target], PROCESS if is_session else kind, key))
        first = links.index(min(links, key=lambda link: link.source))
        return links[first:] + links[:first]
