"""Locate transaction coordinators, and carry the RPCs between coordinators and participants.

A partition's leader calls the coordinator before accepting the first batch of a transaction, and the coordinator sends
the outcome to all participants. Either may be on any node (`net.peer_rpc`). Both calls are idempotent.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias

import msgspec

from seatrial.server.groups.service import Groups
from seatrial.server.groups.shard import HostedShard
from seatrial.server.kafka.backend import Leadership
from seatrial.server.kafka.groups.settings import GROUPS_TOPIC, TRANSACTIONS_TOPIC, shard_of
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.transaction_backend import Joined, TransactionCoordinator
from seatrial.server.raft.ids import NodeId
from seatrial.server.state.metadata import MetadataMachine
from seatrial.server.state.transactions import Pair, Participant
from seatrial.server.transactions.coordinator import Ending

if TYPE_CHECKING:
    from seatrial.server.net.peer_rpc import PeerCalls
    from seatrial.server.partitions.partition import HostedPartition

ASK_S: Final = 1.0  # timeout of one call
JOIN_S: Final = 2.0  # total time to reach a coordinator that can decide
RETRY_S: Final = 0.02
NOT_THERE: Final = (
    ErrorCode.NOT_COORDINATOR,
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
)


class _Join(msgspec.Struct, frozen=True, array_like=True, tag=1):
    transactional_id: str
    producer: Pair
    participant: Participant
    may_add: bool


class _End(msgspec.Struct, frozen=True, array_like=True, tag=2):
    participant: Participant
    producer: Pair
    number: int
    commits: bool
    coordinator_epoch: int


class _Answer(msgspec.Struct, frozen=True, array_like=True):
    error: int
    number: int = 0


_Question: TypeAlias = _Join | _End
_encoder = msgspec.msgpack.Encoder()
_questions: msgspec.msgpack.Decoder[_Question] = msgspec.msgpack.Decoder(_Question)
_answers = msgspec.msgpack.Decoder(_Answer)


class BrokerView(Protocol):
    """The part of the broker that this module uses."""

    metadata: MetadataMachine
    groups: Groups

    @property
    def shards(self) -> dict[tuple[str, int], HostedShard]: ...

    def leadership(self, topic: str, partition: int) -> Leadership: ...

    def alive_nodes(self) -> Sequence[int]: ...

    def partition(self, topic: str, partition: int) -> HostedPartition | None: ...


class Transactions:
    """This node's transaction service, which implements `TransactionBackend`."""

    def __init__(self, cluster: BrokerView, calls: PeerCalls, loop: asyncio.AbstractEventLoop) -> None:
        self._cluster = cluster
        self._calls = calls
        self._loop = loop

    @property
    def are_created(self) -> bool:
        return TRANSACTIONS_TOPIC in self._cluster.metadata.topics

    def _number(self, transactional_id: str) -> int | None:
        topic = self._cluster.metadata.topics.get(TRANSACTIONS_TOPIC)
        return None if topic is None else shard_of(transactional_id, len(topic.partitions))

    def leader_of(self, transactional_id: str) -> int:
        number = self._number(transactional_id)
        return -1 if number is None else self._cluster.leadership(TRANSACTIONS_TOPIC, number).leader_id

    def coordinator_of(self, transactional_id: str) -> TransactionCoordinator | ErrorCode:
        number = self._number(transactional_id)
        shard = None if number is None else self._cluster.shards.get((TRANSACTIONS_TOPIC, number))
        return ErrorCode.NOT_COORDINATOR if shard is None else shard.coordinator

    def coordinators(self) -> Sequence[TransactionCoordinator | ErrorCode]:
        shards = sorted(self._cluster.shards.items())
        return [shard.coordinator for (topic, _), shard in shards if topic == TRANSACTIONS_TOPIC and shard.is_leader]

    # ---- client side -----------------------------------------------------------------------------------------------

    async def join(self, transactional_id: str, producer: Pair, participant: Participant, *, may_add: bool) -> Joined:
        question = _Join(transactional_id, producer, participant, may_add)
        deadline = self._loop.time() + JOIN_S
        while self._loop.time() < deadline:
            number = self._number(transactional_id)
            answer = None if number is None else await self._ask_leader((TRANSACTIONS_TOPIC, number), question)
            if answer is not None:
                return Joined(ErrorCode(answer.error), answer.number)
            await asyncio.sleep(RETRY_S)
        return Joined(ErrorCode.COORDINATOR_NOT_AVAILABLE)

    async def tell(self, participant: Participant, ending: Ending) -> bool:
        """Send a transaction's outcome to one participant.

        Return True if the participant acknowledged it, or if the participant's topic no longer exists.
        """
        place = self._place_of(participant)
        if place is None:  # an unknown topic may just be newer than the local metadata
            return await self._cluster.groups.metadata_is_current() and self._place_of(participant) is None
        answer = await self._ask_leader(place, _End(participant, *ending))
        return answer is not None and answer.error == ErrorCode.NONE

    def _place_of(self, participant: Participant) -> tuple[str, int] | None:
        """Return the (topic name, partition) that stores the participant's data, or None if the topic does not exist.

        For a consumer group, this is the partition of the internal topic that holds its offsets.
        """
        if participant.topic_id:
            topic = self._cluster.metadata.topic_by_id(participant.topic_id)
            return None if topic is None else (topic.name, participant.partition)
        groups = self._cluster.metadata.topics.get(GROUPS_TOPIC)
        return None if groups is None else (GROUPS_TOPIC, shard_of(participant.group, len(groups.partitions)))

    async def _ask_leader(self, place: tuple[str, int], question: _Question) -> _Answer | None:
        """Send a request to the leader of the (topic, partition) `place`.

        Return the response, or None if no leader could be reached.

        The presumed leader is tried first, and then every live node that hosts the partition. The presumed leader may
        be wrong or unknown, for example if the local replica is damaged.
        """
        believed, hosts = self._cluster.leadership(*place).leader_id, self._cluster.metadata.topics[place[0]]
        alive = [node for node in self._cluster.alive_nodes() if node in hosts.partitions[place[1]].hosts]
        for node in dict.fromkeys((believed, *alive)):
            said = None if node < 0 else await self._calls.ask(NodeId(node), _encoder.encode(question), ASK_S)
            answer = None if said is None else _answers.decode(said)
            if answer is not None and answer.error not in NOT_THERE:
                return answer
        return None

    # ---- server side -----------------------------------------------------------------------------------------------

    async def serve(self, question: bytes) -> bytes:
        """Handle an RPC from another node and return the encoded response."""
        asked = _questions.decode(question)
        if isinstance(asked, _Join):
            answer = await self._serve_join(asked)
        else:
            answer = _Answer(await self._serve_end(asked))
        return _encoder.encode(answer)

    async def _serve_join(self, asked: _Join) -> _Answer:
        coordinator = self.coordinator_of(asked.transactional_id)
        if isinstance(coordinator, ErrorCode):
            return _Answer(coordinator)
        joined = await coordinator.join(
            asked.transactional_id, asked.producer, (asked.participant,), may_add=asked.may_add
        )
        return _Answer(joined.error, joined.number)

    async def _serve_end(self, asked: _End) -> ErrorCode:
        ending = Ending(asked.producer, asked.number, asked.commits, asked.coordinator_epoch)
        if not asked.participant.topic_id:
            coordinator = self._cluster.groups.coordinator_of(asked.participant.group)
            if isinstance(coordinator, ErrorCode):
                return coordinator
            return await coordinator.end_transaction(
                asked.participant.group, ending.producer.producer_id, ending.number, commits=ending.commits
            )
        topic = self._cluster.metadata.topic_by_id(asked.participant.topic_id)
        partition = None if topic is None else self._cluster.partition(topic.name, asked.participant.partition)
        if partition is None:
            return ErrorCode.NOT_LEADER_OR_FOLLOWER
        return await partition.in_transactions.end(ending)
