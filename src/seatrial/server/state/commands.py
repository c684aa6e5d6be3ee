"""The common header of key-value and metadata commands: format version, kind and request id.

The request id is at a fixed offset, so that a node that forwarded a command can match the result without decoding the
command.

Consumer groups and transactions instead store a format byte followed by msgpack (see `unpack`).
"""

from __future__ import annotations

import struct
from typing import Final, TypeVar

import msgspec

_T = TypeVar("_T")

REQUEST_ID_BYTES: Final = 16
FORMAT_VERSION: Final = 1
HEAD: Final = struct.Struct(">BB16s")  # format version, kind, request id


class MalformedCommand(ValueError):
    """The bytes are not a valid command or snapshot of this state machine."""


def request_id_of(command: bytes) -> bytes:
    """Return the 16-byte request id of a key-value or metadata command. Raises MalformedCommand if it is too short."""
    if len(command) < HEAD.size:
        raise MalformedCommand(f"a command must have at least {HEAD.size} bytes, but this one has {len(command)}")
    return command[2:18]


def pack_head(kind: int, request_id: bytes) -> bytes:
    if len(request_id) != REQUEST_ID_BYTES:
        raise ValueError(f"a request id must have {REQUEST_ID_BYTES} bytes, but this one has {len(request_id)}")
    return HEAD.pack(FORMAT_VERSION, kind, request_id)


def unpack_kind(command: bytes) -> int:
    """Return the command's kind. Raises MalformedCommand if it is too short or has an unknown format version."""
    if len(command) < HEAD.size:
        raise MalformedCommand(f"a command must have at least {HEAD.size} bytes, but this one has {len(command)}")
    if command[0] != FORMAT_VERSION:
        raise MalformedCommand(f"unsupported command format {command[0]}; this node supports format {FORMAT_VERSION}")
    return command[1]


def unpack(decoder: msgspec.msgpack.Decoder[_T], data: bytes, version: int, what: str) -> _T:
    """Decode a format byte followed by msgpack, or raise MalformedCommand. `what` names the data in the error."""
    if data[:1] != bytes([version]):
        raise MalformedCommand(f"{what} has format version 0x{data[:1].hex()}, but version {version} is required")
    try:
        return decoder.decode(memoryview(data)[1:])
    except msgspec.DecodeError as error:
        raise MalformedCommand(f"cannot decode {what}: {error}") from error
