"""Finds the requests and responses of an HTTP/1.1 connection. A request's type is its path without the query."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

import h11

from seatrial.harness.proxy.messages.reading import REPLY, Functions, Piece, Side, Unreadable, check_size

HEAD_BYTES_MAX: Final = 1 << 20
STEP_BYTES: Final = 16 << 10  # h11 copies its unread bytes whenever they are counted, so it gets few at a time.


@dataclass(slots=True)
class _Call:
    method: bytes
    type: str


class _HttpSplitter:
    """A `Splitter` with a new parser for each message, so that it does not wait for the other direction."""

    def __init__(self, unanswered: deque[_Call], functions: Functions) -> None:
        self._unanswered = unanswered
        self._functions = functions
        self._parser: h11.Connection | None = None
        self._unassigned = 0  # the bytes that have arrived and are in no piece yet

    def pieces(self, data: bytes) -> Iterator[Piece]:
        try:
            for start in range(0, len(data), STEP_BYTES):
                yield from self._parse(data[start : start + STEP_BYTES])
        except h11.ProtocolError as error:
            raise Unreadable(f"the traffic is not valid HTTP/1.1 ({error!s:.200})") from error

    def _parse(self, data: bytes) -> Iterator[Piece]:
        self._unassigned += len(data)
        while data:
            parser = self._parser = self._parser or self._new_parser()
            parser.receive_data(data)
            data = b""
            while (event := parser.next_event()) is not h11.NEED_DATA:
                yield from self._handle(event)
                if isinstance(event, h11.EndOfMessage):
                    data, self._parser = parser.trailing_data[0], None
                    break
            else:
                yield from self._handle(event)  # The parser may have consumed the line break after a chunk.

    def _piece(self, message_type: str | None = None) -> Piece:
        """Return the bytes that the parser has consumed since the last piece."""
        assert self._parser is not None
        size = self._unassigned - len(self._parser.trailing_data[0])
        self._unassigned -= size
        return Piece(size, message_type)

    def _new_parser(self) -> h11.Connection:
        raise NotImplementedError

    def _handle(self, event: object) -> Iterator[Piece]:
        raise NotImplementedError


class _Requests(_HttpSplitter):
    _call: _Call
    _body: bytearray | None = None  # collected only for the function `name`

    def _new_parser(self) -> h11.Connection:
        return h11.Connection(h11.SERVER, HEAD_BYTES_MAX)

    def _handle(self, event: object) -> Iterator[Piece]:
        if isinstance(event, h11.Request):
            yield from self._begin(event)
        elif self._body is None:
            yield self._piece()
        elif isinstance(event, h11.Data):
            self._body += event.data
            check_size(len(self._body))
        elif isinstance(event, h11.EndOfMessage):
            self._call.type = self._functions.name(self._call.type, bytes(self._body)) or self._call.type
            self._body = None
            yield self._piece(self._call.type)

    def _begin(self, request: h11.Request) -> Iterator[Piece]:
        assert self._parser is not None
        if request.method == b"CONNECT":
            raise Unreadable("the connection leaves HTTP with a CONNECT request; describe it with a `split` function")
        self._call = _Call(request.method, request.target.partition(b"?")[0].decode(errors="replace"))
        self._unanswered.append(self._call)
        if self._functions.reads_bodies and not self._parser.they_are_waiting_for_100_continue:
            self._body = bytearray()
        else:
            yield self._piece(self._call.type)


class _Responses(_HttpSplitter):
    def _new_parser(self) -> h11.Connection:
        """Return a parser that has sent a similar request, because the method decides whether a body follows."""
        parser = h11.Connection(h11.CLIENT, HEAD_BYTES_MAX)
        method = self._unanswered[0].method if self._unanswered else b"GET"
        parser.send(h11.Request(method=method, target="/", headers=[("Host", "peer"), ("Upgrade", "any")]))
        return parser

    def _handle(self, event: object) -> Iterator[Piece]:
        if isinstance(event, h11.InformationalResponse) and event.status_code == 101:
            raise Unreadable("the connection leaves HTTP with an upgrade; describe it with a `split` function")
        if isinstance(event, h11.Response) and self._unanswered:
            yield self._piece(self._unanswered.popleft().type + REPLY)
        else:
            yield self._piece()


def http_splitters(functions: Functions) -> dict[Side, _HttpSplitter]:
    unanswered: deque[_Call] = deque()
    return {Side.CLIENT: _Requests(unanswered, functions), Side.SERVER: _Responses(unanswered, functions)}
