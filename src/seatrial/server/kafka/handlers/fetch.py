"""The Fetch handler. It reads committed batches and long-polls if there is too little data.

Invariants:
- A request has one deadline, however many partitions it lists.
- Neither a leader nor a follower (KIP-392) returns data beyond its high watermark, or beyond its last stable offset
  for `read_committed`. The list of aborted transactions is current as of the response.
- The data meets the client's staleness limit (`read_consistency`) and, on a follower, the broker's limit too. A replica
  that cannot confirm this in time redirects the client or returns an error.
- The first partition with data returns at least one whole batch, even above the client's limits (KIP-74).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from seatrial.marks import reached
from seatrial.server.kafka.backend import Backend, BrokerSettings, LogUnreadable, PartitionBackend, Sendable
from seatrial.server.kafka.context import ClientContext
from seatrial.server.kafka.leaders import endpoints_of, epoch_error, leader_hint, local_partition
from seatrial.server.kafka.preferred_replica import NEVER_S, Limits, ReplicaView, preferred_replica
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.protocol.fetch_codec import (
    TOPIC_IDS_FROM,
    FetchRequest,
    PartitionData,
    PartitionFetch,
    TopicFetch,
    decode_request,
    encode_response,
)
from seatrial.server.kafka.protocol.produce_codec import LeaderHint
from seatrial.server.kafka.read_consistency import BadDemand, demanded_age_us
from seatrial.server.state.partition_transactions import AbortedTransaction

_MAX_WAIT_MS: Final = 300_000
_PREFERRED_REPLICA_FROM: Final = 11

Reply = Callable[[Sequence[Sendable]], list[Sendable]]


def serve(
    backend: Backend,
    settings: BrokerSettings,
    client: ClientContext,
    data: memoryview,
    position: int,
    version: int,
    reply: Reply,
) -> list[Sendable] | asyncio.Future[list[Sendable]]:
    """Handle the Fetch request whose body starts at `position` in `data`.

    Return the response, or a future of it if the request has to wait. `reply` adds the framing to a response body.
    Raises MalformedMessage.
    """
    request = decode_request(data, position, version)
    if request.session_epoch > 0:
        # This broker never creates fetch sessions (it always returns ID 0), so the session is another broker's.
        return reply(encode_response([], version, error=ErrorCode.FETCH_SESSION_ID_NOT_FOUND))
    attempt = _Attempt(backend, settings, client, request, version)
    attempt.read(final=request.max_wait_ms <= 0)
    if attempt.is_complete or not attempt.replicas:
        return reply(attempt.response())
    return _PendingFetch(attempt, reply).future


class _Attempt:
    """Reads the partitions of one Fetch request. The read is repeated while the request long-polls.

    A partition may have to wait for a leader to be elected, or for confirmation that its replica is up to date.

    Attributes:
        is_patient: Whether the time allowed for such waits has not yet run out.
        needs_patience: Whether the last read found a partition that has to wait in this way.
    """

    __slots__ = (
        "_arrived_us",
        "_backend",
        "_client",
        "_demanded_us",
        "_is_clear",
        "_led",
        "_preferred",
        "_settings",
        "_version",
        "_waits",
        "answers",
        "is_complete",
        "is_patient",
        "needs_patience",
        "replicas",
        "request",
    )

    def __init__(
        self,
        backend: Backend,
        settings: BrokerSettings,
        client: ClientContext,
        request: FetchRequest,
        version: int,
    ) -> None:
        self._backend = backend
        self._settings = settings
        self._client = client
        self._version = version
        self._arrived_us = backend.now_us()
        try:
            self._demanded_us = demanded_age_us(client.client_id)
            self._is_clear = True
        except BadDemand:
            self._demanded_us, self._is_clear = None, False
        self._led: set[PartitionBackend] = set()  # partitions that this node led during the request
        self._preferred: dict[PartitionBackend, int] = {}  # decided once per request
        self.request = request
        self.answers: list[tuple[TopicFetch, list[PartitionData]]] = []
        self.replicas: list[PartitionBackend] = []  # a change to one of these triggers another pass
        self.is_complete = False
        self.is_patient = True
        self.needs_patience = False
        self._waits = False

    @property
    def patience_s(self) -> float:
        return self._settings.leader_patience_ms / 1000

    def read(self, *, final: bool) -> None:
        """Read all requested partitions and store the results in `answers`.

        `final` means that the request's deadline has passed, so it must not wait for more records.
        """
        request = self.request
        budget = max(min(request.max_bytes, self._settings.fetch_max_bytes), 0)
        total = 0
        self.answers, self.replicas, self.is_complete = [], [], final
        self.needs_patience = self._waits = False
        for topic in request.topics:
            answers: list[PartitionData] = []
            self.answers.append((topic, answers))
            for wanted in topic.partitions:
                answer = self._read_partition(topic, wanted, budget - total, total == 0, final)
                answers.append(answer)
                total += answer.size
                if answer.error or answer.preferred_read_replica >= 0:
                    self.is_complete = True
        if total >= request.min_bytes:
            self.is_complete = True
        if self._waits:
            self.is_complete = False

    def _read_partition(
        self, topic: TopicFetch, wanted: PartitionFetch, budget: int, is_first: bool, final: bool
    ) -> PartitionData:
        found = self._find(topic, wanted)
        if isinstance(found, PartitionData):
            return found
        replica = found
        error = self._refusal(replica, wanted, final)
        if error:
            return self._without_records(wanted, replica, error, leader=self._hint(replica, error))
        self.replicas.append(replica)
        preferred = self._preferred_replica(replica, wanted.offset)
        if preferred >= 0:
            return self._without_records(wanted, replica, preferred=preferred)
        if not self._is_fresh(replica):
            return self._not_vouched(replica, wanted, final)
        records: Sequence[Sendable] = ()
        size = 0
        end = self._end_of(replica)
        aborted: Sequence[AbortedTransaction] = ()
        if (is_first or budget > 0) and wanted.offset < end:
            limit = max(min(wanted.max_bytes, budget), 0)
            try:
                records, size, end = replica.read(wanted.offset, limit, end=end, from_files=self._client.takes_files)
            except LogUnreadable:
                return self._without_records(wanted, replica, ErrorCode.KAFKA_STORAGE_ERROR)
            if size > limit and not is_first:
                records, size = (), 0  # only the first partition with data may exceed the limit
            if records and self.request.read_committed:
                aborted = replica.aborted(wanted.offset, end)
        return PartitionData(
            wanted.partition,
            ErrorCode.NONE,
            replica.high_watermark,
            replica.log_start_offset,
            -1,
            records,
            size,
            last_stable_offset=replica.last_stable_offset,
            aborted=aborted,
        )

    def _end_of(self, replica: PartitionBackend) -> int:
        """Return the offset up to which the client may read."""
        return replica.last_stable_offset if self.request.read_committed else replica.high_watermark

    def _without_records(
        self,
        wanted: PartitionFetch,
        replica: PartitionBackend,
        error: ErrorCode = ErrorCode.NONE,
        *,
        preferred: int = -1,
        leader: LeaderHint | None = None,
    ) -> PartitionData:
        if error:
            return PartitionData(wanted.partition, error, leader=leader)
        return PartitionData(
            wanted.partition,
            error,
            replica.high_watermark,
            replica.log_start_offset,
            preferred,
            last_stable_offset=replica.last_stable_offset,
        )

    def _find(self, topic: TopicFetch, wanted: PartitionFetch) -> PartitionBackend | PartitionData:
        name = topic.name
        if self._version >= TOPIC_IDS_FROM:
            known = self._backend.metadata.topic_by_id(topic.topic_id)
            if known is None:
                return PartitionData(wanted.partition, ErrorCode.UNKNOWN_TOPIC_ID)
            name = known.name
        access = self._client.access
        if access is not None and not access.reads(name):
            return PartitionData(wanted.partition, ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        found = local_partition(self._backend, name, wanted.partition)
        if isinstance(found, ErrorCode):
            hint = (
                leader_hint(self._backend, name, wanted.partition)
                if found == ErrorCode.NOT_LEADER_OR_FOLLOWER
                else None
            )
            return PartitionData(wanted.partition, found, leader=hint)
        return found

    def _refusal(self, replica: PartitionBackend, wanted: PartitionFetch, final: bool) -> ErrorCode:
        if not self._is_clear:
            return ErrorCode.INVALID_REQUEST
        if replica.is_leader:
            self._led.add(replica)
        elif not self._settings.fetch_from_followers or replica in self._led:
            return ErrorCode.NOT_LEADER_OR_FOLLOWER
        error = epoch_error(replica, wanted.leader_epoch)
        if error:
            return error
        if wanted.offset < replica.log_start_offset:
            return ErrorCode.OFFSET_OUT_OF_RANGE
        if replica.leader_id < 0 and wanted.offset >= self._end_of(replica):
            # A follower without a leader receives nothing new. Make the client look for another node unless a leader is
            # elected shortly.
            self.needs_patience = True
            return ErrorCode.NOT_LEADER_OR_FOLLOWER if final or not self.is_patient else ErrorCode.NONE
        if wanted.offset > replica.high_watermark and final and replica.is_established and not replica.is_catching_up:
            # Only an up-to-date leader can be sure of this. A follower or a new leader may lag behind an offset that
            # the client has already read.
            return ErrorCode.OFFSET_OUT_OF_RANGE
        return ErrorCode.NONE

    # ---- freshness -------------------------------------------------------------------------------------------------

    def _is_fresh(self, replica: PartitionBackend) -> bool:
        """Return whether the replica is known to be recent enough for the staleness limit of this request.

        If it is not, start confirming that the replica is up to date.
        """
        bound_us = self._demanded_us
        if bound_us is None:
            bound_us = 0 if replica.is_leader else self._settings.follower_staleness_max_ms * 1000
            if bound_us == 0:
                return True
        since_us, vouched_us = self._arrived_us - bound_us, replica.vouched_us
        until_us = self._arrived_us + 1000 * max(self._settings.leader_patience_ms, self.request.max_wait_ms)
        if vouched_us < since_us:
            replica.want_vouched(since_us, until_us)
            return False
        if vouched_us < since_us + bound_us // 2:
            replica.want_vouched(self._arrived_us, until_us)  # refresh early, so that later requests need not wait
        return True

    def _not_vouched(self, replica: PartitionBackend, wanted: PartitionFetch, final: bool) -> PartitionData:
        """Return the result, without records, for a replica that is not confirmed to be up to date.

        The request keeps waiting while time remains. After that, a leader returns OFFSET_NOT_AVAILABLE, and a follower
        directs the client to the leader.
        """
        self.needs_patience = True
        if self.is_patient or not final:
            self._waits = True
            return self._without_records(wanted, replica)
        if replica.is_leader:
            reached("a leader that nobody vouched for answered no fetch")
            return self._without_records(wanted, replica, ErrorCode.OFFSET_NOT_AVAILABLE)
        reached("a follower that nobody vouched for sent a consumer away")
        me = self._backend.node_id
        own = ReplicaView(node=me, lag_s=NEVER_S)
        better = preferred_replica(
            asked=me, leader=replica.leader_id, replicas=[own], offset=wanted.offset, limits=self._limits
        )
        if better >= 0 and self._version >= _PREFERRED_REPLICA_FROM:
            return self._without_records(wanted, replica, preferred=better)
        error = ErrorCode.NOT_LEADER_OR_FOLLOWER
        return self._without_records(wanted, replica, error, leader=self._hint(replica, error))

    # ---- where to read ---------------------------------------------------------------------------------------------

    @property
    def _limits(self) -> Limits:
        most_ms = self._settings.follower_staleness_max_ms
        return Limits(lag_s=most_ms / 1000) if most_ms else Limits()

    def _preferred_replica(self, replica: PartitionBackend, offset: int) -> int:
        """Return the node that the client should read from instead of this leader, or -1 if it should stay."""
        settings, rack = self._settings, self.request.rack
        if not replica.is_leader or not settings.fetch_from_followers or self._version < _PREFERRED_REPLICA_FROM:
            return -1
        if not rack and not settings.spread_readers:
            return -1
        decided = self._preferred.get(replica)
        if decided is None:
            client, me = self._client.peer, self._backend.node_id
            if rack and not settings.spread_readers and self._is_in(rack):
                # Fast path for the common case. `preferred_replica` would give the same result.
                replica.reader_told(client, me)
                self._preferred[replica] = -1
                return -1
            views = replica.replica_views(client)
            best = preferred_replica(
                asked=me,
                leader=me,
                replicas=views,
                offset=offset,
                rack=rack,
                spread=settings.spread_readers,
                limits=self._limits,
            )
            replica.reader_told(client, best)
            decided = self._preferred[replica] = -1 if best == me else best
        return decided

    def _is_in(self, rack: str) -> bool:
        me = self._backend.node_id
        return any(node == me and info.rack == rack for node, info in self._backend.metadata.nodes.items())

    def _hint(self, replica: PartitionBackend, error: ErrorCode) -> LeaderHint | None:
        if error in (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.FENCED_LEADER_EPOCH) and replica.leader_id >= 0:
            return LeaderHint(replica.leader_id, replica.leader_epoch)
        return None

    def response(self) -> list[Sendable]:
        leaders = {answer.leader.leader_id for _, answers in self.answers for answer in answers if answer.leader}
        return encode_response(
            self.answers,
            self._version,
            read_committed=self.request.read_committed,
            endpoints=endpoints_of(self._backend, leaders),
        )


class _PendingFetch:
    """A long-polling Fetch request. Its partitions are read again whenever one changes, until the deadline.

    The request can outlast its deadline if a partition is waiting for a leader election, or for confirmation that its
    replica is up to date. That wait is limited by the setting `leader_patience_ms`.
    """

    __slots__ = ("_attempt", "_is_late", "_patience", "_reply", "_timer", "_watched", "future")

    def __init__(self, attempt: _Attempt, reply: Reply) -> None:
        loop = asyncio.get_running_loop()
        self._attempt = attempt
        self._reply = reply
        self._is_late = False
        self.future: asyncio.Future[list[Sendable]] = loop.create_future()
        self.future.add_done_callback(self._stop)  # also runs if a closed connection cancels the future
        delay = min(attempt.request.max_wait_ms, _MAX_WAIT_MS) / 1000
        self._timer = loop.call_later(max(delay, 0), self._late)
        self._patience: asyncio.TimerHandle | None = None
        self._watched: list[asyncio.Future[None]] = []
        self._watch()

    def _watch(self) -> None:
        attempt = self._attempt
        if attempt.needs_patience and self._patience is None:
            self._patience = asyncio.get_running_loop().call_later(attempt.patience_s, self._impatient)
        self._watched = [replica.changed() for replica in attempt.replicas]
        for change in self._watched:
            change.add_done_callback(self._changed)

    def _unwatch(self) -> None:
        for change in self._watched:
            change.remove_done_callback(self._changed)
        self._watched = []

    def _changed(self, _: asyncio.Future[None]) -> None:
        self._try()

    def _late(self) -> None:
        self._is_late = True
        self._try()

    def _impatient(self) -> None:
        self._attempt.is_patient = False
        self._try()

    def _try(self) -> None:
        if self.future.done():
            return
        self._unwatch()
        self._attempt.read(final=self._is_late)
        if self._attempt.is_complete:
            self.future.set_result(self._reply(self._attempt.response()))
        else:
            self._watch()

    def _stop(self, _: asyncio.Future[list[Sendable]]) -> None:
        self._timer.cancel()
        if self._patience is not None:
            self._patience.cancel()
        self._unwatch()
