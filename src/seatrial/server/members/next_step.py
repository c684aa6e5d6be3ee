"""Pure functions that compute the next step from a Raft group's configuration towards its target.

1. Add all missing nodes as learners.
2. Wait until they have caught up.
3. In one change, promote them and remove the nodes that are not in the target.

A group therefore never relies on an empty node, and never has fewer good replicas than it started with.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

from seatrial.server.raft.ids import NodeId
from seatrial.server.raft.membership import ADD_LEARNER, ADD_VOTER, REMOVE, ConfigurationChange, members
from seatrial.server.raft.messages import Configuration
from seatrial.server.state.cluster_model import Node, NodeState, Partition


class Target(NamedTuple):
    """The desired members of a group."""

    voters: frozenset[NodeId]
    learners: frozenset[NodeId]


class Step(NamedTuple):
    """The next step of a membership change.

    `change` is a configuration change to propose. Otherwise, `waiting_for` describes what must happen first. If neither
    is set, the group has reached its target membership.
    """

    change: ConfigurationChange | None = None
    waiting_for: str = ""


def next_step(configuration: Configuration, target: Target, caught_up: Collection[NodeId]) -> Step:
    """Return the next step that takes a Raft group from `configuration` towards the `target` membership.

    `caught_up` holds the learners whose logs are recent enough for promotion to voter.
    """
    if configuration.voters_outgoing:
        return Step(waiting_for="the earlier change to be completed (joint consensus)")
    present = {*configuration.voters, *configuration.learners}
    missing = sorted((target.voters | target.learners) - present)
    if missing:
        return Step(ConfigurationChange([(ADD_LEARNER, node) for node in missing]))
    promoted = sorted(target.voters & {*configuration.learners})
    behind = [node for node in promoted if node not in caught_up]
    if behind:
        return Step(waiting_for=f"node {', '.join(map(str, behind))} to catch up")
    changes = [(ADD_VOTER, node) for node in promoted]
    changes += [(ADD_LEARNER, node) for node in sorted(target.learners & {*configuration.voters})]
    changes += [(REMOVE, node) for node in sorted(present - target.voters - target.learners)]
    return Step(ConfigurationChange(changes)) if changes else Step()


def partition_target(partition: Partition) -> Target:
    return Target(frozenset(partition.replicas), frozenset(partition.learners))


def cluster_target(
    configuration: Configuration,
    nodes: Iterable[Node],
    removed: Collection[NodeId],
    *,
    kept: Collection[NodeId] = (),
) -> Target:
    """Return the desired voters and learners of a Raft group that spans all nodes, such as the metadata group.

    `nodes` holds the registered nodes. A current member that has not registered yet stays, because nodes register one
    by one. The nodes in `removed` are dropped.

    A leaving node is dropped too, unless it is in `kept` because it must still receive the log. It then becomes a
    learner, in the same change that promotes its replacement. Two separate changes would leave an extra voter in
    between. If the leaving node were dead, the group could then not tolerate another failure.
    """
    voters, learners = {*configuration.voters} - {*removed}, {*configuration.learners} - {*removed}
    for node in nodes:
        if node.state == NodeState.LEAVING:
            present = node.node_id in voters or node.node_id in learners
            voters.discard(node.node_id)
            learners.discard(node.node_id)
            if present and node.node_id in kept:
                learners.add(node.node_id)
        elif node.state == NodeState.LEARNER:
            if node.node_id not in voters:
                learners.add(node.node_id)
        else:
            voters.add(node.node_id)
            learners.discard(node.node_id)
    return Target(frozenset(voters), frozenset(learners))


def takes_part(configuration: Configuration, node: NodeId) -> bool:
    """Return whether the node is a member in any role, including as an outgoing voter."""
    return node in members(configuration)
