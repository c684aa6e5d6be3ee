"""The dependency graph of transactions, and its cycles. An edge means that one transaction precedes another.

Invariant: time and memory are proportional to the number of edges. If each of many transactions precedes each of many
others, they are connected through auxiliary nodes that represent no transaction.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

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

    def cyclic(self) -> list[int]:
        """Return the nodes that lie on a cycle or are reachable from one. The list is empty if the graph is acyclic."""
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
        return [node for node, count in enumerate(incoming) if count] if len(free) < len(out) else []

    def tangled(self) -> list[int]:
        """Return the nodes that lie on a cycle."""
        nodes = self.cyclic()
        return [node for component in self.components(nodes, range(_PASS)) for node in component] if nodes else []

    def components(self, nodes: Iterable[int], kinds: Collection[int], *, apart: bool = False) -> list[list[int]]:
        """Return the strongly connected components of `nodes` that have a cycle, using only edges of `kinds`.

        With `apart`, a path must not have two anti-dependencies in a row. Node n then appears in the result as 2n + 1
        if it is reached by an anti-dependency, and as 2n otherwise.
        """
        wanted = [kind in kinds or kind == _PASS for kind in range(_KIND + 1)]
        inside = bytearray(len(self._out))
        for node in nodes:
            inside[node] = 1
        if apart:
            return _components([2 * node + last for node in nodes for last in (0, 1)], self._states(inside, wanted))
        out = self._out
        return _components(
            nodes, lambda node: [e >> _BITS for e in out[node] if wanted[e & _KIND] and inside[e >> _BITS]]
        )

    def _states(self, inside: Sequence[int], wanted: Sequence[bool]) -> Callable[[int], list[int]]:
        """Return the successor function for a traversal that never takes two anti-dependencies in a row.

        The function works on states. Node n has the state 2n + 1 if it was reached by an anti-dependency, and 2n
        otherwise. `inside` flags the nodes that may be used, and `wanted` flags the edge kinds.
        """

        def following(state: int) -> list[int]:
            node, last = divmod(state, 2)
            found = []
            for edge in self._out[node]:
                kind, target = edge & _KIND, edge >> _BITS
                if not wanted[kind] or not inside[target]:
                    continue
                if kind == _PASS:
                    found.append(2 * target + last)
                elif kind not in _ANTI:
                    found.append(2 * target)
                elif not last:
                    found.append(2 * target + 1)
            return found

        return following

    def edges(self, component: Sequence[int], kinds: Collection[int], *, apart: bool = False) -> Iterator[Edge]:
        """Yield the edges of these kinds inside a strongly connected component. Each of them lies on a cycle.

        `component` must come from a call to `components` with the same value of `apart`.
        """
        inside = set(component)
        for state in component:
            node, last = divmod(state, 2) if apart else (state, 0)
            for edge in self._out[node]:
                kind, target = edge & _KIND, edge >> _BITS
                is_anti = kind in _ANTI
                if kind in kinds and not (is_anti and last) and (2 * target + is_anti if apart else target) in inside:
                    yield Edge(node, target, kind)

    def cycle(
        self, first: Edge, nodes: Collection[int], kinds: Collection[int], *, apart: bool = False
    ) -> list[Edge] | None:
        """Return the shortest cycle that starts with the edge `first`, or None if there is none.

        The cycle uses only these nodes and edge kinds. With `apart`, it has no two anti-dependencies in a row.
        Auxiliary nodes, which represent no transaction, are removed from the result.
        """
        anti = first.kind in _ANTI
        begin, end = (first.target, int(anti and apart)), first.source
        came: dict[tuple[int, int], tuple[tuple[int, int], int]] = {}
        length, waiting = {begin: 0}, deque([(0, begin)])
        while waiting:
            so_far, state = waiting.popleft()
            node, last = state
            if so_far > length[state]:
                continue
            if node == end and not (anti and last):
                return self._trace_back(first, begin, state, came)
            for edge in self._out[node]:
                kind, target = edge & _KIND, edge >> _BITS
                if target not in nodes or (kind != _PASS and kind not in kinds):
                    continue
                is_anti = kind in _ANTI
                if apart and is_anti and last:
                    continue
                # Auxiliary nodes do not add to a path's length.
                following = (target, last if kind == _PASS else int(is_anti and apart))
                further = so_far + (kind != _PASS)
                if following not in length or further < length[following]:
                    length[following] = further
                    came[following] = (state, kind)
                    (waiting.append if kind != _PASS else waiting.appendleft)((further, following))
        return None

    def _trace_back(
        self,
        first: Edge,
        begin: tuple[int, int],
        state: tuple[int, int],
        came: dict[tuple[int, int], tuple[tuple[int, int], int]],
    ) -> list[Edge]:
        steps = []
        while state != begin:
            before, kind = came[state]
            steps.append(Edge(before[0], state[0], kind))
            state = before
        return self._between_transactions([first, *reversed(steps)])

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
    """Find the strongly connected components of more than one node, using Tarjan's algorithm without recursion."""
    number: dict[int, int] = {}
    low: dict[int, int] = {}
    path: list[int] = []
    on_path: set[int] = set()
    found: list[list[int]] = []
    for root in nodes:
        if root in number:
            continue
        number[root] = low[root] = len(number)
        path.append(root)
        on_path.add(root)
        work = [(root, iter(following(root)))]
        while work:
            node, rest = work[-1]
            for target in rest:
                if target not in number:
                    number[target] = low[target] = len(number)
                    path.append(target)
                    on_path.add(target)
                    work.append((target, iter(following(target))))
                    break
                if target in on_path and number[target] < low[node]:
                    low[node] = number[target]
            else:
                work.pop()
                if work and low[node] < low[work[-1][0]]:
                    low[work[-1][0]] = low[node]
                if low[node] == number[node]:
                    component: list[int] = []
                    while not component or component[-1] != node:
                        component.append(path.pop())
                    on_path.difference_update(component)
                    if len(component) > 1:
                        found.append(component)
    return found
