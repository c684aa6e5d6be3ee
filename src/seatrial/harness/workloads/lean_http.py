"""A minimal HTTP/1.1 client on asyncio, with httpx's responses and exceptions.

It costs a tenth as much as httpx, which determines the speed of simulations and the highest rate of real runs.
Connections are reused. One that fails during a request is dropped, and the request is not retried.

Invariant: `httpx.ConnectError` and `httpx.ConnectTimeout` mean that no byte of the request was sent.
"""

from __future__ import annotations

import asyncio
import os
import re
import socket
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from itertools import chain
from json import dumps
from typing import Any, Final
from urllib.parse import urlencode, urlsplit

import httpx

from seatrial.harness.workloads.http_outcomes import ANSWER_S, CONNECT_S
from seatrial.harness.workloads.http_responses import Response, read_response
from seatrial.inputs.addresses import parse_address

SPARE_S: Final = 0.1
_JSON: Final = {"content-type": "application/json"}
_IPV4: Final = re.compile(r"\d+\.\d+\.\d+\.\d+")
_UNRESERVED: Final = re.compile(r"[A-Za-z0-9_.~-]*")


@dataclass(frozen=True, slots=True)
class Chunked:
    """The body of a request that has the header Transfer-Encoding. httpx accepts it too."""

    content: bytes

    async def __aiter__(self) -> AsyncIterator[bytes]:
        yield self.content

    def framed(self) -> bytes:
        chunk = b"%x\r\n%b\r\n" % (len(self.content), self.content) if self.content else b""
        return chunk + b"0\r\n\r\n"


class _Stream:
    """A connection that notices while it is idle that the server has closed it, so that it can be reused."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    @property
    def is_reusable(self) -> bool:
        return not (self._writer.is_closing() or self._reader.at_eof())

    async def send(self, data: bytes) -> None:
        self._writer.write(data)

    async def read(self, size: int) -> bytes:
        return await self._reader.read(size)

    def close(self) -> None:
        self._writer.transport.abort()


class _BareSocket:
    """A connection for one request.

    A stream costs more, and takes several turns of the event loop to open. In a busy harness, those turns alone can
    exceed the connect timeout.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._socket = socket.socket()
        self._socket.setblocking(False)

    async def connect(self, host: str, port: int) -> None:
        try:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await self._loop.sock_connect(self._socket, (host, port))
        except BaseException:
            self.close()
            raise

    async def send(self, data: bytes) -> None:
        await self._loop.sock_sendall(self._socket, data)

    async def read(self, size: int) -> bytes:
        return await self._loop.sock_recv(self._socket, size)

    def close(self) -> None:
        self._socket.close()


class SpareConnections:
    """The connections of clients that have just ended, for the next clients. A check uses many for one request each.

    They are closed after `SPARE_S`, because each may occupy one of a node's few workers.
    """

    def __init__(self) -> None:
        self._streams: defaultdict[str, list[_Stream]] = defaultdict(list)
        self._closing: asyncio.TimerHandle | None = None

    def add(self, netloc: str, stream: _Stream) -> None:
        self._streams[netloc].append(stream)
        if self._closing is None:
            self._closing = asyncio.get_running_loop().call_later(SPARE_S, self._close)

    def take(self, netloc: str) -> _Stream | None:
        streams = self._streams[netloc]
        return streams.pop() if streams else None

    def _close(self) -> None:
        for stream in chain.from_iterable(self._streams.values()):
            stream.close()
        self._streams.clear()
        self._closing = None


class LeanHttp:
    """An HTTP client with one lazily opened connection per host and port.

    `answer_s` is the response timeout in seconds.

    HTTP has no request IDs, so a duplicated response would be mistaken for the response to the next request. Set
    `reuse` to False if the network can duplicate data. Each request then gets a new connection.
    """

    def __init__(
        self, *, answer_s: float = ANSWER_S, reuse: bool = True, spares: SpareConnections | None = None
    ) -> None:
        self.headers: dict[str, str] = {}  # They are sent with each request that lacks them, as in httpx.
        self._spares = spares
        self._answer_s = answer_s
        self._reuse = reuse
        self._open: dict[str, _Stream] = {}

    async def request(
        self,
        method: str,
        url: str,
        *,
        params: Mapping[str, str] | None = None,
        content: bytes | Chunked | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Response:
        """Send one request.

        Raises httpx's ConnectError, ConnectTimeout, ReadTimeout, ReadError, RemoteProtocolError or DecodingError.
        """
        parts = urlsplit(url)
        query = _query_of(params) if params else parts.query
        path = f"{parts.path}?{query}" if query or url.endswith("?") else parts.path
        lines = [f"{method} {path} HTTP/1.1", f"host: {parts.netloc}"]
        if isinstance(content, Chunked):
            body = content.framed()
        else:
            body = content or b""
            lines.append(f"content-length: {len(body)}")
        lines += [f"{name}: {value}" for name, value in self._header_pairs(headers or {})]
        known = self._reusable(parts.netloc)
        connection = known or await self._connect(parts.netloc)
        try:
            async with asyncio.timeout(self._answer_s):
                await connection.send("\r\n".join([*lines, "", ""]).encode() + body)
                response = await read_response(connection, method, is_reused=connection is known)
            # On a connection that is used only once, the first response is the right one.
            if self._reuse and b"HTTP/" in response.surplus:
                raise httpx.RemoteProtocolError("the server sent two responses to one request")
        except BaseException as error:
            self._drop(parts.netloc, connection)
            raise _as_httpx(error, self._answer_s) from error
        if not (self._reuse and response.keeps_connection) or response.surplus:
            self._drop(parts.netloc, connection)
        return response

    def _header_pairs(self, given: Mapping[str, str]) -> list[tuple[str, str]]:
        """Return the name and the value of each line. Only `httpx.Headers` can repeat a name."""
        pairs = given.multi_items() if isinstance(given, httpx.Headers) else list(given.items())
        if not self.headers:
            return pairs
        pairs = [(name.lower(), text) for name, text in pairs]
        names = {name for name, _ in pairs}
        return [*((name.lower(), text) for name, text in self.headers.items() if name.lower() not in names), *pairs]

    async def post(self, url: str, *, json: Any) -> Response:
        """Send a JSON body. Raises the same exceptions as `request`."""
        return await self.request("POST", url, content=dumps(json).encode(), headers=_JSON)

    def _reusable(self, netloc: str) -> _Stream | None:
        if self._spares and netloc not in self._open and (spare := self._spares.take(netloc)):
            self._open[netloc] = spare
        known = self._open.get(netloc)
        return known if known is not None and known.is_reusable else None

    async def _connect(self, netloc: str) -> _Stream | _BareSocket:
        host, port = parse_address(netloc)
        try:
            async with asyncio.timeout(CONNECT_S):
                if not self._reuse and _IPV4.fullmatch(host):
                    bare = _BareSocket()
                    await bare.connect(host, port)
                    return bare
                stream = _Stream(*await asyncio.open_connection(host, port))
        except TimeoutError as error:
            raise httpx.ConnectTimeout(f"no connection to {netloc} within {CONNECT_S} s") from error
        except OSError as error:
            raise httpx.ConnectError(os.strerror(error.errno) if error.errno else str(error)) from error
        if stale := self._open.get(netloc):  # The time at which its finalizer would close it depends on Python.
            stale.close()
        self._open[netloc] = stream
        return stream

    def _drop(self, netloc: str, connection: _Stream | _BareSocket) -> None:
        self._open.pop(netloc, None)
        connection.close()

    async def aclose(self) -> None:
        streams, self._open = self._open, {}
        for netloc, stream in streams.items():
            if self._spares and stream.is_reusable:
                self._spares.add(netloc, stream)
            else:
                stream.close()


def _query_of(params: Mapping[str, str]) -> str:
    """Do what `urlencode` does, which takes a tenth of a request's time."""
    if _UNRESERVED.fullmatch("".join([*params, *map(str, params.values())])):
        return "&".join([f"{name}={value}" for name, value in params.items()])
    return urlencode(params)


def _as_httpx(error: BaseException, answer_s: float) -> BaseException:
    if isinstance(error, TimeoutError):
        return httpx.ReadTimeout(f"no answer within {answer_s} s")
    if isinstance(error, OSError):
        return httpx.ReadError(str(error))
    return error
