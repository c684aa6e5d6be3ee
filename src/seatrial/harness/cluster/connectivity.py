"""Computes which nodes can communicate, given the cut links.

Links are directed, and two nodes are connected if neither direction is cut. Cuts are counted, so a link with two faults
works again only after both have ended.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from itertools import permutations
from typing import TypeAlias

from seatrial.harness.cluster.status import majority_of

Link: TypeAlias = tuple[int, int]  # (from, to): the direction in which the bytes flow


class Cuts:
    """The currently cut links, each with its number of cuts."""

    __slots__ = ("_counts",)

    def __init__(self) -> None:
        self._counts: Counter[Link] = Counter()

    def add(self, links: Iterable[Link]) -> None:
        self._counts.update(links)

    def remove(self, links: Iterable[Link]) -> None:
        for link in links:
            assert self._counts[link] > 0, f"link {link} was not cut"
            self._counts[link] -= 1

    def clear(self) -> None:
        self._counts.clear()

    def links(self) -> tuple[Link, ...]:
        return tuple(sorted(link for link, count in self._counts.items() if count))

    def connected(self, a: int, b: int) -> bool:
        """Return whether neither direction between the nodes is cut."""
        return not self._counts[a, b] and not self._counts[b, a]


def connected_majority(nodes: Collection[int], up: Collection[int], cuts: Cuts) -> tuple[int, ...] | None:
    """Return the largest fully connected set of `up` nodes if it is a majority of `nodes`, or None.

    Ties go to the set with the lowest node numbers.
    """
    best: tuple[int, ...] = ()

    def extend(group: tuple[int, ...], candidates: Sequence[int]) -> None:
        nonlocal best
        best = max(best, group, key=len)
        for place, node in enumerate(candidates):
            if len(group) + len(candidates) - place < max(len(best) + 1, majority_of(len(nodes))):
                return
            extend((*group, node), [other for other in candidates[place + 1 :] if cuts.connected(node, other)])

    extend((), sorted(up))
    return best if len(best) >= majority_of(len(nodes)) else None


def links_between_groups(nodes: Collection[int], groups: Sequence[Collection[int]]) -> tuple[Link, ...]:
    """Return every directed link from a node of one group to a node of another.

    The remaining nodes form one more group, so with three nodes `[[1]]` separates 1 from 2 and 3. Raises ValueError for
    an unknown node or one in two groups.
    """
    group_of: dict[int, int] = {}
    for number, group in enumerate(groups):
        for node in group:
            if node not in nodes:
                raise ValueError(f"there is no node {node}; the cluster has {sorted(nodes)}")
            if node in group_of:
                raise ValueError(f"node {node} is in two groups; use cut_links for overlapping groups")
            group_of[node] = number
    rest = len(groups)
    return tuple((a, b) for a, b in permutations(sorted(nodes), 2) if group_of.get(a, rest) != group_of.get(b, rest))


def links_of(nodes: Collection[int], node: int) -> tuple[Link, ...]:
    """Return every directed link to and from one node."""
    return links_between_groups(nodes, [[node]])
