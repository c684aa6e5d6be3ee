"""Finds the cycles of a graph of transactions and calls each by its name.

A cycle is named after what it consists of: only writes over writes (G0), reads of what was written as well (G1c),
one anti-dependency (G-single), several of which none follows another (G-nonadjacent), or any (G2-item).  Where it
takes the order of one client's transactions, or of time, the name says so.

Rule: whatever cycle there is, one is found that is at least as bad.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from itertools import islice
from typing import Final

from seatrial.checkers.txn.graph import (
    BY_SESSION,
    BY_TIME,
    PROCESS,
    REALTIME,
    RW,
    WR,
    WW,
    Dependencies,
    Edge,
    anti_count,
    has_adjacent,
)

TRIED_MAX: Final = 24  # edges of one set of transactions through which a short cycle is looked for
SHORTENED_MAX: Final = 8  # components of each kind that get this effort; any cycle will do to count the others
_ORDERS: Final[Sequence[frozenset[int]]] = (frozenset(), frozenset({PROCESS}), frozenset({PROCESS, REALTIME}))


def cycles(graph: Dependencies, tangled: Sequence[int]) -> Iterator[tuple[str, list[Edge]]]:
    """Yield named cycles, the worst first: one of each kind for every strongly connected component."""
    told: set[frozenset[Edge]] = set()
    for order in _ORDERS if tangled else ():
        anti = {RW, BY_SESSION, BY_TIME} if REALTIME in order else {RW, BY_SESSION} if order else {RW}
        for needed, kinds, apart in (
            ({WW}, {WW}, False),
            ({WR}, {WW, WR}, False),
            (anti, {WW, WR} | anti, True),
            (anti, {WW, WR} | anti, False),
        ):
            # What the order adds is new; without it, what these kinds have and the ones before had not.
            through = order | (anti & kinds - {RW}) if order else needed
            for cycle in _some(graph, tangled, kinds | order, through, apart=apart):
                if frozenset(cycle) not in told:
                    told.add(frozenset(cycle))
                    yield name_of(cycle), cycle


def _some(
    graph: Dependencies, nodes: Sequence[int], kinds: Collection[int], through: Collection[int], *, apart: bool
) -> Iterator[list[Edge]]:
    """Yield a short cycle for each component that is strongly connected by edges of these kinds."""
    for place, knot in enumerate(graph.components(nodes, kinds, apart=apart)):
        tried = TRIED_MAX if place < SHORTENED_MAX else 1
        inside = {state // 2 for state in knot} if apart else set(knot)
        edges = [*islice(graph.edges(knot, through, apart=apart), tried)]
        edges = edges or [*islice(graph.edges(knot, kinds, apart=apart), tried)]
        found = [cycle for edge in edges if (cycle := graph.cycle(edge, inside, kinds, apart=apart))]
        assert found, "each edge inside such a set lies on a cycle"
        yield min(found, key=lambda cycle: (anti_count(cycle), len(cycle)))


def name_of(cycle: Sequence[Edge]) -> str:
    """What Adya and Elle call it."""
    kinds = {edge.kind for edge in cycle}
    count = anti_count(cycle)
    if count:
        name = "G-single" if count == 1 else "G2-item" if has_adjacent(cycle) else "G-nonadjacent"
    else:
        name = "G1c" if WR in kinds else "G0"
    if kinds & {REALTIME, BY_TIME}:
        return f"{name}-realtime"
    return f"{name}-process" if kinds & {PROCESS, BY_SESSION} else name
