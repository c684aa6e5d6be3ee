"""Applies message filters to one connection between two nodes.

Without a filter on its link, a connection's bytes are forwarded at once and read later, from a backlog. A filter can
therefore begin at any moment without disturbing the connection.

Filters act after the toxics, so they also see what a partition has held. What they release during a partition waits.

Invariant: traffic that cannot be read is an error of every filter on its link. It does not affect a link without one.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import filterfalse
from typing import Final, NamedTuple, Protocol

from seatrial.harness.proxy.link import Link as Pipe
from seatrial.harness.proxy.messages.byte_stream import ByteStreamReader
from seatrial.harness.proxy.messages.custom import custom_splitters
from seatrial.harness.proxy.messages.filters import Fate, Filters, Link
from seatrial.harness.proxy.messages.format import MessageFormat
from seatrial.harness.proxy.messages.http1 import http_splitters
from seatrial.harness.proxy.messages.reading import Functions, Reader, Side, Unreadable
from seatrial.harness.proxy.stages import End

BACKLOG_BYTES_MAX: Final = 16 << 20
CHUNK_BYTES: Final = 100  # the approximate memory of a chunk without its data
TLS_HELLO: Final = re.compile(rb"(?s).?\x16\x03[\x01-\x03]..\x01\x00..\x03")  # Some systems send one byte before it.
CUTS: Final = ("hold", "timeout")  # types of toxics
HTTP2_START: Final = b"PRI "


class _Chunk(NamedTuple):
    sender: Side
    data: bytes
    is_forwarded: bool


class Wire(Protocol):
    """The part of a connection that its session uses."""

    upstream: Pipe
    downstream: Pipe

    @property
    def nodes(self) -> Link | None:
        """The node that opened the connection and the one that accepted it, if both are known."""


class MessageSession:
    """The state of one connection. It is the `Outlet` of its directions, and the `Channel` of its reader."""

    def __init__(self, wire: Wire, declared: MessageFormat, functions: Functions, filters: Filters) -> None:
        self.timers = wire.upstream.timers
        self.backlog: deque[tuple[Side, bytes]] = deque()
        self._backlog_bytes = 0
        self._wire = wire
        self._declared = declared
        self._functions = functions
        self._filters = filters
        self._reader: Reader | None = None
        self._opening: list[_Chunk] = []  # the first bytes, until they show the protocol
        self._is_filtering = False
        self._error = ""
        self._behind_cut: dict[Pipe, list[Callable[[], None]]] = {}

    @property
    def links(self) -> tuple[Link, ...]:
        nodes = self._wire.nodes
        return () if nodes is None else (nodes, (nodes[1], nodes[0]))

    def receive(self, pipe: Pipe, data: bytes) -> None:
        sender = self._sender(pipe)
        if self._is_filtering:
            self._read(_Chunk(sender, data, is_forwarded=False))
            return
        self.forward(sender, data)
        self.backlog.append((sender, data))
        self._backlog_bytes += len(data) + CHUNK_BYTES
        while self._backlog_bytes > BACKLOG_BYTES_MAX:
            self.read_oldest()

    def read_oldest(self) -> None:
        """Read one chunk of the backlog, if it has any."""
        if self.backlog:
            sender, data = self.backlog.popleft()
            self._backlog_bytes -= len(data) + CHUNK_BYTES
            self._read(_Chunk(sender, data, is_forwarded=True))

    def end(self, pipe: Pipe, then: Callable[[], None]) -> None:
        """Call `then` once everything in this direction has been forwarded."""
        if self._is_filtering and self._reader is not None:
            self._reader.end(self._sender(pipe), partial(self._unless_cut, pipe, then))
            return
        self._forward_opening()
        self._unless_cut(pipe, then)

    def sync(self) -> None:
        """Adapt to a change of the filters, the toxics or the connection's nodes."""
        for pipe in list(filterfalse(_is_cut, self._behind_cut)):
            for step in self._behind_cut.pop(pipe):
                step()
        if self._is_filtering and self._reader is not None:
            self._reader.resume()
        if not self._filters.on(self.links):
            self._step_aside()
            return
        while self.backlog:
            self.read_oldest()
        if self._error:
            self._filters.note_unreadable(self.links, self._error)
        else:
            self._is_filtering = True

    def _step_aside(self) -> None:
        self._forward_opening()
        if self._is_filtering:
            self._is_filtering = self._reader is not None and not self._reader.step_aside()

    def _forward_opening(self) -> None:
        for index, chunk in enumerate(self._opening):
            if not chunk.is_forwarded:
                self.forward(chunk.sender, chunk.data)
                self._opening[index] = chunk._replace(is_forwarded=True)

    def _read(self, chunk: _Chunk) -> None:
        if self._error:
            return
        self._opening.append(chunk)
        try:
            self._reader = self._reader or self._choose_reader()
            while self._reader is not None and self._opening:
                sender, data, is_forwarded = self._opening.pop(0)
                self._reader.read(sender, data, is_forwarded=is_forwarded)
        except Unreadable as error:
            self._error = str(error)
            self._filters.note_unreadable(self.links, self._error)
            self._step_aside()
            if self._is_filtering:
                self.disconnect(chunk.sender)

    def _choose_reader(self) -> Reader | None:
        """Return the reader for the connection's first bytes, or None if it takes more. Raises Unreadable."""
        sender = self._opening[-1].sender
        start = b"".join(chunk.data for chunk in self._opening if chunk.sender is sender)
        if TLS_HELLO.match(start):
            raise Unreadable("the link is encrypted with TLS; disable TLS between the nodes for this test")
        if self._declared.protocol == "tcp":
            return ByteStreamReader(self, custom_splitters(self._functions), self._declared.allows)
        # One port often serves both versions of HTTP. A server's first HTTP/2 frame begins with its small length.
        if start.startswith(HTTP2_START if sender is Side.CLIENT else b"\0"):
            from seatrial.harness.proxy.messages.grpc_calls import GrpcReader  # Its libraries are seldom needed.

            return GrpcReader(self, self._declared, self._functions)
        return None if HTTP2_START.startswith(start) else ByteStreamReader(self, http_splitters(self._functions))

    # -- the reader's channel

    def fate_of(self, sender: Side, message_type: str, *, may_duplicate: bool) -> Fate:
        if not (links := self.links):
            return Fate()
        link = links[0] if sender is Side.CLIENT else links[1]
        return self._filters.fate_of(link, message_type, self.timers.time(), may_duplicate=may_duplicate)

    def note_unnamed(self, error: Unreadable) -> None:
        self._filters.note_unreadable(self.links, str(error))

    def forward(self, sender: Side, data: bytes) -> None:
        pipe = self._pipe(sender)
        self._unless_cut(pipe, partial(_write, pipe, data))

    def disconnect(self, sender: Side) -> None:
        pipe = self._pipe(sender)
        self._unless_cut(pipe, partial(pipe.end, End.CLOSE))

    def _unless_cut(self, pipe: Pipe, step: Callable[[], None]) -> None:
        if pipe in self._behind_cut or _is_cut(pipe):
            self._behind_cut.setdefault(pipe, []).append(step)
        else:
            step()

    def throttle(self, sender: Side, *, is_full: bool) -> None:
        pipe = self._pipe(sender)
        pipe.filter_full = is_full
        pipe.balance()

    def _pipe(self, sender: Side) -> Pipe:
        return self._wire.upstream if sender is Side.CLIENT else self._wire.downstream

    def _sender(self, pipe: Pipe) -> Side:
        return Side.CLIENT if pipe is self._wire.upstream else Side.SERVER


def _is_cut(pipe: Pipe) -> bool:
    return bool(pipe.stages) and any(stage.toxic.type_name in CUTS for stage in pipe.stages)


def _write(pipe: Pipe, data: bytes) -> None:
    if pipe.target is not None and not pipe.ended:
        pipe.target.write(data)
