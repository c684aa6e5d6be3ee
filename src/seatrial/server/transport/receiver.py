"""Split a connection's bytes into frames. Small frames share a buffer, and large ones are read into their own.

Invariant: a frame is delivered only when complete, and no memory is allocated for it until its length is validated.
"""

from __future__ import annotations

import struct
from abc import ABC, abstractmethod
from typing import Final

from seatrial.server.transport.codec import MalformedFrame

_HEADER: Final = struct.Struct("<Q")  # a FRAME_HEADER read as one integer: length, kind, three zero bytes
_FIRST_BYTES: Final = 4 << 10  # enough for the heartbeats and votes of a connection that carries nothing else
_BUFFER_BYTES: Final = 64 << 10
_SPARE_BYTES_MAX: Final = 1 << 20  # a larger buffer is not kept
_OWN_BUFFER_FROM: Final = 16 << 10  # frames of at least this size get their own buffer


class OversizedFrame(MalformedFrame):
    """A frame that declares more bytes than are allowed."""


class FrameReceiver(ABC):
    """A base class that splits a byte stream into frames and calls its `frame` method for each one.

    If the parser or `frame` raises MalformedFrame, the `failed` method is called and further input is ignored. Input
    arrives through `feed`, or through `get_buffer` and `buffer_updated` as in asyncio.BufferedProtocol.
    """

    def __init__(self, frame_bytes_max: int) -> None:
        self.frame_bytes_max = frame_bytes_max
        self.bytes_received = 0
        self._view = memoryview(bytearray(_FIRST_BYTES))
        self._start = self._end = 0
        self._own: memoryview | None = None  # the buffer of the large frame being received
        self._spare = memoryview(b"")  # the previous large buffer, reused because allocating costs more than copying
        self._own_kind = 0
        self._own_filled = 0
        self._ended = False

    @abstractmethod
    def frame(self, kind: int, body: memoryview) -> None:
        """Handle a complete frame. `body` is valid only during the call."""

    @abstractmethod
    def failed(self, error: MalformedFrame) -> None:
        """Handle a protocol error, after which the connection cannot be trusted."""

    @property
    def half_frame_bytes(self) -> int:
        """The number of bytes received of an incomplete frame, or 0."""
        return self._own_filled if self._own is not None else self._end - self._start

    def end(self) -> None:
        """Ignore all further input."""
        self._ended = True

    def feed(self, data: bytes) -> None:
        """Process the next bytes of the connection, which may be split anywhere."""
        rest = memoryview(data)
        while rest and not self._ended:
            into = self.get_buffer(len(rest))
            taken = min(len(into), len(rest))
            into[:taken] = rest[:taken]
            rest = rest[taken:]
            self.buffer_updated(taken)

    def get_buffer(self, sizehint: int) -> memoryview:
        if self._ended:
            return self._view
        return self._view[self._end :] if self._own is None else self._own[self._own_filled :]

    def buffer_updated(self, nbytes: int) -> None:
        self.bytes_received += nbytes
        if self._ended:
            self._start = self._end = 0
            self._own = None
            return
        try:
            if self._own is not None:
                self._own_filled += nbytes
                if self._own_filled == len(self._own):
                    body, self._own = self._own, None
                    self.frame(self._own_kind, body)
                    if len(self._spare) > _SPARE_BYTES_MAX:
                        self._spare = memoryview(b"")
                return
            self._end += nbytes
            self._take_frames()
        except MalformedFrame as error:
            self._ended = True
            self.failed(error)

    def _take_frames(self) -> None:
        view, header_size = self._view, _HEADER.size
        while not self._ended and self._end - self._start >= header_size:
            (header,) = _HEADER.unpack_from(view, self._start)
            length, kind = header & 0xFFFF_FFFF, header >> 32
            if kind > 0xFF:
                raise MalformedFrame(f"invalid frame header{self._spoken()}")
            if length > self.frame_bytes_max:
                most = self.frame_bytes_max
                raise OversizedFrame(f"a frame has {length} bytes; at most {most} bytes are allowed{self._spoken()}")
            body_at = self._start + header_size
            if self._end - body_at >= length:
                self._start = body_at + length
                self.frame(kind, view[body_at : body_at + length])
                continue
            if length >= _OWN_BUFFER_FROM:
                self._begin_own(kind, length, body_at)
            break
        self._make_room()

    def _spoken(self) -> str:
        return spoken(bytes(self._view[self._start : self._start + _HEADER.size]))

    def _begin_own(self, kind: int, length: int, body_at: int) -> None:
        self._own_filled = self._end - body_at
        if length > len(self._spare) or length > _SPARE_BYTES_MAX:
            self._spare = memoryview(bytearray(length))
        self._own, self._own_kind = self._spare[:length], kind
        self._own[: self._own_filled] = self._view[body_at : self._end]
        self._start = self._end = 0

    def _make_room(self) -> None:
        left = self._end - self._start
        if left == 0:
            self._start = self._end = 0
        elif len(self._view) < _BUFFER_BYTES:  # a read ended mid-frame, so more data is coming
            larger = memoryview(bytearray(_BUFFER_BYTES))
            larger[:left] = self._view[self._start : self._end]
            self._view, self._start, self._end = larger, 0, left
        elif _BUFFER_BYTES - self._start < _OWN_BUFFER_FROM + _HEADER.size:
            self._view[:left] = bytes(self._view[self._start : self._end])
            self._start, self._end = 0, left


_SAME_SETTINGS: Final = "; give all nodes the same --transport and --raft-tls-… settings"


def spoken(first: bytes) -> str:
    """Return an error suffix that names the protocol of the first 8 or more bytes, or "" if it is not recognized.

    It helps an operator whose nodes were started with different settings.
    """
    if first.startswith(b"PRI * HT"):  # RFC 9113 §3.4
        return f": the peer uses HTTP/2, as with --transport grpc{_SAME_SETTINGS}"
    if first[3:5] == b"\x04\0" and first[5:8] == b"\0\0\0":  # a SETTINGS frame, RFC 9113 §6.5
        return f": the peer uses HTTP/2, as with --transport grpc{_SAME_SETTINGS}"
    if first[0] in (0x15, 0x16) and first[1] == 3:  # a TLS record: an alert or a handshake, RFC 8446 §5.1
        return f": the peer uses TLS{_SAME_SETTINGS}"
    return ""
