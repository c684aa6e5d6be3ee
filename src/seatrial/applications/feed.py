"""Describes the numbered input of an application under test, and sends it to a topic at a steady rate."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import time
from collections.abc import Callable, Collection, Coroutine, Iterable, Iterator, Mapping
from itertools import chain
from typing import Any, Literal, NamedTuple, TypeAlias
from uuid import UUID

import msgspec
from aiokafka import AIOKafkaProducer
from aiokafka.errors import KafkaError

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.workloads.kafka.security import for_aiokafka, login_of

RETRY_TIMEOUT_MS = 60_000  # long enough for a new leader to be elected
STARTS_TIMEOUT_S = 20.0
CLIENT_ID = "seatrial-feed"
RATE_MAX = 100_000
REQUESTS_MAX = 10_000_000
RETRIES_MAX = 100
EXPLORING_RETRIES = 5

Part: TypeAlias = str | bytes | Callable[[int], str | bytes | None] | None  # a key, a value or a header's value


class Record(NamedTuple):
    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, bytes | None]]


def takes_requests(target: object) -> bool:
    """Return whether the target of a feed is a function or an application's URL, and not a Kafka topic."""
    return callable(target) or (isinstance(target, str) and "://" in target)


def _varies(part: Part) -> bool:
    """Return whether a key, value or header differs from one record to the next."""
    return callable(part) or (isinstance(part, str) and is_numbered(part))


def is_numbered(template: str) -> bool:
    """Return whether a text differs from one record to the next."""
    return "{n}" in template or "{uuid}" in template


def uuid_of(number: int) -> UUID:
    """Return the value of `{uuid}`. It looks random, but ends in the record's number."""
    tail = (number % (1 << 48)).to_bytes(6, "big")  # The last 6 of a UUID's 16 bytes hold the number.
    return UUID(bytes=hashlib.sha256(tail).digest()[:10] + tail, version=4)


def number_in(effect: str) -> str:
    """Return the number of the request if an effect is named by its `{uuid}`, and else the effect itself."""
    try:
        uuid = UUID(effect)
    except ValueError:
        return effect
    return str(uuid.node) if uuid == uuid_of(uuid.node) else effect


class Feed(msgspec.Struct):
    """The records or requests to send. The fields are the arguments of `ScenarioCluster.feed`."""

    topic: str | Callable[[int], Any] = ""
    count: int | None = None
    rate: float = 100.0
    value: Part = "{n}"
    key: Part = None
    keys: int | None = None
    headers: Mapping[str, Part] = {}
    first: int = 1
    method: str = "POST"
    rejected: Collection[int] | None = None
    retries: int = 0
    acknowledged: Collection[int] = ()

    def records(self) -> Iterator[Record]:
        """Return the numbered records. A request's key is its URL. Raises ValueError for invalid arguments."""
        count, value, key, keys = self.count, self.value, self.key, self.keys
        if not 0 < self.rate <= RATE_MAX:
            raise ValueError(f"rate must be more than 0 and at most {RATE_MAX} per second, not {self.rate}")
        self._check_outcomes()
        if takes_requests(self.topic):
            if key is not None or keys is not None:
                raise ValueError("`key` and `keys` apply only to a Kafka topic")
            if (count := REQUESTS_MAX if count is None else count) > REQUESTS_MAX:
                raise ValueError(f"`count` must be at most {REQUESTS_MAX:,}, not {count}")
            key = self.topic if isinstance(self.topic, str) else "{n}"
            value = None if value == "{n}" and is_numbered(key) else value
        elif count is None:
            raise ValueError(f"feeding the topic {self.topic} requires `count`")
        if count < 1 or (keys is not None and keys < 1):
            raise ValueError(f"`count` and `keys` must be at least 1, but count={count} and keys={keys}")
        if keys is not None and key is None:
            key = "key-{k}"
        parts = [value, key, *self.headers.values()]
        uses_key = any(isinstance(part, str) and "{k}" in part for part in parts)
        if keys is None and uses_key:
            raise ValueError("the placeholder {k} requires `keys`, the number of distinct keys to cycle through")
        if keys is not None and isinstance(key, str) and "{k}" not in key:
            raise ValueError(f"`keys` requires a {{k}} in `key` for the key's number, but {key!r} has none")
        records_differ = uses_key or any(map(_varies, parts))
        if count > 1 and not records_differ:
            raise ValueError(
                "`value` must contain {n}, the record's number, unless the key or a header makes each record unique"
            )

        def record(number: int) -> Record:
            headers = [(name, self._filled(part, number)) for name, part in self.headers.items()]
            return Record(self._filled(key, number), self._filled(value, number), headers)

        # Build the first record now, so that an error in a user's function is raised at once.
        return chain([record(self.first)], map(record, range(self.first + 1, self.first + count)))

    def _check_outcomes(self) -> None:
        if not 0 <= self.retries <= RETRIES_MAX:
            raise ValueError(f"`retries` must be between 0 and {RETRIES_MAX}, not {self.retries}")
        if (self.retries or self.acknowledged) and not takes_requests(self.topic):
            raise ValueError("`retries` and `acknowledged` apply only to requests")
        for status in self.acknowledged:
            if status not in range(200, 600) or status in (self.rejected or ()):
                raise ValueError(f"`acknowledged` must list HTTP statuses that are not `rejected`, not {status!r}")

    def _filled(self, part: Part, number: int) -> bytes | None:
        if isinstance(part, str):
            if "{uuid}" in part:
                part = part.replace("{uuid}", str(uuid_of(number)))
            return part.replace("{n}", str(number)).replace("{k}", str(number % (self.keys or 1))).encode()
        made = part(number) if callable(part) else part
        if made is not None and not isinstance(made, str | bytes):
            raise ValueError(f"a key, value or header must be text or bytes, not {made!r}")
        return made.encode() if isinstance(made, str) else made


class FeedRequest(Feed, forbid_unknown_fields=True):
    """The body of `POST /records`, which sends numbered records to a `topic`, or requests to a `url`.

    Attributes:
        values: An explicit value for each record, in place of `count` and `value`. Null is a tombstone.
        encoding: Whether the items of `values` are plain text or base64.
    """

    topic: str = ""
    value: str = "{n}"
    key: str | None = None
    headers: dict[str, str] = {}
    url: str = ""
    values: list[str | None] | None = None
    encoding: Literal["text", "base64"] = "text"

    def feed(self) -> Feed:
        """Raises ValueError if the fields are invalid."""
        if bool(self.topic) == bool(self.url) or bool(self.url) != takes_requests(self.url or self.topic):
            raise ValueError("give either a `topic`, or the `url` of an application, such as http://127.0.0.1:8000/{n}")
        feed = Feed(*(getattr(self, name) for name in Feed.__struct_fields__))
        if self.values is not None:
            feed.value = dict(enumerate(map(self._decode, self.values), self.first)).__getitem__
            feed.count = len(self.values)
        elif self.encoding != "text":
            raise ValueError(
                "`encoding` applies only to `values`, the list of all record values; give `values`, or omit `encoding`"
            )
        elif self.topic and self.count is None:
            feed.count = 1000
        feed.topic = self.url or self.topic
        return feed

    def _decode(self, text: str | None) -> str | bytes | None:
        if text is None or self.encoding == "text":
            return text
        try:
            return base64.b64decode(text, validate=True)
        except ValueError as error:
            raise ValueError(f"the value {text[:40]!r} is not base64: {error}") from error


async def producing(servers: str, feed: Feed) -> Coroutine[Any, Any, None]:
    """Return a coroutine that produces the records, once their topic accepts them. Raises ValueError, ClusterError."""
    topic, records = str(feed.topic), feed.records()
    producer = AIOKafkaProducer(
        bootstrap_servers=servers,
        client_id=CLIENT_ID,
        enable_idempotence=True,
        request_timeout_ms=RETRY_TIMEOUT_MS,
        **for_aiokafka(login_of(servers)),
    )
    try:
        async with asyncio.timeout(STARTS_TIMEOUT_S):
            await producer.start()
            await producer.partitions_for(topic)  # This creates a new topic before any fault can interfere.
    except (KafkaError, TimeoutError) as error:
        await producer.stop()
        raise ClusterError(f"topic {topic} does not accept records: {error!r}") from error
    return _send(producer, topic, records, feed.rate)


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
    except Exception as error:
        raise ClusterError(f"not all records could be sent: {error!r}") from error
    finally:
        await producer.stop()
