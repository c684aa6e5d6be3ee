"""The file of a recording: a header, and then one JSON object for each request, in the order of their responses.

{"format": "seatrial-recording", "version": 2, "protocol": "http"}
{"method": "PUT", "path": "/tables/a", "status": 201, "response": "{}"}

{"format": "seatrial-recording", "version": 2, "protocol": "resp"}
{"command": "HSET", "arguments": "a field 1", "keys": [0]}

People edit this file, so an unknown field of a request is an error. A file with a new field needs a new version.
Each row of version 1 is also one of version 2.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import StrEnum
from io import TextIOWrapper
from json import detect_encoding
from pathlib import Path
from typing import Annotated, Final, Literal, TypeVar

import msgspec
from msgspec import Meta

from seatrial.harness.operations.recorded.progress import stream_with_progress
from seatrial.inputs.files import text_of

FORMAT: Final = "seatrial-recording"
VERSION: Final = 2
FILE_BYTES_MAX: Final = 256 << 20
MESSAGE_BYTES_MAX: Final = 64 << 10  # A longer body or command is not stored.
REDACTED: Final = "REDACTED"  # in place of a credential
Protocol = Literal["http", "resp"]
HeaderName = Annotated[str, Meta(pattern=r"\A[!#-'*+.0-9^-z|~-]+\Z")]  # in lower case
HeaderValue = Annotated[str, Meta(pattern=r"\A[^\x00-\x08\n-\x1f\x7f]*\Z")]
Carrier = Annotated[str, Meta(pattern=r"\A(?:\?.+|[!#-'*+.0-9^-z|~-]+)\Z")]  # a header, or "?" and a parameter
Headers = dict[HeaderName, HeaderValue | list[HeaderValue]]  # A list has one value for each line with that name.


class Alteration(StrEnum):
    """The ways in which a replayed request can differ from the one that was sent, apart from its names and ids."""

    CLIENT_HEADERS = "client-headers"
    UNREADABLE_HEADER = "unreadable-header"
    CREDENTIAL_HEADER = "credential-header"
    RECOMPRESSED = "recompressed"
    DECOMPRESSED = "decompressed"
    TRAILERS = "trailers"
    REDACTED = "redacted"
    PLACEHOLDER = "placeholder"
    TRANSACTION = "transaction"
    BLOCKING = "blocking"
    DATABASE = "database"
    SHARED_KEY = "shared-key"


class Header(msgspec.Struct, frozen=True):
    format: str
    version: int
    protocol: str = ""


class HttpExchange(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True, gc=False, forbid_unknown_fields=True):
    """A request and its response.

    Attributes:
        body: The body, if it is UTF-8. If `altered` has "recompressed", it has yet to get its Content-Encoding.
        binary: Any other body, in Base64.
        is_cut: Whether the request was too large to be stored whole.
        response: The response's body, if it is text and not too large.
        ms: The time until the end of the response.
        altered: What the recorder has changed in the request.
        opens_session: For a login, the number by which later requests refer to it.
        session: The number of the login that issued the request's credentials.
        credentials: The headers that carried those, and the parameters, as "?NAME". {cookies} stands for the cookies
            that the login has set, and any other text in braces for a place in its response, such as {access_token},
            {header:x-auth-token} or {cookie:csrftoken}.
    """

    method: Annotated[str, Meta(pattern=r"\A[!-~]+\Z")]
    path: Annotated[str, Meta(pattern=r"\A[!-~]+\Z")]
    headers: Headers = {}
    body: str = ""
    binary: bytes = b""
    is_cut: bool = False
    status: Annotated[int, Meta(ge=100, le=999)]
    response_headers: dict[str, str] = {}
    response: str = ""
    ms: int = 0
    altered: tuple[Alteration, ...] = ()
    opens_session: int = 0
    session: int = 0
    credentials: dict[Carrier, HeaderValue] = {}


class RespExchange(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True, gc=False, forbid_unknown_fields=True):
    """A command and its reply. Only a change or a read of keys has its arguments stored.

    Attributes:
        arguments: The words after the command's name, quoted as for redis-cli.
        keys: The positions of the keys among those words, counted from 0.
        is_discarded: Whether it was queued in a transaction that was not executed.
        reply: The reply, if it is a short string and so may be an id.
        altered: What a replay does differently.
    """

    command: str
    arguments: str = ""
    keys: tuple[Annotated[int, Meta(ge=0)], ...] = ()
    reads: bool = False
    is_cut: bool = False
    is_rejected: bool = False
    is_discarded: bool = False
    reply: str = ""
    altered: tuple[Alteration, ...] = ()


Row = TypeVar("Row", HttpExchange, RespExchange)


def line_of_row(row: Header | HttpExchange | RespExchange) -> bytes:
    return msgspec.json.format(msgspec.json.encode(row), indent=0) + b"\n"


def rows_of(path: Path, kind: type[Row]) -> Iterator[tuple[int, Row]]:
    """Yield each request with the number of its line. Raises ValueError that names the file and the line."""
    lines = ((number, line.strip()) for number, line in enumerate(_lines(path), 1) if not line.isspace())
    _, header = next(lines, (0, ""))
    _check_header(path, header, "http" if kind is HttpExchange else "resp")
    decoder = msgspec.json.Decoder(kind)
    for number, line in lines:
        try:
            row = decoder.decode(line)
        except (ValueError, RecursionError) as error:
            raise ValueError(f"{path}, line {number}: {error}; correct or delete the line: {line!r:.80}") from None
        yield number, row


def _lines(path: Path) -> Iterator[str]:
    try:
        if not path.is_file():
            raise ValueError("there is no such recording; create it with `seatrial up --record`")
        if (size := path.stat().st_size) > FILE_BYTES_MAX:
            raise ValueError(f"the recording is larger than {FILE_BYTES_MAX >> 20} MiB; record fewer tests")
        with path.open("rb") as file, TextIOWrapper(file, detect_encoding(file.peek(4))) as text:
            try:
                yield from stream_with_progress(
                    text, f"reading the recording {path.name}", lambda _: file.tell() / size
                )
            except UnicodeDecodeError:
                text_of(path.read_bytes())  # Its error names the line.
                raise
    except OSError as error:
        raise ValueError(f"cannot read the recording {path}: {error.strerror}") from error
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from None


def _check_header(path: Path, line: str, protocol: Protocol) -> None:
    try:
        header = msgspec.json.decode(line, type=Header)
    except (ValueError, RecursionError):
        header = Header("", 0)
    if header.format != FORMAT:
        raise ValueError(f"{path} is not a recording of `seatrial up --record`: it begins with {line!r:.80}")
    if not 1 <= header.version <= VERSION:
        raise ValueError(
            f"{path} has format version {header.version}, but this release reads 1 to {VERSION}; upgrade Seatrial"
        )
    if header.protocol != protocol:
        raise ValueError(f"{path} records the protocol {header.protocol!r}, but the system's client uses {protocol!r}")
