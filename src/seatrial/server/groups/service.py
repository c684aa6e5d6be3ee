"""Locate consumer group coordinators, and expire committed offsets.

A group belongs to the shard that its id hashes to, and is coordinated by that shard's leader. For shards without a
local replica, this node uses the leader's latest announcement, or guesses until there is one. If the guess is wrong,
that node responds with NOT_COORDINATOR and the client retries.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, Protocol

from seatrial.server.errors import NoLeader, OutcomeUnknown
from seatrial.server.groups.shard import HostedShard
from seatrial.server.kafka.groups.settings import GROUPS_TOPIC, GroupSettings, shard_of
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.raft.ids import NodeId
from seatrial.server.replication.replica import Replica
from seatrial.server.state.metadata import MetadataMachine

if TYPE_CHECKING:
    from seatrial.server.kafka.groups.backend import GroupCoordinator  # imported on first use of a group

METADATA_TIMEOUT_S: Final = 2.0
EXPIRY_CHECK_S: Final = 600.0  # as Kafka's offsets.retention.check.interval.ms


class BrokerView(Protocol):
    """The part of the broker that this module uses."""

    metadata: MetadataMachine
    metadata_replica: Replica

    def alive_nodes(self) -> Sequence[int]: ...

    @property
    def node_id(self) -> int: ...


class Shards(Protocol):
    """The part of the partition manager that this module uses."""

    shards: dict[tuple[str, int], HostedShard]


class Groups:
    """This node's consumer group service, which implements `GroupBackend`."""

    def __init__(
        self,
        cluster: BrokerView,
        hosting: Shards,
        settings: GroupSettings,
        loop: asyncio.AbstractEventLoop,
        *,
        wall_ms: Callable[[], int],
    ) -> None:
        self._cluster = cluster
        self._hosting = hosting
        self._settings = settings
        self._loop = loop
        self._wall_ms = wall_ms
        self._heard: dict[int, tuple[int, NodeId]] = {}  # shard -> (term, leader), for shards without a local replica

    @property
    def are_created(self) -> bool:
        return GROUPS_TOPIC in self._cluster.metadata.topics

    def _number(self, group_id: str) -> int | None:
        topic = self._cluster.metadata.topics.get(GROUPS_TOPIC)
        return None if topic is None else shard_of(group_id, len(topic.partitions))

    def leader_of(self, group_id: str) -> int:
        number = self._number(group_id)
        if number is None:
            return -1
        shard = self._hosting.shards.get((GROUPS_TOPIC, number))
        if shard is not None:
            return shard.leader_id
        hosts = self._cluster.metadata.topics[GROUPS_TOPIC].partitions[number].hosts
        if self._cluster.node_id in hosts:
            return -1  # the local replica is about to be opened
        alive = self._cluster.alive_nodes()
        _, leader = self._heard.get(number, (0, None))
        if leader in hosts and leader in alive:
            return leader
        return next((node for node in hosts if node in alive), -1)

    def led_unknown_to_others(self) -> list[tuple[int, int]]:
        """Return (shard number, term) for each consumer group shard whose leadership this node must announce.

        These are the shards that this node leads and that some node has no replica of. Such a node cannot learn the
        leader from Raft.
        """
        nodes = self._cluster.metadata.nodes
        return [
            (shard.partition, shard.leader_epoch)
            for shard in self._shards()
            if shard.is_leader and any(node not in shard.placement.hosts for node in nodes)
        ]

    def heard_of_leader(self, node: NodeId, number: int, term: int) -> None:
        """Record that `node` announced itself as the leader of the consumer group shard `number` in `term`.

        An announcement is ignored if one with a newer term was already recorded.
        """
        if term >= self._heard.get(number, (0, None))[0]:
            self._heard[number] = (term, node)

    def coordinator_of(self, group_id: str) -> GroupCoordinator | ErrorCode:
        number = self._number(group_id)
        shard = None if number is None else self._hosting.shards.get((GROUPS_TOPIC, number))
        return ErrorCode.NOT_COORDINATOR if shard is None else shard.coordinator

    def coordinators(self) -> Sequence[GroupCoordinator | ErrorCode]:
        return [shard.coordinator for shard in self._shards() if shard.is_leader]

    def _shards(self) -> list[HostedShard]:
        return [shard for (topic, _), shard in sorted(self._hosting.shards.items()) if topic == GROUPS_TOPIC]

    async def metadata_is_current(self) -> bool:
        try:
            async with asyncio.timeout(METADATA_TIMEOUT_S):
                await self._cluster.metadata_replica.read_barrier()
        except (TimeoutError, NoLeader, OutcomeUnknown):
            return False
        return True

    # ---- expiry ----------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Expire offsets periodically until cancelled."""
        while True:
            await asyncio.sleep(min(EXPIRY_CHECK_S, max(self._settings.offsets_retention_ms / 2000, 1.0)))
            await self.expire_offsets()

    async def expire_offsets(self) -> None:
        """Remove the expired offsets in the shards that this node leads."""
        led = [shard for shard in self._shards() if shard.is_leader]
        # The metadata must be current, so that an unknown topic is a deleted one and not a new one.
        if not led or not await self.metadata_is_current():
            return
        from seatrial.server.groups.expiry import expired, is_spent  # not needed on a node without groups

        topic_ids = {topic.topic_id for topic in self._cluster.metadata.topics.values()}
        for shard in led:
            coordinator = shard.coordinator
            if isinstance(coordinator, ErrorCode):
                continue
            for group_id, stored in list(coordinator.stored().items()):
                gone = list(expired(stored, self._wall_ms(), self._settings.offsets_retention_ms, topic_ids))
                if gone or is_spent(stored):
                    coordinator.expire(group_id, gone)
