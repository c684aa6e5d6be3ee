"""Forwards connections to a node unchanged, and writes the requests that they carry to a recording.

Invariant: a connection that cannot be parsed is still forwarded.
"""

from __future__ import annotations

import asyncio
import re
import tempfile
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from seatrial.harness.cluster.node import Address
from seatrial.harness.operations.recorded.file import (
    FILE_BYTES_MAX,
    FORMAT,
    VERSION,
    Header,
    HttpExchange,
    line_of_row,
)
from seatrial.harness.recorder.http_rows import HttpRows
from seatrial.harness.recorder.http_tap import HttpTap
from seatrial.harness.recorder.resp_tap import KeyFinder, Performed, RespTap
from seatrial.harness.recorder.upstream import READ_BYTES, RoutedUpstream, Router, Upstream
from seatrial.lifetimes.cancellation import cancel_and_wait
from seatrial.output_files import write_output

DRAIN_S: Final = 30.0
_OPENS_SESSION: Final = re.compile(r', "opens_session": (\d+)(?=[,}])')


class Recorder:
    """One recording. It has `keys` if its protocol is RESP, and a `router` if the leader is unknown.

    Attributes:
        unparsed: The number of connections that were not recorded to their end, and `last_error` says why.
        dropped: The number of requests for which the file had no room.
        unanswered: The number of requests whose connection ended before their response.
    """

    def __init__(self, path: Path, keys: KeyFinder | None, router: Router | None = None) -> None:
        self._rows, self._router = HttpRows(), router
        self.credentials = self._rows.credentials
        self.requests = self.unparsed = self.dropped = self.unanswered = 0
        self.last_error = ""
        self._path, self._keys = path, keys
        self._answered: asyncio.Queue[HttpExchange | Performed] = asyncio.Queue()
        self._servers: list[asyncio.Server] = []
        self._connections: set[asyncio.Task[None]] = set()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Write the file during the block. It is written only if it has a request. Raises OSError."""
        with tempfile.TemporaryFile() as file:
            file.write(line_of_row(Header(FORMAT, VERSION, "resp" if self._keys else "http")))
            writer = asyncio.create_task(self._write(file.write))
            try:
                yield
            finally:
                for server in self._servers:
                    server.close()
                await cancel_and_wait(list(self._connections))
                drained = asyncio.create_task(self._answered.join())
                await asyncio.wait([writer, drained], timeout=DRAIN_S, return_when=asyncio.FIRST_COMPLETED)
                failure = writer.exception() if writer.done() else None
                await cancel_and_wait([writer, drained])
                self.dropped += self._answered.qsize()
                if self._keys:
                    self._keys.close()
                file.flush()
                if failure:
                    raise failure
                if self.requests:
                    file.seek(0)
                    self._finish(file)

    def _finish(self, rows: Iterable[bytes]) -> None:
        """Copy the rows. A value may have turned out to be a credential only after the response that issued it."""
        write_output(self._path, b"".join(self._cleaned(row.decode()).encode() for row in rows))

    def _cleaned(self, row: str) -> str:
        """Remove the credentials, and the number of a session that no later request has used."""
        used = self._rows.logins.used
        row = _OPENS_SESSION.sub(lambda field: field[0] if int(field[1]) in used else "", row)
        return self.credentials.without_known(row)

    async def _write(self, write: Callable[[bytes], int]) -> None:
        room = FILE_BYTES_MAX - READ_BYTES
        while True:
            answered = await self._answered.get()
            if isinstance(answered, Performed):
                assert self._keys is not None
                words = [self.credentials.in_bytes(word) for word in answered.words]
                line = line_of_row(await self._keys.row_of(answered._replace(words=words)))
            else:
                line = line_of_row(answered)
            room -= len(line)
            if room < 0:
                self.dropped += 1
            else:
                write(line)
                self.requests += 1
            self._answered.task_done()

    async def listen(self, address: Address, upstream: Address) -> Address:
        """Forward the connections to an address, whose port may be 0. Return the real one. Raises OSError."""
        server = await asyncio.start_server(partial(self._accept, upstream), address.host, address.port)
        self._servers.append(server)
        return Address(*server.sockets[0].getsockname()[:2])

    def _accept(self, upstream: Address, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections.add(task := asyncio.create_task(self._relay(upstream, reader, writer)))
        task.add_done_callback(self._connections.discard)

    async def _relay(self, node: Address, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        emit = self._answered.put_nowait
        tap = RespTap(emit) if self._keys else HttpTap(self._rows, emit)
        upstream = RoutedUpstream(self._router, tap) if self._router and isinstance(tap, HttpTap) else Upstream()
        is_parsed = True

        def parse(feed: Callable[[bytes], None], data: bytes) -> None:
            nonlocal is_parsed
            try:
                if is_parsed:
                    feed(data)
            except ValueError as error:
                is_parsed, self.last_error = False, str(error)
                self.unparsed += 1

        async def forward_requests() -> None:
            with suppress(OSError):
                while data := await reader.read(READ_BYTES):
                    upstream.write(data)
                    parse(tap.from_client, data)
                    await upstream.drain()
            upstream.write(b"")

        with closing(writer), suppress(OSError):  # The node may be down, and the client may leave.
            await upstream.connect(node)
            sending = asyncio.create_task(forward_requests())
            try:
                while data := await upstream.read():
                    parse(tap.from_server, data)
                    writer.write(data)
                    await writer.drain()
                parse(tap.from_server, b"")
            finally:
                self.unanswered += tap.unanswered if is_parsed else 0
                upstream.close()
                await cancel_and_wait([sending])
