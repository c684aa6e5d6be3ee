"""Parses the HTTP/1.1 exchanges of one connection from a copy of its bytes."""

from __future__ import annotations

import re
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import h11
import httpx

from seatrial.harness.operations.recorded.file import MESSAGE_BYTES_MAX, HttpExchange
from seatrial.harness.recorder.credentials import Credentials

# These describe the connection or the client, and not the request.
NOT_REPLAYED: Final = frozenset(
    "host connection keep-alive proxy-connection te trailer transfer-encoding upgrade http2-settings expect "  # noqa: SIM905
    "content-length accept-encoding user-agent date origin referer traceparent tracestate".split()
)
NEVER_IDS: Final = NOT_REPLAYED | {"server", "content-type", "content-encoding", "cache-control", "vary"}
_PRINTABLE: Final = re.compile(rb"[\t -~]*")


@dataclass(slots=True)
class _Message:
    """A request or a response. A body that is too long is cut after the limit."""

    head: h11.Request | h11.Response
    body: bytearray = field(default_factory=bytearray)
    began_s: float = field(default_factory=time.monotonic)

    def add(self, data: bytes) -> None:
        if not self.is_cut:
            self.body += data

    @property
    def is_cut(self) -> bool:
        return len(self.body) > MESSAGE_BYTES_MAX


class HttpTap:
    """Its methods raise ValueError if the connection does not, or does no longer, carry HTTP/1.1."""

    def __init__(self, credentials: Credentials, emit: Callable[[HttpExchange], None]) -> None:
        self._credentials, self._emit = credentials, emit
        # A parser of h11 follows both directions in turn, so each message gets a new one. That allows pipelining.
        self._requests = h11.Connection(h11.SERVER)
        self._responses: h11.Connection | None = None
        self._request: _Message | None = None
        self._response: _Message | None = None
        self._unanswered: deque[_Message] = deque()

    def from_client(self, data: bytes) -> None:
        self._requests.receive_data(data)
        while (event := _next_event(self._requests)) is not h11.NEED_DATA:
            if isinstance(event, h11.Request):
                self._unanswered.append(request := _Message(event))
                self._request = request
            elif isinstance(event, h11.Data) and self._request:
                self._request.add(event.data)
            else:
                rest, _ = self._requests.trailing_data
                self._requests = h11.Connection(h11.SERVER)
                if rest:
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
            self._emit(self._exchange(self._unanswered.popleft(), self._response))
            self._responses = self._response = None
            if not (data := parser.trailing_data[0]):
                return

    def _reaches_end(self, parser: h11.Connection) -> bool:
        while not isinstance(event := _next_event(parser), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                return False
            if isinstance(event, h11.Response):
                self._response = _Message(event)
            elif isinstance(event, h11.Data) and self._response:
                self._response.add(event.data)
        return True

    def _exchange(self, request: _Message, response: _Message) -> HttpExchange:
        assert isinstance(request.head, h11.Request)
        assert isinstance(response.head, h11.Response)
        credentials = self._credentials
        headers = credentials.in_request_headers(_headers(request.head.headers, NOT_REPLAYED))
        if headers.get("accept") == "*/*":
            del headers["accept"]
        content = b"" if request.is_cut else _decompressed(request)
        headers.pop("content-encoding", None)
        is_cut = request.is_cut or content is None
        body = _text(content or b"")
        return HttpExchange(
            method=request.head.method.decode().upper(),
            path=credentials.in_path(request.head.target.decode()),
            headers=headers,
            body=credentials.in_body(body or ""),
            binary=content if content and body is None else b"",
            is_cut=is_cut,
            status=response.head.status_code,
            response_headers=credentials.in_headers(_headers(response.head.headers, NEVER_IDS)),
            response=credentials.in_body(_text(_decompressed(response) or b"") or ""),
            ms=round((time.monotonic() - request.began_s) * 1000),
        )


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


def _headers(pairs: Iterable[tuple[bytes, bytes]], omitted: frozenset[str]) -> dict[str, str]:
    printable = ((name.decode(), value.decode()) for name, value in pairs if _PRINTABLE.fullmatch(value))
    return {name: value for name, value in printable if name not in omitted}


def _decompressed(message: _Message) -> bytes | None:
    """Return a body, or None if it is too large or cannot be decoded."""
    content = bytes(message.body)
    if encoding := [pair for pair in message.head.headers if pair[0] == b"content-encoding"]:
        try:
            content = httpx.Response(200, headers=encoding, content=content).content
        except httpx.DecodingError:
            return None
    return None if message.is_cut or len(content) > MESSAGE_BYTES_MAX else content


def _text(content: bytes) -> str | None:
    with suppress(UnicodeDecodeError):
        return content.decode()
    return None
