"""Filters the messages of the gRPC calls on one connection. A message's type is the path of its method.

A request's headers always pass, because stream ids must arrive in order. The server then waits for the message.

Invariants: a held message delays only its own call, and no receiver gets more than its flow-control windows permit.
Unless the format allows more, a dropped message ends its call with UNAVAILABLE, as a lost connection would.
"""

from __future__ import annotations

import zlib
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from hyperframe.frame import DataFrame, HeadersFrame, RstStreamFrame, SettingsFrame, WindowUpdateFrame

from seatrial.harness.proxy.messages.filters import Fate, matches
from seatrial.harness.proxy.messages.format import Change, MessageFormat
from seatrial.harness.proxy.messages.http2 import FIRST_WINDOW, FRAME_BYTES, Direction, Headers, Received, Window
from seatrial.harness.proxy.messages.lane import Lane
from seatrial.harness.proxy.messages.reading import (
    MESSAGE_BYTES_MAX,
    REPLY,
    Buffer,
    Channel,
    Functions,
    Side,
    Unreadable,
    check_size,
)

PREFIX_BYTES: Final = 5  # a flag for compression, and the length
NO_ERROR, CANCEL = 0, 8
GZIP_OR_ZLIB: Final = 32 + zlib.MAX_WBITS
RESPONSE: Final = ((b":status", b"200"), (b"content-type", b"application/grpc"))
UNAVAILABLE: Final = ((b"grpc-status", b"14"), (b"grpc-message", b"a message filter dropped the message"))


@dataclass(slots=True)
class _Half:
    """One direction of a call. Data moves from `incomplete` through `lane` to `ready`, where it waits for a window."""

    lane: Lane
    incomplete: Buffer = field(default_factory=Buffer)
    ready: bytearray = field(default_factory=bytearray)
    after_data: deque[Callable[[], None]] = field(default_factory=deque)
    window: Window = field(default_factory=Window)
    has_headers: bool = False
    is_cut_off: bool = False  # A message was dropped, so nothing may follow.
    sender_has_ended: bool = False
    receiver_has_end: bool = False

    def finish_with(self, step: Callable[[], None]) -> None:
        self.lane.end(partial(self.after_data.append, step))


@dataclass(slots=True)
class _Call:
    id: int
    path: str
    request_type: str
    allows: Collection[Change]
    halves: dict[Side, _Half]


class GrpcReader:
    """A `Reader` for gRPC."""

    def __init__(self, channel: Channel, declared: MessageFormat, functions: Functions) -> None:
        self._channel = channel
        self._declared = declared
        self._functions = functions
        self._directions = {side: Direction(side) for side in Side}
        self._calls: dict[int, _Call] = {}
        self._last_id = 0
        self._to_serve: set[int] = set()  # the calls that may have something to send
        self._endings: dict[Side, Callable[[], None]] = {}
        self._has_rewritten = False

    def read(self, sender: Side, data: bytes, *, is_forwarded: bool) -> None:
        self._has_rewritten |= not is_forwarded
        for received in self._directions[sender].read(data, is_forwarded=is_forwarded):
            self._to_serve.add(received.frame.stream_id)
            self._handle(sender, received)
        self._send()

    def end(self, sender: Side, then: Callable[[], None]) -> None:
        self._endings[sender] = then
        self._send()

    def resume(self) -> None:
        for call in list(self._calls.values()):
            for half in call.halves.values():
                half.lane.resume()

    def step_aside(self) -> bool:
        return not self._has_rewritten  # Otherwise the two ends no longer have the same compression tables.

    # -- receiving

    def _handle(self, sender: Side, received: Received) -> None:
        frame = received.frame
        match frame:
            case HeadersFrame():
                self._on_headers(sender, received)
            case DataFrame():
                self._on_data(sender, frame, is_forwarded=received.is_forwarded)
            case WindowUpdateFrame():
                for window in self._window_of(sender.other, frame.stream_id):
                    window.of_receiver += frame.window_increment
                    window.of_sender += frame.window_increment if received.is_forwarded else 0
            case RstStreamFrame():
                self._on_reset(sender, received)
            case _:
                self._on_control(sender, received)

    def _on_control(self, sender: Side, received: Received) -> None:
        if not received.is_forwarded:
            self._directions[sender].write(received.raw)
        if not isinstance(received.frame, SettingsFrame):
            return
        if "ACK" in received.frame.flags:
            self._directions[sender].acknowledge()
        else:
            self._directions[sender.other].announce(received.frame)

    def _window_of(self, sender: Side, stream_id: int) -> list[Window]:
        """Return the window of a call, or with 0 that of the connection. A call that has ended has none."""
        if stream_id == 0:
            return [self._directions[sender].window]
        return [self._calls[stream_id].halves[sender].window] if stream_id in self._calls else []

    def _open(self, stream_id: int, headers: Headers) -> None:
        fields = dict(headers)
        path = fields.get(b":path", b"").decode(errors="replace")
        if not fields.get(b"content-type", b"").startswith(b"application/grpc"):
            raise Unreadable(f"the request for {path!r:.80} is HTTP/2 but not gRPC; let the nodes use HTTP/1.1")
        allows = self._declared.allows if matches(path, self._declared.streams) else ()
        resumed = partial(self._on_resumed, stream_id)
        new_lane = partial(Lane, self._channel.timers, may_reorder="reorder" in allows, on_resumed=resumed)
        self._calls[stream_id] = _Call(stream_id, path, path, allows, {side: _Half(new_lane()) for side in Side})
        self._last_id = stream_id

    def _on_headers(self, sender: Side, received: Received) -> None:
        stream_id, ends_stream = received.frame.stream_id, "END_STREAM" in received.frame.flags
        is_new = sender is Side.CLIENT and stream_id > self._last_id
        if is_new:
            self._open(stream_id, received.headers)
        if (call := self._calls.get(stream_id)) is None:
            return
        half = call.halves[sender]
        half.sender_has_ended = ends_stream
        send = partial(self._send_headers, call, sender, received.headers, ends_stream=ends_stream)
        if received.is_forwarded:
            half.has_headers, half.receiver_has_end = True, ends_stream
        elif is_new or not ends_stream:
            send()
        elif half.has_headers:
            half.finish_with(send)
        else:  # An error without a message is a reply too.
            fate = self._channel.fate_of(sender, call.request_type + REPLY, may_duplicate=False)
            half.lane.add(fate, 0, partial(half.after_data.append, send if fate.copies else partial(self._fail, call)))

    def _on_data(self, sender: Side, frame: DataFrame, *, is_forwarded: bool) -> None:
        for window in (self._directions[sender].window, *self._window_of(sender, frame.stream_id)):
            window.of_sender -= frame.body_len
            window.of_receiver -= frame.body_len if is_forwarded else 0
        if (call := self._calls.get(frame.stream_id)) is None:
            return
        half = call.halves[sender]
        half.incomplete.add(frame.data, is_forwarded=is_forwarded)
        while not half.is_cut_off and (size := _size_of_first(half.incomplete.data)):
            self._on_message(call, sender, size)
        if "END_STREAM" not in frame.flags:
            return
        if half.incomplete.data and not half.is_cut_off:
            raise Unreadable(f"a call of {call.path!r:.80} ends in the middle of a gRPC message")
        half.sender_has_ended = True
        if is_forwarded:
            half.receiver_has_end = True
        else:
            half.finish_with(partial(self._send_end, call, sender))

    def _on_message(self, call: _Call, sender: Side, size: int) -> None:
        half = call.halves[sender]
        if sender is Side.CLIENT:
            message_type = call.request_type = self._name(call.path, half, size) or call.path
        else:
            message_type = self._name(call.path + REPLY, half, size) or call.request_type + REPLY
        fate = Fate()
        if not half.incomplete.forwarded:
            fate = self._channel.fate_of(sender, message_type, may_duplicate="duplicate" in call.allows)
        if not fate.copies and "drop" not in call.allows:
            half.is_cut_off = True
            half.finish_with(partial(self._fail, call))
        elif unsent := half.incomplete.take(size) * fate.copies:
            half.lane.add(fate, len(unsent), partial(half.ready.extend, unsent))

    def _name(self, default: str, half: _Half, size: int) -> str | None:
        if not self._functions.reads_bodies:
            return None
        try:
            return self._functions.name(default, _body_of(half.incomplete.data[:size]))
        except Unreadable as error:
            self._channel.note_unnamed(error)
            return None

    def _on_reset(self, sender: Side, received: Received) -> None:
        if (call := self._calls.get(received.frame.stream_id)) is None:
            return

        def reset() -> None:
            if self._calls.pop(call.id, None) and not received.is_forwarded:
                self._directions[sender].write(received.raw)

        if received.is_forwarded:
            reset()
        elif sender is Side.SERVER:  # It may follow a complete response.
            call.halves[sender].finish_with(reset)
        else:  # This cannot wait, because the client no longer counts the call toward the server's limit.
            self._serve(call, sender)
            reset()

    # -- sending

    def _on_resumed(self, stream_id: int) -> None:
        self._to_serve.add(stream_id)
        self._send()

    def _send(self) -> None:
        to_serve, self._to_serve = self._to_serve, set()
        for call in filter(None, map(self._calls.get, sorted(to_serve))):
            for sender in Side:
                self._serve(call, sender)
            if all(half.receiver_has_end for half in call.halves.values()):
                self._calls.pop(call.id, None)
        for sender, direction in self._directions.items():
            self._top_up(sender, 0, direction.window)
        for sender, direction in self._directions.items():
            if output := direction.take_output():
                self._channel.forward(sender, output)
            if sender in self._endings and self._is_drained(sender):
                self._endings.pop(sender)()

    def _is_drained(self, sender: Side) -> bool:
        halves = (call.halves[sender] for call in self._calls.values())
        return all(half.lane.is_empty and not half.ready for half in halves)

    def _serve(self, call: _Call, sender: Side) -> None:
        """Send what the windows permit of one direction of a call, and let its sender continue."""
        half, direction = call.halves[sender], self._directions[sender]
        while half.ready and call.id in self._calls:
            room = min(FIRST_WINDOW + direction.window.of_receiver, direction.stream_window + half.window.of_receiver)
            if room <= 0:
                self._to_serve.add(call.id)
                return
            size = min(room, FRAME_BYTES, len(half.ready))
            direction.write(DataFrame(call.id, bytes(half.ready[:size])).serialize())
            del half.ready[:size]
            direction.window.of_receiver -= size
            half.window.of_receiver -= size
        while half.after_data and call.id in self._calls:
            half.after_data.popleft()()
        is_over = half.sender_has_ended or call.id not in self._calls
        is_blocked = half.is_cut_off or half.lane.is_full
        if not is_over and not is_blocked:
            self._top_up(sender, call.id, half.window)

    def _top_up(self, sender: Side, stream_id: int, window: Window) -> None:
        if increment := window.top_up():
            self._directions[sender.other].write(WindowUpdateFrame(stream_id, increment).serialize())

    def _send_headers(self, call: _Call, sender: Side, headers: Headers, *, ends_stream: bool) -> None:
        self._directions[sender].write_headers(call.id, headers, ends_stream=ends_stream)
        half = call.halves[sender]
        half.has_headers, half.receiver_has_end = True, ends_stream

    def _send_end(self, call: _Call, sender: Side) -> None:
        self._directions[sender].write(DataFrame(call.id, flags=["END_STREAM"]).serialize())
        call.halves[sender].receiver_has_end = True

    def _fail(self, call: _Call) -> None:
        """End a call with UNAVAILABLE for its client, and cancel it for its server."""
        request, response = call.halves[Side.CLIENT], call.halves[Side.SERVER]
        if not response.receiver_has_end:
            headers = UNAVAILABLE if response.has_headers else RESPONSE + UNAVAILABLE
            self._send_headers(call, Side.SERVER, headers, ends_stream=True)
        if not request.sender_has_ended:
            self._directions[Side.SERVER].write(RstStreamFrame(call.id, NO_ERROR).serialize())
        if not (request.receiver_has_end and response.sender_has_ended):
            self._directions[Side.CLIENT].write(RstStreamFrame(call.id, CANCEL).serialize())
        del self._calls[call.id]


def _size_of_first(data: bytearray) -> int:
    """Return the size of the first message with its prefix, or 0 if it is incomplete. Raises Unreadable."""
    if len(data) < PREFIX_BYTES:
        return 0
    if data[0] > 1:
        raise Unreadable(f"the traffic is not valid gRPC (a message begins with {bytes(data[:PREFIX_BYTES])!r})")
    length = int.from_bytes(data[1:PREFIX_BYTES])
    check_size(length)
    return PREFIX_BYTES + length if len(data) >= PREFIX_BYTES + length else 0


def _body_of(message: bytearray) -> bytes:
    body, is_compressed = bytes(message[PREFIX_BYTES:]), message[0]
    if not is_compressed:
        return body
    try:
        body = zlib.decompressobj(GZIP_OR_ZLIB).decompress(body, MESSAGE_BYTES_MAX + 1)
    except zlib.error as error:
        raise Unreadable("a gRPC message is compressed with neither gzip nor deflate; disable compression") from error
    check_size(len(body))
    return body
