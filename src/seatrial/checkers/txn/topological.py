"""A topological order of a graph that is repaired as arcs are added, in time proportional to the nodes that move.

A new arc that points backwards is repaired by moving either the ancestors of its tail or the descendants of its head,
whichever are fewer. Positions are floating-point numbers, so no other node moves. Removing an arc needs no repair.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from heapq import heapify, heappop, heappush
from typing import Any, Final, TypeAlias

Arc: TypeAlias = tuple[int, int, Any]  # tail, head and a label
_GAP_MIN: Final = 1e-6
_NEAR: Final = 2048
_NEAR_BITS: Final = (1 << _NEAR) - 1


class TopologicalOrder:
    """An acyclic graph in which `position[tail] < position[head]` for every arc.

    `moved` collects the nodes whose position changed, and `steps` counts the work done.
    """

    def __init__(self, hints: Sequence[float], arcs: Sequence[Arc]) -> None:
        """Order the nodes as closely to their `hints` as the arcs allow. If they form a cycle, `cycle` is one."""
        self.moved: set[int] = set()
        self.steps = len(hints) + len(arcs)
        self.position = [0.0] * len(hints)
        self._arcs: tuple[list[list[Arc]], ...] = [[] for _ in hints], [[] for _ in hints]  # by tail and by head
        leaving, entering = self._arcs
        for arc in arcs:
            leaving[arc[0]].append(arc)
            entering[arc[1]].append(arc)
        waiting = [*map(len, entering)]
        free = [(hints[node], node) for node, count in enumerate(waiting) if not count]
        heapify(free)
        order = []
        while free:
            order.append(heappop(free)[1])
            for _, head, _ in leaving[order[-1]]:
                waiting[head] -= 1
                if not waiting[head]:
                    heappush(free, (hints[head], head))
        self.cycle = self._cycle_among(waiting) if len(order) < len(hints) else None
        self._number(order)

    def _cycle_among(self, waiting: Sequence[int]) -> list[Arc]:
        """Return a short cycle among the nodes that could not be ordered."""
        node, came = next(node for node, count in enumerate(waiting) if count), {}
        while node not in came:
            came[node] = next(arc for arc in self._arcs[1][node] if waiting[arc[0]])
            node = came[node][0]
        reached = self._reach(came[node], 0, len(waiting))
        assert reached is not None
        return _cycle(came[node], 0, reached)

    def _number(self, order: Iterable[int]) -> None:
        for place, node in enumerate(order):
            self.position[node] = float(place)

    def add(self, arc: Arc) -> list[Arc] | None:
        """Add an arc, unless it would close a cycle. In that case, return a shortest such cycle."""
        self.steps += 1
        limit = 4
        while self.position[arc[0]] >= self.position[arc[1]]:
            for side in (1, 0):
                if (reached := self._reach(arc, side, limit)) is not None:
                    if arc[side] in reached:
                        return _cycle(arc, side, reached)
                    self._move(reached, side, arc[side])
                    break
            limit *= 3
        self._arcs[0][arc[0]].append(arc)
        self._arcs[1][arc[1]].append(arc)
        return None

    def remove(self, arc: Arc) -> None:
        self._arcs[0][arc[0]].remove(arc)
        self._arcs[1][arc[1]].remove(arc)

    def reachability(self) -> Callable[[int, int], bool]:
        """Return a test for paths from one node to another in the present graph. It misses those between far nodes."""
        count = len(self.position)
        ranks, ancestors = [0] * count, [0] * count  # bit d stands for the node that is d places earlier
        for rank, node in enumerate(sorted(range(count), key=self.position.__getitem__)):
            ranks[node], found = rank, 1
            for tail, _, _ in self._arcs[1][node]:
                if rank - ranks[tail] < _NEAR:
                    found |= ancestors[tail] << rank - ranks[tail]
            ancestors[node] = found & _NEAR_BITS
        self.steps += 4 * count
        return lambda tail, head: ranks[tail] <= ranks[head] and bool(ancestors[head] >> ranks[head] - ranks[tail] & 1)

    def _reach(self, arc: Arc, side: int, limit: int) -> dict[int, Arc] | None:
        """Return the nodes that are on the wrong side of a new arc, each with the arc that leads to it.

        They are the descendants of its head if `side` is 0, and the ancestors of its tail if it is 1. The search ends
        at the arc's other end. Return None if there are more than `limit` nodes.
        """
        far, position, arcs = 1 - side, self.position, self._arcs[side]
        goal, sign = arc[side], -1 if side else 1
        bound = sign * position[goal]
        reached, queue = {arc[far]: arc}, [arc[far]]
        for node in queue:  # the list grows during the loop
            self.steps += len(arcs[node]) + 1
            for one in arcs[node]:
                other: int = one[far]
                if sign * position[other] <= bound and other not in reached:
                    reached[other] = one
                    if other == goal:
                        return reached
                    queue.append(other)
            if len(queue) > limit:
                return None
        return reached

    def _move(self, nodes: dict[int, Arc], side: int, anchor: int) -> None:
        """Place the nodes right after `anchor` if `side` is 0, and right before it if it is 1."""
        position, sign = self.position, -1 if side else 1
        beyond = [one[1 - side] for node in nodes for one in self._arcs[side][node] if one[1 - side] not in nodes]
        gap = min([1.0, *(sign * (position[other] - position[anchor]) for other in beyond)]) / (len(nodes) + 1)
        if gap < _GAP_MIN < 1 / (len(nodes) + 1):
            self.steps += len(position) // 8
            self._number(sorted(range(len(position)), key=position.__getitem__))
            return self._move(nodes, side, anchor)
        for place, node in enumerate(sorted(nodes, key=position.__getitem__, reverse=bool(side)), 1):
            position[node] = position[anchor] + sign * gap * place
        self.moved.update(nodes)
        return None


def _cycle(arc: Arc, side: int, reached: dict[int, Arc]) -> list[Arc]:
    """Return the cycle through `arc`, given the result of a search that reached its other end."""
    path = [reached[arc[side]]]
    while path[-1] is not arc:
        path.append(reached[path[-1][side]])
    return path if side else path[::-1]
