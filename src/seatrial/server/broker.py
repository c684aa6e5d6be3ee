"""The broker, which owns this node's Raft groups and implements `kafka.backend.Backend`.

The metadata group is the only authority on topics and nodes. `partitions.manager` opens and removes replicas to match
it, and `members.reconciler` changes Raft configurations to match it. Group 0 is the metadata, group 1 is the key-value
store, and partitions start at 16.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Final

from seatrial.env import Clock, Rng
from seatrial.marks import reached
from seatrial.server.config import ServerConfig
from seatrial.server.data_dir import Directory
from seatrial.server.errors import OutcomeUnknown, ProposalLost, Removed, StartError
from seatrial.server.groups.service import Groups
from seatrial.server.groups.shard import HostedShard
from seatrial.server.json_logging import Logger
from seatrial.server.kafka import backend
from seatrial.server.kafka.groups.settings import (
    GROUPS_TOPIC,
    TRANSACTIONS_TOPIC,
    ConsumerLimits,
    GroupLimits,
    GroupSettings,
)
from seatrial.server.key_value import KeyValueService, predict_result
from seatrial.server.members.quorum_status import QuorumStatus
from seatrial.server.members.reconciler import Membership
from seatrial.server.net.peer_rpc import PEER_CALLS, PeerCalls
from seatrial.server.partitions.base import HostedReplica
from seatrial.server.partitions.manager import Hosting
from seatrial.server.partitions.partition import HostedPartition
from seatrial.server.partitions.remote_leaders import LeadersElsewhere
from seatrial.server.raft.errors import NotLeader, ProposalDropped
from seatrial.server.raft.ids import GroupId, Index, NodeId
from seatrial.server.raft.roles import Role
from seatrial.server.replication.multiraft import MultiRaft
from seatrial.server.replication.replica import Replica, ReplicaOptions
from seatrial.server.state.commands import request_id_of
from seatrial.server.state.kv import KeyValueMachine, holds_value, once_id_of
from seatrial.server.state.metadata import (
    AllocateProducerIds,
    MetadataChange,
    MetadataError,
    MetadataMachine,
    MetadataResult,
    Partition,
    RegisterNode,
    ReplicaGone,
    SetClusterId,
    Topic,
    encode_command,
)

if TYPE_CHECKING:
    from seatrial.server.transactions.appends import TransactionalAppends
    from seatrial.server.transactions.service import Transactions

METADATA_GROUP: Final = GroupId(0)
KEY_VALUE_GROUP: Final = GroupId(1)
REGISTER_ATTEMPT_S: Final = 1.0
PRODUCER_ID_S: Final = 5.0
RETRY_S: Final = 0.02  # retry interval while the leader has too much uncommitted data or is transferring leadership
# Names of the features that nodes announce to each other, because older releases lack them.
TRANSACTIONS: Final = "transactions"
CONSUMERS: Final = "consumers"
COMPACTION: Final = "compaction"
SECURITY: Final = "security"
ALIVE_SILENCE_US: Final = 2_000_000
ALIVE_US: Final = 10_000  # how long the result of `alive_nodes` is cached
ROLE_CHANGES_MAX: Final = 1_000
# The number of partition replicas allowed per file descriptor. An idle partition keeps no file open. With many more
# replicas than this, the active ones would constantly force each other's files to be closed.
REPLICAS_A_FILE: Final = 4


@dataclass(frozen=True, slots=True, kw_only=True)
class RoleChange:
    """A change of a group's role, term or leader as seen by this node. `sequence` numbers the changes from 1."""

    sequence: int
    wall_ms: int
    group: str
    role: str
    term: int
    leader: int | None


class Broker:
    """All replicas of this node, and the services built on them."""

    def __init__(
        self,
        config: ServerConfig,
        directory: Directory,
        multiraft: MultiRaft,
        clock: Clock,
        rng: Rng,
        logger: Logger,
        *,
        nodes_changed: Callable[[], None],
        refusal: Callable[[Replica, int], str | None],
    ) -> None:
        self.config = config
        self.directory = directory
        self.multiraft = multiraft
        self.metadata = MetadataMachine()
        self.role_changes: deque[RoleChange] = deque(maxlen=ROLE_CHANGES_MAX)
        self.registered = asyncio.Event()
        self._clock = clock
        self._rng = rng
        self._logger = logger
        self._nodes_changed = nodes_changed
        self._refusal = refusal
        self.membership = Membership(self, multiraft.loop, logger)
        self.hosting = Hosting(
            config.node_id,
            multiraft,
            self.metadata,
            logger,
            alive=self.alive_nodes,
            replica_gone=self._replica_gone,
            predicts="ack-before-commit" in config.unsafe,
            new_shards={GROUPS_TOPIC: self._new_groups, TRANSACTIONS_TOPIC: self._new_transactions},
            transactional=self._transactional,
            refusal=refusal,
        )
        self.elsewhere = LeadersElsewhere(config.node_id, self.metadata, self.hosting)
        settings = group_settings(config)
        self._group_limits, self._consumer_limits = settings.limits, settings.consumers
        self.groups = Groups(self, self.hosting, settings, multiraft.loop, wall_ms=clock.wall_ms)
        self.calls = PeerCalls(
            config.node_id,
            multiraft.transport,
            multiraft.loop,
            self._serve_peer,
            first_call=int.from_bytes(rng.child("calls").bytes(8), "big"),
        )
        multiraft.listeners[PEER_CALLS] = self.calls.receive
        # For each feature, the other nodes that have announced support for it.
        self.knowing: dict[str, set[NodeId]] = {
            feature: set() for feature in (TRANSACTIONS, CONSUMERS, COMPACTION, SECURITY)
        }
        self._tasks: set[asyncio.Task[None]] = set()
        self.role_changes_seen = 0
        own_max = REPLICAS_A_FILE * config.open_files
        self.replicas_max: dict[int, int] = {config.node_id: own_max} if own_max else {}
        self._alive: Sequence[int] = ()  # the cached `alive_nodes`, with its expiry time and metadata index below
        self._alive_until_us = 0
        self._alive_with = Index(0)
        self._told: dict[GroupId, tuple[str, int, int | None]] = {}

    def start(self) -> None:
        """Open the metadata and key-value groups. Partitions are opened as the metadata is applied.

        Raises:
            DamagedLog: One of the two groups cannot be opened, so the node cannot run.
        """
        unsafe = self.config.unsafe
        voters = () if self.directory.joined else self.config.voters
        self.metadata.listeners.append(self._metadata_changed)
        self.metadata_replica = self.multiraft.open(
            METADATA_GROUP, "metadata", self.metadata, voters, ReplicaOptions(request_id=request_id_of)
        )
        first_call = int.from_bytes(self._rng.child("quorum calls").bytes(8), "big")
        self._quorum = QuorumStatus(self.config.node_id, self.multiraft, self.metadata_replica, self._clock, first_call)
        machine = KeyValueMachine()
        predict = predict_result(machine) if "ack-before-commit" in unsafe else None
        options = ReplicaOptions(request_id=request_id_of, once_id=once_id_of, predict=predict, needs_room=holds_value)
        self.key_value_replica = self.multiraft.open(KEY_VALUE_GROUP, "kv", machine, voters, options)
        self.key_value = KeyValueService(
            self.key_value_replica,
            machine,
            new_request_id=self.new_request_id,
            refusal=partial(self._refusal, self.key_value_replica),
            unsafe_stale_reads="stale-reads" in unsafe,
        )

    # ---- kafka.backend.Backend -------------------------------------------------------------------------------------

    @property
    def node_id(self) -> int:
        return self.config.node_id

    @property
    def cluster_id(self) -> str:
        return self.config.cluster_id

    @property
    def controller_id(self) -> int:
        return self.metadata_replica.node.leader or -1

    @property
    def is_joining(self) -> bool:
        return self.directory.joined and not self.metadata.nodes

    @property
    def log_directory(self) -> str:
        return self.config.data_dir

    def now_us(self) -> int:
        return self._clock.now_us()

    def wall_ms(self) -> int:
        return self._clock.wall_ms()

    def alive_nodes(self) -> Sequence[int]:
        """Return the registered nodes that are presumed up: this node, and the peers that recently sent a message.

        The result is cached briefly, because one request may need it for each of thousands of partitions.
        """
        now_us, known = self._clock.now_us(), self.metadata_replica.last_applied
        if now_us >= self._alive_until_us or known != self._alive_with:
            self._alive, self._alive_with, self._alive_until_us = self._heard_lately(now_us), known, now_us + ALIVE_US
        return self._alive

    def _heard_lately(self, now_us: int) -> Sequence[int]:
        peers = self.multiraft.transport.peers()
        alive = [self.config.node_id] if self.config.node_id in self.metadata.nodes else []
        for node_id in self.metadata.nodes:
            status = peers.get(node_id)
            heard_us = status.last_received_us if status else None
            if heard_us is not None and now_us - heard_us < ALIVE_SILENCE_US:
                alive.append(node_id)
        return sorted(alive)

    def leadership(self, topic: str, partition: int) -> backend.Leadership:
        hosted = self.hosting.find((topic, partition))
        if hosted is not None and (hosted.leader_id >= 0 or hosted.replica.last_applied):
            known = hosted.leader_id >= 0
            return backend.Leadership(hosted.leader_id, hosted.leader_epoch if known else -1, hosted.in_sync)
        # This node has no usable replica to ask. Unless a node has announced that it leads, report the first live
        # replica. That replica is the leader, knows the leader or, in a new group, is about to be elected.
        described = self.metadata.topics.get(topic)
        if described is None:
            return backend.Leadership(-1, -1, ())
        alive = set(self.alive_nodes())
        up = [node for node in described.partitions[partition].replicas if node in alive]
        leader = self.elsewhere.leader_of(described.partitions[partition].group, up)
        return backend.Leadership(leader or (up[0] if up else -1), -1, up)

    def partition(self, topic: str, partition: int) -> HostedPartition | None:
        return self.hosting.partitions.get((topic, partition))

    @property
    def refused_groups(self) -> dict[str, str]:
        """The Raft groups whose stored logs this node could not use, as a mapping from group name to reason."""
        return self.hosting.refused

    def partitions(self) -> Sequence[HostedPartition]:
        """Return the local partitions, sorted by topic and number."""
        return [self.hosting.partitions[key] for key in sorted(self.hosting.partitions)]

    def hosted(self) -> list[HostedReplica]:
        """Return all local replicas, including coordinator shards."""
        return self.hosting.hosted()

    def moving(self) -> list[HostedReplica]:
        return self.hosting.moving()

    async def describe_quorum(self) -> backend.Quorum | None:
        return await self._quorum.describe()

    def new_request_id(self) -> bytes:
        return self._rng.bytes(16)

    async def propose_metadata(self, command: bytes, timeout_s: float) -> MetadataResult:
        loop = self.multiraft.loop
        deadline = loop.time() + timeout_s
        while True:
            left = deadline - loop.time()
            patience = RETRY_S
            try:
                future = self.metadata_replica.submit(command, request_id_of(command))
            except NotLeader as error:
                if left <= 0:
                    raise backend.NotLeader(error.leader or -1) from None
                patience = left  # the wait ends early when a leader becomes known
            except ProposalDropped as error:
                if left <= 0:
                    raise backend.ProposalDropped(error.reason) from None
            else:
                break
            await asyncio.wait([self.metadata_replica.changed()], timeout=patience)
        try:
            result: MetadataResult = await asyncio.wait_for(future, max(left, 0.001))
        except TimeoutError:
            reached("a metadata command had no outcome in time")
            raise OutcomeUnknown(f"the metadata command timed out after {timeout_s:g} s") from None
        return result

    def _new_groups(self) -> tuple[Any, Callable[[Replica], Any]]:
        from seatrial.server.groups.coordinator import Coordinator
        from seatrial.server.kafka.groups.configs import consumer_limits, kept_as
        from seatrial.server.state.groups import GroupsMachine  # not needed on a node without groups

        machine = GroupsMachine()
        return machine, lambda replica: Coordinator(
            replica,
            machine,
            self._group_limits,
            self.multiraft.loop,
            wall_ms=self._clock.wall_ms,
            new_id=self._new_member_number,
            topics=self.metadata,
            consumer_limits=lambda group_id: consumer_limits(
                self.metadata.broker_configs.get(kept_as(group_id), {}), self._consumer_limits
            ),
            may_have_consumers=self.knows_consumers,
        )

    def _new_transactions(self) -> tuple[Any, Callable[[Replica], Any]]:
        from seatrial.server.state.transactions import TransactionsMachine  # not needed on a node without transactions
        from seatrial.server.transactions.coordinator import Coordinator

        machine = TransactionsMachine()
        return machine, lambda replica: Coordinator(
            replica,
            machine,
            self.multiraft.loop,
            epoch=replica.node.term,
            wall_ms=self._clock.wall_ms,
            new_producer_id=self._new_producer_id,
            tell=self.transactions.tell,
        )

    async def _new_producer_id(self) -> int | None:
        command = encode_command(AllocateProducerIds(1), request_id=self.new_request_id())
        try:
            return (await self.propose_metadata(command, PRODUCER_ID_S)).first_producer_id
        except backend.BackendError:
            return None

    def _transactional(self, hosted: HostedPartition) -> TransactionalAppends:
        from seatrial.server.transactions.appends import TransactionalAppends

        return TransactionalAppends(hosted, self.transactions.join, self._clock.wall_ms)

    @cached_property
    def transactions(self) -> Transactions:
        """The transaction service, created on first use."""
        from seatrial.server.transactions.service import Transactions

        return Transactions(self, self.calls, self.multiraft.loop)

    async def _serve_peer(self, question: bytes) -> bytes:
        return await self.transactions.serve(question)

    @property
    def shards(self) -> dict[tuple[str, int], HostedShard]:
        return self.hosting.shards

    def knows_transactions(self) -> bool:
        return TRANSACTIONS_TOPIC in self.metadata.topics or self._all_know(TRANSACTIONS)

    def knows_consumers(self) -> bool:
        return self._all_know(CONSUMERS)

    def knows_security(self) -> bool:
        return self.metadata.security.is_used or self._all_know(SECURITY)

    def _all_know(self, feature: str) -> bool:
        knowing = self.knowing[feature]
        return all(node == self.config.node_id or node in knowing for node in self.alive_nodes())

    def may_compact(self, hosted: HostedPartition) -> bool:
        """Return whether every replica of the partition is known to run a release that supports log compaction.

        A node that is down does not count as supporting it, because it may have an older release.
        """
        if hosted.machine.compacted.end:
            return True
        configuration = hosted.replica.node.configuration
        members = {*configuration.voters, *configuration.voters_outgoing, *configuration.learners}
        return members <= {self.config.node_id, *self.knowing[COMPACTION]}

    def _new_member_number(self) -> str:
        """Return a random 36-character suffix, like the one that follows the client id in Kafka's member ids."""
        digits = self._rng.bytes(16).hex()
        return "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))

    # ---- registration ----------------------------------------------------------------------------------------------

    async def register(self) -> None:
        """Register this node's addresses in the metadata, retrying until the registration is applied locally.

        Raises:
            StartError: The peers belong to another cluster, or know this node with another data directory.
            Removed: This node's id was removed from the cluster or was never added.
        """
        config = self.config
        commands = (
            SetClusterId(config.cluster_id),
            RegisterNode(
                config.node_id,
                str(config.advertise_raft or config.raft_addr),
                config.advertise_kafka.host,
                config.advertise_kafka.port,
                str(config.advertised_http),
                config.rack or None,
                self.directory.number,
                not self.directory.joined,
            ),
        )
        for command in commands:
            result = await self._propose_until_applied(encode_command(command, request_id=self.new_request_id()))
            if result.error == MetadataError.CLUSTER_ID_MISMATCH:
                raise StartError(11, f"the peers do not belong to this cluster: {result.message}; check --cluster-id")
            if result.error == MetadataError.DIRECTORY_DIFFERS:
                raise StartError(16, result.message)
            if result.error:
                raise Removed(result.message)
        self.hosting.up_to_date()
        self.registered.set()

    async def _propose_until_applied(self, command: bytes) -> MetadataResult:
        while True:
            try:
                return await self.propose_metadata(command, REGISTER_ATTEMPT_S)
            except (backend.BackendError, ProposalLost) as error:
                reached("a registration had to be repeated")
                self._logger.debug("register_retry", reason=str(error))

    # ---- metadata changes ------------------------------------------------------------------------------------------

    def _metadata_changed(self, change: MetadataChange) -> None:
        self.hosting.topics_changed(change.topics)
        for key in change.elections:
            self._hand_to_preferred(key)
        self.membership.wake()
        if change.nodes:
            self.multiraft.loop.call_soon(self._nodes_changed)

    def _hand_to_preferred(self, key: tuple[str, int]) -> None:
        """Transfer a partition to its preferred leader at a client's request, if this node leads it."""
        hosted = self.hosting.partitions.get(key)
        if hosted is None or not hosted.is_leader:
            return
        preferred = hosted.placement.replicas[0]
        if preferred != self.config.node_id and preferred in hosted.replica.node.configuration.voters:
            reached("a leader handed over to the preferred replica because a client had asked for it")
            hosted.replica.transfer_leadership(preferred)

    def _replica_gone(self, topic: Topic, partition: Partition) -> None:
        """Report to the metadata group that a moved replica was deleted here, retrying until the report is applied."""
        task = self.multiraft.loop.create_task(self._report_gone(topic, partition))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _report_gone(self, topic: Topic, partition: Partition) -> None:
        gone = ReplicaGone(topic.topic_id, partition.index, partition.target_index, self.config.node_id)
        while not self.hosting.is_closed:
            try:
                await self.propose_metadata(encode_command(gone, request_id=self.new_request_id()), REGISTER_ATTEMPT_S)
                return
            except (backend.BackendError, ProposalLost) as error:
                self._logger.debug("replica_gone_retry", reason=str(error))

    def close(self) -> None:
        """Stop the background tasks."""
        self.membership.close()
        self.hosting.close()
        self.calls.close()
        for task in list(self._tasks):
            task.cancel()

    # ---- roles -----------------------------------------------------------------------------------------------------

    def role_changed(self, replica: Replica) -> None:
        node = replica.node
        now = (role_name(replica), int(node.term), node.leader)
        if self._told.get(replica.group) == now:
            return
        self._told[replica.group] = now
        self.role_changes_seen += 1
        change = RoleChange(
            sequence=self.role_changes_seen,
            wall_ms=self._clock.wall_ms(),
            group=replica.name,
            role=now[0],
            term=now[1],
            leader=now[2],
        )
        self.role_changes.append(change)
        self.membership.wake()
        self._logger.info("role_changed", group=change.group, role=change.role, term=change.term, leader=change.leader)

    def configuration_changed(self, replica: Replica) -> None:
        configuration = replica.node.configuration
        self._logger.info(
            "configuration_changed",
            group=replica.name,
            voters=configuration.voters,
            voters_outgoing=configuration.voters_outgoing,
            learners=configuration.learners,
        )
        self.membership.wake()

    async def hand_over(self, timeout_s: float) -> None:
        """Transfer each group's leadership to its most up-to-date live follower, for up to `timeout_s`."""
        loop = self.multiraft.loop
        deadline = loop.time() + timeout_s
        alive = set(self.alive_nodes())
        while loop.time() < deadline:
            led = [r for r in self.multiraft.replicas.values() if r.node.is_leader]
            waiting = []
            for replica in led:
                status = replica.status()
                voters = alive & {*replica.node.configuration.voters}
                able = sorted((-progress.match_index, p) for p, progress in status.peers.items() if p in voters)
                if able:
                    if status.transfer_to is None:
                        replica.transfer_leadership(NodeId(able[0][1]))
                    waiting.append(replica.changed())
            if not waiting:
                return
            await asyncio.wait(waiting, timeout=0.05)


def group_settings(config: ServerConfig) -> GroupSettings:
    return GroupSettings(
        coordinators=config.group_coordinators,
        limits=GroupLimits(
            min_session_timeout_ms=config.group_min_session_timeout_ms,
            max_session_timeout_ms=config.group_max_session_timeout_ms,
            initial_rebalance_delay_ms=config.group_initial_rebalance_delay_ms,
        ),
        consumers=ConsumerLimits(
            session_timeout_ms=config.group_consumer_session_timeout_ms,
            heartbeat_interval_ms=config.group_consumer_heartbeat_interval_ms,
        ),
        offsets_retention_ms=config.offsets_retention_minutes * 60_000,
    )


ROLE_NAMES: Final = {role: role.name.lower().replace("_", "-") for role in Role}


def role_name(replica: Replica) -> str:
    """Return "follower", "pre-candidate", "candidate" or "leader"."""
    return ROLE_NAMES[replica.node.role]
