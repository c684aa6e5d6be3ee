"""The broker interface that the protocol handlers use. `server/` implements it, and tests use a fake.

Invariant: no call blocks. A call that has to wait returns a future of the running event loop. The `definite` attribute
of its exception indicates whether the operation is known not to have happened.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple, Protocol, TypeAlias

from seatrial.server.kafka.groups.settings import GroupSettings
from seatrial.server.kafka.journal import Journal
from seatrial.server.kafka.preferred_replica import ReplicaView
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.metadata import MetadataMachine, MetadataResult
from seatrial.server.state.partition_log import AppendOutcome, ProducerView, TrimOutcome
from seatrial.server.state.partition_transactions import AbortedTransaction

if TYPE_CHECKING:
    from seatrial.server.kafka.groups.backend import GroupBackend  # imported on the first group request
    from seatrial.server.kafka.transaction_backend import TransactionBackend

Buffer: TypeAlias = bytes | bytearray | memoryview


class InFile(Protocol):
    """A region of a log file that is sent as part of a response, without first being read into memory."""

    def __len__(self) -> int: ...

    def read(self) -> bytes:
        """Return all the bytes. Raises OSError."""


Sendable: TypeAlias = Buffer | InFile


class RecordsRead(NamedTuple):
    """Whole batches in wire format, their size in bytes, and the offset after their last record."""

    parts: Sequence[Sendable]
    size: int
    end: int


class BackendError(Exception):
    """A failure outside the Kafka protocol. If `definite` is true, the operation did not and will not happen."""

    definite = True


class NotLeader(BackendError):
    """This node cannot accept the command and appended nothing. `leader_id` is the node to ask, or -1 if unknown."""

    def __init__(self, leader_id: int = -1) -> None:
        super().__init__(f"not the leader; the leader is {leader_id if leader_id >= 0 else 'unknown'}")
        self.leader_id = leader_id


class ProposalDropped(BackendError):
    """Too many entries are waiting to be committed. Nothing was appended, and the caller can retry later."""


class PredecessorAwaited(ProposalDropped):
    """A batch was rejected because earlier batches of its producer may still be in flight.

    This happens when the first batch that a partition receives from an idempotent producer has a sequence number other
    than 0.
    """

    def __init__(self, producer_id: int, sequence: int) -> None:
        super().__init__(f"producer {producer_id} starts at sequence {sequence}; earlier batches may be in flight")


class DiskNearlyFull(BackendError):
    """This node has no space for more records. Nothing was appended, and the caller can retry when there is space."""


class TransactionRefused(BackendError):
    """A batch cannot be added to its transaction. `error` is the Kafka error code."""

    def __init__(self, error: ErrorCode, message: str) -> None:
        super().__init__(message)
        self.error = error


class ProposalLost(BackendError):
    """The entry was appended here, but another leader's entry was committed in its place, so it was not applied."""


class OutcomeUnknown(BackendError):
    """The command may or may not be applied.

    While it was being replicated, the node lost its leadership or its quorum, or the request timed out.
    """

    definite = False


class LogUnreadable(BackendError):
    """This node cannot read the requested data from its disk. Another replica may have it."""


@dataclass(frozen=True, slots=True)
class Leadership:
    """This node's view of a partition's leader. `leader_id` and `leader_epoch` are -1 if unknown."""

    leader_id: int
    leader_epoch: int
    in_sync: Sequence[int]


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionalBatch:
    """A batch that is part of a transaction.

    Attributes:
        may_join: Whether this batch may add its partition to the transaction implicitly.
        knows_abortable: Whether the client understands the error code TRANSACTION_ABORTABLE. That code is returned if
            the partition is not in the transaction and may not be added.
    """

    transactional_id: str
    may_join: bool
    records: Buffer
    record_count: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    max_timestamp: int
    knows_abortable: bool = False


class QuorumMember(NamedTuple):
    """A replica of the metadata log as its leader sees it. Times are wall-clock times, and -1 means unknown."""

    node_id: int
    log_end_offset: int
    last_contact_ms: int
    caught_up_ms: int
    is_voter: bool


class Quorum(NamedTuple):
    """The state of the metadata group according to its leader."""

    leader_id: int
    leader_epoch: int
    high_watermark: int
    members: list[QuorumMember]


class PartitionBackend(Protocol):
    """One partition's replica on this node."""

    @property
    def topic(self) -> str: ...

    @property
    def topic_id(self) -> bytes:
        """The 16-byte topic ID."""

    @property
    def partition(self) -> int: ...

    @property
    def is_leader(self) -> bool: ...

    @property
    def is_established(self) -> bool:
        """Whether this replica is an established leader, meaning that it has applied an entry of its own term.

        Its high watermark then covers every acknowledged record. A follower, or a leader before that point, may lag
        behind what a client has already seen.
        """

    @property
    def is_catching_up(self) -> bool:
        """Whether this replica knows of committed entries that it has not yet applied.

        This also happens on a leader whose disk is slower than its followers'. The followers then serve records that
        the leader does not serve yet.
        """

    @property
    def leader_id(self) -> int:
        """The leader's node ID, or -1 if unknown."""

    @property
    def leader_epoch(self) -> int:
        """The current Raft term."""

    @property
    def replicas(self) -> Sequence[int]: ...

    @property
    def in_sync(self) -> Sequence[int]: ...

    @property
    def log_start_offset(self) -> int: ...

    @property
    def high_watermark(self) -> int:
        """The offset after the last record applied here."""

    @property
    def last_stable_offset(self) -> int:
        """The offset before which every transaction has ended. It is at most the high watermark."""

    def aborted(self, first: int, end: int) -> Sequence[AbortedTransaction]:
        """Return the aborted transactions to exclude from a read of the offsets [first, end)."""

    def producers(self) -> Sequence[ProducerView]:
        """Return the state of each idempotent or transactional producer that has written to this partition."""

    @property
    def size_bytes(self) -> int:
        """The size of the records that this replica stores."""

    def append(self, command: bytes, *, may_wait: bool = True) -> asyncio.Future[AppendOutcome]:
        """Start replicating an append, and return a future for its result.

        `command` comes from `partition_log.encode_append`. If the Raft log has too much uncommitted data, the command
        waits in a queue, and cancelling the future removes it from that queue. If `may_wait` is false, ProposalDropped
        is raised instead.

        Also raises NotLeader or DiskNearlyFull. The future may fail with NotLeader, ProposalLost or OutcomeUnknown.
        """

    def append_in_transaction(
        self, batch: TransactionalBatch, *, may_wait: bool = True
    ) -> asyncio.Future[AppendOutcome]:
        """Start replicating a batch that is part of a transaction, and return a future for its result.

        Queueing and errors are the same as for `append`. In addition, the call or the future may raise
        TransactionRefused.
        """

    def known_as(self, producer_id: int, epoch: int, sequence: int) -> tuple[int, int]:
        """Return the (producer ID, sequence number) under which to log a batch of an idempotent producer.

        They differ from the arguments if the producer's first batch here had a sequence number other than 0. Such a
        producer is logged under an alias ID, with sequence numbers from 0 (see `state.producer_aliases`).

        Raises PredecessorAwaited if an earlier batch may still arrive. Raises TransactionRefused if the producer has an
        open transaction in this partition.
        """

    def waits_for(self) -> asyncio.Future[None] | None:
        """Return a future that resolves when the appends now waiting for room in the Raft log have left their queue.

        Return None if no append is waiting.
        """

    def trim(self, offset: int) -> asyncio.Future[TrimOutcome]:
        """Delete the records before `offset` on every replica, and return a future for the new log start offset.

        The deletion is replicated like an append. It may be queued, and has the same errors as `append`.
        """

    def read(self, offset: int, max_bytes: int, *, end: int, from_files: bool = False) -> RecordsRead:
        """Return whole record batches in wire format, starting with the batch that contains `offset`.

        The read stops at `end`, which is the high watermark or the last stable offset. The first batch is returned even
        if it exceeds `max_bytes`, and further batches only if they fit. With `from_files`, the result may contain file
        regions for zero-copy sending. Each batch's base offset and leader epoch are filled in
        (`records.patched_batch`).

        Raises LogUnreadable if the data cannot be read from disk. The methods that look up an offset by time raise it
        too.
        """

    def changed(self) -> asyncio.Future[None]:
        """Return a future that resolves when the high watermark advances or the leadership changes.

        All waiters may share the future, so attach callbacks and never cancel it.
        """

    def offset_for_time(self, timestamp_ms: int) -> tuple[int, int]:
        """Return (offset, timestamp) of the first committed record at or after the time, or (-1, -1) if none."""

    def offset_of_max_timestamp(self) -> tuple[int, int]:
        """Return (offset, timestamp) of the committed record with the greatest timestamp, or (-1, -1) if none."""

    def end_offset_for_epoch(self, epoch: int) -> tuple[int, int]:
        """Find the latest leader epoch that is at most `epoch`, and return that epoch and the offset at which it ends.

        See `PartitionLog.end_offset_for_epoch` for epochs outside the log's range.
        """

    def epoch_at(self, offset: int) -> int:
        """Return the leader epoch of the record at this offset, or -1 if unknown."""

    @property
    def vouched_us(self) -> int:
        """The latest time at which this replica is known to have been up to date, or -1 if there is no such time.

        Every record that was committed by then can be read here. The time is a value of `Backend.now_us`.
        """

    def want_vouched(self, since_us: int, until_us: int) -> None:
        """Ask the leader to confirm that this replica has every record that was committed by the time `since_us`.

        The request is retried in the background until the time `until_us`. When the leader confirms, `vouched_us`
        advances and the future returned by `changed()` resolves. `since_us` must not be in the future.
        """

    def replica_views(self, client: str) -> Sequence[ReplicaView]:
        """Return each replica's state as the leader sees it, for choosing the replica that a consumer should read from.

        The state includes the replica's number of consumers. The requesting consumer, `client`, is left out of that
        count.
        """

    def reader_told(self, client: str, node: int) -> None:
        """Record that the consumer `client` was redirected to the replica on `node`.

        It then counts as one of that replica's consumers in `replica_views`.
        """


class Backend(Protocol):
    """This node's view of the cluster."""

    @property
    def node_id(self) -> int: ...

    @property
    def cluster_id(self) -> str: ...

    @property
    def controller_id(self) -> int:
        """The leader of the metadata group, or -1 if unknown."""

    @property
    def metadata(self) -> MetadataMachine:
        """The cluster metadata. It is read-only for handlers and changes when entries are applied."""

    @property
    def groups(self) -> GroupBackend:
        """The backend for consumer groups."""

    @property
    def transactions(self) -> TransactionBackend:
        """The backend for transactions."""

    def knows_consumers(self) -> bool:
        """Return whether all nodes support groups of the consumer protocol (KIP-848)."""

    def knows_transactions(self) -> bool:
        """Return whether all live nodes can read a log with transactions. Older releases cannot."""

    def knows_security(self) -> bool:
        """Return whether all live nodes run a release that supports users and ACLs in the cluster metadata."""

    @property
    def is_joining(self) -> bool:
        """Whether this node is joining a cluster and does not yet know any broker, including itself."""

    def now_us(self) -> int:
        """Return the monotonic time in microseconds."""

    def wall_ms(self) -> int:
        """Return this node's wall-clock time in milliseconds since 1970."""

    def alive_nodes(self) -> Sequence[int]:
        """Return the sorted IDs of the nodes that are believed to be up, including this one."""

    @property
    def replicas_max(self) -> Mapping[int, int]:
        """The maximum number of partitions that each node can host, by node ID.

        Nodes that reported no limit are omitted.
        """

    def leadership(self, topic: str, partition: int) -> Leadership:
        """Return a partition's leader and leader epoch as this node knows them, even without a local replica."""

    @property
    def log_directory(self) -> str:
        """The directory in which this node stores records, as the operator specified it."""

    def partitions(self) -> Sequence[PartitionBackend]:
        """Return all replicas on this node, sorted by topic and partition."""

    def partition(self, topic: str, partition: int) -> PartitionBackend | None:
        """Return the replica on this node, or None if there is none yet."""

    async def propose_metadata(self, command: bytes, timeout_s: float) -> MetadataResult:
        """Replicate a `metadata.encode_command` command and return its result after it is applied here.

        Any node accepts the command and forwards it to the leader. Raises NotLeader if no leader is known,
        ProposalDropped, ProposalLost, or OutcomeUnknown after `timeout_s`.
        """

    async def describe_quorum(self) -> Quorum | None:
        """Return the state of the metadata group, or None if its leader is unknown or does not respond."""

    def new_request_id(self) -> bytes:
        """Return a 16-byte ID that is unique among the cluster's commands."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerSettings:
    """Broker settings, shared by all connections."""

    auto_create_topics: bool = False
    default_partitions: int = 1
    default_replication_factor: int = 3
    max_partitions: int = 10_000  # per topic
    max_message_bytes: int = 1_048_588  # per record batch, like Kafka's message.max.bytes
    fetch_max_bytes: int = 55 << 20  # per Fetch response, like Kafka's fetch.max.bytes
    fetch_from_followers: bool = True  # KIP-392
    follower_staleness_max_ms: int = 10_000  # limit for reads from a follower; 0 means no limit
    spread_readers: bool = False  # spread consumers without a rack over all replicas too
    # How long a fetch waits for a leader to be elected, or to confirm that a replica is up to date.
    leader_patience_ms: int = 1_000
    syncs: bool = True  # records are synced to disk before they are acknowledged
    metadata_timeout_ms: int = 15_000  # for metadata commands when the client specifies no timeout
    retention_check_s: float = 1.0  # how often retention by age and size is checked
    groups: GroupSettings = field(default_factory=GroupSettings)
    security_protocol: str = "PLAINTEXT"  # Kafka's name of the protocol
    journal: Journal | None = None  # only with --test-journal
    listens_at: str = ""  # host:port
    has_acls: bool = False  # clients may only do what the ACLs allow
