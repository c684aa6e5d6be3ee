"""Forwards connections to a node unchanged, and writes the requests that they carry to a recording.

Invariant: a connection that cannot be parsed is still forwarded.
"""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, suppress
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
from seatrial.harness.recorder.credentials import Credentials
from seatrial.harness.recorder.http_tap import HttpTap
from seatrial.harness.recorder.resp_tap import Answered, KeyFinder, RespTap
from seatrial.lifetimes.cancellation import cancel_and_wait
from seatrial.output_files import write_output

READ_BYTES: Final = 64 << 10
DRAIN_S: Final = 30.0


class Recorder:
    """One recording. It has `keys` if its protocol is RESP.

    Attributes:
        unparsed: The number of connections that were not recorded to their end, and `last_error` says why.
        dropped: The number of requests for which the file had no room.
    """

    def __init__(self, path: Path, keys: KeyFinder | None) -> None:
        self.credentials = Credentials()
        self.requests = self.unparsed = self.dropped = 0
        self.last_error = ""
        self._path, self._keys = path, keys
        self._answered: asyncio.Queue[HttpExchange | Answered] = asyncio.Queue()
        self._servers: list[asyncio.Server] = []
        self._connections: set[asyncio.Task[None]] = set()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Write the file during the block. It replaces an earlier one only if it has a request. Raises OSError."""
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
        write_output(self._path, b"".join(self.credentials.without_known(row.decode()).encode() for row in rows))

    async def _write(self, write: Callable[[bytes], int]) -> None:
        room = FILE_BYTES_MAX - READ_BYTES
        while True:
            answered = await self._answered.get()
            if isinstance(answered, Answered):
                assert self._keys is not None
                line = line_of_row(await self._keys.row_of(answered))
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

    async def _relay(self, upstream: Address, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        emit = self._answered.put_nowait
        tap = RespTap(emit) if self._keys else HttpTap(self.credentials, emit)
        is_parsed = True

        async def forward(source: asyncio.StreamReader, target: asyncio.StreamWriter, *, is_request: bool) -> None:
            nonlocal is_parsed
            with suppress(OSError):
                while True:
                    data = await source.read(READ_BYTES)
                    try:
                        if is_parsed and (data or not is_request):
                            (tap.from_client if is_request else tap.from_server)(data)
                    except (ValueError, TypeError) as error:  # hiredis raises TypeError for a map with a list as key.
                        is_parsed, self.last_error = False, str(error)
                        self.unparsed += 1
                    if not data:
                        break
                    target.write(data)
                    await target.drain()
            with suppress(OSError):
                target.write_eof()

        writers, sending = [writer], []
        try:
            with suppress(OSError):  # The node is down.
                responses, requests = await asyncio.open_connection(upstream.host, upstream.port)
                writers.append(requests)
                sending.append(asyncio.create_task(forward(reader, requests, is_request=True)))
                await forward(responses, writer, is_request=False)
        finally:
            for one in writers:
                one.close()
            await cancel_and_wait(sending)
