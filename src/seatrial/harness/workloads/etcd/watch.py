"""The `watch` workload: some clients change etcd keys while others watch them.

A watch continues over several operations or resumes at another node. No event may be skipped, repeated or delivered out
of order. Meanwhile, revisions are compacted, up to and including the latest.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from typing import Any

import httpx

from seatrial.checkers.base import Checker
from seatrial.checkers.watches import Watches
from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Generator, Request, Unsupported
from seatrial.harness.workloads.detect_protocol import Dialect, find_dialect, with_http
from seatrial.harness.workloads.etcd.client import EtcdClient
from seatrial.harness.workloads.etcd.gateway import EtcdError, decode, encode, post, put_of
from seatrial.harness.workloads.http_outcomes import open_client
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.harness.workloads.node_choice import NodeChoice
from seatrial.history import Json, OpType
from seatrial.lifetimes.cancellation import cancel_and_wait

PREFIX = "watch."
ALL_KEYS = {"key": encode(PREFIX), "range_end": encode("watch/")}  # The range of the keys that have the prefix.
KEYS = 30
WATCH_S = (0.1, 3.0)  # duration of one operation; a stream may span many
FINAL_S = 15.0
COMPACT_SHARE = 0.02
DELETE_SHARE = 0.2
ANEW_SHARE = 0.3
AGAIN_SHARE = 0.3  # fraction of new watches that start from the beginning or from the compacted revision


class WatchGenerator:
    """Generates key changes and compactions for the first `writers` clients, and `watch` requests for the others.

    A `watch` request has no revision, because each watching client remembers where it left off.
    """

    def __init__(self, rng: Rng, writers: int) -> None:
        self.compacted = 1  # The compacted revision. This is an upper bound, because a compaction may have failed.
        self._rng = rng
        self._writers = writers
        self._values = 0
        self._latest = 1

    def next(self, client: int) -> Request:
        if client >= self._writers:
            return Request(f="watch", key=PREFIX)
        if self._rng.chance(COMPACT_SHARE):
            between = self._rng.integer(self.compacted, self._latest)
            self.compacted = self._rng.choice((self._latest, between))
            return Request(f="compact", key=PREFIX, value=self.compacted)
        keys = self._rng.sample(range(KEYS), self._rng.integer(1, 3))
        return Request(f="change", key=PREFIX, value={f"{PREFIX}{key:02}": self._value() for key in keys})

    def _value(self) -> Json:
        """Return a new value, or None to delete the key."""
        self._values += 1
        return None if self._rng.chance(DELETE_SHARE) else self._values

    def completed(self, request: Request, completion: Completion) -> None:
        if request.f == "change" and completion.type is OpType.OK:
            self._latest = max(self._latest, completion.value)


class Stream:
    """One watch, read by a background task. `answers` receives its responses and finally its error."""

    def __init__(self, base: str, start: int) -> None:
        self.answers: asyncio.Queue[dict[str, Any] | Exception] = asyncio.Queue()
        self._task = asyncio.create_task(self._read(base, start), name=f"watch of {base}")

    async def _read(self, base: str, start: int) -> None:
        wanted = {**ALL_KEYS, "start_revision": str(start)}
        try:
            async with (
                open_client(None) as http,
                http.stream("POST", f"{base}/v3/watch", json={"create_request": wanted}) as response,
            ):
                async for line in response.aiter_lines():
                    answer = json.loads(line)
                    self.answers.put_nowait(answer["result"])
            raise EtcdError("the watch ended", definite=True)
        except (httpx.HTTPError, EtcdError) as error:
            self.answers.put_nowait(error)
        except (ValueError, LookupError) as error:  # The response is truncated, or holds an error instead of a result.
            self.answers.put_nowait(EtcdError(f"malformed watch response: {error!r}", definite=True))

    async def close(self) -> None:
        await cancel_and_wait([self._task])


class WatchClient(EtcdClient):
    """A client that either changes keys or watches all keys.

    A watching client keeps its stream to one node for a while. After an error, it moves to another node.
    """

    def __init__(self, nodes: NodeChoice, rng: Rng) -> None:
        super().__init__(nodes)
        self._rng = rng
        self._stream: Stream | None = None
        self._next = 1
        self._compacted = 1  # as the server last reported it; the fault `maintenance` compacts too

    async def _perform(self, request: Request, base: str, node: int) -> Completion:
        match request.f:
            case "change":
                changes = [_change(*one) for one in request.value.items()]
                answer = await post(self._http, base, "kv/txn", {"success": changes})
                try:
                    revision = int(answer["header"]["revision"])
                except (LookupError, TypeError, ValueError) as error:
                    raise EtcdError(f"a response has no revision: {error!r}", definite=False) from error
                return Completion(type=OpType.OK, value=revision, node=node)
            case "compact":
                await post(self._http, base, "kv/compaction", {"revision": str(request.value)})
                return Completion(type=OpType.OK, value=request.value, node=node)
            case "watch":
                if request.value is None:
                    return await self._watch(base, node, self._rng.uniform(*WATCH_S))
                self._next = max(request.value, self._compacted)
                return await self._watch(base, node, FINAL_S, until=await self._latest(base))
            case _:
                raise ValueError(f"unknown operation {request.f!r}")

    async def _watch(self, base: str, node: int, seconds: float, until: int | None = None) -> Completion:
        """Collect events for `seconds` or until revision `until`. Raises EtcdError or httpx.HTTPError."""
        if self._stream is None:
            if until is None and self._rng.chance(AGAIN_SHARE):
                self._next = 1
            self._stream = Stream(base, self._next)
        start, batches = self._next, []
        try:
            async with asyncio.timeout(seconds):
                while until is None or self._next <= until:
                    answer = await self._stream.answers.get()
                    if isinstance(answer, Exception):
                        raise answer
                    if answer.get("canceled"):
                        self._next = int(answer.get("compact_revision", self._next))
                        self._compacted = int(answer.get("compact_revision", self._compacted))
                        raise EtcdError(f"the watch was cancelled: {answer.get('cancel_reason')}", definite=True)
                    if answer.get("events"):
                        batches.append([_event(event) for event in answer["events"]])
                        self._next = max(self._next, batches[-1][-1][0] + 1)
        except TimeoutError:
            if until is not None:
                raise EtcdError(
                    f"the watch did not deliver revision {until}; it stopped at {self._next - 1}", definite=True
                ) from None
        except (httpx.HTTPError, EtcdError):
            if not batches:
                raise
            await self._leave()
        if until is None and self._rng.chance(ANEW_SHARE):
            await self._leave()
        return Completion(type=OpType.OK, value={"from": start, "told": batches}, node=node)

    async def _latest(self, base: str) -> int:
        """Return the highest modification revision among the existing keys."""
        wanted = {**ALL_KEYS, "sort_order": "DESCEND", "sort_target": "MOD", "limit": "1"}
        answer = await post(self._http, base, "kv/range", wanted)
        return max((int(kv["mod_revision"]) for kv in answer.get("kvs", ())), default=0)

    async def _leave(self) -> None:
        """Close the stream, so that the next watch starts on another node."""
        self._nodes.move_on()
        if self._stream is not None:
            stream, self._stream = self._stream, None
            await stream.close()

    async def reconnect(self) -> None:
        await self._leave()
        await super().reconnect()

    async def close(self) -> None:
        await self._leave()
        await super().close()


def _change(key: str, value: Json) -> Json:
    return {"requestDeleteRange": {"key": encode(key)}} if value is None else put_of(key, value)


def _event(event: dict[str, Any]) -> list[Json]:
    """Return [revision, key, value], with a null value for a deletion."""
    kv = event["kv"]
    value = None if event.get("type") == "DELETE" else decode(kv.get("value", ""))
    return [int(kv["mod_revision"]), decode(kv["key"]), value]


class WatchWorkload:
    """The `watch` workload. By default it has as many watchers as writers."""

    name = "watch"

    def __init__(self, *, writers: int = 6, watchers: int = 6, rate: float = 200.0) -> None:
        self.clients = writers + watchers
        self.rate = rate
        self._writers = writers
        self._generator: WatchGenerator | None = None

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        if await find_dialect(with_http(endpoints, self.name), timeout=timeout) is not Dialect.ETCD:
            raise Unsupported("workload watch requires etcd's HTTP gateway")

    def generator(self, rng: Rng) -> Generator:
        self._generator = WatchGenerator(rng, self._writers)
        return self._generator

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        return WatchClient(NodeChoice(with_http(endpoints, self.name), rng.child("nodes")), rng.child("watches"))

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        """Watch all uncompacted revisions on every node."""
        start = self._generator.compacted if self._generator else 1
        return [Request(f="watch", key=PREFIX, value=start, node=e.node) for e in with_http(endpoints, self.name)]

    def checkers(self) -> Sequence[Checker]:
        return (ScopedChecker(Watches(), self.name, PREFIX),)
