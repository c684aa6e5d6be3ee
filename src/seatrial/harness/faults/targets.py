"""Selects the nodes that a fault affects from a target name, a view of the cluster and a random stream.

Invariant: the same inputs give the same nodes, and only running members are selected, except by `removed`.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from enum import StrEnum

from seatrial.env import Rng
from seatrial.harness.cluster.status import majority_of
from seatrial.inputs.suggestions import unknown_name_message


class Target(StrEnum):
    """The names by which a fault's nodes are selected."""

    ONE = "one"  # any node
    LEADER = "leader"
    FOLLOWER = "follower"  # any one node but the leader
    FOLLOWERS = "followers"  # every node but the leader
    MINORITY = "minority"  # from one node to the largest minority
    HALF = "half"  # the largest minority: 1 of 3, 2 of 5
    MAJORITY = "majority"  # the smallest majority: 2 of 3, 3 of 5
    ALL = "all"
    TRIGGER = "trigger"  # the node on which the event of the fault's trigger occurred
    LEADER_AND_FOLLOWER = "leader-and-follower"
    SAME = "same"  # the nodes of the plan's previous fault
    OTHER_FOLLOWER = "other-follower"  # any one node but the leader and the nodes of the plan's previous fault
    REMOVED = "removed"  # any one node that has been removed from the members


class Role(str):
    """The node that currently has a role: `leader:TOPIC/PARTITION`, `coordinator:GROUP` or `service:NAME`."""

    __slots__ = ()


def qualified(word: str, services: Collection[str]) -> str:
    """Return the target `service:NAME` for the bare name of a service, and any other word unchanged."""
    return f"service:{word}" if word in services and word not in set(Target) - AFTER_ANOTHER_FAULT else word


def parse_target(word: object, more: str = "") -> Target | Role:
    """Parse the name of a fault target, such as "leader" or "coordinator:GROUP".

    Raises ValueError for an unknown name. The message lists the valid names, and the text `more` is appended to that
    list.
    """
    if word in list(Target):
        return Target(str(word))
    kind, _, name = str(word).partition(":")
    if kind in ("leader", "coordinator", "service") and name:
        return Role(word)
    raise ValueError(
        unknown_name_message("target", word, Target, more=f", leader:TOPIC/PARTITION, coordinator:GROUP{more}")
    )


# Targets that may leave no majority unaffected. A plan uses them only if they were explicitly requested.
LEAVE_NO_MAJORITY = frozenset({Target.FOLLOWERS, Target.LEADER_AND_FOLLOWER, Target.MAJORITY, Target.ALL})
NEED_LEADER = frozenset(
    {Target.LEADER, Target.FOLLOWER, Target.FOLLOWERS, Target.LEADER_AND_FOLLOWER, Target.OTHER_FOLLOWER}
)
AFTER_ANOTHER_FAULT = frozenset({Target.SAME, Target.OTHER_FOLLOWER})


@dataclass(frozen=True, slots=True, kw_only=True)
class View:
    """The cluster state from which targets are chosen. `leader` is None if unknown.

    `room` is the maximum number of nodes to choose, or None for no limit. `previous` has the nodes of the last fault.
    `nodes` has the current voters, and `removed` the nodes that are no longer members.
    """

    nodes: tuple[int, ...]
    running: tuple[int, ...]
    leader: int | None = None
    room: int | None = None
    previous: tuple[int, ...] = ()
    removed: tuple[int, ...] = ()


def budget_of(nodes: int) -> int:
    """Return how many nodes may be unavailable at once: a minority, but at least one."""
    return max(1, (nodes - 1) // 2)


def choose(target: Target, view: View, rng: Rng) -> tuple[int, ...]:
    """Return the selected nodes in order. The result is empty if none matches, for example without a leader."""
    running = sorted(view.running)
    if target in NEED_LEADER and view.leader not in running:
        return ()
    if target is Target.LEADER:
        return (view.leader,) if view.leader is not None else ()
    if target is Target.LEADER_AND_FOLLOWER:
        return tuple(sorted(choose(Target.LEADER, view, rng) + choose(Target.FOLLOWER, view, rng)))
    if target is Target.FOLLOWERS:
        return tuple(node for node in running if node != view.leader)
    if target is Target.REMOVED:
        return (rng.choice(view.removed),) if view.removed else ()
    if target is Target.ALL:
        return tuple(running)
    if target is Target.SAME:
        return tuple(node for node in running if node in view.previous)
    if target is Target.OTHER_FOLLOWER:
        running = [node for node in running if node not in view.previous]
    if target in (Target.FOLLOWER, Target.OTHER_FOLLOWER):
        running = [node for node in running if node != view.leader]
    room = len(view.nodes) if view.room is None else view.room
    minority_max = budget_of(len(view.nodes))
    if target is Target.MINORITY:
        count = rng.integer(1, max(1, min(minority_max, room)))
    else:
        count = {Target.HALF: minority_max, Target.MAJORITY: majority_of(len(view.nodes))}.get(target, 1)
    return tuple(sorted(rng.sample(running, min(count, len(running)))))
