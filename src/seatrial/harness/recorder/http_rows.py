"""Converts a request and its response to a row of a recording, without credentials.

Invariant: whatever a replay of the row would send differently is listed under `altered`, or shows as REDACTED.
"""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import h11
import httpx

from seatrial.harness.operations.recorded.file import MESSAGE_BYTES_MAX, REDACTED, Alteration, Headers, HttpExchange
from seatrial.harness.operations.recorded.http_requests import ENCODERS
from seatrial.harness.recorder.credentials import Credentials, is_secret_header, secret_parameters
from seatrial.harness.recorder.logins import Logins, Pairs

OF_CONNECTION: Final = frozenset({"host", "content-length", "connection", "keep-alive"})  # A replay has its own.
OF_CLIENT: Final = frozenset(
    "proxy-connection te trailer upgrade http2-settings expect accept-encoding user-agent date origin referer "  # noqa: SIM905
    "traceparent tracestate".split()
)
ANY_TYPE: Final = ("accept", "*/*")
NEVER_IDS: Final = (
    OF_CONNECTION
    | OF_CLIENT
    | {"transfer-encoding", "server", "content-type", "content-encoding", "cache-control", "vary"}
)


@dataclass(slots=True)
class Message:
    """A request or a response. A body that is too long is cut after the limit."""

    head: h11.Request | h11.Response
    body: bytearray = field(default_factory=bytearray)
    has_trailers: bool = False
    began_s: float = field(default_factory=time.monotonic)

    def add(self, data: bytes) -> None:
        if len(self.body) <= MESSAGE_BYTES_MAX:
            self.body += data

    def headers(self) -> Pairs:
        """Return the headers whose values are text."""
        texts = ((name.decode(), _text(value)) for name, value in self.head.headers)
        return [(name, text) for name, text in texts if text is not None and text.expandtabs().isprintable()]

    def encoding(self) -> str:
        return ", ".join(text for name, text in self.headers() if name == "content-encoding")

    def decoded(self) -> bytes:
        """Return the body without its Content-Encoding, or as it is if that is unknown or does not fit."""
        if encoding := self.encoding():
            with suppress(httpx.DecodingError):
                headers = [(b"content-encoding", encoding.encode())]
                return httpx.Response(200, headers=headers, content=bytes(self.body)).content or bytes(self.body)
        return bytes(self.body)


class _Body(NamedTuple):
    text: str = ""
    binary: bytes = b""
    alteration: Alteration | None = None
    is_cut: bool = False


class HttpRows:
    """The converter of one recording, which all of its connections share."""

    def __init__(self) -> None:
        self.credentials, self.logins = Credentials(), Logins()

    def row_of(self, request: Message, response: Message) -> HttpExchange:
        assert isinstance(request.head, h11.Request)
        assert isinstance(response.head, h11.Response)
        credentials, sent, returned = self.credentials, request.headers(), response.headers()
        secret = [pair for pair in sent if is_secret_header(pair[0])]
        use = self.logins.use_by([*secret, *secret_parameters(request.head.target.decode())])
        headers = credentials.in_request_headers([pair for pair in sent if not _is_of_client(pair)])
        headers = [pair for pair in headers if pair[0] not in OF_CONNECTION]
        path = credentials.in_path(request.head.target.decode())
        body = self._body_of(request)
        if body.alteration is Alteration.DECOMPRESSED:
            headers = [pair for pair in headers if pair[0] != "content-encoding"]
        alterations = {
            Alteration.CLIENT_HEADERS: any(map(_is_of_client, sent)),
            Alteration.UNREADABLE_HEADER: len(sent) < len(request.head.headers),
            Alteration.CREDENTIAL_HEADER: any(name not in use.credentials for name, _ in secret),
            Alteration.TRAILERS: request.has_trailers,
        }
        returned, answer = [pair for pair in returned if pair[0] not in NEVER_IDS], _answer_in(response)
        opened = 0
        if response.head.status_code < 400 and (not use.session or REDACTED in body.text):
            opened = self.logins.open(returned, answer)
        elif use.session:
            self.logins.renew(use.session, returned)
        return HttpExchange(
            method=request.head.method.decode(),
            path=path,
            headers=_by_name(headers),
            body=body.text,
            binary=body.binary,
            is_cut=body.is_cut,
            status=response.head.status_code,
            response_headers=dict(credentials.in_headers(returned)),
            response=credentials.in_body(answer, is_response=True),
            ms=round((time.monotonic() - request.began_s) * 1000),
            altered=(*(one for one, applies in alterations.items() if applies), *filter(None, [body.alteration])),
            opens_session=opened,
            session=use.session,
            credentials=use.credentials,
        )

    def _body_of(self, request: Message) -> _Body:
        """Compressed text is stored as text, so that its credentials can be removed, and its ids replaced."""
        content = request.decoded()
        if max(len(request.body), len(content)) > MESSAGE_BYTES_MAX:
            return _Body(is_cut=True)
        if (text := _text(content)) is None:
            if (cleaned := self.credentials.in_bytes(content)) == content:
                return _Body(binary=bytes(request.body))
            return (
                _Body(binary=cleaned, alteration=Alteration.REDACTED) if content == request.body else _Body(is_cut=True)
            )
        if content == request.body:
            return _Body(self.credentials.in_body(text))
        alteration = Alteration.RECOMPRESSED if request.encoding().lower() in ENCODERS else Alteration.DECOMPRESSED
        return _Body(self.credentials.in_body(text), alteration=alteration)


def _is_of_client(header: tuple[str, str]) -> bool:
    return header[0] in OF_CLIENT or header == ANY_TYPE


def _by_name(pairs: Pairs) -> Headers:
    values: dict[str, list[str]] = {}
    for name, text in pairs:
        values.setdefault(name, []).append(text)
    return {name: texts if len(texts) > 1 else texts[0] for name, texts in values.items()}


def _answer_in(response: Message) -> str:
    """Return the body of a response if it is text and not too large, or else ""."""
    content = response.decoded()
    return "" if max(len(response.body), len(content)) > MESSAGE_BYTES_MAX else _text(content) or ""


def _text(content: bytes) -> str | None:
    with suppress(UnicodeDecodeError):
        return content.decode()
    return None
