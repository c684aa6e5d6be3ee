"""Sends numbered records to a topic at a steady rate, as the input of an application under test."""

from __future__ import annotations

import asyncio
import base64
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from typing import Literal, NamedTuple, TypeAlias

import msgspec
from aiokafka import AIOKafkaProducer
from aiokafka.errors import KafkaError

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.workloads.kafka.security import for_aiokafka, login_of

RETRY_TIMEOUT_MS = 60_000  # long enough for a new leader to be elected
STARTS_TIMEOUT_S = 20.0
CLIENT_ID = "seatrial-feed"
RATE_MAX = 100_000

Part: TypeAlias = str | bytes | Callable[[int], str | bytes | None] | None  # a key, a value or a header's value


class Record(NamedTuple):
    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, bytes | None]]


def numbered(
    *, count: int, first: int, value: Part, key: Part, keys: int | None, headers: Mapping[str, Part]
) -> Iterator[Record]:
    """Return `count` Kafka records, numbered from `first`.

    `value`, `key` and the header values are templates or functions of the record's number. In a template, `{n}` is that
    number and `{k}` is the number modulo `keys`. Raises ValueError for invalid arguments.
    """
    if count < 1 or (keys is not None and keys < 1):
        raise ValueError(f"`count` and `keys` must be at least 1, but count={count} and keys={keys}")
    if keys is not None and key is None:
        key = "key-{k}"
    parts = [value, key, *headers.values()]
    uses_key = any(isinstance(part, str) and "{k}" in part for part in parts)
    if keys is None and uses_key:
        raise ValueError("the placeholder {k} requires `keys`, the number of distinct keys to cycle through")
    if keys is not None and isinstance(key, str) and "{k}" not in key:
        raise ValueError(f"`keys` requires a {{k}} in `key` for the key's number, but {key!r} has none")
    if count > 1 and not uses_key and not any(callable(p) or (isinstance(p, str) and "{n}" in p) for p in parts):
        raise ValueError(
            "`value` must contain {n}, the record's number, unless the key or a header makes each record unique"
        )

    def fill(part: Part, number: int) -> bytes | None:
        if isinstance(part, str):
            return part.replace("{n}", str(number)).replace("{k}", str(number % (keys or 1))).encode()
        made = part(number) if callable(part) else part
        if made is not None and not isinstance(made, str | bytes):
            raise ValueError(f"a key, value or header must be text or bytes, not {made!r}")
        return made.encode() if isinstance(made, str) else made

    def record(number: int) -> Record:
        return Record(fill(key, number), fill(value, number), [(name, fill(p, number)) for name, p in headers.items()])

    # Build the first record now, so that an error in a user's function is raised at once.
    return chain([record(first)], map(record, range(first + 1, first + count)))


class Records(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The body of `POST /records`, which sends numbered records to a `topic`, or requests to a `url`.

    Its fields are the arguments of `ScenarioCluster.feed` and the two below.

    Attributes:
        values: An explicit value for each record, in place of `count` and `value`. Null is a tombstone.
        encoding: Whether the items of `values` are plain text or base64.
    """

    topic: str = ""
    url: str = ""
    method: str = "POST"
    rejected: list[int] | None = None
    count: int | None = None
    rate: float = 100.0
    value: str = "{n}"
    key: str | None = None
    keys: int | None = None
    headers: dict[str, str] = {}
    first: int = 1
    values: list[str | None] | None = None
    encoding: Literal["text", "base64"] = "text"

    def build(self) -> Iterator[Record]:
        """Return the Kafka records that this request describes. Raises ValueError if its fields are invalid."""
        value: Part = self.value
        count = 1000 if self.count is None else self.count
        if self.values is not None:
            value, count = dict(enumerate(map(self._decode, self.values), self.first)).__getitem__, len(self.values)
        elif self.encoding != "text":
            raise ValueError(
                "`encoding` applies only to `values`, the list of all record values; give `values`, or omit `encoding`"
            )
        return numbered(count=count, first=self.first, value=value, key=self.key, keys=self.keys, headers=self.headers)

    def _decode(self, text: str | None) -> str | bytes | None:
        if text is None or self.encoding == "text":
            return text
        try:
            return base64.b64decode(text, validate=True)
        except ValueError as error:
            raise ValueError(f"the value {text[:40]!r} is not base64: {error}") from error


class Sending:
    """The background tasks that produce test records to topics."""

    def __init__(self, servers: str) -> None:
        self._servers = servers
        self._tasks: list[asyncio.Task[None]] = []

    async def begin(self, topic: str, records: Iterable[Record], rate: float) -> None:
        """Start producing `records` to the topic in the background, at `rate` records per second.

        Raises ValueError for an invalid rate, and ClusterError if the topic does not accept records.
        """
        if not 0 < rate <= RATE_MAX:
            raise ValueError(f"rate must be more than 0 and at most {RATE_MAX} records per second, not {rate}")
        producer = AIOKafkaProducer(
            bootstrap_servers=self._servers,
            client_id=CLIENT_ID,
            enable_idempotence=True,
            request_timeout_ms=RETRY_TIMEOUT_MS,
            **for_aiokafka(login_of(self._servers)),
        )
        try:
            async with asyncio.timeout(STARTS_TIMEOUT_S):
                await producer.start()
                # This creates the topic if it is new, before any fault can interfere.
                await producer.partitions_for(topic)
        except (KafkaError, TimeoutError) as error:
            await producer.stop()
            raise ClusterError(f"topic {topic} does not accept records: {error!r}") from error
        self._tasks.append(asyncio.create_task(_send(producer, topic, records, rate), name=f"records into {topic}"))

    async def wait(self) -> None:
        """Wait until all records are acknowledged. Raises ClusterError if any was not."""
        tasks, self._tasks = self._tasks, []
        for result in await asyncio.gather(*tasks, return_exceptions=True):
            if isinstance(result, BaseException):
                raise ClusterError(f"not all records could be sent: {result!r}") from result

    def cancel(self) -> None:
        for task in self._tasks:
            task.cancel()


async def _send(producer: AIOKafkaProducer, topic: str, records: Iterable[Record], rate: float) -> None:
    loop = asyncio.get_running_loop()
    began = loop.time()
    try:
        waiting = []
        for number, (key, value, headers) in enumerate(records, start=1):
            await asyncio.sleep(began + number / rate - loop.time())
            now_ms = int(time.time() * 1000)
            waiting.append(await producer.send(topic, value, key=key, headers=headers, timestamp_ms=now_ms))
        await asyncio.gather(*waiting)
    finally:
        await producer.stop()
