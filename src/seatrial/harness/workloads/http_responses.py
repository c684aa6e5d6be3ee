"""Reads one HTTP/1.1 response from a stream, as httpx would.

The commonest forms of response have a fast path. Any other goes through httpx's own parser, h11, and its decoders.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, Final, NamedTuple, Protocol

import h11
import httpx

READ_BYTES: Final = 64 << 10
HEAD_BYTES_MAX: Final = 100 << 10  # as in httpx
_PLAIN_HEAD: Final = re.compile(rb"HTTP/(1\.[01]) ([2-5]\d\d) [ -~]*\r\n((?:[\w-]+:[ -~]*\r\n)*)\r\n")
_CHUNK_SIZE: Final = re.compile(rb"(?P<hex>[0-9a-fA-F]{1,8})\r\n")
_WITHOUT_BODY: Final = (204, 304)
_LENGTH_DIGITS_MAX: Final = 10  # A longer Content-Length is left to h11.


class Reader(Protocol):
    async def read(self, size: int, /) -> bytes:
        """Return up to `size` bytes, or none at the end of the connection."""


@dataclass(slots=True)
class Response:
    """The part of `httpx.Response` that the clients use. The content is decoded, and header names are in lower case.

    `surplus` holds the bytes that arrived after the response.
    """

    status_code: int
    headers: dict[str, str]
    content: bytes
    keeps_connection: bool
    surplus: bytes

    def json(self) -> Any:
        return json.loads(self.content)


def text_or_digest(content: bytes) -> str:
    """Return a body in a form that JSON can hold, and that differs whenever its bytes do."""
    try:
        return content.decode()
    except UnicodeDecodeError:
        return f"{sha256(content).hexdigest()} ({len(content)} bytes)"


async def read_response(reader: Reader, method: str, *, is_reused: bool) -> Response:
    """Read the response to a request, skipping any interim (1xx) responses.

    Args:
        is_reused: Whether the connection has carried an earlier response.

    Raises:
        OSError, httpx.RemoteProtocolError, httpx.DecodingError: The response cannot be read.
    """
    data = await reader.read(READ_BYTES)
    if is_reused:  # Skip the extra line end that some servers send after the body of the previous response.
        while data.isspace():
            data = await reader.read(READ_BYTES)
        data = data.lstrip(b"\r\n")
    # Try the fast path first. It would wait for the body that a response to HEAD declares but does not have.
    if method != "HEAD" and (response := await _read_plain(reader, data)):
        return response
    try:
        response = await _read_any(reader, method, data)
    except h11.RemoteProtocolError as error:
        raise httpx.RemoteProtocolError(str(error)) from error
    if "content-encoding" in response.headers:  # A temporary httpx.Response decompresses the body.
        encoding = [(b"content-encoding", response.headers["content-encoding"].encode())]
        response.content = httpx.Response(200, headers=encoding, content=response.content).content
    return response


class _Body(NamedTuple):
    content: bytes
    surplus: bytes  # the bytes that were received after the body's end


async def _read_plain(reader: Reader, data: bytes) -> Response | None:
    """Read a response that begins with `data`, if its body has a declared length, or its chunks have all arrived.

    This is the fast path. For any other response it returns None, and has read nothing.
    """
    head = _PLAIN_HEAD.match(data)
    if head is None:
        return None
    version, status_code, header_lines = head.groups()
    headers = _parse_distinct_headers(header_lines)
    if headers is None or "content-encoding" in headers:
        return None
    status, after_head = int(status_code), data[head.end() :]
    if "transfer-encoding" not in headers:
        body = await _read_body_by_length(reader, after_head, status, headers)
    elif headers["transfer-encoding"] == "chunked" and "content-length" not in headers and status not in _WITHOUT_BODY:
        body = _split_chunked(after_head)
    else:
        return None
    if body is None:
        return None
    keeps_connection = version == b"1.1" and "close" not in headers.get("connection", "").lower()
    return Response(status, headers, body.content, keeps_connection, body.surplus)


def _parse_distinct_headers(header_lines: bytes) -> dict[str, str] | None:
    """Return the headers by their names in lower case, or None if a name is repeated."""
    lines = header_lines.decode().splitlines()
    headers = {}
    for line in lines:
        name, _, value = line.partition(":")
        headers[name.lower()] = value.strip()
    return headers if len(headers) == len(lines) else None


async def _read_body_by_length(reader: Reader, data: bytes, status: int, headers: dict[str, str]) -> _Body | None:
    """Read the body that begins with `data`, up to its Content-Length. Any bytes after it are returned as `surplus`.

    Return None, without reading, if the length is missing or is not a number of reasonable size.
    """
    declared = headers.get("content-length", "0" if status in _WITHOUT_BODY else "")
    if not declared.isdigit() or len(declared) > _LENGTH_DIGITS_MAX:
        return None
    length = 0 if status in _WITHOUT_BODY else int(declared)
    body = bytearray(data)
    while len(body) < length:
        body += await _more(reader)
    return _Body(content=bytes(body[:length]), surplus=bytes(body[length:]))


def _split_chunked(data: bytes) -> _Body | None:
    """Return the body and the surplus, or None unless `data` has every chunk, without extensions or trailers."""
    chunks = []
    position = 0
    while size := _CHUNK_SIZE.match(data, position):
        end = size.end() + int(size["hex"], 16)
        if not data.startswith(b"\r\n", end):
            return None
        chunks.append(data[size.end() : end])
        position = end + len(b"\r\n")
        if not chunks[-1]:  # An empty chunk ends the body.
            return _Body(content=b"".join(chunks), surplus=data[position:])
    return None


async def _read_any(reader: Reader, method: str, data: bytes) -> Response:
    """Read any response that begins with `data`, using h11. That parser must first be told of the request."""
    parser = h11.Connection(h11.CLIENT, max_incomplete_event_size=HEAD_BYTES_MAX)
    parser.send(h11.Request(method=method, target="/", headers=[("host", "node")]))
    parser.send(h11.EndOfMessage())
    head: h11.Response | None = None
    body = bytearray()
    parser.receive_data(data or await _more(reader))
    while not isinstance(event := parser.next_event(), h11.EndOfMessage):
        if event is h11.NEED_DATA:  # After the headers, the end of the connection may be the end of the body.
            parser.receive_data(await (_more(reader) if head is None else reader.read(READ_BYTES)))
        elif isinstance(event, h11.Response):
            head = event
        elif isinstance(event, h11.Data):
            body += event.data
    assert head is not None
    headers = dict(httpx.Headers(list(head.headers)).items())
    surplus, is_closed = parser.trailing_data
    keeps_connection = parser.their_state is h11.DONE and not is_closed
    return Response(head.status_code, headers, bytes(body), keeps_connection, surplus)


async def _more(reader: Reader) -> bytes:
    data = await reader.read(READ_BYTES)
    if not data:
        raise httpx.RemoteProtocolError("the server closed the connection without a complete response")
    return data
