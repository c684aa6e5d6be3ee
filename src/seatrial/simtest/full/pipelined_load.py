"""A non-idempotent producer that pipelines batches without waiting for responses, as librdkafka does by default.

A real producer retries a rejected batch after those that were accepted in the meantime. If the server rejects a batch
for lack of room and accepts a later one, records are therefore reordered on a healthy cluster.

This producer sends each batch once, so that the responses alone reveal such a reordering. Only rejections for lack of
room are checked. After any other rejection, a later batch may legitimately succeed: the leader may have changed, or a
slow network may have delivered the batch after the client could have seen the error.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from aiokafka.conn import AIOKafkaConnection, create_conn
from aiokafka.errors import KafkaError, NotEnoughReplicasError
from aiokafka.protocol.produce import ProduceRequest
from aiokafka.record.default_records import DefaultRecordBatchBuilder

from seatrial.env import Rng
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.payload import Payload
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import OpType
from seatrial.inputs.addresses import parse_address

VALUES_FROM: Final = 1_000_000_000  # this producer's record numbers start here, above all others
BATCHES_MAX: Final = 24  # per burst
PAUSE_S: Final = 0.8  # the maximum pause between bursts
ANSWERS_S: Final = 20.0  # the response timeout; a stable leader commits its backlog in less time
UNKNOWN: Final = frozenset({-1, 7, 20})  # error codes after which the records may or may not have been written
MAGIC: Final = 2


class Answer(NamedTuple):
    """The response to one batch. `code` is Kafka's error code, or None if there was no response."""

    code: int | None
    offset: int = -1


def sizes(rng: Rng, largest: int, others: Callable[[int], int]) -> Callable[[int], int]:
    """Return a function that maps a record's unique number to the size of its value in bytes.

    Records of the pipelined producer get a random size of up to `largest`. For any other record, the function returns
    `others(number)`.
    """

    def size_of(number: int) -> int:
        if number < VALUES_FROM:
            return others(number)
        return round(largest * rng.child(str(number)).random())

    return size_of


def misordered(answers: Sequence[Answer]) -> str | None:
    """Return a description of the first reordering among pipelined batches, or None if they are in order.

    `answers` holds the responses in send order. All batches must have been sent before the first response arrived. It
    is a reordering if the offsets do not increase, or if a batch is accepted after an earlier one was rejected under
    backpressure.
    """
    refused = None
    last = -1
    for number, (code, offset) in enumerate(answers):
        if code == NotEnoughReplicasError.errno and refused is None:
            refused = number
        if code != 0:
            continue
        if refused is not None:
            return (
                f"batch {refused} of {len(answers)} was rejected under backpressure, but the later batch "
                f"{number} was accepted, so a retry reorders them"
            )
        if offset <= last:
            return f"batch {number} of {len(answers)} was given offset {offset}, but an earlier batch was given {last}"
        last = offset
    return None


class PipelinedLoad:
    """The pipelined producer. `misordered` collects one message for each reordering found."""

    def __init__(
        self, keys: Sequence[str], servers: Sequence[str], record: Recorder, rng: Rng, payload: Payload
    ) -> None:
        self.misordered: list[str] = []
        self._keys = list(keys)
        self._servers = list(servers)
        self._record = record
        self._rng = rng
        self._payload = payload
        self._values = VALUES_FROM

    async def run(self, stop: asyncio.Event) -> None:
        """Send bursts to the presumed leader until `stop`."""
        rng, server = self._rng, 0
        while not stop.is_set():
            await asyncio.sleep(PAUSE_S * rng.random())
            key, count = rng.choice(self._keys), rng.integer(2, BATCHES_MAX)
            host, port = parse_address(self._servers[server % len(self._servers)])
            try:
                async with asyncio.timeout(ANSWERS_S):
                    connection = await create_conn(host, port, client_id="pipelined", request_timeout_ms=30_000)
            except (KafkaError, TimeoutError, OSError):
                server += 1
                continue
            answers = await self._send(connection, key, count)
            connection.close()
            if (found := misordered(answers)) is not None:
                self.misordered.append(f"{key}: {found}")
            if answers[0].code != 0:
                server += 1

    async def _send(self, connection: AIOKafkaConnection, key: str, count: int) -> list[Answer]:
        clients = [self._record.new_client() for _ in range(count)]
        values = range(self._values, self._values + count)
        self._values += count
        sent = []
        for client, value in zip(clients, values, strict=True):
            self._record.invoke(client, Request(f="append", key=key, value=value))
            sent.append(asyncio.ensure_future(self._answer(connection, key, value)))
            await asyncio.sleep(0)  # yield, so that this batch is sent before the next one
        answers = await asyncio.gather(*sent)
        for client, value, answer in zip(clients, values, answers, strict=True):
            self._record.complete(client, _completion(value, answer))
        return answers

    async def _answer(self, connection: AIOKafkaConnection, key: str, value: int) -> Answer:
        topic, _, partition = key.rpartition("/")
        written = self._payload.written(value)
        builder = DefaultRecordBatchBuilder(MAGIC, 0, 0, -1, -1, -1, len(written) + 1_000)
        builder.append(0, timestamp=1_000, key=None, value=written, headers=[])
        request = ProduceRequest(None, -1, int(ANSWERS_S * 1000), [(topic, [(int(partition), bytes(builder.build()))])])
        try:
            async with asyncio.timeout(ANSWERS_S):
                response: Any = await connection.send(request)
        except (KafkaError, TimeoutError, OSError):
            return Answer(None)
        _, code, offset, *_ = response.topics[0][1][0]
        return Answer(code, offset)


def _completion(value: int, answer: Answer) -> Completion:
    if answer.code == 0:
        return Completion(type=OpType.OK, value=[answer.offset, value])
    if answer.code is None or answer.code in UNKNOWN:
        return Completion(type=OpType.INFO, error=f"the outcome is unknown (error code {answer.code})")
    return Completion(type=OpType.FAIL, error=f"refused: {answer.code}")
