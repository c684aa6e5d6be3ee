"""Sends responses that mix in-memory buffers with file ranges, using `sendfile` for the files.

An asyncio transport cannot interleave the two. From its first such response, a connection therefore writes through a
SocketWriter and uses its transport only to read and close.

Invariant: the transport's write buffer is empty when the writer is created, and the transport never writes again.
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
from seatrial.server.storage.file_regions import FileRegion

_AT_ONCE: Final = 512  # buffers per call; IOV_MAX is 1,024 on Linux
_MORE: Final = getattr(socket, "MSG_MORE", 0)  # sends a header in the same packet as the data after it


def has_socket(transport: asyncio.BaseTransport) -> bool:
    """Return whether the transport writes directly to an OS socket, which excludes TLS and simulation."""
    found = transport.get_extra_info("socket")
    return found is not None and found.fileno() >= 0 and transport.get_extra_info("sslcontext") is None


class SocketWriter:
    """Writes buffers and file regions to a connection's socket. `unsent` is the number of bytes still queued.

    Args:
        all_sent: Called when queued data has been sent completely. It is not called for a write that needed no queue.
        failed: Called with the error if sending fails. Nothing is sent after that.
    """

    def __init__(
        self,
        transport: asyncio.Transport,
        loop: asyncio.AbstractEventLoop,
        all_sent: Callable[[], None],
        failed: Callable[[OSError], None],
    ) -> None:
        """Duplicate the transport's socket for writing. Raises OSError if no file descriptor is available."""
        # The loop already watches the transport's descriptor, and a descriptor can only be watched once.
        self._socket = socket.socket(fileno=os.dup(transport.get_extra_info("socket").fileno()))
        self._socket.setblocking(False)
        self._loop = loop
        self._all_sent = all_sent
        self._failed = failed
        self._parts: deque[Sendable] = deque()
        self._waits = False
        self.unsent = 0

    def get_write_buffer_size(self) -> int:
        """Return the number of unsent bytes, like a transport."""
        return self.unsent

    def write(self, parts: Sequence[Sendable]) -> None:
        """Send the parts after any unsent data."""
        self._parts.extend(part for part in parts if len(part))
        self.unsent += sum(map(len, parts))
        if not self._waits:
            self._send()

    def close(self) -> None:
        """Discard unsent data and close the writer's descriptor."""
        if self._waits:
            self._waits = False
            self._loop.remove_writer(self._socket.fileno())
        self._parts.clear()
        self._socket.close()

    def _send(self) -> None:
        """Send as much as the socket accepts now."""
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
        """Make one system call. Return False if it was a partial write."""
        parts = self._parts
        first = parts[0]
        if isinstance(first, FileRegion):
            sent = self._send_file(first)
            self.unsent -= sent
            if sent < first.size:
                parts[0] = FileRegion(first.file, first.offset + sent, first.size - sent)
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

    def _send_file(self, part: FileRegion) -> int:
        try:
            sent = os.sendfile(self._socket.fileno(), part.file.number, part.offset, part.size)
        except (BlockingIOError, InterruptedError, ConnectionError):
            raise
        except OSError:
            part.file.is_broken = True
            raise
        if not sent:
            part.file.is_broken = True
            raise OSError(f"a stored file is {part.size} bytes shorter than expected")
        return sent
