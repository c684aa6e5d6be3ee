"""Pure functions that compute, validate and encode membership changes (§6; dissertation §4).

A change of at most one voter is applied directly, because the majorities of two configurations that differ by one voter
always overlap (dissertation §4.1). Any other change goes through joint consensus, which a second entry ends. In both
cases the entry holds the complete new configuration, which takes effect on a node as soon as it is in the node's log,
committed or not. The checks that depend on terms, commits and progress are in `conf_change`.

Invariant: every configuration computed here has at least one voter and gives no node conflicting roles.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from seatrial.server.raft.errors import ConfigurationRefused
from seatrial.server.raft.ids import NodeId
from seatrial.server.raft.messages import Configuration

ADD_VOTER: Final = 0  # promotes the node if it is a learner
ADD_LEARNER: Final = 1  # demotes the node if it is a voter
REMOVE: Final = 2
_OPERATIONS: Final = ("add as a voter", "add as a learner", "remove")

_HEAD: Final = struct.Struct("<BHHHH")  # flags; voters, outgoing, learners, learners next
_AUTO_LEAVE: Final = 1
_NODE_BYTES: Final = 8


class ConfigurationChange:
    """A set of membership changes that are applied atomically.

    `changes` holds (operation, node id) pairs, with each node at most once. With `explicit_leave`, the change always
    uses joint consensus and stays in it until `RaftNode.leave_joint` is called.
    """

    __slots__ = ("changes", "explicit_leave")

    def __init__(self, changes: Sequence[tuple[int, NodeId]], explicit_leave: bool = False) -> None:
        self.changes = tuple(changes)
        self.explicit_leave = explicit_leave

    def __repr__(self) -> str:
        words = ", ".join(f"{_OPERATIONS[operation]} {node_id}" for operation, node_id in self.changes)
        return f"ConfigurationChange({words}{', explicit leave' if self.explicit_leave else ''})"


def enter(configuration: Configuration, change: ConfigurationChange) -> Configuration:
    """Return the configuration that starts the change. Raises ConfigurationRefused if the change is invalid."""
    if configuration.voters_outgoing:
        raise ConfigurationRefused(
            "pending", f"{configuration} is in joint consensus, which must end before the next change"
        )
    old = set(configuration.voters)
    voters, learners = _applied(configuration, change)
    if len(voters ^ old) <= 1 and not change.explicit_leave:
        return Configuration(sorted(voters), (), sorted(learners))
    # A voter of the outgoing configuration cannot become a learner until joint consensus ends.
    return Configuration(
        sorted(voters),
        sorted(old),
        sorted(learners - old),
        sorted(learners & old),
        auto_leave=not change.explicit_leave,
    )


def _applied(configuration: Configuration, change: ConfigurationChange) -> tuple[set[NodeId], set[NodeId]]:
    """Return the (voters, learners) that result from applying `change` to `configuration`."""
    voters, learners = set(configuration.voters), set(configuration.learners)
    if not change.changes:
        raise ConfigurationRefused("empty", "the change is empty; name a node to add or remove")
    seen: set[NodeId] = set()
    for operation, node_id in change.changes:
        if node_id in seen or node_id < 1:
            raise ConfigurationRefused(
                "repeated",
                f"node {node_id} has an id below 1 or is named twice in the change; name each node once, with an id "
                "of 1 or more",
            )
        seen.add(node_id)
        if operation == ADD_VOTER:
            _refuse_if(node_id in voters, "already", f"node {node_id} is already a voter")
            voters.add(node_id)
            learners.discard(node_id)
        elif operation == ADD_LEARNER:
            _refuse_if(node_id in learners, "already", f"node {node_id} is already a learner")
            learners.add(node_id)
            voters.discard(node_id)
        elif operation == REMOVE:
            known = node_id in voters or node_id in learners
            _refuse_if(not known, "unknown-node", f"node {node_id} is not a member; the members: {configuration}")
            voters.discard(node_id)
            learners.discard(node_id)
        else:
            raise ValueError(f"unknown operation {operation}; use ADD_VOTER, ADD_LEARNER or REMOVE")
    _refuse_if(not voters, "no-voter", "this would leave no voter: promote or add one in the same change")
    return voters, learners


def _refuse_if(condition: bool, code: str, message: str) -> None:
    if condition:
        raise ConfigurationRefused(code, message)


def leave(configuration: Configuration) -> Configuration:
    """Return the configuration after joint consensus. Raises ConfigurationRefused if it is not joint."""
    if not configuration.voters_outgoing:
        raise ConfigurationRefused("not-joint", f"{configuration} is not in joint consensus")
    return Configuration(configuration.voters, (), (*configuration.learners, *configuration.learners_next))


def members(configuration: Configuration) -> list[NodeId]:
    """Return the sorted ids of all incoming voters, outgoing voters and learners."""
    return sorted({*configuration.voters, *configuration.voters_outgoing, *configuration.learners})


def violation(configuration: Configuration) -> str | None:
    """Describe the first invariant that the configuration violates, or return None.

    1. There is at least one voter.
    2. Learners are not voters.
    3. Future learners are outgoing voters and not incoming voters.
    4. Only a joint configuration has `auto_leave`.
    5. No list contains a node twice.
    """
    voters, outgoing = set(configuration.voters), set(configuration.voters_outgoing)
    learners, learners_next = set(configuration.learners), set(configuration.learners_next)
    if not voters:
        return f"1: no voters in {configuration}"
    if learners & (voters | outgoing):
        return f"2: a learner is also a voter in {configuration}"
    if not learners_next <= outgoing - voters:
        return f"3: {configuration} demotes nodes that remain voters"
    if configuration.auto_leave and not outgoing:
        return f"4: {configuration} is not joint but is marked to leave joint consensus"
    counted = len(voters) + len(outgoing) + len(learners) + len(learners_next)
    groups = (configuration.voters, configuration.voters_outgoing, configuration.learners, configuration.learners_next)
    if counted != sum(len(group) for group in groups):
        return f"5: a node is named twice in {configuration}"
    return None


def encode_configuration(configuration: Configuration) -> bytes:
    """Encode a configuration for a CONFIGURATION entry or a snapshot, both on the wire and on disk.

    The little-endian layout is a flags byte (bit 0: `auto_leave`), four 16-bit list lengths, and the 64-bit node ids.
    """
    groups = (configuration.voters, configuration.voters_outgoing, configuration.learners, configuration.learners_next)
    voters, outgoing, learners, learners_next = groups
    nodes = (*voters, *outgoing, *learners, *learners_next)
    flags = _AUTO_LEAVE if configuration.auto_leave else 0
    head = _HEAD.pack(flags, len(voters), len(outgoing), len(learners), len(learners_next))
    return head + struct.pack(f"<{len(nodes)}Q", *nodes)


def decode_configuration(data: bytes) -> Configuration:
    """Decode the output of `encode_configuration`, which may have no nodes. Raises ValueError for invalid data."""
    if len(data) < _HEAD.size:
        raise ValueError(f"an encoded Raft configuration of {len(data)} bytes has a truncated header")
    flags, *counts = _HEAD.unpack_from(data)
    if len(data) != _HEAD.size + _NODE_BYTES * sum(counts):
        raise ValueError(f"an encoded Raft configuration of {sum(counts)} nodes has the wrong size ({len(data)} bytes)")
    if flags > _AUTO_LEAVE:
        raise ValueError(f"an encoded Raft configuration has unknown flags {flags:#x}")
    nodes = [NodeId(n) for n in struct.unpack_from(f"<{sum(counts)}Q", data, _HEAD.size)]
    groups: list[list[NodeId]] = []
    at = 0
    for count in counts:
        groups.append(nodes[at : at + count])
        at += count
    voters, outgoing, learners, learners_next = groups
    configuration = Configuration(voters, outgoing, learners, learners_next, bool(flags & _AUTO_LEAVE))
    broken = violation(configuration) if nodes else None
    if broken is not None:
        raise ValueError(broken)
    return configuration


class ConfigurationHistory:
    """The membership configurations in a Raft log, ordered by log index.

    The history has the configuration at the start of the log, followed by one for each configuration entry. The last
    one is in effect. If its entry is truncated, the previous one takes effect again. `initial` applies until an entry
    or a snapshot provides a configuration.
    """

    __slots__ = ("_configurations", "_indexes", "_initial")

    def __init__(self, initial: Configuration) -> None:
        self._initial = initial
        self._indexes = [0]
        self._configurations = [initial]

    @property
    def latest(self) -> Configuration:
        return self._configurations[-1]

    @property
    def latest_index(self) -> int:
        """The index of the entry or snapshot that introduced `latest`, or 0 for the initial configuration."""
        return self._indexes[-1]

    @property
    def previous(self) -> Configuration | None:
        """The configuration that takes effect again if the latest one is truncated."""
        return self._configurations[-2] if len(self._configurations) > 1 else None

    def append(self, index: int, configuration: Configuration) -> None:
        assert index > self._indexes[-1], f"a configuration at {index} does not follow the one at {self._indexes[-1]}"
        self._indexes.append(index)
        self._configurations.append(configuration)

    def truncate_from(self, index: int) -> bool:
        """Discard the configurations at or after `index` and return whether there were any."""
        kept = len(self._indexes)
        while kept > 1 and self._indexes[kept - 1] >= index:
            kept -= 1
        gone = kept < len(self._indexes)
        del self._indexes[kept:]
        del self._configurations[kept:]
        return gone

    def restart_at(self, index: int, configuration: Configuration) -> None:
        """Replace the history with the `configuration` of a snapshot whose last entry is at `index`.

        If that configuration has no voters, this node's initial configuration is used instead. Such a snapshot was
        taken before any membership change, by a node that did not know the initial members.
        """
        self._indexes = [index]
        self._configurations = [configuration if configuration.voters else self._initial]

    def forget_before(self, index: int) -> None:
        """Discard the configurations superseded at or before `index`. They can no longer be queried or restored."""
        kept = 0
        while kept + 1 < len(self._indexes) and self._indexes[kept + 1] <= index:
            kept += 1
        del self._indexes[:kept]
        del self._configurations[:kept]

    def at(self, index: int) -> Configuration:
        """Return the configuration in effect at `index`. Raises ValueError if it has been discarded."""
        for position in range(len(self._indexes) - 1, -1, -1):
            if self._indexes[position] <= index:
                return self._configurations[position]
        raise ValueError(
            f"the configuration at index {index} is no longer stored; the oldest is at index {self._indexes[0]}"
        )
