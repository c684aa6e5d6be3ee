"""Servers that do what they are asked, or do it late, or never, and then say whatever a sound server may say of it.

What was done is known exactly.  A sound server says "refused" only of what it never does, "done" only of what it did;
every other error, an answer that comes late or twice, a broken connection may mean either.  Which errors mean a refusal
is written here from each protocol's own definition, not from the clients' tables.
"""

from __future__ import annotations

import asyncio
import json
import random
import struct
from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit

from aiokafka.record.memory_records import MemoryRecords
from fake_broker import FakeBroker, as_backend, decode_response

from seatrial.env import RealClock
from seatrial.server.kafka.backend import BrokerSettings
from seatrial.server.kafka.dispatch import ClientContext, Dispatcher
from seatrial.server.kafka.protocol.apis import APIS, ApiKey
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.state.metadata import RegisterNode

LATE_S = 3.0  # beyond any client's own time limit
WORDS = {"true": 72, "twice": 8, "doubt": 12, "cut": 5, "late": 2, "silence": 1}


class Deal(NamedTuple):
    """done: "now", "later" or "never".  word: what is said of it."""

    done: str
    word: str


class Liar:
    """One seed decides everything.  `done`: how often each value was written."""

    def __init__(self, seed: int, *, without: str = "") -> None:
        self.rng = random.Random(seed)
        self.done: Counter[Any] = Counter()
        self._words = {word: share for word, share in WORDS.items() if word != without}
        self.is_honest = False
        self._later: set[asyncio.Task[None]] = set()

    def deal(self) -> Deal:
        if self.is_honest:
            return Deal("now", "true")
        (word,) = self.rng.choices(list(self._words), list(self._words.values()))
        if word in ("true", "twice", "late"):
            return Deal(self.rng.choices(["now", "never"], [85, 15])[0], word)
        return Deal(self.rng.choice(["now", "later", "never"]), word)

    def later(self, do: Callable[[], object]) -> None:
        async def wait() -> None:
            await asyncio.sleep(self.rng.uniform(0, LATE_S))
            doing = do()
            if isinstance(doing, Awaitable):
                await doing

        task = asyncio.create_task(wait())
        self._later.add(task)
        task.add_done_callback(self._later.discard)

    async def settled(self) -> None:
        """Until nothing is done any more."""
        while self._later:
            await asyncio.wait(self._later)

    async def say(self, writer: asyncio.StreamWriter, deal: Deal, answer: bytes) -> bool:
        """Whether the connection goes on."""
        if deal.word == "silence":
            await asyncio.sleep(10 * LATE_S)
        if deal.word == "late":
            await asyncio.sleep(LATE_S)
        if deal.word == "cut":
            writer.write(answer[: self.rng.randrange(len(answer))])
            writer.transport.abort() if self.rng.random() < 0.5 else writer.close()
            return False
        writer.write(answer)
        if deal.word == "twice":
            if self.rng.random() < 0.5:
                await asyncio.sleep(self.rng.uniform(0, 0.01))
            writer.write(answer)
        return True


@asynccontextmanager
async def listening(
    serve: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]],
) -> AsyncIterator[tuple[str, int]]:
    """Where connections are served, each until it ends."""
    tasks: set[asyncio.Task[None]] = set()

    async def called(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        tasks.add(task)
        try:
            with suppress(asyncio.IncompleteReadError, ConnectionError, asyncio.CancelledError):
                await serve(reader, writer)
        finally:
            tasks.discard(task)
            writer.close()

    server = await asyncio.start_server(called, "127.0.0.1", 0, backlog=1000)
    try:
        yield server.sockets[0].getsockname()
    finally:
        server.close()
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)


# ---- registers over HTTP ---------------------------------------------------------------------------------------------

REFUSED = [(status, {}) for status in (400, 401, 403, 405, 411, 413, 414)] + [(503, {"definite": True})]
DOUBTS = [(status, {}) for status in (202, 301, 302, 303, 307, 404, 408, 409, 410, 425, 429, 500, 502, 503, 504)]
DOUBTS += [(500, ["definite"]), (503, {"definite": False}), (504, {"definite": "true"}), (503, None)]

# grpc-gateway: HTTP status, then the body.
ETCD_REFUSED = [
    (400, {"code": 3, "message": "etcdserver: request is too large"}),
    (401, {"code": 16, "message": "etcdserver: invalid auth token"}),
    (429, {"code": 8, "message": "etcdserver: too many requests"}),
]
ETCD_DOUBTS = [
    (429, {"code": 8, "message": "etcdserver: mvcc: database space exceeded"}),
    (408, {"code": 1, "message": "context canceled"}),
    (500, {"code": 2, "message": "raft proposal dropped"}),
    (504, {"code": 4, "message": "context deadline exceeded"}),
    (503, {"code": 14, "message": "etcdserver: leader changed"}),
    (503, {"code": 14, "message": "etcdserver: request timed out"}),
    (503, {"code": 14, "message": "etcdserver: no leader"}),
    (502, None),
]


class Registers:
    """One linearizable store; a session's request is done once."""

    def __init__(self, liar: Liar) -> None:
        self._liar = liar
        self._values: dict[str, tuple[str, int]] = {}
        self._sessions: dict[tuple[str, str], bool] = {}

    def get(self, key: str) -> tuple[str, int] | None:
        return self._values.get(key)

    def put(
        self,
        key: str,
        value: str,
        *,
        if_version: str | None = None,
        if_value: str | None = None,
        session: tuple[str, str] | None = None,
    ) -> bool:
        if session in self._sessions:
            return self._sessions[session]
        old, version = self._values.get(key, ("", 0))
        applied = if_version in (None, str(version)) and if_value in (None, old)
        if applied:
            self._values[key] = (value, version + 1)
            self._liar.done[int(value)] += 1
        if session is not None:
            self._sessions[session] = applied
        return applied


Exchange = Callable[[str, str, dict[str, str], bytes, Deal], tuple[int, dict[str, str], bytes]]


@asynccontextmanager
async def lying_http(liar: Liar, exchange: Exchange) -> AsyncIterator[str]:
    """exchange: (method, path, headers, body, deal) -> (status, headers, body).  The server's URL."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
            body = await reader.readexactly(int(headers.get("content-length", 0)))
            method, path, _ = first.split()
            deal = liar.deal() if "/kv/" in path and not path.endswith("compares") else Deal("now", "true")
            status, more, content = exchange(method, path, headers, body, deal)
            head = "".join(f"{name}: {value}\r\n" for name, value in more.items())
            answer = f"HTTP/1.1 {status} X\r\n{head}Content-Length: {len(content)}\r\n\r\n".encode() + content
            if not await liar.say(writer, deal, answer):
                return

    async with listening(serve) as (host, port):
        yield f"http://{host}:{port}"


def own_api(liar: Liar) -> Exchange:
    """`GET|PUT /api/v1/kv/KEY`, as documented."""
    store = Registers(liar)

    def exchange(method: str, path: str, headers: dict[str, str], body: bytes, deal: Deal) -> Any:
        if path == "/readyz":
            return 200, {}, b""
        key = unquote(urlsplit(path).path.removeprefix("/api/v1/kv/"))
        if method == "GET":
            found = store.get(key)
            if deal.done != "now" or deal.word == "doubt":
                return error_of(liar, [(status, body) for status, body in DOUBTS if status != 404])
            return (404, {}, b"") if found is None else (200, {"ETag": f'"{found[1]}"'}, found[0].encode())
        session = headers.get("seatrial-client-id"), headers.get("seatrial-sequence")

        def do() -> bool:
            absent = "0" if "if-none-match" in headers else None
            version = headers.get("if-match", "").strip('"') or absent
            return store.put(key, body.decode(), if_version=version, session=None if session[0] is None else session)

        applied = carried_out(liar, deal, do)
        if deal.word != "doubt" and deal.done == "now":
            return 200 if applied else 412, {}, b""
        return error_of(liar, REFUSED if deal.done == "never" and deal.word != "doubt" else DOUBTS)

    return exchange


def etcd_api(liar: Liar) -> Exchange:
    """Puts, ranges and transactions of etcd's gateway, as far as clients of registers use them."""
    store = Registers(liar)

    def text(encoded: str) -> str:
        return b64decode(encoded).decode()

    def exchange(method: str, path: str, headers: dict[str, str], body: bytes, deal: Deal) -> Any:
        if path == "/version":
            return 200, {}, b'{"etcdserver": "3.5.1"}'
        if path.endswith("compaction"):
            return 200, {}, b"{}"
        asked = json.loads(body)
        wanted = [change.get("requestPut") for change in asked["success"]] if path.endswith("txn") else [asked]
        if path.endswith("range"):
            found = store.get(text(asked["key"]))
            kvs = []
            if found is not None:
                value = b64encode(found[0].encode()).decode()
                kvs.append({"key": asked["key"], "value": value, "mod_revision": str(found[1])})
            if deal.done == "now" and deal.word != "doubt":
                return 200, {}, json.dumps({"header": {}, "kvs": kvs}).encode()
            return error_of(liar, ETCD_DOUBTS)

        def do() -> bool:
            (compared,) = asked.get("compare") or [{}]
            only = text(compared["value"]) if "value" in compared else None, compared.get("mod_revision")
            puts = [(text(put["key"]), text(put["value"])) for put in wanted if put is not None]  # None: a delete
            return all(store.put(*put, if_value=only[0], if_version=only[1]) for put in puts)

        applied = carried_out(liar, deal, do)
        if deal.word != "doubt" and deal.done == "now":
            header = {"header": {"revision": str(1 + liar.done.total())}}
            return 200, {}, json.dumps(header | ({"succeeded": True} if applied else {})).encode()
        return error_of(liar, ETCD_REFUSED if deal.done == "never" and deal.word != "doubt" else ETCD_DOUBTS)

    return exchange


def carried_out(liar: Liar, deal: Deal, do: Callable[[], bool]) -> bool:
    if deal.done == "later":
        liar.later(do)
    return deal.done == "now" and do()


def error_of(liar: Liar, errors: list[tuple[int, Any]]) -> tuple[int, dict[str, str], bytes]:
    status, body = liar.rng.choice(errors)
    return status, {}, b"<html>Bad Gateway</html>" if body is None else json.dumps(body).encode()


# ---- ZooKeeper -------------------------------------------------------------------------------------------------------

# KeeperException's codes: those that PrepRequestProcessor gives to a change that it does not propose, and others.
KEEPER_REFUSED = (-6, -8, -101, -102, -103, -110, -114, -119)
KEEPER_DOUBTS = (-1, -2, -3, -4, -5, -7, -112, -115, -118)
CREATE, GET, SET, PING, CLOSE = 1, 4, 5, 11, -11
STAT = struct.Struct(">qqqqiiiqiiq")


@asynccontextmanager
async def lying_zookeeper(liar: Liar) -> AsyncIterator[tuple[str, int]]:
    """Znodes that are created, set and read; it lies of all but the root.  Host and port."""
    store = Registers(liar)

    def changed(operation: int, path: str, data: str, version: int) -> int:
        """The error's code, or 0."""
        found = store.get(path)
        if operation == CREATE and found is not None:
            return -110
        if operation == SET and found is None:
            return -101
        return 0 if store.put(path, data, if_version=None if version < 0 else str(version)) else -103

    def answered(operation: int, body: bytes) -> tuple[Deal, int, bytes]:
        """What is said of it: an error's code, and what follows it."""
        length = int.from_bytes(body[:4])
        path, rest = body[4 : 4 + length].decode(), body[4 + length :]
        if operation not in (CREATE, SET) or path == "/":
            found = ("", 0) if path == "/" else store.get(path)
            if found is None:
                return Deal("now", "true"), -101, b""
            data = struct.pack(">i", len(found[0])) + found[0].encode() if operation == GET else b""
            return Deal("now", "true"), 0, data + STAT.pack(0, 0, 0, 0, found[1], 0, 0, 0, 0, 0, 0)
        size = int.from_bytes(rest[:4])
        version = int.from_bytes(rest[4 + size :], signed=True) if operation == SET else -1
        deal = liar.deal()
        do = partial(changed, operation, path, rest[4 : 4 + size].decode(), version)
        if deal.done == "later":
            liar.later(do)
        error = do() if deal.done == "now" else 0
        if deal.done != "now" or deal.word == "doubt":
            is_refused = deal.done == "never" and deal.word != "doubt"
            return deal, liar.rng.choice(KEEPER_REFUSED if is_refused else KEEPER_DOUBTS), b""
        return deal, error, body[: 4 + length] if operation == CREATE else STAT.pack(*[0] * 11)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def frame() -> bytes:
            return await reader.readexactly(int.from_bytes(await reader.readexactly(4)))

        await frame()
        welcome = struct.pack(">iiqi16s?", 0, 10_000, 1, 16, b"", False)
        writer.write(struct.pack(">i", len(welcome)) + welcome)
        while True:
            asked = await frame()
            number, operation = struct.unpack_from(">ii", asked)
            if operation == CLOSE:
                return
            told = (Deal("now", "true"), 0, b"") if operation == PING else answered(operation, asked[8:])
            deal, error, content = told
            answer = struct.pack(">iqi", number, 1, error) + (b"" if error else content)
            if not await liar.say(writer, deal, struct.pack(">i", len(answer)) + answer):
                return

    async with listening(serve) as address:
        yield address


# ---- Kafka -----------------------------------------------------------------------------------------------------------

# Produce: what Apache Kafka's ReplicaManager and UnifiedLog say before they append.  OffsetCommit: what its group
# coordinator says before it writes the offsets.
NEVER_APPENDED = (2, 10, 17, 18, 19, 21, 29, 43, 44, 76, 87)
NEVER_COMMITTED = (12, 22, 24, 25, 27, 28, 30, 82, 113)
# About producer ids and their sequences a sound broker tells the truth: clients act upon it.
ABOUT_PRODUCERS = (45, 46, 47, 59, 67, 90)
DOUBTFUL = tuple(code for code in range(-1, 120) if code not in (0, *ABOUT_PRODUCERS))
OFTEN = (3, 5, 6, 7, 13, 15, 16, 20, 56, 74, 75) * 10  # those after which clients try again
HEADER = struct.Struct(">hhih")


class LyingBroker:
    """One broker with real state machines, that lies of produced records and committed offsets.

    `commits`: who (by client id) committed which offset of each partition, by the number of the request, from 1.
    """

    def __init__(self, liar: Liar) -> None:
        self._liar = liar
        self.broker, self._decoy = FakeBroker(), FakeBroker()  # what the decoy does is not done
        for one in (self.broker, self._decoy):
            one.alive = [1]
            one.time_ms = RealClock().wall_ms()  # it refuses records that are ahead of it
            one.create("log", partitions=4)
        self._dispatcher = Dispatcher(as_backend(self.broker), BrokerSettings())
        self._decoy_dispatcher = Dispatcher(as_backend(self._decoy), BrokerSettings())
        self.requests = 0
        self.commits: dict[int, tuple[str, dict[str, int]]] = {}

    def values(self) -> Counter[int]:
        """How often each value stands in the log."""
        found: Counter[int] = Counter()
        for partition in self.broker.replicas.values():
            buffers, *_ = partition.read(0, 1 << 30, end=partition.high_watermark)
            batches = MemoryRecords(b"".join(map(bytes, buffers)))
            while batches.has_next():
                found.update(int(record.value) for record in batches.next_batch())
        return found

    @asynccontextmanager
    async def listening(self) -> AsyncIterator[str]:
        async with listening(self._serve) as (host, port):
            for one in (self.broker, self._decoy):
                one.apply(RegisterNode(1, "raft1:1", host, port, "http1:1", "rack1"))
            yield f"{host}:{port}"

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client = ClientContext("test")
        while True:
            (size,) = struct.unpack(">i", await reader.readexactly(4))
            frame = await reader.readexactly(size)
            key = HEADER.unpack_from(frame)[0]
            lied = key in (ApiKey.PRODUCE, ApiKey.OFFSET_COMMIT)
            deal = self._liar.deal() if lied else Deal("now", "true")
            answer = await self._answer(frame, client, deal)
            if lied and (deal.done != "now" or deal.word == "doubt"):
                refused = deal.done == "never" and deal.word != "doubt"
                answer = self._rewritten(frame, answer, refused=refused)
            if not await self._liar.say(writer, deal, answer):
                return

    async def _answer(self, frame: bytes, client: ClientContext, deal: Deal) -> bytes:
        self.requests += 1
        if deal.done == "later":
            self._liar.later(partial(self._carried_out, frame, ClientContext("test"), self.requests))
        if deal.done == "now":
            return await self._carried_out(frame, client, self.requests)
        return await answer_of(self._decoy_dispatcher, frame, client)

    async def _carried_out(self, frame: bytes, client: ClientContext, number: int) -> bytes:
        answer = await answer_of(self._dispatcher, frame, client)
        key, version, correlation, length = HEADER.unpack_from(frame)
        if key == ApiKey.OFFSET_COMMIT:
            answered = decode_response(ApiKey(key), version, [answer], correlation)
            offsets = {
                str(partition.partition_index): partition.committed_offset
                for topic in self._request(frame).topics
                for partition in topic.partitions
            }
            if not any(partition.error_code for topic in answered.topics for partition in topic.partitions):
                self.commits[number] = frame[HEADER.size :][:length].decode(), offsets
        return answer

    def _request(self, frame: bytes) -> Any:
        key, version, _, length = HEADER.unpack_from(frame)
        api = APIS[ApiKey(key)]
        body = HEADER.size + length + (version >= api.flexible_from)  # there, an empty list of tagged fields
        return message(f"{api.message}Request").decode(frame, body, version)[0]

    def _rewritten(self, frame: bytes, answer: bytes, *, refused: bool) -> bytes:
        """The answer with another error in the place of what it said."""
        key, version, correlation, _ = HEADER.unpack_from(frame)
        decoded = decode_response(ApiKey(key), version, [answer], correlation)
        never = NEVER_APPENDED if key == ApiKey.PRODUCE else NEVER_COMMITTED
        doubtful = [code for code in (*DOUBTFUL, *OFTEN) if code not in never]
        error = self._liar.rng.choice(never if refused else doubtful)
        if key == ApiKey.PRODUCE:
            for topic in decoded.responses:
                for partition in topic.partition_responses:
                    partition.error_code, partition.base_offset = error, -1
        else:
            for topic in decoded.topics:
                for partition in topic.partitions:
                    partition.error_code = error
        body = message(f"{APIS[ApiKey(key)].message}Response").encode(decoded, version)
        head = struct.pack(">i", correlation) + (b"\0" if version >= APIS[ApiKey(key)].flexible_from else b"")
        return struct.pack(">i", len(head) + len(body)) + head + bytes(body)


async def answer_of(dispatcher: Dispatcher, frame: bytes, client: ClientContext) -> bytes:
    started = dispatcher.handle(frame, client)
    assert started is not None, "no client asks for no answer"
    return b"".join(map(bytes, started if isinstance(started, list) else await started))
