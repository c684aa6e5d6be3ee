"""Serves the connections of Kafka clients: it reads request frames and sends the responses in request order.

Invariant: the requests of a connection take effect in order, as on Apache Kafka. A request starts only after the
earlier ones have finished, except that consecutive Produce requests are pipelined (`kafka.produce_ordering`).
The requests, bytes and unsent responses of a connection are limited, and beyond a limit its socket is not read.
An invalid frame closes only its own connection, and the reason is logged.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from struct import Struct
from typing import Protocol, TypeAlias, cast

from seatrial.marks import reached
from seatrial.server.json_logging import Logger
from seatrial.server.kafka.backend import Buffer, Sendable
from seatrial.server.kafka.context import ClientContext, CloseConnection, HeldBytes
from seatrial.server.kafka.protocol.apis import ApiKey
from seatrial.server.latency import LatencyTable
from seatrial.server.net.connection_limits import LOOK_S, Clients, ConnectionActivity, ConnectionLimits
from seatrial.server.net.socket_writer import SocketWriter, has_socket
from seatrial.server.option_parsers import Address

SIZE = Struct(">i")
API_KEY_BYTES = 2  # at the beginning of a frame
SMALL_FRAME = 16 << 10  # larger frames are received directly into their own buffer
UNKNOWN_FRAME_BYTES = 512 << 10  # limit before authentication, like Kafka's sasl.server.max.receive.size
RECEIVE_BYTES = 64 << 10
LARGE_BEGINS = 4 << 10  # minimum initial size of a large frame's buffer
BUFFERS_KEPT = 64  # free receive buffers kept for reuse
GROWTH = 4  # a large frame's buffer is at most this many times the bytes received so far

Response: TypeAlias = list[Sendable]  # whole frames with their length prefixes


class Dispatcher(Protocol):
    """The request dispatcher (`kafka.dispatch.Dispatcher`)."""

    def handle(self, frame: memoryview, client: ClientContext) -> Response | Awaitable[Response] | None:
        """Start a request. Return None if it gets no response. Raises CloseConnection."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenerLimits:
    """The listener's limits. They are per connection unless noted otherwise."""

    pipelined_apis: frozenset[int] = frozenset({ApiKey.PRODUCE})  # these requests may overlap each other
    frame_bytes: int = 100 << 20
    in_flight_requests: int = 256
    in_flight_bytes: int = 64 << 20
    unsent_bytes: int = 8 << 20
    held_bytes: int = 256 << 20  # over all connections: records that wait for space in partition logs
    connections: int = 0  # per listener; 0 means no limit
    patience: ConnectionLimits = field(default_factory=ConnectionLimits)


class Slot:
    """A request's place in the response order. `answer` is None for a request that gets no response."""

    __slots__ = ("answer", "answer_size", "api_key", "begun", "done", "size")

    def __init__(self, size: int, api_key: int, begun: float) -> None:
        self.size = size
        self.api_key = api_key
        self.begun = begun  # in seconds on the loop's clock
        self.done = False
        self.answer_size = 0
        self.answer: Response | None = None


class KafkaConnection(asyncio.BufferedProtocol):
    """The asyncio protocol for one Kafka connection, which parses request frames and sends the responses in order."""

    def __init__(self, listener: KafkaListener) -> None:
        self._listener = listener
        self._dispatcher = listener.dispatcher
        self._limits = listener.limits
        self._transport: asyncio.Transport | None = None
        self._writer: SocketWriter | None = None  # created for the first response that is sent from a file
        self._context: ClientContext | None = None
        self._buffer: memoryview | None = None  # borrowed from the listener while receiving
        self._start = 0  # start of the unparsed bytes in _buffer
        self._end = 0
        self._rest = b""  # an incomplete small frame; nothing else is kept between reads
        self._large: bytearray | None = None  # the buffer of an incomplete large frame
        self._large_have = self._large_size = 0  # the buffer grows as data arrives, not by the declared size
        self._slots: deque[Slot] = deque()
        self._in_flight_bytes = 0
        self._unfinished = 0  # requests that have started and have no response yet
        self._is_pipelining = False  # whether the unfinished requests belong to `pipelined_apis`
        self._is_waiting = False  # whether the next request must wait for the unfinished ones
        self._held_bytes = 0  # size of the responses that wait for earlier ones
        self._unsent_bytes = 0  # bytes that the client had not read after the last send
        self._tasks: set[asyncio.Future[Response]] = set()
        self._reading = True
        self._writable = True
        self._closing = False
        self._flushing = False
        self._peer = "unknown"
        self._frames = 0
        self._moved = False  # progress since the last check
        self.waiting = ConnectionActivity(listener.now())

    # ---- asyncio callbacks -----------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's transport does not inherit from it
        name = transport.get_extra_info("peername")
        self._peer = f"{name[0]}:{name[1]}" if name else "unknown"
        self._context = ClientContext(self._peer, on_release=self._take, held=self._listener.held)
        self._context.takes_files = has_socket(transport)
        if self._listener.greet is not None:
            self._listener.greet(self._context, transport)
        if not self._listener.clients.admit(self):
            self._closing = True
            self._transport.abort()
            return
        self._transport.set_write_buffer_limits(high=self._limits.unsent_bytes)

    def connection_lost(self, error: Exception | None) -> None:
        self._listener.clients.open.pop(self, None)
        self._closing = True
        if self._writer is not None:
            self._writer.close()
        for task in self._tasks:
            task.cancel()
        self._slots.clear()
        if self._large is not None or self._rest or self._end > self._start:
            missing = "the frame's size" if self._large is None else f"{self._large_size - self._large_have} bytes"
            self._listener.logger.info("kafka_half_frame", peer=self._peer, missing=missing)

    def pause_writing(self) -> None:
        self._writable = False
        self._adjust_reading()

    def resume_writing(self) -> None:
        self._writable = True
        self._unsent_bytes = 0  # the write buffer is now below its low-water mark
        self._flush()
        self._take()

    def eof_received(self) -> bool:
        """Return True to keep the connection open until the pending responses are sent."""
        if self._writer is None or not self._writer.unsent:
            return False
        self._closing = True
        return True

    def get_buffer(self, sizehint: int) -> memoryview:
        if self._large is not None:
            if self._large_have == len(self._large):  # resize here, where no view of the buffer exists
                more = min(self._large_size, GROWTH * self._large_have) - self._large_have
                self._large.extend(bytes(more))
            return memoryview(self._large)[self._large_have :]
        buffer = self._buffer
        if buffer is None:
            buffer = self._buffer = self._listener.lend_buffer()
            self._end = len(self._rest)
            buffer[: self._end] = self._rest
            self._rest = b""
        elif len(buffer) - self._end < 4096:
            rest = self._end - self._start
            buffer[:rest] = bytes(buffer[self._start : self._end])
            self._start, self._end = 0, rest
        return buffer[self._end :]

    def buffer_updated(self, count: int) -> None:
        if self._closing:
            return
        self._moved = True
        if self._large is not None:
            self._large_have += count
            if self._large_have < self._large_size:
                return
            frame, self._large = self._large, None
            self._handle(memoryview(frame))
            self._flush()
        else:
            self._end += count
        self._take()

    def _give_buffer_back(self) -> None:
        self._start = self._end = 0
        buffer, self._buffer = self._buffer, None
        if buffer is not None:
            self._listener.take_buffer_back(buffer)

    # ---- frames in -------------------------------------------------------------------------------------------------

    def _take(self) -> None:
        """Start the buffered requests until one of the connection's limits is reached.

        Any remaining requests stay buffered until enough responses have been sent.
        """
        while self._buffer is not None:
            stopped = self._parse(self._buffer)
            if not stopped or self._start == self._end:
                self._rest = bytes(self._buffer[self._start : self._end])
                self._give_buffer_back()
            self._flush()
            if not stopped or not self._may_take:
                break
        self._adjust_reading()

    @property
    def _may_take(self) -> bool:
        limits = self._limits
        assert self._context is not None
        return (
            self._writable
            and not self._is_waiting
            and not self._context.holds
            and len(self._slots) < limits.in_flight_requests
            and self._in_flight_bytes < limits.in_flight_bytes
            and self._held_bytes + self._unsent_bytes <= limits.unsent_bytes
        )

    def _parse(self, buffer: memoryview) -> bool:
        """Process buffered frames and return True if a limit stopped it.

        The limits are checked per frame, because hundreds of small requests with large responses can arrive at once.
        """
        while self._end - self._start >= 4 and not self._closing:
            if not self._may_take:
                return True
            (size,) = SIZE.unpack_from(buffer, self._start)
            if not 0 < size <= self._limits.frame_bytes:
                self._refuse(f"a frame of {size} bytes is invalid; the limit is {self._limits.frame_bytes} bytes")
                return False
            begin = self._start + 4
            have = self._end - begin
            if self._unfinished:
                if have < min(size, API_KEY_BYTES):
                    return False
                api_key = int.from_bytes(buffer[begin : begin + API_KEY_BYTES], "big")
                if not (self._is_pipelining and api_key in self._limits.pipelined_apis):
                    self._is_waiting = True
                    return True
            if have >= size:
                # Copy the frame, because the shared buffer is reused and a handler may keep it.
                frame = bytes(buffer[begin : begin + size])
                self._start = begin + size
                self._handle(memoryview(frame))
            elif size > SMALL_FRAME:
                assert self._context is not None
                sasl = self._context.sasl
                if sasl is not None and not sasl.is_known and size > UNKNOWN_FRAME_BYTES:
                    self._refuse(f"an unauthenticated client sent a frame of {size} bytes")
                    return False
                self._large = bytearray(min(size, max(LARGE_BEGINS, GROWTH * have)))
                self._large[:have] = buffer[begin : self._end]
                self._large_have, self._large_size = have, size
                self._start = self._end = 0
                return False
            else:
                return False
        return False

    def _handle(self, frame: memoryview) -> None:
        assert self._context is not None
        listener = self._listener
        self._frames += 1
        slot = Slot(len(frame), int.from_bytes(frame[:2], "big"), listener.now())
        self._slots.append(slot)
        self._unfinished += 1
        self._is_pipelining = slot.api_key in self._limits.pipelined_apis
        self._in_flight_bytes += slot.size
        self._context.order.begun += 1
        listener.requests += 1
        listener.received_bytes += slot.size + 4
        try:
            answer = self._dispatcher.handle(frame, self._context)
        except CloseConnection as error:
            self._refuse(str(error))
            return
        except Exception as error:  # a bug closes only this connection
            self._failed(error)
            return
        if answer is None or isinstance(answer, list):
            self._done(slot, answer)
        else:
            self._follow(slot, answer)

    def _done(self, slot: Slot, answer: Response | None) -> None:
        slot.answer, slot.done = answer, True
        self._unfinished -= 1
        if not self._unfinished:
            self._is_waiting = False
        if answer is not None:
            slot.answer_size = sum(map(len, answer))
            self._held_bytes += slot.answer_size

    def _follow(self, slot: Slot, answer: Awaitable[Response]) -> None:
        """Arrange for the result of the awaitable `answer` to be stored in `slot`, its place in the response queue."""
        if isinstance(answer, asyncio.Future):
            answer.add_done_callback(lambda future: self._answered(slot, future))
            return
        task = asyncio.ensure_future(answer)
        self._tasks.add(task)
        task.add_done_callback(lambda future: self._answered(slot, future))

    def _answered(self, slot: Slot, future: asyncio.Future[Response]) -> None:
        self._tasks.discard(future)
        if future.cancelled():
            return
        error = future.exception()  # retrieve it even if the client has left, or asyncio reports it as unhandled
        if error is not None and not isinstance(error, CloseConnection):
            self._failed(error)
            return
        if self._closing:
            return
        if error is not None:
            self._refuse(str(error))
            return
        self._done(slot, future.result())
        if not self._flushing:
            # Responses that complete in the same loop iteration (one commit, many requests) are sent in one write.
            self._flushing = True
            self._listener.loop.call_soon(self._flush_turn)

    def _flush_turn(self) -> None:
        self._flushing = False
        self._flush()
        self._take()

    # ---- responses out ---------------------------------------------------------------------------------------------

    def _flush(self) -> None:
        """Send the completed responses at the head of the queue in one write."""
        slots = self._slots
        if not slots or not slots[0].done or not self._writable or self._closing:
            return
        assert self._transport is not None and self._context is not None
        out: Response = []
        now, waited = self._listener.now(), len(slots)
        while slots and slots[0].done:
            slot = slots.popleft()
            self._in_flight_bytes -= slot.size
            self._listener.latencies.observe(slot.api_key, now - slot.begun)
            if slot.answer is not None:
                out.extend(slot.answer)
                self._held_bytes -= slot.answer_size
                self._listener.sent_bytes += slot.answer_size
        self._context.order.answers_left(waited - len(slots), now)
        if out:
            self._moved = True
            self._send(out)
        if self._context.farewell:
            reason, self._context.farewell = self._context.farewell, ""
            self._refuse(reason)

    def _send(self, parts: Response) -> None:
        assert self._transport is not None
        writer = self._writer
        if writer is None:
            buffers = [part for part in parts if isinstance(part, bytes | bytearray | memoryview)]
            if len(buffers) < len(parts):
                writer = self._writer = self._make_writer(self._transport)
        if writer is None:
            try:
                self._transport.writelines(buffers if len(buffers) == len(parts) else _in_memory(parts))
            except OSError as error:
                self._send_failed(error)
            self._unsent_bytes = self._transport.get_write_buffer_size()
            return
        writer.write(parts)
        self._unsent_bytes = writer.unsent
        self._writable = writer.unsent <= self._limits.unsent_bytes

    def _make_writer(self, transport: asyncio.Transport) -> SocketWriter | None:
        if transport.get_write_buffer_size():
            return None
        try:
            return SocketWriter(transport, self._listener.loop, self._all_sent, self._send_failed)
        except OSError:  # no file descriptor is left
            return None

    def _all_sent(self) -> None:
        """Resume writing, or close, after the writer's backlog has drained."""
        assert self._transport is not None
        if self._closing:
            self._transport.close()
        else:
            self.resume_writing()

    def _send_failed(self, error: OSError) -> None:
        """Abort the connection, because nothing can follow a partially sent response."""
        assert self._transport is not None
        self._closing = True
        if not isinstance(error, ConnectionError):
            self._listener.logger.error("kafka_answer_broke_off", peer=self._peer, error=repr(error))
        self._transport.abort()

    def _adjust_reading(self) -> None:
        if self._transport is None or self._closing or self._transport.is_closing():
            return
        wanted = self._may_take
        if wanted != self._reading:
            self._reading = wanted
            if wanted:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    def _failed(self, error: BaseException) -> None:
        self._listener.logger.error("kafka_request_failed", peer=self._peer, error=repr(error))
        self._refuse("an internal error")

    def _refuse(self, reason: str) -> None:
        """Close this connection and log the reason."""
        self._listener.logger.warning("kafka_connection_closed", peer=self._peer, reason=reason)
        self._listener.clients.refused += 1
        self._large = None
        self._rest = b""
        self._start = self._end = 0
        self.close()

    def close(self) -> None:
        self._flush()
        self._closing = True
        if self._transport is not None and not (self._writer is not None and self._writer.unsent):
            self._transport.close()  # if the writer has unsent data, `_all_sent` closes the transport instead

    # ---- client timeouts -------------------------------------------------------------------------------------------

    def check_timeouts(self, now_s: float) -> str | None:
        """Return the reason to close the connection if the client has timed out, or None."""
        assert self._transport is not None
        # While a request is in progress, the client is waiting for the server.
        served = bool(self._slots) and not self._slots[0].done and not self._closing
        self.waiting.update(
            now_s,
            moved=self._moved or served,
            frames=self._frames,
            half_frame=len(self._rest) if self._large is None else len(self._large),
            receives=self._reading,
            unsent=self._held_bytes + (self._writer or self._transport).get_write_buffer_size(),
        )
        self._moved = False
        reason = self.waiting.why_overdue(now_s, self._limits.patience)
        if reason is not None:
            reached("a client was waited for long enough")
        return reason

    def give_up(self, reason: str) -> None:
        """Abort the connection. A graceful close would wait forever for a client that does not read."""
        assert self._transport is not None
        if not self._closing:
            self._refuse(reason)
        self.waiting.bytes = 0
        self._transport.abort()


class KafkaListener:
    """The listening socket, its connections, and counters for the metrics."""

    def __init__(
        self, dispatcher: Dispatcher, limits: ListenerLimits, logger: Logger, loop: asyncio.AbstractEventLoop
    ) -> None:
        self.dispatcher = dispatcher
        self.loop = loop
        self.now = loop.time
        self.latencies = LatencyTable()
        self.limits = limits
        self.logger = logger
        # Called for each new connection, to set up its authentication.
        self.greet: Callable[[ClientContext, asyncio.BaseTransport], None] | None = None
        self.beside: list[Callable[[float], None]] = []  # other checks that run on this listener's timer
        self.clients: Clients[KafkaConnection] = Clients(
            "kafka", limits.patience, logger, bound=limits.connections, option="--max-connections"
        )
        self.held = HeldBytes(limits.held_bytes)
        self.requests = 0
        self.received_bytes = 0
        self.sent_bytes = 0
        self._server: asyncio.Server | None = None
        self._looking: asyncio.TimerHandle | None = None
        self._buffers: list[memoryview] = []  # free buffers; an idle connection holds none

    def lend_buffer(self) -> memoryview:
        return self._buffers.pop() if self._buffers else memoryview(bytearray(RECEIVE_BYTES))

    def take_buffer_back(self, buffer: memoryview) -> None:
        if len(self._buffers) < BUFFERS_KEPT:
            self._buffers.append(buffer)

    async def start(self, address: Address, create: Callable[..., Awaitable[asyncio.Server]]) -> None:
        """Start listening on `address`.

        `create` is called like the event loop's `create_server`. It may use a socket that is already bound.

        Raises:
            OSError: The address is in use or is not local.
        """
        self._server = await create(lambda: KafkaConnection(self), address.host, address.port)
        self._looking = self.loop.call_later(LOOK_S, self._look)

    def _look(self) -> None:
        self._looking = self.loop.call_later(LOOK_S, self._look)
        now_s = self.now()
        self.clients.check_timeouts(now_s)
        for check in self.beside:
            check(now_s)

    async def close(self) -> None:
        if self._looking is not None:
            self._looking.cancel()
        if self._server is not None:
            self._server.close()
        for connection in list(self.clients.open):
            connection.close()


def _in_memory(parts: Response) -> list[Buffer]:
    return [part if isinstance(part, bytes | bytearray | memoryview) else part.read() for part in parts]
