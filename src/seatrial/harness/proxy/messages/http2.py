"""Reads and writes the frames of one direction of an HTTP/2 connection, with h2's libraries hyperframe and hpack.

h2's own state machine is an endpoint. It would answer pings in place of an unreachable node, and it cannot join a
connection that is already open.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, TypeAlias, cast

import hpack
from hyperframe.exceptions import HyperframeError
from hyperframe.frame import ContinuationFrame, Frame, HeadersFrame, SettingsFrame

from seatrial.harness.proxy.messages.reading import Buffer, Side, Unreadable

Headers: TypeAlias = Sequence[tuple[bytes, bytes]]

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FRAME_HEAD_BYTES: Final = 9
FRAME_BYTES: Final = 16_384  # Every endpoint accepts frames of this size.
FIRST_WINDOW: Final = 65_535
HEADER_BYTES_MAX: Final = 1 << 20


@dataclass(slots=True)
class Window:
    """A flow-control window, relative to its initial size. The two views differ while the proxy keeps data."""

    of_sender: int = 0
    of_receiver: int = 0

    def top_up(self) -> int:
        """Raise the sender's view to the receiver's, and return the increment."""
        increment = max(0, self.of_receiver - self.of_sender)
        self.of_sender += increment
        return increment


class Received(NamedTuple):
    """A frame, with its decoded headers. Unless `is_forwarded`, the caller must write `raw` or a replacement."""

    frame: Frame
    headers: Headers
    raw: bytes
    is_forwarded: bool


class Direction:
    """The frames from one sender, and the receiver's limits on them."""

    def __init__(self, sender: Side) -> None:
        self.window = Window()
        self.stream_window = FIRST_WINDOW
        self._frame_bytes_max = FRAME_BYTES
        self._unacknowledged: deque[SettingsFrame] = deque()
        self._buffer = Buffer()
        self._preface = PREFACE if sender is Side.CLIENT else b""
        self._has_begun = False  # whether the sender's settings have passed, which must be its first frame
        self._parsed_bytes = 0
        self._block: list[HeadersFrame | ContinuationFrame] = []
        self._decoder = hpack.Decoder(HEADER_BYTES_MAX)
        self._decoder.max_allowed_table_size = 1 << 32  # The receiver enforces its own limit.
        self._output = bytearray()
        self._postponed = bytearray()

    def announce(self, settings: SettingsFrame) -> None:
        """Note the receiver's settings."""
        self._unacknowledged.append(settings)
        self._frame_bytes_max = max(self._frame_bytes_max, settings.settings.get(SettingsFrame.MAX_FRAME_SIZE, 0))

    def acknowledge(self) -> None:
        """Apply the settings that the sender has acknowledged."""
        if self._unacknowledged:
            settings = self._unacknowledged.popleft().settings
            self.stream_window = settings.get(SettingsFrame.INITIAL_WINDOW_SIZE, self.stream_window)

    def read(self, data: bytes, *, is_forwarded: bool) -> Iterator[Received]:
        """Yield the frames that these bytes complete. A header block counts as one frame. Raises Unreadable."""
        self._buffer.add(data, is_forwarded=is_forwarded)
        self._pass_preface()
        try:
            while frame := self._next_frame():
                if self._block or isinstance(frame, HeadersFrame | ContinuationFrame):
                    yield from self._add_to_block(frame)
                else:
                    yield self._complete(frame, ())
        except (HyperframeError, hpack.HPACKError) as error:
            raise Unreadable(f"the traffic is not valid HTTP/2 ({error!s:.200})") from error

    def _pass_preface(self) -> None:
        start = self._buffer.data[: len(self._preface)]
        if not self._preface.startswith(start):
            raise Unreadable("the traffic is not valid HTTP/2 (the connection preface is wrong)")
        self._preface = self._preface[len(start) :]
        self._output += self._buffer.take(len(start))

    def _next_frame(self) -> Frame | None:
        data, body_at = self._buffer.data, self._parsed_bytes + FRAME_HEAD_BYTES
        if len(data) < body_at:
            return None
        frame, size = Frame.parse_frame_header(memoryview(data[self._parsed_bytes : body_at]))
        if size > self._frame_bytes_max:
            raise Unreadable(f"an HTTP/2 frame of {size:,} bytes exceeds the limit of {self._frame_bytes_max:,}")
        if len(data) < body_at + size:
            return None
        frame.parse_body(memoryview(data[body_at : body_at + size]))
        self._parsed_bytes = body_at + size
        return frame

    def _add_to_block(self, frame: Frame) -> Iterator[Received]:
        if not isinstance(frame, ContinuationFrame if self._block else HeadersFrame):
            raise Unreadable("the traffic is not valid HTTP/2 (the frames of a header block are out of order)")
        if self._parsed_bytes > HEADER_BYTES_MAX:
            raise Unreadable(f"an HTTP/2 header block exceeds the limit of {HEADER_BYTES_MAX >> 20} MiB")
        self._block.append(frame)
        if "END_HEADERS" in frame.flags:
            block, self._block = self._block, []
            headers = self._decoder.decode(b"".join(part.data for part in block), raw=True)
            yield self._complete(block[0], cast(Headers, headers))

    def _complete(self, frame: Frame, headers: Headers) -> Received:
        must_pass = not self._accepts_frames
        raw = self._buffer.take(self._parsed_bytes)
        self._parsed_bytes, self._has_begun = 0, True
        if must_pass:
            self._output += raw + self._postponed
            self._postponed.clear()
        return Received(frame, headers, raw, must_pass)

    @property
    def _accepts_frames(self) -> bool:
        """Whether the receiver has the sender's settings, and is not in the middle of a frame."""
        return self._has_begun and not self._buffer.forwarded

    def write(self, frame: bytes) -> None:
        (self._output if self._accepts_frames else self._postponed).extend(frame)

    def write_headers(self, stream_id: int, headers: Headers, *, ends_stream: bool) -> None:
        """Write headers without a compression table, so that blocks can be omitted or change their order."""
        encoder = hpack.Encoder()
        encoder.header_table_size = 0
        block = encoder.encode([hpack.NeverIndexedHeaderTuple(*header) for header in headers], huffman=False)
        frames: list[Frame] = [HeadersFrame(stream_id, block[:FRAME_BYTES], flags=["END_STREAM"] * ends_stream)]
        for start in range(FRAME_BYTES, len(block), FRAME_BYTES):
            frames.append(ContinuationFrame(stream_id, block[start : start + FRAME_BYTES]))
        frames[-1].flags.add("END_HEADERS")
        self.write(b"".join(frame.serialize() for frame in frames))

    def take_output(self) -> bytes:
        output = bytes(self._output)
        self._output.clear()
        return output
