"""Sends what lies in files from there, by the kernel alone (`sendfile`), and what is in memory between it.

A transport cannot do both in their order.  So a connection has a writer from its first such answer on, and its
transport only reads from then on, and closes.
Rule: whoever makes one lets the transport write nothing more, and has nothing left in it.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections import deque
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final

from seatrial.server.kafka.backend import Buffer, Sendable
from seatrial.server.storage.file_regions import FilePart

_AT_ONCE: Final = 512  # parts of one call; IOV_MAX is 1,024 on Linux
_MORE: Final = getattr(socket, "MSG_MORE", 0)  # a head leaves in one packet with what follows


def has_socket(transport: asyncio.BaseTransport) -> bool:
    """Whether its bytes go to a socket of the operating system as they are: not with TLS, nor in a simulation."""
    found = transport.get_extra_info("socket")
    return found is not None and found.fileno() >= 0 and transport.get_extra_info("sslcontext") is None


class SocketWriter:
    """unsent: bytes that the client has yet to take.

    all_sent: called when it has, where it did not at once.  failed: told of the error after which nothing more is sent.
    """

    def __init__(
        self,
        transport: asyncio.Transport,
        loop: asyncio.AbstractEventLoop,
        all_sent: Callable[[], None],
        failed: Callable[[OSError], None],
    ) -> None:
        """Raises OSError where there is no file descriptor left."""
        # The loop watches the transport's own descriptor already, and one can be watched once only.
        self._socket = socket.socket(fileno=os.dup(transport.get_extra_info("socket").fileno()))
        self._socket.setblocking(False)
        self._loop = loop
        self._all_sent = all_sent
        self._failed = failed
        self._parts: deque[Sendable] = deque()
        self._waits = False
        self.unsent = 0

    def get_write_buffer_size(self) -> int:
        """As a transport."""
        return self.unsent

    def write(self, parts: Sequence[Sendable]) -> None:
        """Send them behind what is unsent."""
        self._parts.extend(part for part in parts if len(part))
        self.unsent += sum(map(len, parts))
        if not self._waits:
            self._send()

    def close(self) -> None:
        """Send nothing more."""
        if self._waits:
            self._waits = False
            self._loop.remove_writer(self._socket.fileno())
        self._parts.clear()
        self._socket.close()

    def _send(self) -> None:
        """As much as the client takes now."""
        try:
            while self._parts and self._send_some():
                pass
        except (BlockingIOError, InterruptedError):
            pass
        except OSError as error:
            self.close()
            self._failed(error)
            return
        if self._parts and not self._waits:
            self._waits = True
            self._loop.add_writer(self._socket.fileno(), self._send)
        elif not self._parts and self._waits:
            self._waits = False
            self._loop.remove_writer(self._socket.fileno())
            self._all_sent()

    def _send_some(self) -> bool:
        """One call; False where not all of it was taken."""
        parts = self._parts
        first = parts[0]
        if isinstance(first, FilePart):
            sent = self._send_file(first)
            self.unsent -= sent
            if sent < first.size:
                parts[0] = FilePart(first.file, first.offset + sent, first.size - sent)
                return False
            parts.popleft()
            return True
        buffers = list[Buffer]()
        for part in islice(parts, _AT_ONCE):
            if not isinstance(part, bytes | bytearray | memoryview):
                break
            buffers.append(part)
        sent = self._socket.sendmsg(buffers, (), _MORE if len(parts) > len(buffers) else 0)
        self.unsent -= sent
        for buffer in buffers:
            if sent < len(buffer):
                parts[0] = memoryview(buffer)[sent:]
                return False
            sent -= len(buffer)
            parts.popleft()
        return True

    def _send_file(self, part: FilePart) -> int:
        try:
            sent = os.sendfile(self._socket.fileno(), part.file.number, part.offset, part.size)
        except (BlockingIOError, InterruptedError, ConnectionError):
            raise
        except OSError:
            part.file.is_broken = True
            raise
        if not sent:
            part.file.is_broken = True
            raise OSError(f"a stored file ends {part.size} bytes too early")
        return sent
