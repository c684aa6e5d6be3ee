"""The primitives of Kafka's wire format that all codecs share: varints, strings and tagged fields.

Invariant: reading past the end of the data raises MalformedMessage and never any other exception.

Source: the Kafka protocol guide ("Protocol Primitive Types"), and KIP-482 for compact types and tagged fields.
"""

from __future__ import annotations

from typing import Final, TypeAlias

# A request with more elements than this would block other requests and the node's heartbeats for too long.
ELEMENTS_MAX: Final = 10_000

Readable: TypeAlias = bytes | bytearray | memoryview


class MalformedMessage(ValueError):
    """The bytes are not a valid message of the declared API and version."""


def encode_uvarint(value: int) -> bytes:
    """Encode an unsigned LEB128 number."""
    parts = bytearray()
    while value > 0x7F:
        parts.append(value & 0x7F | 0x80)
        value >>= 7
    parts.append(value)
    return bytes(parts)


UVARINTS: Final = tuple(encode_uvarint(value) for value in range(256))  # most lengths are short


def uvarint(value: int) -> bytes:
    """Like `encode_uvarint`, with a lookup table for small values."""
    return UVARINTS[value] if value < 256 else encode_uvarint(value)


def read_uvarint(data: Readable, position: int) -> tuple[int, int]:
    """Read an unsigned varint below 2³² (at most 5 bytes) and return (value, next position)."""
    value = shift = 0
    while True:
        if position >= len(data):
            raise MalformedMessage("a length field exceeds the size of the message")
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            if value > 0xFFFFFFFF:
                raise MalformedMessage(f"the variable-length number {value} has more than 32 bits")
            return value, position
        shift += 7
        if shift > 28:
            raise MalformedMessage("a variable-length number has more than 5 bytes")


def read_varlong(data: Readable, position: int) -> tuple[int, int]:
    """Read a zigzag-encoded signed varint of at most 10 bytes and return (value, next position)."""
    value = shift = 0
    while True:
        if position >= len(data) or shift > 63:
            raise MalformedMessage("a variable-length number in a record is truncated or has more than 10 bytes")
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return (value >> 1) ^ -(value & 1), position
        shift += 7


def taken(data: Readable, position: int, length: int) -> int:
    """Return `position + length`. Raises MalformedMessage if `length` is negative or runs past the end of `data`."""
    end = position + length
    if length < 0 or end > len(data):
        raise MalformedMessage(
            f"a field at byte {position} declares {length} bytes, which cannot fit in a message of {len(data)} bytes"
        )
    return end


def counted(data: Readable, position: int, count: int) -> int:
    """Validate and return an array length.

    The length must not exceed ELEMENTS_MAX or the number of remaining bytes, so that a forged length cannot cause a
    large allocation.
    """
    if count < 0 or count > len(data) - position:
        raise MalformedMessage(
            f"an array at byte {position} declares {count} elements, which cannot fit in a message of {len(data)} bytes"
        )
    if count > ELEMENTS_MAX:
        raise MalformedMessage(f"an array has {count} elements, but the limit is {ELEMENTS_MAX}; split the request")
    return count


def skip_tagged_fields(data: Readable, position: int) -> int:
    """Skip a tagged-field section and return the next position (KIP-482: unknown fields are ignored)."""
    if position < len(data) and data[position] == 0:
        return position + 1
    count, position = read_uvarint(data, position)
    for _ in range(count):
        _, position = read_uvarint(data, position)
        length, position = read_uvarint(data, position)
        position = taken(data, position, length)
    return position


def read_string(data: Readable, position: int, length: int) -> tuple[str, int]:
    """Read `length` bytes of UTF-8 and return (text, next position)."""
    end = taken(data, position, length)
    try:
        return str(data[position:end], "utf-8"), end
    except UnicodeDecodeError as error:
        raise MalformedMessage(f"a string at byte {position} is not UTF-8: {error.reason}") from error
