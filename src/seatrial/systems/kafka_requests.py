"""Sends requests to chosen brokers of Kafka, and tells its rejections from its other errors.

The requests are built by kafka-python 3. Its admin client is not used, because that hides which broker responds.
"""

import asyncio
import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, closing, contextmanager, suppress
from typing import Any

from kafka.errors import for_code
from kafka.protocol import metadata

from seatrial.api import Address, Client, Failed, Node

PREFIX = "operations-"  # of the names of topics, groups, users and producers
LENGTH = struct.Struct(">i")
GROUP_COORDINATOR, TRANSACTION_COORDINATOR = 0, 1
OFFSET_OUT_OF_RANGE = 1
UNKNOWN_TOPIC = 3
REQUEST_TIMED_OUT = 7
COORDINATOR_LOADING = 14
TOPIC_EXISTS = 36
CONCURRENT_TRANSACTIONS = 51
SECURITY_DISABLED = 54
UNKNOWN_GROUP = 69
ELECTION_NOT_NEEDED = 84
UNKNOWN_USER = 91
UNKNOWN_TRANSACTIONAL_ID = 105
REJECTIONS = {
    *(OFFSET_OUT_OF_RANGE, UNKNOWN_TOPIC, TOPIC_EXISTS, CONCURRENT_TRANSACTIONS, SECURITY_DISABLED, UNKNOWN_GROUP),
    *(COORDINATOR_LOADING, ELECTION_NOT_NEEDED, UNKNOWN_USER, UNKNOWN_TRANSACTIONAL_ID),
    *(10, 12, 18),  # too large: a record, an offset's metadata, a batch
    *(25, 35, 44, 68),  # unknown member, unsupported version, policy violation, group in use
    *(37, 38, 39, 40, 42),  # invalid: partitions, replication factor, assignment, configuration, request
}
SERVER_TIMEOUT_MS = 4000
PAUSES_S = (0.01, 0.02, 0.05, 0.1, 0.3, 0.5, 1.0)  # between the attempts of a request that waits for a broker


class Rejected(Failed):
    """A request that had no effect, with its error code."""

    def __init__(self, code: int) -> None:
        super().__init__(for_code(code).__name__)
        self.code = code


class Tolerating(AbstractContextManager[None]):
    """A block that ends without an error if a request is rejected with this code."""

    def __init__(self, code: int) -> None:
        self.code = code

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        return isinstance(error, Rejected) and error.code == self.code


def error_codes(value: Any) -> Iterator[int]:
    """Yield the codes of the errors at every level of a response."""
    if isinstance(value, dict):
        if value.get("error_code"):
            yield value["error_code"]
        yield from error_codes(list(value.values()))
    elif isinstance(value, list):
        for inner in value:
            yield from error_codes(inner)


def without_errors(response: Any) -> Any:
    """Return the response, or raise its first error."""
    for code in error_codes(response):
        if code == REQUEST_TIMED_OUT:  # The broker has given up on the request, which may be stuck.
            raise TimeoutError(for_code(code).__name__)
        raise Rejected(code) if code in REJECTIONS else RuntimeError(for_code(code).__name__)
    return response


def encoded(request: Any, version: int) -> Any:
    request.API_VERSION = version
    request.with_header(client_id="operations")
    return request.encode(header=True)


def decoded(request: Any, response: bytes) -> Any:
    return request.header.get_response_class().decode(response, header=True).to_dict(json=False)


async def round_trip(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, request: bytes) -> bytes:
    writer.write(LENGTH.pack(len(request)) + request)
    try:
        (length,) = LENGTH.unpack(await reader.readexactly(LENGTH.size))
        return await reader.readexactly(length)
    except asyncio.IncompleteReadError:
        raise ConnectionError("the broker closed the connection") from None


async def send_in_turn(address: Address, *requests: bytes) -> bytes:
    """Send encoded requests on a new connection, one at a time, and return the last response."""
    reader, writer = await asyncio.open_connection(*address)
    with closing(writer):
        return [await round_trip(reader, writer, request) for request in requests][-1]


async def exchange(node: Node, request: Any, version: int) -> Any:
    """Send a request to one broker on a new connection, and return the fields of its response."""
    return decoded(request, await send_in_turn(Address.of(node.kafka or ""), encoded(request, version)))


@contextmanager
def after_a_change() -> Iterator[None]:
    """Give an operation an unknown outcome if a request is rejected, because an earlier one has taken effect."""
    try:
        yield
    except Failed as error:
        raise RuntimeError(f"only partly done: {error}") from error


class BrokerClient(Client):
    """A client of one broker, which also connects to the leaders and the coordinators that this broker names."""

    timeout = 8

    def __init__(self) -> None:
        self.connections: dict[int, tuple[asyncio.StreamReader, asyncio.StreamWriter]] = {}
        self.versions: dict[int, int] = {}  # the broker's newest version of each API

    async def close(self) -> None:
        for _, writer in self.connections.values():
            writer.close()

    async def exchange(self, request: Any, version: int, to: Node | None = None) -> Any:
        node = to or self.node
        reader, writer = self.connections.get(node.id, (None, None))
        if reader and writer and reader.at_eof():  # The broker has restarted since the last request.
            writer.close()
            del self.connections[node.id]
        if node.id not in self.connections:
            self.connections[node.id] = await asyncio.open_connection(*Address.of(node.kafka or ""))
        return decoded(request, await round_trip(*self.connections[node.id], encoded(request, version)))

    async def send(self, request: Any, version: int, to: Node | None = None) -> Any:
        return without_errors(await self.exchange(request, version, to))

    async def supports(self, request: Any, version: int) -> bool:
        """Return whether the broker knows a request. It would close the connection otherwise."""
        if not self.versions:
            response = await self.send(metadata.ApiVersionsRequest(), 0)
            self.versions = {api["api_key"]: api["max_version"] for api in response["api_keys"]}
        return self.versions.get(request.API_KEY, -1) >= version

    def broker(self, id: int) -> Node:
        for node in self.nodes:
            if node.id == id:
                return node
        raise Failed("no broker is in charge")

    async def coordinator(self, key: str, kind: int = GROUP_COORDINATOR) -> Node:
        response = await self.exchange(metadata.FindCoordinatorRequest(key=PREFIX + key, key_type=kind), 2)
        return self.broker(response["node_id"])

    @asynccontextmanager
    async def until_shown(self, read: Callable[[str], Awaitable[Any]], key: str) -> AsyncIterator[None]:
        """Wait briefly until a change of the metadata alters an answer. Brokers apply it only after its response."""
        before = await read(key)
        yield
        for pause_s in PAUSES_S:
            await asyncio.sleep(pause_s)
            with suppress(Failed):
                if await read(key) != before:
                    return
