"""Sends numbered records into a topic at a steady rate: the input of an application that is on trial."""

from __future__ import annotations

import asyncio
import time

import msgspec
from aiokafka import AIOKafkaProducer
from aiokafka.errors import KafkaError

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.workloads.kafka.security import for_aiokafka, login_of

PATIENCE_MS = 60_000  # a record is sent again for so long: leaders die in these trials
STARTS_TIMEOUT_S = 20.0


class Records(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The body of `POST /records`.  value, key: text in which {n} is the record's number, from 1 on."""

    topic: str
    count: int = 1000
    rate: float = 100.0  # a second
    value: str = "{n}"
    key: str | None = None

    def __post_init__(self) -> None:
        if self.count < 1 or not 0 < self.rate <= 100_000:
            raise ValueError("count is at least 1, and rate more than 0 and at most 100000 a second")
        if "{n}" not in self.value:
            raise ValueError("value needs a {n}, for the record's number: it tells the records apart")


class Sending:
    """All that was asked for, until it is acknowledged."""

    def __init__(self, servers: str) -> None:
        self._servers = servers
        self._tasks: list[asyncio.Task[None]] = []

    async def begin(self, records: Records) -> None:
        """It is being sent when this returns.  Raises ClusterError."""
        producer = AIOKafkaProducer(
            bootstrap_servers=self._servers,
            enable_idempotence=True,
            request_timeout_ms=PATIENCE_MS,
            **for_aiokafka(login_of(self._servers)),
        )
        try:
            async with asyncio.timeout(STARTS_TIMEOUT_S):
                await producer.start()
                await producer.partitions_for(records.topic)  # made now, if it is new, and not under the first fault
        except (KafkaError, TimeoutError) as error:
            await producer.stop()
            raise ClusterError(f"nobody takes records now: {error!r}") from error
        self._tasks.append(asyncio.create_task(_send(producer, records), name=f"records into {records.topic}"))

    async def ended(self) -> None:
        """Once all of it is acknowledged.  Raises ClusterError where some was not."""
        tasks, self._tasks = self._tasks, []
        for result in await asyncio.gather(*tasks, return_exceptions=True):
            if isinstance(result, BaseException):
                raise ClusterError(f"not all records could be sent: {result!r}") from result

    def cancel(self) -> None:
        for task in self._tasks:
            task.cancel()


async def _send(producer: AIOKafkaProducer, records: Records) -> None:
    loop = asyncio.get_running_loop()
    began = loop.time()
    try:
        waiting = []
        for number in range(1, records.count + 1):
            await asyncio.sleep(began + number / records.rate - loop.time())
            value, key = (text and text.replace("{n}", str(number)).encode() for text in (records.value, records.key))
            waiting.append(await producer.send(records.topic, value, key=key, timestamp_ms=int(time.time() * 1000)))
        await asyncio.gather(*waiting)
    finally:
        await producer.stop()
