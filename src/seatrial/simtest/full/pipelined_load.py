"""A producer without idempotence that sends batch after batch and waits for no answer, as librdkafka's does by default.

It sends what is refused again, behind all that was taken meanwhile.  So where a batch is refused for want of room, and
one that came behind it is taken, the records change their order on a cluster that is well.
Rule: each batch is sent once, so that what is found is in the answers alone.  Other refusals are not judged: a leader
may change, and a slow network may bring a batch after its client could have known.
Knows nothing of faults and of what is made of the history.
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

VALUES_FROM: Final = 1_000_000_000  # the numbers of its records: the other producers' are lower
BATCHES_MAX: Final = 24  # sent in one go
PAUSE_S: Final = 0.8  # at most, between two goes
ANSWERS_S: Final = 20.0  # longer than a window stays full while its leader leads
UNKNOWN: Final = frozenset({-1, 7, 20})  # codes that leave open whether the records were written
MAGIC: Final = 2


class Answer(NamedTuple):
    """To one batch.  code: Kafka's error code; None: there was no answer."""

    code: int | None
    offset: int = -1


def sizes(rng: Rng, largest: int, others: Callable[[int], int]) -> Callable[[int], int]:
    """The size of each number's value: of this producer's, anything up to `largest`."""

    def size_of(number: int) -> int:
        if number < VALUES_FROM:
            return others(number)
        return round(largest * rng.child(str(number)).random())

    return size_of


def misordered(answers: Sequence[Answer]) -> str | None:
    """What is wrong with the answers to batches that were all sent before the first one came."""
    refused = None
    last = -1
    for number, (code, offset) in enumerate(answers):
        if code == NotEnoughReplicasError.errno and refused is None:
            refused = number
        if code != 0:
            continue
        if refused is not None:
            return (
                f"batch {refused} of {len(answers)} was refused for want of room and batch {number} behind it was "
                "taken: sent again, the first stands behind the second"
            )
        if offset <= last:
            return f"batch {number} of {len(answers)} was given offset {offset}, and one before it {last}"
        last = offset
    return None


class PipelinedLoad:
    """misordered: what was found; one sentence each."""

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
        """One go after the other until `stop`, each at the node that is thought to lead."""
        rng, server = self._rng, 0
        while not stop.is_set():
            await asyncio.sleep(PAUSE_S * rng.random())
            key, count = rng.choice(self._keys), rng.integer(2, BATCHES_MAX)
            host, _, port = self._servers[server % len(self._servers)].rpartition(":")
            try:
                async with asyncio.timeout(ANSWERS_S):
                    connection = await create_conn(host, int(port), client_id="pipelined", request_timeout_ms=30_000)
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
            await asyncio.sleep(0)  # it is written before the next one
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
        return Completion(type=OpType.INFO, error=f"no word on it: {answer.code}")
    return Completion(type=OpType.FAIL, error=f"refused: {answer.code}")
