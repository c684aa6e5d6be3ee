"""A minimal HTTP/1.1 client on asyncio streams and httptools, with httpx's responses and exceptions.

It costs a tenth as much as httpx, which determines the speed of simulations and the highest rate of real runs.
Connections are reused. One that fails during a request is dropped, and the request is not retried.

Invariant: `httpx.ConnectError` and `httpx.ConnectTimeout` mean that no byte of the request was sent.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Mapping
from json import dumps, loads
from typing import Any, Final
from urllib.parse import urlencode, urlsplit

import httptools
import httpx

from seatrial.harness.workloads.http_outcomes import ANSWER_S, CONNECT_S
from seatrial.inputs.addresses import parse_address

READ_BYTES: Final = 64 << 10
_END_OF_HEADERS: Final = re.compile(rb"(?<=\n)\r?\n")
_JSON: Final = {"content-type": "application/json"}


class Response:
    """The part of `httpx.Response` that the clients use."""

    parser: httptools.HttpResponseParser

    def __init__(self) -> None:
        self.status_code = 0
        self.headers: dict[str, str] = {}
        self.content = b""
        self.has_all_headers = False
        self.complete = False
        self.reusable = True  # whether the connection can carry another request

    def json(self) -> Any:
        return loads(self.content)

    # httptools calls these.

    def on_message_begin(self) -> None:
        if self.complete:
            raise httpx.RemoteProtocolError("the server sent two responses to one request")

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.decode("latin-1").lower()] = value.decode("latin-1").strip()

    def on_headers_complete(self) -> None:
        self.has_all_headers = True
        self.status_code = self.parser.get_status_code()

    def on_body(self, body: bytes) -> None:
        self.content += body

    def on_message_complete(self) -> None:
        self.complete = True


class LeanHttp:
    """An HTTP client with one lazily opened connection per host and port.

    `answer_s` is the response timeout in seconds.

    HTTP has no request IDs, so a duplicated response would be mistaken for the response to the next request. Set
    `reuse` to False if the network can duplicate data. Each request then gets a new connection.
    """

    def __init__(self, *, answer_s: float = ANSWER_S, reuse: bool = True) -> None:
        self._answer_s = answer_s
        self._reuse = reuse
        self._open: dict[str, tuple[asyncio.StreamReader, asyncio.StreamWriter]] = {}

    async def request(
        self,
        method: str,
        url: str,
        *,
        params: Mapping[str, str] | None = None,
        content: bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Response:
        """Send one request.

        Raises httpx's ConnectError, ConnectTimeout, ReadTimeout, ReadError or RemoteProtocolError.
        """
        parts = urlsplit(url)
        query = urlencode(params) if params else parts.query
        path = f"{parts.path}?{query}" if query else parts.path
        body = content or b""
        lines = [f"{method} {path} HTTP/1.1", f"host: {parts.netloc}", f"content-length: {len(body)}"]
        lines += [f"{name}: {value}" for name, value in (headers or {}).items()]
        reader, writer = await self._connection(parts.netloc)
        try:
            writer.write("\r\n".join([*lines, "", ""]).encode() + body)
            async with asyncio.timeout(self._answer_s):
                response = await _read(reader, may_be_reused=self._reuse)
        except BaseException as error:
            self._drop(parts.netloc)
            raise _as_httpx(error, self._answer_s) from error
        if not (self._reuse and response.reusable):
            self._drop(parts.netloc)
        return response

    async def post(self, url: str, *, json: Any) -> Response:
        """Send a JSON body. Raises the same exceptions as `request`."""
        return await self.request("POST", url, content=dumps(json).encode(), headers=_JSON)

    async def _connection(self, netloc: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        known = self._open.get(netloc)
        if known is not None and not known[1].is_closing() and not known[0].at_eof():
            return known
        host, port = parse_address(netloc)
        try:
            async with asyncio.timeout(CONNECT_S):
                opened = await asyncio.open_connection(host, port)
        except TimeoutError as error:
            raise httpx.ConnectTimeout(f"no connection to {netloc} within {CONNECT_S} s") from error
        except OSError as error:
            raise httpx.ConnectError(os.strerror(error.errno) if error.errno else str(error)) from error
        self._open[netloc] = opened
        return opened

    def _drop(self, netloc: str) -> None:
        dropped = self._open.pop(netloc, None)
        if dropped is not None:
            dropped[1].transport.abort()

    async def aclose(self) -> None:
        for netloc in list(self._open):
            self._drop(netloc)


async def _read(reader: asyncio.StreamReader, *, may_be_reused: bool) -> Response:
    response = Response()
    parser = response.parser = httptools.HttpResponseParser(response)
    parser.set_dangerous_leniencies(lenient_optional_cr_before_lf=True)  # Hand-written servers end lines with LF.
    while not response.complete:
        data = await reader.read(READ_BYTES)
        if not data:
            if not response.has_all_headers or response.headers.keys() & {"content-length", "transfer-encoding"}:
                raise httpx.RemoteProtocolError("the server closed the connection without a complete response")
            response.reusable = False  # the end of the connection is the end of the body
            break
        try:
            parser.feed_data(data if response.has_all_headers else _without_repeated_headers(data))
        except httptools.HttpParserError:
            if may_be_reused or not response.complete:  # On a new connection, the first response is the right one.
                raise
    if response.headers.get("connection", "").lower() == "close" or parser.get_http_version() == "1.0":
        response.reusable = False
    del response.parser  # It refers to the response.
    return response


def _without_repeated_headers(data: bytes) -> bytes:
    """Remove header lines that occur twice. Unlike httpx, httptools rejects a repeated Content-Length."""
    end = _END_OF_HEADERS.search(data)
    if end is None:
        return data
    lines = data[: end.start()].splitlines(keepends=True)
    return b"".join(dict.fromkeys(lines)) + data[end.start() :]


def _as_httpx(error: BaseException, answer_s: float) -> BaseException:
    if isinstance(error, TimeoutError):
        return httpx.ReadTimeout(f"no answer within {answer_s} s")
    if isinstance(error, OSError):
        return httpx.ReadError(str(error))
    if isinstance(error, httptools.HttpParserError):
        return httpx.RemoteProtocolError(str(error))
    return error
