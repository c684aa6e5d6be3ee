"""The connection from the recorder to a node, which may move to the node that serves a request.

Without a status, nobody knows the leader. A client that followed a follower's redirect would bypass the recorder, so
the recorder itself repeats the request at the other node, and the client sees only that node's response.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

import httpx

from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.recorder.http_tap import HttpTap
from seatrial.harness.workloads.described_http import matches, text_of
from seatrial.harness.workloads.redirects import redirect_of

READ_BYTES: Final = 64 << 10
REQUEST_BYTES_MAX: Final = 16 << 20  # A longer request is not kept for another node.
ELECTION_S: Final = 10.0  # For this long after the start, a request waits until some node serves it.
PAUSE_S: Final = 0.1
DECLINED: Final = (421, 503)
_REQUEST_LINE: Final = re.compile(rb"(?P<method>[A-Z-]+) (?P<path>/[^ ?]*)\S* HTTP/1\.[01]\r\n")
_STATUS_LINE: Final = re.compile(rb"HTTP/1\.[01] (?P<status>\d{3})\b")
_HEADER: Final = re.compile(rb"^(location|content-length):[ \t]*([!-~]+)", re.IGNORECASE | re.MULTILINE)


class Upstream:
    """A connection to one node."""

    _reader: asyncio.StreamReader
    _writer: asyncio.StreamWriter

    async def connect(self, address: Address) -> None:
        """Raises OSError."""
        self._reader, self._writer = await asyncio.open_connection(address.host, address.port)

    def write(self, data: bytes) -> None:
        """Send bytes of the client, which the tap has not seen yet. Empty data is their end."""
        with suppress(OSError):  # If the node has gone, `read` will say so.
            if not self._writer.is_closing():
                self._writer.write(data) if data else self._writer.write_eof()

    async def drain(self) -> None:
        with suppress(OSError):
            await self._writer.drain()

    async def read(self) -> bytes:
        return await self._reader.read(READ_BYTES)

    def close(self) -> None:
        self._writer.close()


class Router:
    """Chooses another node for a request that one has declined. `refused` is the pattern of the system's file."""

    def __init__(self, nodes: Sequence[Node], port: str, refused: str = "") -> None:
        self._nodes, self._port, self.refused = nodes, port, refused
        self._deadline_s = time.monotonic() + ELECTION_S

    @property
    def awaits_election(self) -> bool:
        return time.monotonic() < self._deadline_s

    def alternatives(self, path: str, response: httpx.Response) -> list[Address]:
        """Return the nodes that may serve a request in place of the one that gave this response."""
        if redirect := redirect_of(response, self._nodes):
            return [redirect.node.address(self._port)] if urlsplit(redirect.url).path == path else []
        is_declined = response.status_code in DECLINED or (self.refused and matches(self.refused, text_of(response)))
        return [node.address(self._port) for node in self._nodes] if is_declined else []


class RoutedUpstream(Upstream):
    """A connection that holds back the head of each response, until it is known that the node has served the request.

    A request that is pipelined behind an unanswered one stays with that one's node.
    """

    def __init__(self, router: Router, tap: HttpTap) -> None:
        self._router, self._tap = router, tap
        self._request: bytearray | None = None  # what the client has sent, if none of it has been answered
        self._has_ended = False
        self._declining: set[Address] = set()

    async def connect(self, address: Address) -> None:
        await super().connect(address)
        self._address = address

    def write(self, data: bytes) -> None:
        if self._request is None and self._tap.is_idle:
            self._request = bytearray()
        if self._request is not None:
            self._request += data
            if len(self._request) > REQUEST_BYTES_MAX:
                self._request = None
        self._has_ended = not data
        super().write(data)

    async def read(self) -> bytes:
        if self._request is None and not self._tap.is_idle:
            return await super().read()
        while True:
            data = await self._reader.read(1)  # A request may begin meanwhile.
            if not (data and self._request and (request := _REQUEST_LINE.match(bytes(self._request[:READ_BYTES])))):
                break
            data, response = await self._response_from(data, has_body=request["method"] != b"HEAD")
            if response and response.is_informational and response.status_code != httpx.codes.SWITCHING_PROTOCOLS:
                return data
            path = request["path"].decode(errors="replace")
            if not (response and await self._has_moved(self._router.alternatives(path, response))):
                break
        self._request = None
        self._declining.clear()
        return data

    async def _response_from(self, data: bytes, *, has_body: bool) -> tuple[bytes, httpx.Response | None]:
        """Read the rest of a response's head, and a short body if `refused` needs it. Return all that was read."""
        try:
            data += await self._reader.readuntil(b"\r\n\r\n")
            if (line := _STATUS_LINE.match(data)) is None:
                return data, None
            status, headers = int(line["status"]), {name.lower(): text for name, text in _HEADER.findall(data)}
            length, body = headers.get(b"content-length", b""), b""
            has_body &= status >= 200 and status not in (204, 304)
            if self._router.refused and has_body and length.isdigit() and len(length) <= 4:
                body = await self._reader.readexactly(int(length))
            return data + body, httpx.Response(status, headers=headers, content=body)
        except asyncio.IncompleteReadError as error:
            return data + error.partial, None
        except asyncio.LimitOverrunError:
            return data, None

    async def _has_moved(self, alternatives: Collection[Address]) -> bool:
        """Repeat the request at the first of these nodes that has not declined it. Return false if none is left."""
        self._declining.add(self._address)
        if alternatives and self._declining.issuperset(alternatives) and self._router.awaits_election:
            await asyncio.sleep(PAUSE_S)
            self._declining.clear()
        former = self._writer
        for address in (one for one in alternatives if one not in self._declining):
            if (request := self._request) is None:  # It has grown too long meanwhile.
                break
            try:
                await self.connect(address)
            except OSError:
                self._declining.add(address)
                continue
            former.close()
            super().write(bytes(request))
            if self._has_ended:
                super().write(b"")
            self._tap.restart_clock()
            return True
        return False
