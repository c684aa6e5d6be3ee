"""An exact search for a version order that satisfies a polygraph, or for a proof that there is none.

The search keeps one order of all transactions, which begins as the order in time, and repairs it. It decides a pair of
writes only when a read contradicts their current order, so a long history costs little more than its conflicts. If both
orders of a pair close a cycle, it learns that the decisions on those cycles are incompatible, and retracts the latest
of them. All other decisions stay (Ginsberg's dynamic backtracking, JAIR 1, 1993).

If dead ends are frequent, the search starts again after pruning, as in PolySI (Huang et al., VLDB 16(6), 2023). It
first settles each pair of nearby writes for which only one order is possible.

Invariant: each dead end adds a new set of incompatible decisions, so the search ends. Its limit counts steps and not
seconds, so the result does not depend on the machine.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from seatrial.checkers.txn.graph import WW
from seatrial.checkers.txn.polygraph import Before, Link, Polygraph
from seatrial.checkers.txn.topological import Arc

_FREE_DEAD_ENDS: Final = 50  # before pruning, plus one for every 50 transactions
# At every tenth dead end, all of its decisions are retracted, because the latest may not be the wrong one.
_RESTART_EVERY: Final = 10


class Case(NamedTuple):
    """One case of a proof: if the writes are ordered as in `assumed`, then the dependencies form `cycle`."""

    assumed: tuple[Link, ...]
    cycle: list[Link]


class SearchTooLong(Exception):
    """The search used up its steps."""


@dataclass(frozen=True, slots=True, eq=False)
class _Conflict:
    """Decisions that cannot all be right: they close `cycle`, or they exclude both orders of a pair of writes."""

    decisions: frozenset[Before]
    cycle: Sequence[Arc] = ()
    branches: Sequence[tuple[Before, _Conflict]] = ()


@dataclass(frozen=True, slots=True)
class Proof:
    """A proof that no version order satisfies a polygraph."""

    graph: Polygraph
    root: _Conflict

    def members(self) -> set[int]:
        """Return the transactions on the cycles of the proof."""
        seen, queue = {self.root}, [self.root]
        for conflict in queue:  # the list grows during the loop
            new = {one for _, one in conflict.branches} - seen
            seen |= new
            queue += new
        return {link.source for one in queue if one.cycle for link in self.graph.links(one.cycle)}

    def cases(self) -> Iterator[Case]:
        """Yield cases that together cover every order of the writes. There can be exponentially many."""
        numbers = self.graph.numbers
        stack: list[tuple[_Conflict, tuple[Before, ...]]] = [(self.root, ())]
        while stack:
            conflict, assumed = stack.pop()
            if conflict.cycle:
                needed = (one for one in assumed if one in _assumptions(conflict.cycle))
                links = tuple(Link(numbers[first], numbers[second], WW, key) for key, first, second in needed)
                yield Case(links, self.graph.links(conflict.cycle))
            elif settled := [(one, assumed) for before, one in conflict.branches if before in assumed]:
                stack += settled
            else:
                branches = sorted(conflict.branches, key=lambda branch: -branch[0][1])
                stack += [(one, (*assumed, before)) for before, one in branches]


def refute(graph: Polygraph, steps_max: int) -> Proof | None:
    """Return a proof that no version order satisfies the graph, or None if one does. Raises SearchTooLong."""
    if graph.order.cycle:
        return Proof(graph, _Conflict(frozenset(), graph.order.cycle))
    search = _Search(graph, steps_max)
    try:
        conflict = search.run(_FREE_DEAD_ENDS + len(graph.numbers) // _FREE_DEAD_ENDS)
    except SearchTooLong:
        conflict = search.prune() or search.run(steps_max)
    return None if conflict is None else Proof(graph, conflict)


def _assumptions(cycle: Sequence[Arc]) -> list[Before]:
    return [label[2] for _, _, label in cycle if label and label[2]]


def _opposite(before: Before) -> Before:
    return before[0], before[2], before[1]


class _Search:
    def __init__(self, graph: Polygraph, steps_max: int) -> None:
        self._graph, self._order, self._steps_max = graph, graph.order, steps_max
        self._decided: dict[Before, tuple[int, list[Arc]]] = {}  # when each decision was made, and its arcs
        self._facts: dict[Before, _Conflict] = {}  # the decisions of pruning, each with the conflict of its opposite
        self._learned: dict[Before, list[_Conflict]] = defaultdict(list)
        self._dead_ends = 0

    def run(self, dead_ends_max: int) -> _Conflict | None:
        """Repair the order until no read contradicts it. Return a conflict if that is impossible."""
        graph = self._graph
        pairs = graph.conflicts(everywhere=True)
        while pairs:
            for pair in pairs:
                if not any(map(graph.holds, graph.choices(pair))) and (conflict := self._decide(pair, dead_ends_max)):
                    return conflict
            pairs = graph.conflicts(everywhere=False)
        return None

    def prune(self) -> _Conflict | None:
        """Retract all decisions, and settle the pairs with one possible order. Return a conflict if one has none."""
        graph, before = self._graph, -1
        self._retract([*self._decided])
        self._learned.clear()
        pairs = graph.neighbors()
        while len(self._decided) > before:
            if self._order.steps > self._steps_max:
                raise SearchTooLong
            before, reaches = len(self._decided), self._order.reachability()
            waiting, pairs = pairs, []
            self._order.steps += 2 * len(waiting)
            for pair in waiting:
                both = (pair, _opposite(pair)) if graph.is_open(pair) else ()
                forced = (
                    one
                    for one in both
                    if any(reaches(head, tail) for tail, head, _ in graph.arcs(_opposite(one), is_assumed=True))
                )
                if (settled := next(forced, None) if both else pair) is None:
                    pairs.append(pair)
                elif not all(reaches(tail, head) for tail, head, _ in graph.arcs(settled, is_assumed=bool(both))):
                    if both:
                        excluded = self._assume(_opposite(settled), is_open=True)
                        assert excluded is not None, "one of its arcs closes a cycle"
                        self._facts[settled] = replace(excluded, decisions=frozenset())
                    if conflict := self._assume(settled, is_open=bool(both)):
                        return conflict
        return None

    def _decide(self, first: Before, dead_ends_max: int) -> _Conflict | None:
        """Order a pair of writes, and revise earlier decisions as needed. Return a conflict if that is impossible."""
        stack = [first]
        while stack:
            if self._order.steps > self._steps_max or self._dead_ends > dead_ends_max:
                raise SearchTooLong
            choices = self._graph.choices(stack[-1])
            conflict = None if any(one in self._decided for one in choices) else self._choose(choices)
            if conflict is None:
                stack.pop()
                continue
            if not conflict.decisions:
                return conflict
            self._dead_ends += 1
            for before in conflict.decisions:
                self._learned[before].append(conflict)
            decisions = sorted(conflict.decisions, key=lambda one: self._decided[one][0])
            if self._dead_ends % _RESTART_EVERY:
                stack.append(decisions[-1])
                self._retract(decisions[-1:])
            else:
                del stack[1:]
                self._retract(decisions)
        return None

    def _retract(self, decisions: Sequence[Before]) -> None:
        for before in decisions:
            for arc in self._decided.pop(before)[1]:
                self._order.remove(arc)

    def _choose(self, choices: Sequence[Before]) -> _Conflict | None:
        """Decide for the first choice that is possible, or return the conflict that excludes all of them."""
        branches = []
        for before in choices:
            if (conflict := self._excluded(before) or self._assume(before, is_open=len(choices) > 1)) is None:
                return None
            branches.append((before, conflict))
        if len(branches) == 1:
            return branches[0][1]
        decisions = frozenset[Before]().union(*(conflict.decisions for _, conflict in branches))
        return _Conflict(decisions.difference(choices), (), branches)

    def _excluded(self, before: Before) -> _Conflict | None:
        learned = self._learned.get(before, ())
        self._order.steps += len(learned)
        decided = self._decided
        return next((one for one in learned if all(it in decided or it == before for it in one.decisions)), None)

    def _assume(self, before: Before, *, is_open: bool) -> _Conflict | None:
        arcs = self._graph.arcs(before, is_assumed=is_open)
        for count, arc in enumerate(arcs):
            if cycle := self._order.add(arc):
                for added in arcs[:count]:
                    self._order.remove(added)
                assumed = dict.fromkeys(_assumptions(cycle))
                conflict = _Conflict(frozenset(one for one in assumed if one not in self._facts), cycle)
                for fact in filter(self._facts.__contains__, assumed):
                    conflict = _Conflict(
                        conflict.decisions, (), [(fact, conflict), (_opposite(fact), self._facts[fact])]
                    )
                return conflict
        self._order.steps += 1
        self._decided[before] = self._order.steps, arcs
        return None
