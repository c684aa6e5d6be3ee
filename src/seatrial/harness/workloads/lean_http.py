"""A minimal HTTP/1.1 client on asyncio streams, with httpx's responses and exceptions.

It costs a tenth as much as httpx, which determines the speed of simulations and the highest rate of real runs.
Connections are reused. One that fails during a request is dropped, and the request is not retried.

Invariant: `httpx.ConnectError` and `httpx.ConnectTimeout` mean that no byte of the request was sent.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping
from json import dumps
from typing import Any, Final
from urllib.parse import urlencode, urlsplit

import httpx

from seatrial.harness.workloads.http_outcomes import ANSWER_S, CONNECT_S
from seatrial.harness.workloads.http_responses import Response, read_response
from seatrial.inputs.addresses import parse_address

_JSON: Final = {"content-type": "application/json"}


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

        Raises httpx's ConnectError, ConnectTimeout, ReadTimeout, ReadError, RemoteProtocolError or DecodingError.
        """
        parts = urlsplit(url)
        query = urlencode(params) if params else parts.query
        path = f"{parts.path}?{query}" if query else parts.path
        body = content or b""
        lines = [f"{method} {path} HTTP/1.1", f"host: {parts.netloc}", f"content-length: {len(body)}"]
        lines += [f"{name}: {value}" for name, value in (headers or {}).items()]
        known = self._open.get(parts.netloc)
        reader, writer = connection = await self._connection(parts.netloc)
        try:
            writer.write("\r\n".join([*lines, "", ""]).encode() + body)
            async with asyncio.timeout(self._answer_s):
                response = await read_response(reader, method, is_reused=connection is known)
            # On a connection that is used only once, the first response is the right one.
            if self._reuse and b"HTTP/" in response.surplus:
                raise httpx.RemoteProtocolError("the server sent two responses to one request")
        except BaseException as error:
            self._drop(parts.netloc)
            raise _as_httpx(error, self._answer_s) from error
        if not (self._reuse and response.keeps_connection) or response.surplus:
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


def _as_httpx(error: BaseException, answer_s: float) -> BaseException:
    if isinstance(error, TimeoutError):
        return httpx.ReadTimeout(f"no answer within {answer_s} s")
    if isinstance(error, OSError):
        return httpx.ReadError(str(error))
    return error
