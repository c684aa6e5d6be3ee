"""Encoders and decoders for Kafka messages, compiled from Kafka's definitions on first use.

Unknown tagged fields and trailing bytes are ignored, because real clients send both. Any other mismatch raises
MalformedMessage. Each structure has one class with the fields of all versions. A field that a version lacks gets its
default when decoding and is omitted when encoding.

Produce and Fetch are on the hot path and have hand-written codecs.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from functools import cache
from typing import Any, Final

from seatrial.server.kafka.protocol import codegen, primitives
from seatrial.server.kafka.protocol.primitives import MalformedMessage, Readable
from seatrial.server.kafka.protocol.schemas import load_schema

_NAMES: Final = {
    "struct": struct,
    "MalformedMessage": MalformedMessage,
    "uvarint": primitives.uvarint,
    "read_uvarint": primitives.read_uvarint,
    "taken": primitives.taken,
    "counted": primitives.counted,
    "skip_tagged_fields": primitives.skip_tagged_fields,
    "read_string": primitives.read_string,
}


class Structure:
    """Base class of the generated classes, with field-wise equality and repr."""

    __slots__: tuple[str, ...] = ()

    def __eq__(self, other: object) -> bool:
        return type(self) is type(other) and all(getattr(self, name) == getattr(other, name) for name in self.__slots__)

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"{type(self).__name__}({', '.join(f'{name}={getattr(self, name)!r}' for name in self.__slots__)})"


class Encoded:
    """A pre-encoded array of `count` structures, which an encoder copies into a message unchanged.

    `data` must have been encoded for the same message version.
    """

    __slots__ = ("_count", "data")

    def __init__(self, count: int, data: bytes) -> None:
        self._count = count
        self.data = data

    def __len__(self) -> int:
        return self._count


class MessageCodec:
    """The codec for all versions of one message.

    `new(**fields)` creates a message, and `structure("Name")(**fields)` creates one of its nested structures.
    """

    def __init__(self, name: str) -> None:
        self.schema = load_schema(name)
        namespace: dict[str, Any] = {"Structure": Structure}
        self._structures: dict[str, Callable[..., Any]] = {}
        for structure, fields in codegen.structures(self.schema).items():
            exec(codegen.class_source(structure, fields), namespace)
            self._structures[structure] = namespace[structure]
        self.new: Callable[..., Any] = namespace[self.schema.name]
        self._versions: dict[int, dict[str, Any]] = {}  # the generated functions by name

    def structure(self, name: str) -> Callable[..., Any]:
        """Return the class of a structure, given its name in Kafka's definition."""
        return self._structures[name]

    def is_flexible(self, version: int) -> bool:
        return self.schema.flexible.covers(version)

    def encode(self, message: Any, version: int) -> bytearray:
        """Encode the body of a message created by `new`."""
        out: bytearray = self._compiled(version)[f"encode_{self.schema.name}"](message, bytearray())
        return out

    def encode_structure(self, value: Any, version: int) -> bytearray:
        """Encode a single nested structure, for use in `Encoded`."""
        out: bytearray = self._compiled(version)[f"encode_{type(value).__name__}"](value, bytearray())
        return out

    def decode(self, data: Readable, position: int, version: int) -> tuple[Any, int]:
        """Decode the body at `position` and return (message, next position). Raises MalformedMessage."""
        decoder = self._compiled(version)[f"decode_{self.schema.name}"]
        try:
            message, end = decoder(data, position)
        except struct.error as error:
            raise MalformedMessage(
                f"the {self.schema.name} message (API version {version}) is truncated: {error}"
            ) from error
        return message, end

    def prepare(self, version: int) -> None:
        """Compile the codec for a version now instead of on first use."""
        self._compiled(version)

    def _compiled(self, version: int) -> dict[str, Any]:
        compiled = self._versions.get(version)
        if compiled is None:
            namespace: dict[str, Any] = {**_NAMES, "Encoded": Encoded}
            namespace |= {f"new_{name}": factory for name, factory in self._structures.items()}
            exec(codegen.source(self.schema, version), namespace)
            compiled = self._versions[version] = namespace
        return compiled


@cache
def message(name: str) -> MessageCodec:
    """Return the codec for a message such as "MetadataResponse". Raises UnknownMessage if it is not defined."""
    return MessageCodec(name)
