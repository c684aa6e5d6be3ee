"""Parses the HTTP/1.1 exchanges of one connection from a copy of its bytes."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable

import h11

from seatrial.harness.operations.recorded.file import HttpExchange
from seatrial.harness.recorder.http_rows import HttpRows, Message


class HttpTap:
    """Its methods raise ValueError if the connection does not, or does no longer, carry HTTP/1.1."""

    def __init__(self, rows: HttpRows, emit: Callable[[HttpExchange], None]) -> None:
        self._rows, self._emit = rows, emit
        # A parser of h11 follows both directions in turn, so each message gets a new one. That allows pipelining.
        self._requests = h11.Connection(h11.SERVER)
        self._responses: h11.Connection | None = None
        self._request: Message | None = None
        self._response: Message | None = None
        self._unanswered: deque[Message] = deque()

    @property
    def unanswered(self) -> int:
        return len(self._unanswered)

    @property
    def is_idle(self) -> bool:
        """Whether each request so far has been sent and answered to its end."""
        return self._request is None and not self._unanswered and self._requests.their_state is h11.IDLE

    def restart_clock(self) -> None:
        """Time the unanswered requests from now on, because they have been sent to another node."""
        for request in self._unanswered:
            request.began_s = time.monotonic()

    def from_client(self, data: bytes) -> None:
        if self._request is None and not self._requests.trailing_data[0]:
            data = data.lstrip(b"\r\n")  # Servers ignore the line end that some clients send after a body.
        if not data:
            return
        self._requests.receive_data(data)
        while (event := _next_event(self._requests)) is not h11.NEED_DATA:
            if isinstance(event, h11.Request):
                self._unanswered.append(request := Message(event))
                self._request = request
            elif isinstance(event, h11.Data) and self._request:
                self._request.add(event.data)
            else:
                if isinstance(event, h11.EndOfMessage) and self._request:
                    self._request.has_trailers = bool(event.headers)
                self._request = None
                rest, _ = self._requests.trailing_data
                self._requests = h11.Connection(h11.SERVER)
                if rest := rest.lstrip(b"\r\n"):
                    self._requests.receive_data(rest)

    def from_server(self, data: bytes) -> None:
        """Add bytes of the responses. Empty data is the end of the connection, which may end a body."""
        if not (data or self._response):
            return
        while self._unanswered:
            parser = self._responses = self._responses or _parser_after(self._unanswered[0].head)
            parser.receive_data(data)
            if not self._reaches_end(parser):
                return
            assert self._response is not None
            self._emit(self._rows.row_of(self._unanswered.popleft(), self._response))
            self._responses = self._response = None
            if not (data := parser.trailing_data[0]):
                return

    def _reaches_end(self, parser: h11.Connection) -> bool:
        while not isinstance(event := _next_event(parser), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                return False
            if isinstance(event, h11.Response):
                self._response = Message(event)
            elif isinstance(event, h11.Data) and self._response:
                self._response.add(event.data)
        return True


def _parser_after(request: h11.Request | h11.Response) -> h11.Connection:
    """Return a parser of the response, whose length depends on the request's method."""
    assert isinstance(request, h11.Request)
    parser = h11.Connection(h11.CLIENT)
    parser.send(
        h11.Request(method=b"HEAD" if request.method == b"HEAD" else b"GET", target="/", headers=[("host", "node")])
    )
    parser.send(h11.EndOfMessage())
    return parser


def _next_event(parser: h11.Connection) -> object:
    try:
        return parser.next_event()
    except h11.ProtocolError as error:
        raise ValueError(str(error)) from error
