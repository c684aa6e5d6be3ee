"""Finds and classifies the cycles in a dependency graph of transactions.

A cycle is named by its edges: only write-write dependencies (G0), also write-read dependencies (G1c), one
anti-dependency (G-single), several non-adjacent ones (G-nonadjacent), or any (G2-item). A suffix marks a cycle that
needs session order or real-time order.

Invariant: for every cycle in the graph, one that is at least as severe is found.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence, Set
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
    moves_along,
)

TRIED_MAX: Final = 24  # In each component, a short cycle is searched from at most this many edges.
# A short cycle is searched for only in this many components of each kind. For the others, any cycle is enough to count
# them.
SHORTENED_MAX: Final = 8
_ORDERS: Final[Sequence[frozenset[int]]] = (frozenset(), frozenset({PROCESS}), frozenset({PROCESS, REALTIME}))


def cycles(
    graph: Dependencies, tangled: Sequence[int], unanswered: Set[int] = frozenset()
) -> Iterator[tuple[str, list[Edge]]]:
    """Yield (anomaly name, cycle) pairs, the most severe first.

    `tangled` holds the nodes that lie on some cycle. Each strongly connected component yields at most one cycle for
    each combination of edge kinds that is searched.

    The transactions in `unanswered` have an unknown outcome. A write cycle through one is not G0, because it may have
    aborted. It counts as G1c, which the levels forbid that also forbid reading an aborted write.
    """
    answered = [node for node in tangled if node not in unanswered]
    reported: set[frozenset[Edge]] = set()
    for order in _ORDERS if tangled else ():
        anti = {RW, BY_SESSION, BY_TIME} if REALTIME in order else {RW, BY_SESSION} if order else {RW}
        for needed, kinds, apart in (
            ({WW}, {WW}, False),
            ({WR}, {WW, WR}, False),
            (anti, {WW, WR} | anti, True),
            (anti, {WW, WR} | anti, False),
        ):
            # Search only for cycles through the kinds of edges that this pass adds. These are the session or real-time
            # edges, if it has any.
            through = order | (anti & kinds - {RW}) if order else needed
            for cycle in _some(graph, tangled if WR in kinds else answered, kinds | order, through, apart=apart):
                if frozenset(cycle) not in reported:
                    reported.add(frozenset(cycle))
                    name = name_of(cycle)
                    yield name.replace("G0", "G1c") if unanswered & {edge.source for edge in cycle} else name, cycle


def _some(
    graph: Dependencies, nodes: Sequence[int], kinds: Collection[int], through: Collection[int], *, apart: bool
) -> Iterator[list[Edge]]:
    """Yield a short cycle from each strongly connected component of `nodes`, using only edges of `kinds`.

    Cycles that contain an edge of a kind in `through` are preferred. With `apart`, a cycle must not have two
    anti-dependencies in a row.
    """
    moves = moves_along(kinds, apart=apart)
    for place, knot in enumerate(graph.components(nodes, moves)):
        tried = TRIED_MAX if place < SHORTENED_MAX else 1
        inside = {state // 2 for state in knot}
        edges = [*islice(graph.edges(knot, moves, through), tried)]
        edges = edges or [*islice(graph.edges(knot, moves, kinds), tried)]
        found = [cycle for edge in edges if (cycle := graph.cycle(edge, inside, moves))]
        assert found, "each edge inside such a set lies on a cycle"
        yield min(found, key=lambda cycle: (anti_count(cycle), len(cycle)))


def name_of(cycle: Sequence[Edge]) -> str:
    """Return the cycle's name in Adya's and Elle's terms."""
    kinds = {edge.kind for edge in cycle}
    count = anti_count(cycle)
    if count:
        name = "G-single" if count == 1 else "G2-item" if has_adjacent(cycle) else "G-nonadjacent"
    else:
        name = "G1c" if WR in kinds else "G0"
    if kinds & {REALTIME, BY_TIME}:
        return f"{name}-realtime"
    return f"{name}-process" if kinds & {PROCESS, BY_SESSION} else name
