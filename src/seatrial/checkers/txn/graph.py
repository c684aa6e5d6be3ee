"""The dependency graph of transactions, and its cycles. An edge means that one transaction precedes another.

Invariant: time and memory are proportional to the number of edges. If each of many transactions precedes each of many
others, they are connected through auxiliary nodes that represent no transaction.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple, TypeAlias

WW: Final = 0  # the second overwrote the first one's write
WR: Final = 1  # the second read what the first wrote
RW: Final = 2  # the second overwrote what the first read
BY_TIME: Final = 3  # like RW, where only real time orders the versions
PROCESS: Final = 4  # the same client ran them one after the other
REALTIME: Final = 5  # the first had ended before the second began
BY_SESSION: Final = 6  # like RW, where only one client's session orders the versions
_PASS: Final = 7  # from an auxiliary node: the edge continues with its original kind
_BITS: Final = 3
_KIND: Final = (1 << _BITS) - 1
_ANTI: Final = frozenset({RW, BY_TIME, BY_SESSION})
_ORDERS: Final = frozenset({PROCESS, REALTIME})
KIND_NAMES: Final = ("ww", "wr", "rw", "rw", "process", "realtime", "rw")  # by kind, as Elle labels edges


class Edge(NamedTuple):
    """A dependency between two nodes of the graph: `source` must come before `target`."""

    source: int
    target: int
    kind: int


# A walk through the graph is in state 2n + 1 at node n if it must not take an anti-dependency next, and else in 2n.
# `moves[state % 2][kind]` is that flag after an edge of this kind, or -1 if the walk must not take such an edge.
Moves: TypeAlias = Sequence[Sequence[int]]


def moves_along(kinds: Collection[int], *, apart: bool = False) -> Moves:
    """Return the moves along edges of these kinds. With `apart`, they never take two anti-dependencies in a row."""
    first = [int(apart and kind in _ANTI) if kind in kinds else -1 for kind in range(_PASS)]
    return [[*first, 0], [*(-1 if flag else 0 for flag in first), 1]] if apart else [[*first, 0]]


class Dependencies:
    """The dependency graph. Transactions are numbered from 0 to `count` - 1."""

    def __init__(self, count: int) -> None:
        self.count = count
        self._out: list[list[int]] = [[] for _ in range(count)]

    def add(self, source: int, target: int, kind: int) -> None:
        if source != target:
            self._out[source].append(target << _BITS | kind)

    def add_each(self, sources: Iterable[int], targets: Iterable[int], kind: int) -> None:
        """Add an edge from each source to the target at the same position, unless either is negative."""
        out = self._out
        for source, target in zip(sources, targets, strict=False):
            if source != target and source | target >= 0:
                out[source].append(target << _BITS | kind)

    def add_all(self, sources: Iterable[int], targets: Sequence[int], kind: int) -> None:
        """Add an edge from each source to each target except itself."""
        if not targets:
            return
        if len(targets) == 1:
            for source in sources:
                self.add(source, targets[0], kind)
            return
        after, before = self.chain(targets), self.chain(targets[::-1])[::-1]
        places = {target: place for place, target in enumerate(targets)}
        for source in sources:
            place = places.get(source, -1)
            if place > 0:
                self.add(source, before[place - 1], kind)
            if place + 1 < len(targets):
                self.add(source, after[place + 1], kind)

    def chain(self, targets: Sequence[int]) -> range:
        """Add one auxiliary node per target, and return the new nodes.

        Node i has an edge to target i and an edge to node i + 1. A single edge to node i therefore stands for edges to
        all of `targets[i:]`.
        """
        nodes = range(len(self._out), len(self._out) + len(targets))
        self._out += ([target << _BITS | _PASS] for target in targets)
        for here, further in pairwise(nodes):
            self._out[here].append(further << _BITS | _PASS)
        return nodes

    def add_times(self, spans: Sequence[tuple[int, int | None]]) -> None:
        """Add real-time edges. `spans[i]` is the (begin, end) of transaction i."""
        events = [(begin, 1, number) for number, (begin, _) in enumerate(spans)]
        events += [(end, 0, number) for number, (_, end) in enumerate(spans) if end is not None]
        events.sort()
        out = self._out
        ended: list[int] = []  # since the last auxiliary time node
        latest = -1
        for _, begins, number in events:
            if not begins:
                ended.append(number)
                continue
            if ended:
                node = len(out)
                out.append([])
                for other in (*ended, *((latest,) if latest >= 0 else ())):
                    out[other].append(node << _BITS | (REALTIME if other < self.count else _PASS))
                latest, ended = node, []
            if latest >= 0:
                out[latest].append(number << _BITS | _PASS)

    def tangled(self) -> list[int]:
        """Return the nodes that lie on a cycle."""
        # A topological sort quickly leaves only the nodes that lie on a cycle or are reachable from one.
        out = self._out
        incoming = [0] * len(out)
        for edges in out:
            for edge in edges:
                incoming[edge >> _BITS] += 1
        free = [node for node, count in enumerate(incoming) if not count]
        for node in free:  # the list grows during the loop
            for edge in out[node]:
                target = edge >> _BITS
                incoming[target] -= 1
                if not incoming[target]:
                    free.append(target)
        nodes = [node for node, count in enumerate(incoming) if count]
        return [state >> 1 for knot in self.components(nodes, moves_along(range(_PASS))) for state in knot]

    def components(self, nodes: Sequence[int], moves: Moves) -> list[list[int]]:
        """Return the strongly connected components that have a cycle, as the states of walks among `nodes`."""
        out, inside = self._out, set(nodes)

        def following(state: int) -> list[int]:
            move, edges = moves[state & 1], out[state >> 1]  # `_steps` would take twice as long
            return [2 * (e >> _BITS) + move[e & _KIND] for e in edges if move[e & _KIND] >= 0 and e >> _BITS in inside]

        return _components((2 * node + flag for node in nodes for flag in range(len(moves))), following)

    def _steps(self, state: int, moves: Moves) -> Iterator[tuple[int, int]]:
        """Yield each state that can follow this one, with the kind of the edge that leads to it."""
        for edge in self._out[state >> 1]:
            if (flag := moves[state & 1][edge & _KIND]) >= 0:
                yield 2 * (edge >> _BITS) + flag, edge & _KIND

    def edges(self, component: Sequence[int], moves: Moves, kinds: Collection[int]) -> Iterator[Edge]:
        """Yield the edges of these kinds inside one of the `components` for `moves`. Each of them lies on a cycle."""
        inside = set(component)
        for state in component:
            for following, kind in self._steps(state, moves):
                if kind in kinds and following in inside:
                    yield Edge(state >> 1, following >> 1, kind)

    def cycle(self, first: Edge, nodes: Collection[int], moves: Moves) -> list[Edge] | None:
        """Return the shortest cycle among `nodes` that starts with the edge `first`, or None if there is none.

        Auxiliary nodes, which represent no transaction, are removed from the result.
        """
        begin = 2 * first.target + moves[0][first.kind]
        came: dict[int, tuple[int, int]] = {}
        length, waiting = {begin: 0}, deque([(0, begin)])
        while waiting:
            so_far, state = waiting.popleft()
            if so_far > length[state]:
                continue
            if state >> 1 == first.source and moves[state & 1][first.kind] >= 0:
                steps = []
                while state != begin:
                    before, kind = came[state]
                    steps.append(Edge(before >> 1, state >> 1, kind))
                    state = before
                return self._between_transactions([first, *reversed(steps)])
            for following, kind in self._steps(state, moves):
                further = so_far + (kind != _PASS)  # Auxiliary nodes do not add to a path's length.
                if following >> 1 in nodes and (following not in length or further < length[following]):
                    length[following], came[following] = further, (state, kind)
                    (waiting.append if kind != _PASS else waiting.appendleft)((further, following))
        return None

    def _between_transactions(self, steps: Sequence[Edge]) -> list[Edge]:
        """Convert a closed walk through the graph to a simple cycle whose nodes are all transactions."""
        joined: list[Edge] = []
        begun: Edge | None = None
        for step in steps:
            begun = step if begun is None else Edge(begun.source, step.target, begun.kind)
            if step.target < self.count:
                joined.append(begun)
                begun = None
        return _joined(_without_detours(joined))


def _joined(cycle: list[Edge]) -> list[Edge]:
    """Merge consecutive session and real-time edges, which are transitive."""
    start = next((place for place, edge in enumerate(cycle) if edge.kind not in _ORDERS), 0)
    joined: list[Edge] = []
    for edge in (*cycle[start:], *cycle[:start]):
        if joined and edge.kind in _ORDERS and joined[-1].kind in _ORDERS:
            before = joined.pop()
            edge = Edge(before.source, edge.target, REALTIME if REALTIME in (before.kind, edge.kind) else PROCESS)
        joined.append(edge)
    return joined


def has_adjacent(cycle: Sequence[Edge]) -> bool:
    """Return whether the cycle has two adjacent anti-dependencies."""
    return any(a.kind in _ANTI and b.kind in _ANTI for a, b in zip(cycle, (*cycle[1:], cycle[0]), strict=True))


def anti_count(cycle: Sequence[Edge]) -> int:
    return sum(edge.kind in _ANTI for edge in cycle)


def _without_detours(cycle: list[Edge]) -> list[Edge]:
    """Reduce a cycle that visits a node twice to one that does not.

    Of the two loops at such a node, one without two anti-dependencies in a row is preferred.
    """
    places: dict[int, int] = {}
    for place, edge in enumerate(cycle):
        if edge.source in places:
            inner, outer = cycle[places[edge.source] : place], cycle[: places[edge.source]] + cycle[place:]
            return _without_detours(min(inner, outer, key=lambda part: (has_adjacent(part), len(part))))
        places[edge.source] = place
    return cycle


def _components(nodes: Iterable[int], following: Callable[[int], list[int]]) -> list[list[int]]:
    """Find the strongly connected components of more than one node, with Gabow's algorithm and without recursion."""
    places: dict[int, int] = {}  # each node's place on the path, or -1 once its component is complete
    path: list[int] = []
    bounds = [0]  # the places at which a component may begin
    found: list[list[int]] = []
    work = [(-1, iter(nodes))]
    while work:
        begin, rest = work[-1]
        for node in rest:
            if (place := places.get(node)) is None:
                places[node] = len(path)
                bounds.append(len(path))
                work.append((len(path), iter(following(node))))
                path.append(node)
                break
            while 0 <= place < bounds[-1]:
                bounds.pop()
        else:
            work.pop()
            if bounds[-1] == begin:
                component = path[bounds.pop() :][::-1]
                del path[begin:]
                places.update(dict.fromkeys(component, -1))
                found += [component] if len(component) > 1 else []
    return found
