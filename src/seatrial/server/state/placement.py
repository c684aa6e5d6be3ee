"""Replica placement for new partitions, and the choice of a replacement for a leaving node.

The functions are pure. Preferred leaders rotate across all nodes, and a partition's replicas are on different nodes
and, as far as possible, on different racks. Data volume is not considered.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import zip_longest

from seatrial.server.raft.ids import NodeId


def assign_replicas(
    racks: Mapping[int, str | None], *, partitions: int, replication_factor: int, first: int
) -> tuple[tuple[int, ...], ...]:
    """Return the replicas of each partition, with the preferred leader first.

    `racks` maps each eligible node to its rack or None. `first` shifts the starting node, so that successive topics do
    not load the same one. Raises ValueError if there are fewer nodes than `replication_factor`.
    """
    nodes = _rack_alternated(racks)
    if not 1 <= replication_factor <= len(nodes):
        raise ValueError(f"replication factor {replication_factor} is impossible with {len(nodes)} nodes")
    assignments: list[tuple[int, ...]] = []
    for partition in range(partitions):
        start = first + partition
        # Shift the followers in each round, so that a node's partitions do not all share the same peers.
        shift = start // len(nodes) % max(len(nodes) - 1, 1)
        leader = nodes[start % len(nodes)]
        others = [nodes[(start + 1 + step) % len(nodes)] for step in range(len(nodes) - 1)]
        followers = others[shift:] + others[:shift]
        assignments.append((leader, *_spread(leader, followers, racks, replication_factor - 1)))
    return tuple(assignments)


def _rack_alternated(racks: Mapping[int, str | None]) -> list[int]:
    """Return all nodes, alternating between racks."""
    by_rack: dict[str, list[int]] = {}
    for node in sorted(racks):
        by_rack.setdefault(racks[node] or "", []).append(node)
    rounds = zip_longest(*(by_rack[rack] for rack in sorted(by_rack)))
    return [node for group in rounds for node in group if node is not None]


def _spread(leader: int, candidates: Sequence[int], racks: Mapping[int, str | None], count: int) -> list[int]:
    """Choose `count` followers from `candidates`, in order.

    Nodes on a rack that neither the leader nor another chosen follower uses are preferred.
    """
    chosen: list[int] = []
    used = {racks[leader]}
    for node in candidates:
        if len(chosen) < count and racks[node] not in used:
            chosen.append(node)
            used.add(racks[node])
    rest = (node for node in candidates if node not in chosen)
    return chosen + [next(rest) for _ in range(count - len(chosen))]


def choose_node(
    racks: Mapping[NodeId, str | None], load: Mapping[NodeId, int], *, taken: Sequence[str | None]
) -> NodeId | None:
    """Choose a node to host a replica, or return None if there are no candidates.

    `racks` maps each candidate to its rack. Nodes on a rack that is not in `taken` are preferred, and among those the
    one with the lowest `load`.
    """
    return min(racks, key=lambda node: (racks[node] in taken, load.get(node, 0), node), default=None)
