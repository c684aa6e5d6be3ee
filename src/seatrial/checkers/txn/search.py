"""An exact search for a version order, for sets of transactions that are small enough.

Reads do not always reveal the order of two writes to a key. Each such pair is a choice between two sets of edges, and
an isolation level holds if some combination of choices leaves the graph acyclic (Papadimitriou's polygraph). For
snapshot isolation a transaction is two nodes, its start and its commit.

Invariant: a subset of a valid history is valid once the reads of other transactions' writes are dropped. A violation
in any subset is therefore a violation in the history.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from itertools import combinations
from typing import Final, NamedTuple, TypeAlias

from seatrial.checkers.txn.graph import PROCESS, REALTIME, RW, WR, WW
from seatrial.checkers.txn.ops import Identity, Transaction
from seatrial.checkers.txn.writes import NOBODY, UNORDERED, Footprint

STEPS_MAX: Final = 100_000  # choices evaluated in one search


class Isolation(Enum):
    """The kinds of isolation that the search supports.

    Each value describes which anti-dependencies (read-write edges) count when the search looks for cycles.
    """

    VIEW = "on a transaction that the reader has already observed"
    ATOMIC = "on a transaction that the reader observes at any point"
    CURSOR = "of a read that the same transaction then overwrites"
    SNAPSHOT = "all, but two in a row may be part of a cycle"
    SERIAL = "all"


class Rules(NamedTuple):
    """The definition of an isolation level for the search.

    `order` is the order that the level must also respect: PROCESS for session order, REALTIME, or None.
    """

    isolation: Isolation
    order: int | None = None


class Link(NamedTuple):
    """A dependency between two transactions. `key` is None for session order and real-time order."""

    source: int
    target: int
    kind: int
    key: Identity | None = None


# The edges that follow from one order of two writes. The first edge is that order itself.
Option: TypeAlias = tuple[Link, ...]
Choice: TypeAlias = tuple[Option, Option]


class Case(NamedTuple):
    """One case in a proof that an isolation level is violated.

    If the writes are ordered as in `assumed`, then the dependencies form `cycle`.
    """

    assumed: tuple[Link, ...]
    cycle: list[Link]


class SearchTooLong(Exception):
    """The search used up its steps."""


@dataclass(frozen=True, slots=True)
class Polygraph:
    """The constraints that a level puts on a set of transactions."""

    members: Mapping[int, Footprint]
    transactions: Sequence[Transaction]
    rules: Rules

    def has_order(self) -> bool:
        """Return whether some version order satisfies the level. Raises SearchTooLong."""
        return self._solve(*self._constraints())

    def refute(self) -> list[Case]:
        """Return a proof that the isolation level is violated. Call this only if `has_order` returned False.

        The proof is a list of cases that together cover every order of the writes and that each lead to a cycle. It
        uses a minimal subset of the transactions.
        """
        core = self
        for number in reversed([*self.members]):
            rest = {other: footprint for other, footprint in core.members.items() if other != number}
            smaller = Polygraph(rest, self.transactions, self.rules)
            if smaller._fails(*smaller._constraints()):
                core = smaller
        known, choices = core._constraints()
        for choice in [*choices]:
            if core._fails(known, fewer := [other for other in choices if other is not choice]):
                choices = fewer
        return [*core._cases([*known, *core._order_links()], choices, ())]

    def _fails(self, known: Sequence[Link], choices: Sequence[Choice]) -> bool:
        try:
            return not self._solve(known, choices)
        except SearchTooLong:
            return False

    def _constraints(self) -> tuple[list[Link], list[Choice]]:
        known: list[Link] = []
        writers: dict[Identity, list[int]] = defaultdict(list)
        readers: dict[tuple[Identity, int], list[tuple[int, int]]] = defaultdict(list)
        for number, footprint in self.members.items():
            for key in footprint.writes:
                writers[key].append(number)
            for place, read in enumerate(footprint.reads):
                readers[read.key, read.writer].append((number, place))
                if read.writer in self.members:
                    known.append(Link(read.writer, number, WR, read.key))

        def option(key: Identity, first: int, second: int) -> Option:
            overwritten = [
                Link(reader, second, RW, key)
                for reader, place in readers.get((key, first), ())
                if reader != second and self._constrains(reader, place, second)
            ]
            return Link(first, second, WW, key), *overwritten

        choices: list[Choice] = []
        for key, numbers in writers.items():
            for number in numbers:
                known += option(key, NOBODY, number)[1:]
            for one, other in combinations(numbers, 2):
                rank, other_rank = self.members[one].writes[key], self.members[other].writes[key]
                if rank == other_rank == UNORDERED:
                    choices.append((option(key, one, other), option(key, other, one)))
                else:
                    known += option(key, one, other) if rank < other_rank else option(key, other, one)
        # Drop the choices between two writes that were never read, because any topological order resolves them.
        if self.rules.isolation is not Isolation.SNAPSHOT:
            choices = [(one, other) for one, other in choices if len(one) + len(other) > 2]
        return known, choices

    def _constrains(self, reader: int, place: int, writer: int) -> bool:
        """Return whether the isolation level counts an anti-dependency from transaction `reader` to `writer`.

        `place` is the index, among the reader's reads, of the read that missed the write.
        """
        isolation, reads = self.rules.isolation, self.members[reader].reads
        if isolation is Isolation.CURSOR:
            return reads[place].is_overwritten
        if isolation in (Isolation.VIEW, Isolation.ATOMIC):
            return any(read.writer == writer for read in (reads[:place] if isolation is Isolation.VIEW else reads))
        return True

    def _order_links(self) -> Iterator[Link]:
        order = self.rules.order
        if order is None:
            return
        members = [(number, self.transactions[number]) for number in self.members]
        for (number, one), (later, other) in combinations(members, 2):
            if one.end is not None and one.end < other.begin and (order == REALTIME or one.client == other.client):
                yield Link(number, later, PROCESS if one.client == other.client else REALTIME)

    def _nodes(self) -> tuple[dict[int, int], dict[int, int]]:
        """Return two maps from transaction to graph node, one for its start and one for its commit.

        The two nodes differ only under snapshot isolation.
        """
        if self.rules.isolation is not Isolation.SNAPSHOT:
            nodes = {number: place for place, number in enumerate(self.members)}
            return nodes, nodes
        starts = {number: 2 * place for place, number in enumerate(self.members)}
        return starts, {number: start + 1 for number, start in starts.items()}

    def _solve(self, known: Sequence[Link], choices: Sequence[Choice]) -> bool:
        start, commit = self._nodes()

        def arcs(links: Sequence[Link]) -> _Arcs:
            return [(start[a], commit[b]) if kind == RW else (commit[a], start[b]) for a, b, kind, _ in links]

        reach = [0] * (max(commit.values(), default=-1) + 1)
        own = {number: 1 << start[number] | 1 << commit[number] for number in self.members}
        for before, after, _, _ in self._order_links():  # These links are already transitively closed.
            reach[commit[before]] |= own[after]
        for number in self.members:
            reach[commit[number]] |= 1 << commit[number]
            reach[start[number]] = reach[commit[number]] | own[number]
        return _extend(reach, arcs(known)) and _satisfy(reach, [(arcs(one), arcs(other)) for one, other in choices])

    def _cases(self, links: list[Link], choices: Sequence[Choice], assumed: tuple[Link, ...]) -> Iterator[Case]:
        if cycle := self._shortest_cycle(links):
            yield Case(assumed, cycle)
            return
        # Prefer a choice with an option that closes a cycle at once, which keeps the explanation short.
        direct = (one for one in choices if any(self._shortest_cycle([*links, *option]) for option in one))
        choice = next(direct, choices[0])
        rest = [other for other in choices if other is not choice]
        for option in choice:
            yield from self._cases([*links, *option], rest, (*assumed, option[0]))

    def _shortest_cycle(self, links: Sequence[Link]) -> list[Link]:
        start, commit = self._nodes()
        following: dict[int, list[tuple[int, list[Link]]]] = defaultdict(list)
        for number in self.members:
            if start[number] != commit[number]:
                following[start[number]].append((commit[number], []))
        for link in links:
            tails, heads = (start, commit) if link.kind == RW else (commit, start)
            following[tails[link.source]].append((heads[link.target], [link]))
        found = []
        for root in [*following]:
            paths: dict[int, list[Link]] = {}
            waiting = deque([root])
            while waiting and root not in paths:
                node = waiting.popleft()
                for target, step in following[node]:
                    if target not in paths:
                        paths[target] = [*(() if node == root else paths[node]), *step]
                        waiting.append(target)
            if root in paths:
                found.append(paths[root])
        return min(found, key=len, default=[])


_Arcs: TypeAlias = list[tuple[int, int]]


def _extend(reach: list[int], arcs: _Arcs) -> bool:
    """Add arcs to a transitive closure, which is a bit set for each node. Return False if one closes a cycle."""
    for tail, head in arcs:
        beyond = reach[head]
        if beyond >> tail & 1:
            return False
        if not reach[tail] >> head & 1:
            bit = 1 << tail
            reach[:] = [nodes | beyond if nodes & bit else nodes for nodes in reach]
    return True


def _satisfy(reach: list[int], choices: list[tuple[_Arcs, _Arcs]]) -> bool:
    """Return whether one of the two edge sets of every choice can be added to the graph without forming a cycle.

    `reach` is the graph's transitive closure, with one bit set per node. The search backtracks, and it first settles
    the choices in which only one option is possible. Raises SearchTooLong.
    """
    steps = 0
    stack: list[tuple[list[int], list[tuple[_Arcs, _Arcs]], _Arcs]] = [(reach, choices, [])]
    while stack:
        reach, choices, guess = stack.pop()
        reach = [*reach]
        is_possible, before = _extend(reach, guess), -1
        while is_possible and len(choices) != before:
            before, pending, choices = len(choices), choices, []
            steps += before
            for one, other in pending:
                if any(reach[head] >> tail & 1 for tail, head in other):
                    is_possible = _extend(reach, one)
                elif any(reach[head] >> tail & 1 for tail, head in one):
                    is_possible = _extend(reach, other)
                else:
                    choices.append((one, other))
                if not is_possible:
                    break
        if is_possible and not choices:
            return True
        if steps > STEPS_MAX:
            raise SearchTooLong
        if is_possible:
            stack += [(reach, choices[1:], option) for option in reversed(choices[0])]
    return False
