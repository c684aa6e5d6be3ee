"""Open, move and remove this node's partition replicas as the metadata changes.

Changes are carried out after their metadata entry is applied. A replica with no local data is opened only once the
node's metadata is known to be current. Stale metadata could list a replica that has since been removed and deleted.
Recreated empty, that replica could vote for an obsolete leader.

Invariant: files are deleted only when the metadata no longer places them here, and the deletion is reported only once
it is durable.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from seatrial.marks import reached
from seatrial.server.groups.shard import HostedShard
from seatrial.server.json_logging import Logger
from seatrial.server.partitions.base import HostedReplica
from seatrial.server.partitions.partition import HostedPartition, predict_outcome
from seatrial.server.partitions.reader_tracker import Readers
from seatrial.server.partitions.retained_log import KeptLog
from seatrial.server.raft.ids import GroupId, NodeId
from seatrial.server.replication.multiraft import MultiRaft
from seatrial.server.replication.replica import Replica, ReplicaOptions
from seatrial.server.state.metadata import FIRST_PARTITION_GROUP, MetadataMachine, Partition, Topic
from seatrial.server.state.partition_log import PartitionLog, holds_records
from seatrial.server.storage.base import GroupStorage
from seatrial.server.storage.errors import DamagedLog, GroupBeingRemoved, OutOfFiles, StorageFailed
from seatrial.server.sweep import Sweep

if TYPE_CHECKING:
    from seatrial.server.transactions.appends import TransactionalAppends

OPEN_A_TURN: Final = 8
OPEN_PAUSE_S: Final = 0.01  # pause while the limit on concurrent elections is reached
RETRY_OPEN_S: Final = 0.1

Key = tuple[str, int]
# Returns the state machine for one shard of an internal topic, and a factory for its leader's coordinator.
NewShard: TypeAlias = Callable[[], tuple[Any, Callable[[Replica], Any]]]


class Hosting:
    """The local replicas, keyed by topic and partition number."""

    def __init__(
        self,
        node_id: NodeId,
        multiraft: MultiRaft,
        metadata: MetadataMachine,
        logger: Logger,
        *,
        alive: Callable[[], Sequence[int]],
        replica_gone: Callable[[Topic, Partition], None],
        predicts: bool,
        new_shards: Mapping[str, NewShard],
        transactional: Callable[[HostedPartition], TransactionalAppends],
        refusal: Callable[[Replica, int], str | None],
    ) -> None:
        self._refusal = refusal
        self.partitions: dict[Key, HostedPartition] = {}
        self.shards: dict[Key, HostedShard] = {}  # shards of the consumer group and transaction topics
        self.refused: dict[str, str] = {}  # name -> why its stored log cannot be used
        self._node_id = node_id
        self._multiraft = multiraft
        self._metadata = metadata
        self._logger = logger
        self._alive = alive
        self._readers = Readers()
        self._replica_gone = replica_gone
        self._predicts = predicts
        self._new_shards = new_shards  # by topic
        self._transactional = transactional
        self._stored: set[GroupId] = set(multiraft.storage.groups())
        self._up_to_date = False
        self._stale_topics: set[str] = set()  # changed in the metadata but not yet processed
        self._to_open: deque[Key] = deque()
        self._opening = False
        self._departures: set[tuple[GroupId, int]] = set()  # (group, target index) of removed replicas
        self._moving: set[Key] = set()  # local or pending replicas whose membership is changing
        self._lagging: dict[HostedPartition, None] = {}  # partitions led here with a follower that may be lagging
        self._sweep = Sweep(lambda: self.partitions.values())
        self.is_closed = False

    def topics_changed(self, topics: Collection[str]) -> None:
        if topics and not self._stale_topics:
            self._multiraft.loop.call_soon(self._follow)
        self._stale_topics.update(topics)

    def up_to_date(self) -> None:
        """Open and delete the replicas that had to wait until this node's metadata was known to be current.

        Call this once the metadata includes everything that was committed before the node started.
        """
        self._up_to_date = True
        wanted = {
            partition.group
            for topic in self._metadata.topics.values()
            for partition in topic.partitions
            if self._node_id in partition.hosts
        }
        for group in self._multiraft.storage.groups():
            if group >= FIRST_PARTITION_GROUP and group not in wanted:
                self._logger.info("group_removed", group=group)
                self._close(group)
                self._multiraft.remove_group(group)
        self.topics_changed(sorted(self._metadata.topics))

    def close(self) -> None:
        """Stop serving all partitions, keeping their stored data."""
        self.is_closed = True
        for shard in self.shards.values():
            shard.close()
        self.partitions.clear()
        self.shards.clear()
        self._to_open.clear()

    def hosted(self) -> list[HostedReplica]:
        """Return all local replicas, including those of the internal topics for groups and transactions."""
        return [*self.partitions.values(), *self.shards.values()]

    def moving(self) -> list[HostedReplica]:
        """Return this node's replicas of the partitions that are being reassigned."""
        return [hosted for key in sorted(self._moving) if (hosted := self.find(key)) is not None]

    def sample_lag(self, now_us: int) -> None:
        """Record the current position and time of each led partition with lagging followers.

        The samples are used to express a follower's lag as a time. Call this periodically.
        """
        self._lagging.update(dict.fromkeys(self._sweep.some()))
        self._lagging = {hosted: None for hosted in self._lagging if hosted.remember_for_lag(now_us)}

    def _may_lag(self, hosted: HostedPartition) -> None:
        self._lagging[hosted] = None

    def find(self, key: Key) -> HostedReplica | None:
        """Return the local replica for `key`, a (topic, partition) pair, or None. Internal topics are included."""
        return self.partitions.get(key) or self.shards.get(key)

    def _drop(self, key: Key) -> None:
        """Stop serving client requests from the replica of the (topic, partition) `key`.

        This does not close the replica's Raft group.
        """
        self._moving.discard(key)
        hosted = self.partitions.pop(key, None)
        if hosted is not None:
            self._lagging.pop(hosted, None)
        shard = self.shards.pop(key, None)
        if shard is not None:
            shard.close()

    def _close(self, group: GroupId) -> None:
        for hosted in self.hosted():
            if hosted.replica.group == group:
                self._drop((hosted.topic, hosted.partition))

    # ---- metadata changes ------------------------------------------------------------------------------------------

    def _follow(self) -> None:
        names, self._stale_topics = sorted(self._stale_topics), set()
        if self.is_closed:
            return
        there: dict[str, list[HostedReplica]] = {name: [] for name in names}
        for hosted in self.hosted():
            if hosted.topic in there:
                there[hosted.topic].append(hosted)
        for name in names:
            topic = self._metadata.topics.get(name)
            for hosted in there[name]:
                if topic is None or hosted.topic_id != topic.topic_id:
                    self._drop((hosted.topic, hosted.partition))
                    self._multiraft.remove_group(hosted.replica.group)
            for partition in topic.partitions if topic is not None else ():
                assert topic is not None
                self._follow_partition(topic, partition)
        if self._to_open and not self._opening:
            self._open_some()

    def _follow_partition(self, topic: Topic, partition: Partition) -> None:
        key = (topic.name, partition.index)
        hosted = self.find(key)
        if self._node_id in partition.hosts and not partition.settled:
            self._moving.add(key)
        else:
            self._moving.discard(key)
        if self._node_id in partition.hosts:
            if hosted is not None:
                hosted.placement = partition
            elif self._up_to_date or partition.group in self._stored:
                self._want_open(key)
            else:
                reached("a replica of which nothing is stored was held off until the metadata was known to be new")
            return
        if not self._up_to_date:
            return  # the metadata may still be stale
        if hosted is not None:
            reached("a replica was given up after its partition had moved")
            self._logger.info("replica_given_up", group=hosted.replica.name)
            self._drop(key)
        departure = (partition.group, partition.target_index)
        is_leaving = hosted is not None or self._node_id in partition.lingering
        if is_leaving and departure not in self._departures:
            self._departures.add(departure)
            self.refused.pop(f"{topic.name}/{partition.index}", None)
            self._multiraft.remove_group(partition.group, done=lambda: self._replica_gone(topic, partition))

    # ---- opening ---------------------------------------------------------------------------------------------------

    def _want_open(self, key: Key) -> None:
        """Queue the replica of the (topic, partition) `key` for opening.

        Partitions of the internal coordinator topics go first, because whole consumer groups wait for them.
        """
        if key[0] in self._new_shards:
            self._to_open.appendleft(key)
        else:
            self._to_open.append(key)

    def _open_some(self) -> None:
        """Open a few replicas per loop iteration, because opening does disk I/O and must not delay heartbeats."""
        self._opening = True
        for _ in range(OPEN_A_TURN):
            if not self._to_open or self.is_closed:
                self._opening = False
                return
            if not self._multiraft.may_campaign:
                self._multiraft.loop.call_later(OPEN_PAUSE_S, self._open_some)
                return
            key = self._to_open.popleft()
            topic = self._metadata.topics.get(key[0])
            if topic is not None and key[1] < len(topic.partitions) and self.find(key) is None:
                partition = topic.partitions[key[1]]
                if self._node_id in partition.hosts:
                    self._open(topic, partition)
        self._multiraft.loop.call_soon(self._open_some)

    def _open(self, topic: Topic, partition: Partition) -> None:
        name = f"{topic.name}/{partition.index}"
        if name in self.refused:
            return
        open_it = self._open_shard if topic.name in self._new_shards else self._open_log
        first = partition.first_configuration(self._node_id)
        try:
            replica = open_it(name, topic, partition)
        except GroupBeingRemoved:
            reached("a replica was wanted while its old files were still being deleted")
            self._multiraft.loop.call_later(RETRY_OPEN_S, self.topics_changed, [topic.name])
            return
        except OutOfFiles as error:
            self._logger.warning("group_waits", group=name, reason=str(error))
            self._multiraft.loop.call_later(RETRY_OPEN_S, self.topics_changed, [topic.name])
            return
        except StorageFailed as error:
            self._multiraft.failed(error)
            return
        except DamagedLog as error:
            # Only this replica is rejected. The rest of the node keeps running.
            reached("a damaged replica was refused, and the rest of its node went on")
            self.refused[name] = str(error)
            self._logger.error("group_refused", group=name, reason=str(error))
            return
        if not first:
            self._logger.info("replica_moves_in", group=name)
        # A new group: the preferred leader campaigns without waiting for a timeout.
        if first and replica.node.term == 0:
            if partition.replicas[0] == self._node_id:
                self._multiraft.campaign(replica)
            elif partition.replicas[0] in self._alive():
                self._multiraft.give_way(replica)

    def _open_log(self, name: str, topic: Topic, partition: Partition) -> Replica:
        machine = PartitionLog()
        predict = predict_outcome(machine) if self._predicts else None
        key = (topic.name, partition.index)

        def kept(storage: GroupStorage) -> KeptLog:
            return KeptLog(storage, machine, lambda: self._founders(key, partition))

        options = ReplicaOptions(keep_entries=None, predict=predict, stable=kept, needs_room=holds_records)
        first = partition.first_configuration(self._node_id)
        replica = self._multiraft.open(partition.group, name, machine, first, options)
        needed, kept_from = machine.base().entry_index + 1, replica.storage.first_index
        if needed < kept_from:
            # A snapshot holds no records, so it cannot replace entries that the log has lost.
            self._multiraft.close_group(partition.group)
            raise DamagedLog(
                name, 0, f"entries {needed} to {kept_from - 1} hold records but are missing from the segments"
            )
        hosted = HostedPartition(
            topic,
            partition,
            replica,
            machine,
            rack_of=self.rack_of,
            alive=self._alive,
            readers=self._readers,
            refusal=partial(self._refusal, replica),
            may_lag=self._may_lag,
            transactional=self._transactional,
        )
        self.partitions[key] = hosted
        return replica

    def _founders(self, key: Key, opened_as: Partition) -> Sequence[NodeId]:
        hosted = self.partitions.get(key)
        placement = opened_as if hosted is None else hosted.placement
        return placement.founding or placement.replicas

    def _open_shard(self, name: str, topic: Topic, partition: Partition) -> Replica:
        machine, make_coordinator = self._new_shards[topic.name]()
        first = partition.first_configuration(self._node_id)
        # Unlike a partition, a shard compacts its Raft log after a snapshot, because only the latest state matters.
        replica = self._multiraft.open(partition.group, name, machine, first, ReplicaOptions())
        make = partial(make_coordinator, replica)
        self.shards[topic.name, partition.index] = HostedShard(topic, partition, replica, make, alive=self._alive)
        return replica

    def rack_of(self, node_id: NodeId) -> str:
        node = self._metadata.nodes.get(node_id)
        return (node.rack if node else None) or ""
