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
    """A part of a response that is sent from a file."""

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
    """A batch was rejected because its producer's earlier batches may still be in flight.

    This happens when an idempotent producer's first batch for a partition has a sequence number other than 0.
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
    """Leadership or the quorum was lost, or the request timed out, during replication. It may still be applied."""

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
        may_join: Whether the partition may be added to the transaction if it is not yet part of it.
        knows_abortable: Whether the client understands TRANSACTION_ABORTABLE, the error for a partition that may not be
            added.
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
        """Return the idempotent producers that this replica knows, including transactional ones."""

    @property
    def size_bytes(self) -> int:
        """The size of the records that this replica stores."""

    def append(self, command: bytes, *, may_wait: bool = True) -> asyncio.Future[AppendOutcome]:
        """Start replicating a `partition_log.encode_append` command, or queue it behind appends waiting for log space.

        Raises NotLeader or DiskNearlyFull, or ProposalDropped if it would have to wait and `may_wait` is false. The
        future may fail with NotLeader, ProposalLost or OutcomeUnknown. Cancelling it withdraws a queued command.
        """

    def append_in_transaction(
        self, batch: TransactionalBatch, *, may_wait: bool = True
    ) -> asyncio.Future[AppendOutcome]:
        """Append like `append`. Both the call and the future may also fail with TransactionRefused."""

    def known_as(self, producer_id: int, epoch: int, sequence: int) -> tuple[int, int]:
        """Return the (producer ID, sequence) to store for the producer's next batch (see `state.producer_aliases`).

        Raises PredecessorAwaited, or TransactionRefused while the producer has an open transaction here.
        """

    def waits_for(self) -> asyncio.Future[None] | None:
        """Return a future that resolves once the appends queued so far have left the queue, or None if it is empty."""

    def trim(self, offset: int) -> asyncio.Future[TrimOutcome]:
        """Delete the records before `offset` on every replica. The future returns the new log start offset.

        It waits, raises and fails like `append`.
        """

    def read(self, offset: int, max_bytes: int, *, end: int, from_files: bool = False) -> RecordsRead:
        """Return whole batches in wire format, starting with the one that contains `offset`.

        `end` is the high watermark or the last stable offset. The result has at least one batch if there is any before
        `end`, and then as many as fit in `max_bytes`. `from_files` means that the caller can send directly from the
        storage files. The base offset and leader epoch are filled in by `records.patched_batch`.

        Raises LogUnreadable, as do the methods that look up an offset by time.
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
        """Return (epoch, end offset) of the last epoch at or below `epoch`, as `PartitionLog.end_offset_for_epoch`."""

    def epoch_at(self, offset: int) -> int:
        """Return the leader epoch of the record at this offset, or -1 if unknown."""

    @property
    def vouched_us(self) -> int:
        """The time up to which this replica is confirmed to be up to date, or -1 if unknown.

        Everything that was committed by this time, on the backend's clock, is visible here.
        """

    def want_vouched(self, since_us: int, until_us: int) -> None:
        """Ask the leader to confirm that this replica has everything that was committed by `since_us`.

        Attempts continue until `until_us`. On success, `vouched_us` advances and the future from `changed` resolves.
        `since_us` must not be in the future.
        """

    def replica_views(self, client: str) -> Sequence[ReplicaView]:
        """Return the leader's view of all replicas. `client` is not counted as a reader."""

    def reader_told(self, client: str, node: int) -> None:
        """Record that the client was directed to read from `node`."""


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
        """Return whether all live nodes can read users and ACLs in the metadata."""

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
        """The maximum number of partitions for each node that has reported its limit."""

    def leadership(self, topic: str, partition: int) -> Leadership:
        """Return a partition's leadership, even if this node has no replica of it."""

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
