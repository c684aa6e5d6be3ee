"""Pure functions that apply node membership and replica placement commands to the metadata.

The resulting Raft configuration changes are not decided here. Each group's leader carries them out and then reports
completion with SettleReplicas, NodePromoted or ForgetNode.

Invariant: a rejected command changes nothing. An accepted one returns new values for every node and topic it changes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple, TypeAlias

import msgspec
from msgspec.structs import replace

from seatrial.marks import reached
from seatrial.server.raft.ids import NodeId
from seatrial.server.state.cluster_model import MetadataError, Node, NodeState, Partition, RemovedNode, Topic
from seatrial.server.state.placement import choose_node


class AddNode(msgspec.Struct, frozen=True, tag=True):
    """A command that adds a node to the cluster as a learner.

    By default, the node is promoted to voter once it has caught up. If `learner` is true, it stays a learner until a
    PromoteNode command.
    """

    node_id: int
    raft_address: str
    kafka_host: str
    kafka_port: int
    http_address: str
    rack: str | None = None
    directory: int = 0
    learner: bool = False


class PromoteNode(msgspec.Struct, frozen=True, tag=True):
    """Request that a learner become a voter once it has caught up."""

    node_id: int


class NodePromoted(msgspec.Struct, frozen=True, tag=True):
    """The metadata leader's report that the node is now a voter."""

    node_id: int


class RemoveNode(msgspec.Struct, frozen=True, tag=True):
    """A command that removes a node from every Raft group.

    Its replicas move to the node `replacement`. If that is 0, new nodes are chosen by rack and load.

    `founder` is set only to remove an initial voter that never registered, and is therefore missing from the metadata.
    It holds that node's Raft address, or "" if the address is unknown.
    """

    node_id: int
    replacement: int = 0
    founder: str | None = None


class ForgetNode(msgspec.Struct, frozen=True, tag=True):
    """The metadata leader's report that a leaving node has left all groups."""

    node_id: int


class AssignReplicas(msgspec.Struct, frozen=True, tag=True):
    """Set a partition's target replicas. `override` allows this while an earlier reassignment is in progress."""

    topic_id: bytes
    partition: int
    replicas: tuple[int, ...]
    learners: tuple[int, ...] = ()
    override: bool = False


class SettleReplicas(msgspec.Struct, frozen=True, tag=True):
    """A partition leader's report that a reassignment is complete.

    The Raft configuration now matches the assigned replicas, and every member knows that. `target_index` is the index
    of the metadata entry that made the assignment.
    """

    topic_id: bytes
    partition: int
    target_index: int


class ReplicaGone(msgspec.Struct, frozen=True, tag=True):
    """A node's report that it has durably deleted its replica of a partition that it left."""

    topic_id: bytes
    partition: int
    target_index: int
    node_id: int


MemberCommand: TypeAlias = (
    AddNode | PromoteNode | NodePromoted | RemoveNode | ForgetNode | AssignReplicas | SettleReplicas | ReplicaGone
)


class Members(NamedTuple):
    """The part of the metadata that these commands read."""

    nodes: Mapping[NodeId, Node]
    removed: Mapping[NodeId, RemovedNode]
    topics: Mapping[str, Topic]
    names_by_id: Mapping[bytes, str]


class Outcome(NamedTuple):
    """The effect of a membership command: either an error, or the new values of the changed nodes and topics.

    `forgotten` is the node whose removal the command completed, if any.
    """

    error: MetadataError = MetadataError.NONE
    message: str = ""
    nodes: tuple[Node, ...] = ()
    topics: tuple[Topic, ...] = ()
    forgotten: RemovedNode | None = None


def decide(members: Members, command: MemberCommand, index: int) -> Outcome:
    """Compute the outcome of `command`, which is the entry at `index`."""
    match command:
        case AddNode():
            return _add(members, command, index)
        case PromoteNode() | NodePromoted():
            return _promote(members, command)
        case RemoveNode():
            return _remove(members, command, index)
        case ForgetNode():
            return _forget(members, NodeId(command.node_id))
        case AssignReplicas():
            return _assign(members, command, index)
        case SettleReplicas():
            return _settle(members, command)
        case ReplicaGone():
            return _gone(members, command)


def refuse_identity(members: Members, node_id: NodeId, directory: int) -> Outcome | None:
    """Check that a node may use this id, and return a rejection if it may not, or None if it may.

    It is rejected if the id was removed from the cluster, or is registered with a data directory id other than
    `directory`.
    """
    if node_id in members.removed:
        text = f"node {node_id} was removed; node ids are never used again: start it with a new --node-id and --join"
        return Outcome(MetadataError.NODE_REMOVED, text)
    known = members.nodes.get(node_id)
    if known is not None and 0 not in (known.directory, directory) and known.directory != directory:
        reached("a node came back with another data directory and was refused")
        text = (
            f"node {node_id} had another data directory before, so its votes and acknowledged writes are lost; "
            f"to replace it, start a node with a new --node-id and --join, "
            f"then `seatrial members replace {node_id} NEW-ID`"
        )
        return Outcome(MetadataError.DIRECTORY_DIFFERS, text)
    return None


# ---- nodes ---------------------------------------------------------------------------------------------------------


def _unknown(node_id: int) -> Outcome:
    return Outcome(MetadataError.UNKNOWN_NODE, f"node {node_id} is not a member of this cluster")


def _add(members: Members, command: AddNode, index: int) -> Outcome:
    node_id = NodeId(command.node_id)
    refusal = refuse_identity(members, node_id, command.directory)
    if refusal is not None:
        return refusal
    known = members.nodes.get(node_id)
    if known is not None:
        if known.state == NodeState.LEAVING:
            return Outcome(MetadataError.CHANGE_PENDING, f"node {node_id} is being removed")
        return Outcome(nodes=(replace(known, directory=known.directory or command.directory),))
    for other in members.nodes.values():
        if other.raft_address == command.raft_address:
            text = f"{command.raft_address} is the Raft address of node {other.node_id}"
            return Outcome(MetadataError.INVALID_ASSIGNMENT, text)
    state = NodeState.LEARNER if command.learner else NodeState.JOINING
    added = Node(
        node_id,
        command.raft_address,
        command.kafka_host,
        command.kafka_port,
        command.http_address,
        command.rack,
        index,
        command.directory,
        state,
        joined=True,
    )
    return Outcome(nodes=(added,))


def _promote(members: Members, command: PromoteNode | NodePromoted) -> Outcome:
    node = members.nodes.get(NodeId(command.node_id))
    if node is None:
        return _unknown(command.node_id)
    if node.state == NodeState.LEAVING:
        return Outcome(MetadataError.CHANGE_PENDING, f"node {node.node_id} is being removed")
    if node.state == NodeState.VOTER:
        return Outcome(nodes=(node,))
    state = NodeState.JOINING if isinstance(command, PromoteNode) else NodeState.VOTER
    return Outcome(nodes=(replace(node, state=state),))


def _remove(members: Members, command: RemoveNode, index: int) -> Outcome:
    node_id = NodeId(command.node_id)
    node = members.nodes.get(node_id)
    if node_id in members.removed:
        return Outcome()  # a repeated request
    if node is None and command.founder is not None:
        reached("a founder that had never come up was removed")
        node = Node(node_id, command.founder, "", 0, "", None, index)
    if node is None:
        return _unknown(node_id)
    if node.state == NodeState.LEAVING and not command.replacement:
        return Outcome(nodes=(node,))
    if command.replacement:
        by = members.nodes.get(NodeId(command.replacement))
        if by is None or command.replacement == node_id:
            return _unknown(command.replacement)
        if by.state == NodeState.LEAVING:
            return Outcome(MetadataError.CHANGE_PENDING, f"node {by.node_id} is also being removed")
    elif not any(n.state == NodeState.VOTER for n in members.nodes.values() if n.node_id != node_id):
        return Outcome(MetadataError.NO_VOTER_LEFT, f"node {node_id} is the last voter: add another node first")
    leaving = replace(node, state=NodeState.LEAVING)
    nodes = {**members.nodes, node_id: leaving}
    load = Counter(n for topic in members.topics.values() for p in topic.partitions for n in p.hosts)
    topics, shrunk = [], []
    for name in sorted(members.topics):
        topic = members.topics[name]
        partitions = list(topic.partitions)
        for partition in topic.partitions:
            if node_id not in (*partition.replicas, *partition.learners):
                continue
            replicas, learners = _without(partition, node_id, NodeId(command.replacement), nodes, load)
            moved = retarget(partition, replicas, learners, index)
            if not moved.replicas:
                text = f"node {node_id} holds the only replica of {name}/{partition.index}, and no other node can"
                return Outcome(MetadataError.NO_VOTER_LEFT, f"{text} take it: add a node first")
            if len(moved.replicas) < len(partition.replicas):
                shrunk.append(f"{name}/{partition.index}")
            partitions[partition.index] = moved
        if partitions != list(topic.partitions):
            topics.append(replace(topic, partitions=tuple(partitions)))
    message = f"too few nodes are left, so these partitions lose a replica: {', '.join(shrunk)}" if shrunk else ""
    return Outcome(MetadataError.NONE, message, (leaving,), tuple(topics))


def _without(
    partition: Partition, node_id: NodeId, by: NodeId, nodes: Mapping[NodeId, Node], load: Counter[NodeId]
) -> tuple[list[NodeId], list[NodeId]]:
    """Return the partition's (replicas, learners) after removing `node_id`.

    A removed replica is replaced by the node `by`. If `by` is 0 or already a replica, a node is chosen by rack and by
    `load`, the replica count of each node, which is updated. If no node is eligible, the partition loses a replica.
    """
    learners = [n for n in partition.learners if n not in (node_id, by)]
    kept = [n for n in partition.replicas if n != node_id]
    if node_id not in partition.replicas:
        return kept, learners
    barred = {*kept, *partition.former} - {*partition.learners, *partition.leaving}
    able = (
        [by]
        if by and by not in kept
        else [n for n in sorted(nodes) if nodes[n].state in (NodeState.VOTER, NodeState.JOINING)]
    )
    candidates = {n: nodes[n].rack for n in able if n not in barred and n != node_id}
    chosen = choose_node(candidates, load, taken=[nodes[n].rack for n in kept if n in nodes])
    if chosen is None:
        return kept, learners
    load[chosen] += 1
    return [chosen if n == node_id else n for n in partition.replicas], [n for n in learners if n != chosen]


def _forget(members: Members, node_id: NodeId) -> Outcome:
    node = members.nodes.get(node_id)
    if node is None:
        return _unknown(node_id)
    if node.state != NodeState.LEAVING:
        return Outcome(MetadataError.CHANGE_PENDING, f"node {node_id} is not being removed")
    topics = []
    for name in sorted(members.topics):
        topic = members.topics[name]
        for partition in topic.partitions:
            if node_id in partition.hosts:
                text = f"node {node_id} still holds {name}/{partition.index}"
                return Outcome(MetadataError.CHANGE_PENDING, text)
        if any(node_id in p.lingering for p in topic.partitions):
            # The node's messages are ignored from now on, so any replicas that it has not deleted are harmless.
            topics.append(replace(topic, partitions=tuple(_cleaned(p, node_id) for p in topic.partitions)))
    removed = RemovedNode(node_id, node.directory, node.raft_address)
    return Outcome(topics=tuple(topics), forgotten=removed)


# ---- partitions ----------------------------------------------------------------------------------------------------


def retarget(partition: Partition, replicas: Sequence[NodeId], learners: Sequence[NodeId], index: int) -> Partition:
    """Return a copy of the partition that is assigned to the given replicas and learners.

    `index` is the index of the metadata entry that makes the assignment. Nodes that host the partition, or were about
    to, but are not in the new assignment are marked as `leaving`.
    """
    target = {*replicas, *learners}
    same = set(replicas) == {*partition.replicas} and set(learners) == {*partition.learners}
    settled = partition.settled and same
    before = partition.replicas if partition.settled else partition.previous
    return replace(
        partition,
        replicas=tuple(replicas),
        learners=tuple(sorted(learners)),
        settled=settled,
        previous=() if settled else before,
        target_index=index,
        leaving=tuple(n for n in partition.hosts if n not in target),
        founding=partition.founding or partition.replicas,
    )


def _cleaned(partition: Partition, node_id: NodeId) -> Partition:
    lingering = tuple(n for n in partition.lingering if n != node_id)
    return replace(partition, lingering=lingering, former=partition.former if lingering else ())


def _with_partition(topic: Topic, partition: Partition) -> Outcome:
    partitions = (*topic.partitions[: partition.index], partition, *topic.partitions[partition.index + 1 :])
    return Outcome(topics=(replace(topic, partitions=partitions),))


def _found(members: Members, topic_id: bytes, number: int) -> tuple[Topic, Partition] | None:
    name = members.names_by_id.get(topic_id)
    if name is None or not 0 <= number < len(members.topics[name].partitions):
        return None
    return members.topics[name], members.topics[name].partitions[number]


def _assign(members: Members, command: AssignReplicas, index: int) -> Outcome:
    found = _found(members, command.topic_id, command.partition)
    if found is None:
        return Outcome(MetadataError.UNKNOWN_TOPIC, f"the topic does not exist or has no partition {command.partition}")
    topic, partition = found
    named = f"{topic.name}/{partition.index}"
    replicas, learners = tuple(map(NodeId, command.replicas)), tuple(map(NodeId, command.learners))
    target = [*replicas, *learners]
    if not replicas:
        return Outcome(MetadataError.NO_VOTER_LEFT, f"{named} would have no voter left; keep or add one")
    if len(set(target)) != len(target):
        return Outcome(MetadataError.INVALID_ASSIGNMENT, f"{named} needs distinct nodes, not {target}")
    unknown = sorted(n for n in target if n not in members.nodes)
    if unknown:
        return Outcome(MetadataError.UNKNOWN_NODE, f"these nodes are not members of this cluster: {unknown}")
    if replicas == partition.replicas and tuple(sorted(learners)) == partition.learners:
        return Outcome()  # a repeated request; the reassignment in progress continues
    if not partition.settled and not command.override:
        text = f"{named} is still moving to {list(partition.replicas)}; wait until that is done, or set override"
        return Outcome(MetadataError.CHANGE_PENDING, text)
    added = [n for n in target if n not in partition.hosts]
    leaving = sorted(n for n in added if members.nodes[n].state == NodeState.LEAVING)
    if leaving:
        return Outcome(MetadataError.CHANGE_PENDING, f"these nodes are being removed: {leaving}")
    barred = sorted(n for n in added if n in partition.former)
    if barred:
        reached("a replica was refused on a node that had held it, while old replicas lingered")
        text = f"nodes {barred} cannot host {named} again until nodes {list(partition.lingering)} delete their replicas"
        return Outcome(MetadataError.FORMER_REPLICA, text)
    return _with_partition(topic, retarget(partition, replicas, learners, index))


def _settle(members: Members, command: SettleReplicas) -> Outcome:
    found = _found(members, command.topic_id, command.partition)
    if found is None:
        return Outcome(MetadataError.UNKNOWN_TOPIC, "the topic was deleted")
    topic, partition = found
    if command.target_index != partition.target_index:
        reached("a partition's leader reported a target that had been changed meanwhile")
        return Outcome(MetadataError.CHANGE_PENDING, "the partition was reassigned in the meantime")
    founders = {*partition.founding} & {*partition.leaving}
    settled = replace(
        partition,
        settled=True,
        previous=(),
        leaving=(),
        lingering=tuple(sorted({*partition.lingering, *partition.leaving})),
        former=tuple(sorted({*partition.former, *partition.leaving})),
        departed=tuple(sorted({*partition.departed, *founders})),
    )
    return _with_partition(topic, settled)


def _gone(members: Members, command: ReplicaGone) -> Outcome:
    found = _found(members, command.topic_id, command.partition)
    if found is None:
        return Outcome(MetadataError.UNKNOWN_TOPIC, "the topic was deleted")
    topic, partition = found
    if command.target_index != partition.target_index:
        reached("a replica was reported gone for a target that had been changed meanwhile")
        return Outcome(MetadataError.CHANGE_PENDING, "the partition was reassigned in the meantime")
    return _with_partition(topic, _cleaned(partition, NodeId(command.node_id)))
