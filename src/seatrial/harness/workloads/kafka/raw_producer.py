"""A transactional producer that builds its own requests, to provoke races that libraries cause only by accident.

It uses both versions of Kafka's transaction protocol. It repeats requests as if their responses were lost, and resends
requests of earlier epochs like a zombie producer. It also aborts while a batch is in flight, lets transactions time
out, and restarts in the middle of a transaction.

Invariant: it sends only what the protocol can handle safely. Version 1 cannot tell a delayed request from a request of
the next transaction (KAFKA-17754). In that version, the producer therefore obtains a new epoch after any unanswered
request.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter, deque
from collections.abc import Sequence
from typing import Any, Final

from aiokafka.protocol.produce import ProduceRequest
from aiokafka.protocol.transaction import (
    AddOffsetsToTxnRequest,
    AddPartitionsToTxnRequest,
    EndTxnRequest,
    TxnOffsetCommitRequest,
)
from aiokafka.record.default_records import DefaultRecordBatchBuilder

from seatrial.env import Rng
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.kafka import fixed_requests as protocol
from seatrial.harness.workloads.kafka.fixed_requests import NOBODY, Pair, error_code
from seatrial.harness.workloads.kafka.raw_connections import GROUP, PARTITION, TRANSACTION, Place, RawConnections
from seatrial.history import Json, OpType

TOPIC: Final = "raw-transactions"
PARTITIONS: Final = 2
# The response timeout. It is longer than a coordinator delays a request while a transaction ends.
ANSWER_S: Final = 0.8
OPERATION_S: Final = 3.0
PRODUCE_MS: Final = 700
SHORT_MS: Final = 250  # a transaction timeout that expires
LONG_MS: Final = 600_000  # a transaction timeout that never expires
PAUSE_S: Final = 0.15  # maximum pause within a transaction
EARLY_S: Final = 0.05  # The longest time by which a stray batch is sent before an abort.
RACE_S: Final = 0.008  # The longest time by which a stray batch is sent after an abort.
REMEMBERED: Final = 8  # The number of old requests that are kept for resending as a zombie.
MAGIC: Final = 2
# The probability of each special behavior.
SHORT: Final = 0.3
RESTART: Final = 0.08
NEW_EPOCH: Final = 0.08
EMPTY_ABORT: Final = 0.3
REPEAT: Final = 0.2
ZOMBIE: Final = 0.25
PAUSE: Final = 0.1
STRAY: Final = 0.7


class Refused(Exception):
    """A request failed with an error that is not retriable."""


def batch_of(text: str, own: Pair, sequence: int, *, transactional: bool) -> bytes:
    """Build a batch of one record whose key is its value, so that compaction keeps it."""
    builder = DefaultRecordBatchBuilder(MAGIC, 0, transactional, *own, sequence, 1 << 10)
    builder.append(0, timestamp=int(time.time() * 1000), key=text.encode(), value=text.encode(), headers=[])
    return bytes(builder.build())


async def stable_offset(connections: RawConnections, group: str) -> int:
    """Return the group's committed offset once no open transaction can change it, or -1. Raises Refused."""
    response = await connections.ask((GROUP, group), protocol.stable_offset_fetch(group=group, topic=TOPIC))
    return int(accepted("OffsetFetch", response).topics[0][1][0][1])


def accepted(what: str, response: Any) -> Any:
    """Return the response, or raise Refused if it has an error."""
    if code := error_code(response):
        raise Refused(f"{what} was refused with error {code}")
    return response


class RawProducer:
    """A client that runs one transaction per `transact` operation. `read-offset` reads its group's committed offset.

    `checkers.kafka.atomic_commit` defines the values of both operations.

    Args:
        name: The transactional ID, which is also the name of the consumer group.
        is_forgotten: Whether partitions may evict this producer's state between transactions. If so, it starts each
            transaction with a new epoch.
    """

    def __init__(self, servers: Sequence[str], name: str, rng: Rng, *, is_forgotten: bool) -> None:
        self._name = name
        self._rng = rng
        self._is_forgotten = is_forgotten
        self._coordinator: Place = (TRANSACTION, name)
        self._connections = RawConnections(servers, name, rng.child("connections"), answer_s=ANSWER_S)
        self._zombie = RawConnections(servers, f"{name}-zombie", rng.child("zombie"), answer_s=PAUSE_S)
        self._sent: deque[tuple[Pair, Place, Any]] = deque(maxlen=REMEMBERED)
        self._own = NOBODY
        self._sequences: Counter[int] = Counter()
        self._version = 2
        self._timeout_ms = LONG_MS
        self._needs_epoch = True
        self._has_rival = False  # True if an unanswered InitProducerId from a restart may still fence this producer.

    async def perform(self, request: Request) -> Completion:
        plan, unsure = request.value, OpType.FAIL
        try:
            async with asyncio.timeout(OPERATION_S):
                if request.f == "read-offset":
                    return Completion(type=OpType.OK, value=await stable_offset(self._connections, self._name))
                await self._begin()
                unanswered = self._connections.unanswered
                await self._write(plan)
                if plan["end"] == "commit":
                    unsure = OpType.INFO
                await self._end(plan)
        except TimeoutError:
            self._needs_epoch = True
            return Completion(type=unsure, error=f"no response in time; last error: {self._connections.last_error}")
        except Refused as refused:
            error = f"{refused} (epoch {self._own.epoch}, protocol version {self._version})"
            self._own = NOBODY
            value = {"refused": True, "may_be_fenced": self._has_rival or self._timeout_ms == SHORT_MS}
            return Completion(type=unsure, value=value, error=error)
        if self._version == 1 and (self._is_forgotten or self._connections.unanswered > unanswered):
            self._needs_epoch = True
        return Completion(type=OpType.OK)

    async def _begin(self) -> None:
        """Prepare for a new transaction, obtaining a new producer epoch when necessary and sometimes at random.

        Afterwards, no earlier transaction is open.
        """
        if self._own == NOBODY or self._rng.chance(RESTART):
            response = await self._restart()
        elif self._needs_epoch or self._rng.chance(NEW_EPOCH):
            request = protocol.init_producer_id(self._name, self._own, self._timeout_ms)
            response = await self._ask("InitProducerId", self._coordinator, request)
        else:
            if self._version == 2 and self._rng.chance(EMPTY_ABORT):
                # Abort with no open transaction, like an application that cleans up blindly.
                await self._end_txn(commits=False)
            return
        self._renewed(response)
        self._version = self._rng.integer(1, 2)

    async def _restart(self) -> Any:
        """Send InitProducerId without a producer ID or epoch, as a restarted process would, and return the response."""
        self._own, unanswered = NOBODY, self._connections.unanswered
        self._timeout_ms = SHORT_MS if self._rng.chance(SHORT) else LONG_MS
        try:
            request = protocol.init_producer_id(self._name, NOBODY, self._timeout_ms)
            return accepted("InitProducerId", await self._connections.ask(self._coordinator, request))
        finally:
            self._has_rival |= self._connections.unanswered > unanswered

    def _renewed(self, response: Any) -> None:
        self._own, self._needs_epoch = Pair(response.producer_id, response.producer_epoch), False
        self._sequences.clear()

    async def _write(self, plan: Json) -> None:
        """Produce a transaction's records and send its offset commit, if it has one. The transaction is left open."""
        name, own, number = self._name, self._own, plan["number"]
        for place, partition in enumerate(plan["writes"]):
            if self._version == 1 and partition not in plan["writes"][:place]:
                add = AddPartitionsToTxnRequest(name, *own, [(TOPIC, [partition])])
                await self._ask("AddPartitionsToTxn", self._coordinator, add)
            await self._ask("Produce", (PARTITION, str(partition)), self._produce(partition, f"{number}.{place}"))
            await self._meanwhile()
        if not plan["offsets"]:
            return
        commit = protocol.txn_offset_commit(name, own, group=name, topic=TOPIC, offset=number)
        if self._version == 1:
            await self._ask("AddOffsetsToTxn", self._coordinator, AddOffsetsToTxnRequest(name, *own, name))
            commit = TxnOffsetCommitRequest(name, name, *own, [(TOPIC, [(0, number, "")])])
        await self._ask("TxnOffsetCommit", (GROUP, name), commit)
        await self._meanwhile()

    def _produce(self, partition: int, text: str) -> Any:
        batch = batch_of(text, self._own, self._sequences[partition], transactional=True)
        self._sequences[partition] += 1
        if self._version == 1:
            return ProduceRequest(self._name, -1, PRODUCE_MS, [(TOPIC, [(partition, batch)])])
        return protocol.produce(self._name, TOPIC, partition, batch, PRODUCE_MS)

    async def _meanwhile(self) -> None:
        """Disturb the open transaction at random, by resending a request from an earlier epoch or by pausing."""
        late = [(place, request) for own, place, request in self._sent if own != self._own]
        if late and self._rng.chance(ZOMBIE):
            place, request = self._rng.choice(late)
            await self._zombie.ask_once(request, self._connections.served_by(place))
        if self._rng.chance(PAUSE):
            await asyncio.sleep(PAUSE_S * self._rng.random())

    async def _end(self, plan: Json) -> None:
        commits, is_empty = plan["end"] == "commit", not plan["writes"] and not plan["offsets"]
        if plan["end"] == "none":
            self._needs_epoch = True
            if self._timeout_ms == SHORT_MS:
                await asyncio.sleep(SHORT_MS / 1000)
        elif not commits and not is_empty and self._rng.chance(STRAY):
            await self._abort_with_stray(f"{plan['number']}.{len(plan['writes'])}")
        elif not is_empty or (self._version == 2 and not commits):
            await self._end_txn(commits=commits)

    async def _end_txn(self, *, commits: bool) -> None:
        if self._version == 1:
            await self._ask("EndTxn", self._coordinator, EndTxnRequest(self._name, *self._own, commits))
        else:
            request = protocol.end_txn(self._name, self._own, commits=commits)
            self._renewed(await self._ask("EndTxn", self._coordinator, request))

    async def _abort_with_stray(self, text: str) -> None:
        """Abort the transaction while a Produce request with the value `text` races with the abort.

        The request goes to a random partition, which may not have been added to the transaction.
        """
        partition = self._rng.integer(0, PARTITIONS - 1)
        request = self._produce(partition, text)
        behind_s = self._rng.choice((-EARLY_S, RACE_S)) * self._rng.random()
        self._needs_epoch = True  # the next sequence number is unknown

        async def send() -> None:
            await asyncio.sleep(behind_s)
            await self._zombie.ask_once(request, self._connections.served_by((PARTITION, str(partition))))

        stray = asyncio.ensure_future(send())
        try:
            await asyncio.sleep(-behind_s)
            await self._end_txn(commits=False)
            await stray
        finally:
            stray.cancel()

    async def _ask(self, what: str, place: Place, request: Any) -> Any:
        """Send a request to `place` and return the response. Raises Refused, naming the request as `what`.

        At random, the request is sent twice, or a request from an earlier epoch is resent concurrently, as a zombie
        producer would do.
        """
        self._sent.append((self._own, place, request))
        late = [sent for own, to, sent in self._sent if own != self._own and to == place]
        async with asyncio.TaskGroup() as beside:
            if late and self._rng.chance(ZOMBIE):
                beside.create_task(self._zombie.ask_once(late[-1], self._connections.served_by(place)))
            response = await self._connections.ask(place, request)
        accepted(what, response)
        if self._rng.chance(REPEAT):
            return accepted(f"a repeated {what}", await self._connections.ask(place, request))
        return response

    async def reconnect(self) -> None:
        self._connections.close()
        self._zombie.close()

    async def close(self) -> None:
        await self.reconnect()
