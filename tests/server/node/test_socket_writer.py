"""Answers whose parts lie in files: whole and in order, whatever becomes of the file and of the client meanwhile."""

from __future__ import annotations

import asyncio
import json
import socket
import weakref
from collections.abc import Awaitable, Callable
from pathlib import Path
from struct import pack, unpack
from typing import Any

import pytest
import uvloop

from seatrial.env import RealClock, RealFiles
from seatrial.server.json_logging import Logger
from seatrial.server.kafka.context import ClientContext
from seatrial.server.net.kafka_listener import KafkaListener, ListenerLimits
from seatrial.server.option_parsers import Address
from seatrial.server.storage.file_regions import FileRegion, SharedFile

LOOPS = pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
NewLoop = Callable[[], asyncio.AbstractEventLoop]
CONTENT = pack(f">{1 << 19}i", *range(1 << 19))  # 2 MB; no two places look alike
IN_MEMORY = 100
COUNTS = 600  # parts in memory side by side, more than go into one call


class Watched(SharedFile):
    __slots__ = ("__weakref__",)


class Storage:
    """Answers with parts of one file between some that are in memory; the frame says how often it goes round.

    promised: how much of the file there is said to be.
    """

    def __init__(self, directory: Path) -> None:
        self.path = directory / "segment"
        self.path.write_bytes(CONTENT)
        file = RealFiles().open(str(self.path))
        self.file: SharedFile | None = Watched(file, file.fileno())
        self.is_open = weakref.ref(self.file)
        self.promised = len(CONTENT)
        self.takes_files = False
        self.farewell = ""

    def handle(self, frame: memoryview, client: ClientContext) -> Any:
        self.takes_files = client.takes_files
        client.farewell = self.farewell
        times = frame[2]
        if not times:
            return [pack(">i", 5), b"small"]
        if times == IN_MEMORY:
            return [pack(">i", len(CONTENT)), CONTENT]
        assert self.file is not None
        middle = len(CONTENT) // 2 + 1
        parts: list[Any] = []
        for _ in range(times):
            parts += [b"head", b"", FileRegion(self.file, 0, middle), *(COUNTS * [b"+"])]
            parts += [FileRegion(self.file, middle, self.promised - middle), b"tail"]
        return [pack(">i", sum(map(len, parts))), *parts]

    @staticmethod
    def expected(times: int) -> bytes:
        middle = len(CONTENT) // 2 + 1
        return times * b"".join((b"head", CONTENT[:middle], COUNTS * b"+", CONTENT[middle:], b"tail"))


class Bench:
    def __init__(self, directory: Path, limits: ListenerLimits) -> None:
        self.storage = Storage(directory)
        self.lines: list[dict[str, Any]] = []
        logger = Logger(lambda line: self.lines.append(json.loads(line)), RealClock(), "debug")
        self.listener = KafkaListener(self.storage, limits, logger, asyncio.get_running_loop())
        self.port = 0

    async def start(self) -> None:
        async def create(factory: Callable[[], Any], host: str, port: int) -> asyncio.Server:
            server = await asyncio.get_running_loop().create_server(factory, host, port)
            self.port = server.sockets[0].getsockname()[1]
            # Connections inherit this. Otherwise Linux may grow the buffer until it holds almost a whole answer.
            server.sockets[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 256 << 10)
            return server

        await self.listener.start(Address("127.0.0.1", 0), create)

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """With a small window, so that an answer is sent in many parts."""
        sock = socket.socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
        sock.setblocking(False)
        await asyncio.get_running_loop().sock_connect(sock, ("127.0.0.1", self.port))
        return await asyncio.open_connection(sock=sock)

    async def until(self, condition: Callable[[], Any]) -> None:
        for _ in range(5000):
            if condition():
                return
            await asyncio.sleep(0.002)
        raise AssertionError(f"never; log: {self.lines}")

    def events(self, name: str) -> list[dict[str, Any]]:
        return [line for line in self.lines if line["event"] == name]


def run(directory: Path, new_loop: NewLoop, scenario: Callable[[Bench], Awaitable[None]], **limits: int) -> None:
    async def whole() -> None:
        bench = Bench(directory, ListenerLimits(**limits))
        await bench.start()
        try:
            await asyncio.wait_for(scenario(bench), 30)
        finally:
            await bench.listener.close()

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(whole())


def request(times: int) -> bytes:
    return pack(">ihb", 3, 1, times)


async def answer(reader: asyncio.StreamReader) -> bytes:
    (size,) = unpack(">i", await asyncio.wait_for(reader.readexactly(4), 10))
    return await asyncio.wait_for(reader.readexactly(size), 10)


@LOOPS
def test_parts_in_files_and_in_memory_arrive_in_their_order(tmp_path: Path, new_loop: NewLoop) -> None:
    async def scenario(bench: Bench) -> None:
        reader, writer = await bench.connect()
        for times in ([0], [1], [0, 2, 1, 0], [1, 1, 1]):
            writer.write(b"".join(map(request, times)))
            for each in times:
                assert await answer(reader) == (Storage.expected(each) or b"small")
        assert bench.storage.takes_files

    run(tmp_path, new_loop, scenario)


@LOOPS
def test_an_answer_from_a_file_waits_for_one_that_the_transport_still_sends(tmp_path: Path, new_loop: NewLoop) -> None:
    async def scenario(bench: Bench) -> None:
        reader, writer = await bench.connect()
        writer.write(request(IN_MEMORY))
        await bench.until(lambda: bench.listener.requests == 1)
        writer.write(request(1))
        await bench.until(lambda: bench.listener.requests == 2)
        assert [await answer(reader), await answer(reader)] == [CONTENT, Storage.expected(1)]

    run(tmp_path, new_loop, scenario)


@LOOPS
def test_a_file_that_is_deleted_while_it_is_sent_arrives_whole_and_is_closed_then(
    tmp_path: Path, new_loop: NewLoop
) -> None:
    async def scenario(bench: Bench) -> None:
        reader, writer = await bench.connect()
        writer.write(request(2))
        await reader.readexactly(4)
        bench.storage.path.unlink()
        bench.storage.file = None
        assert bench.storage.is_open()
        assert await reader.readexactly(len(Storage.expected(2))) == Storage.expected(2)
        await bench.until(lambda: not bench.storage.is_open())

    run(tmp_path, new_loop, scenario)


@LOOPS
@pytest.mark.parametrize("is_reset", [False, True])
def test_a_client_that_leaves_in_the_middle_leaves_nothing_open(
    tmp_path: Path, new_loop: NewLoop, is_reset: bool
) -> None:
    async def scenario(bench: Bench) -> None:
        descriptors = len(list(Path("/proc/self/fd").iterdir()))
        reader, writer = await bench.connect()
        writer.write(request(2) + request(2))
        await reader.readexactly(100_000)
        bench.storage.file = None
        if is_reset:
            writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, pack("ii", 1, 0))
        writer.transport.abort()
        await bench.until(lambda: not bench.storage.is_open() and not bench.listener.clients.open)
        await bench.until(lambda: len(list(Path("/proc/self/fd").iterdir())) < descriptors)
        assert not [line for line in bench.lines if line["level"] == "error"]

    run(tmp_path, new_loop, scenario)


@pytest.mark.full
@LOOPS
def test_a_client_that_takes_nothing_is_not_read_any_further(tmp_path: Path, new_loop: NewLoop) -> None:
    async def scenario(bench: Bench) -> None:
        reader, writer = await bench.connect()
        writer.write(20 * request(2))
        await bench.until(lambda: bench.listener.requests)
        await asyncio.sleep(0.1)
        assert bench.listener.requests < 10
        (connection,) = bench.listener.clients.open
        connection.check_timeouts(0.0)
        assert 1 << 20 < connection.waiting.bytes < 12 << 20
        for _ in range(20):
            assert await answer(reader) == Storage.expected(2)

    run(tmp_path, new_loop, scenario, unsent_bytes=1 << 20)


@LOOPS
@pytest.mark.parametrize("ends", ["farewell", "half-closed"])
def test_a_connection_that_ends_is_sent_what_it_has_asked_for(tmp_path: Path, new_loop: NewLoop, ends: str) -> None:
    async def scenario(bench: Bench) -> None:
        bench.storage.farewell = "that was all" if ends == "farewell" else ""
        reader, writer = await bench.connect()
        writer.write(request(2))
        (size,) = unpack(">i", await reader.readexactly(4))
        if ends == "half-closed":
            writer.write_eof()
        assert await reader.readexactly(size) == Storage.expected(2)
        assert await reader.read() == b""
        await bench.until(lambda: not bench.listener.clients.open)

    run(tmp_path, new_loop, scenario)


@LOOPS
def test_a_file_that_ends_too_early_ends_the_connection_and_is_not_sent_from_again(
    tmp_path: Path, new_loop: NewLoop
) -> None:
    async def scenario(bench: Bench) -> None:
        bench.storage.promised += 10
        reader, writer = await bench.connect()
        writer.write(request(1))
        with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
            await answer(reader)
        await bench.until(lambda: not bench.listener.clients.open)
        assert "10 bytes shorter than expected" in bench.events("kafka_answer_broke_off")[0]["error"]
        assert bench.storage.file is not None
        assert bench.storage.file.is_broken

    run(tmp_path, new_loop, scenario)
