"""Topic commands, and pure functions that compute their effects.

Invariant: a command is applied completely or not at all. Partitions are only added at the end, and the command states
the current count, so that two concurrent requests do not both add them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple, TypeAlias

import msgspec
from msgspec.structs import replace

from seatrial.server.raft.ids import GroupId, NodeId
from seatrial.server.state.cluster_model import MetadataError, Node, NodeState, Partition, Topic


class CreateTopic(msgspec.Struct, frozen=True, tag=True):
    """Create a topic. `assignments` holds each partition's replicas, with the preferred leader first."""

    name: str
    assignments: tuple[tuple[int, ...], ...]
    configs: dict[str, str] = {}


class DeleteTopic(msgspec.Struct, frozen=True, tag=True):
    """Delete a topic by id, so that a newer topic with the same name is not affected."""

    topic_id: bytes


class AddPartitions(msgspec.Struct, frozen=True, tag=True):
    """Add partitions numbered from `first`, which must equal the topic's current partition count."""

    topic_id: bytes
    first: int
    assignments: tuple[tuple[int, ...], ...]


class SetTopicConfigs(msgspec.Struct, frozen=True, tag=True):
    """A command that changes a topic's settings.

    A value of None in `changes` removes that setting. If `replaces` is true, all settings that are not in `changes` are
    removed too.
    """

    topic_id: bytes
    changes: dict[str, str | None]
    replaces: bool = False


class SetBrokerConfigs(msgspec.Struct, frozen=True, tag=True):
    """A command that changes a broker's dynamic settings.

    `broker` is the broker id as a string, or "" for the cluster-wide defaults. A value of None in `changes` removes
    that setting. If `replaces` is true, all settings that are not in `changes` are removed too.
    """

    broker: str
    changes: dict[str, str | None]
    replaces: bool = False


class ElectPreferred(msgspec.Struct, frozen=True, tag=True):
    """Ask the leaders of the (topic id, partition) pairs to transfer leadership to their first replica.

    This changes no state. A node that leads one of the partitions when it applies the command makes one attempt.
    """

    partitions: tuple[tuple[bytes, int], ...]


TopicCommand: TypeAlias = (
    CreateTopic | DeleteTopic | AddPartitions | SetTopicConfigs | SetBrokerConfigs | ElectPreferred
)


class Refusal(NamedTuple):
    """The reason why a command was rejected."""

    error: MetadataError
    message: str


def changed_configs(configs: Mapping[str, str], changes: Mapping[str, str | None], *, replaces: bool) -> dict[str, str]:
    """Return the settings after applying `changes`."""
    after = {} if replaces else dict(configs)
    for name, value in changes.items():
        if value is None:
            after.pop(name, None)
        else:
            after[name] = value
    return after


def refuse_assignments(
    assignments: Sequence[Sequence[int]], nodes: Mapping[NodeId, Node], first: int
) -> Refusal | None:
    """Validate the replica lists of new partitions. Return the reason for rejection, or None if they are valid.

    `first` is the number of the first partition, for use in error messages.
    """
    for number, replicas in enumerate(assignments, first):
        if not replicas or len(set(replicas)) != len(replicas):
            message = f"partition {number} needs replicas on different nodes, not {list(replicas)}"
            return Refusal(MetadataError.INVALID_ASSIGNMENT, message)
        unknown = sorted(set(replicas) - set(nodes))
        if unknown:
            message = f"partition {number} is assigned to unknown nodes {unknown}"
            return Refusal(MetadataError.UNKNOWN_NODE, message)
        leaving = sorted(n for n in replicas if nodes[NodeId(n)].state == NodeState.LEAVING)
        if leaving:
            message = f"partition {number} is assigned to nodes that are being removed: {leaving}"
            return Refusal(MetadataError.UNKNOWN_NODE, message)
    return None


def new_partitions(
    assignments: Sequence[Sequence[int]], *, first: int, first_group: int, index: int
) -> tuple[Partition, ...]:
    """Build one partition for each replica list in `assignments`.

    Partition numbers start at `first`, and Raft group ids start at `first_group`. `index` is the index of the metadata
    entry that creates them.
    """
    return tuple(
        Partition(first + number, GroupId(first_group + number), tuple(map(NodeId, replicas)), target_index=index)
        for number, replicas in enumerate(assignments)
    )


def with_more_partitions(
    topic: Topic, command: AddPartitions, nodes: Mapping[NodeId, Node], *, first_group: int, index: int
) -> Topic | Refusal:
    """Return the topic with the command's partitions added, or the reason for rejection.

    The new Raft group ids start at `first_group`. `index` is the command's index in the metadata log.
    """
    if command.first != len(topic.partitions):
        text = f"topic {topic.name!r} has {len(topic.partitions)} partitions, but the request expected {command.first}"
        return Refusal(MetadataError.PARTITIONS_DIFFER, text)
    refusal = refuse_assignments(command.assignments, nodes, command.first)
    if refusal is not None:
        return refusal
    more = new_partitions(command.assignments, first=command.first, first_group=first_group, index=index)
    return replace(topic, partitions=(*topic.partitions, *more))


def with_configs(topic: Topic, command: SetTopicConfigs) -> Topic:
    return replace(topic, configs=changed_configs(topic.configs, command.changes, replaces=command.replaces))
