"""Stores and loads text that is not valid Unicode.

Such text holds lone surrogates. They come from JSON with half an emoji, and from file names that are not UTF-8. Neither
UTF-8 nor msgspec accepts them, but JSON can hold them as escapes.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final, TypeVar, overload

import msgspec

T = TypeVar("T")
_ESCAPED_SURROGATE: Final = re.compile(rb"\\u[dD][89a-fA-F]")


def encodable(text: str) -> str:
    """Replace each lone surrogate with a visible escape."""
    return text.encode(errors="backslashreplace").decode()


def with_encodable_texts(data: Any) -> Any:
    """Apply `encodable` throughout plain data, for a format such as TOML that cannot hold a lone surrogate."""
    if isinstance(data, dict):
        return {with_encodable_texts(key): with_encodable_texts(value) for key, value in data.items()}
    if isinstance(data, list | tuple):
        return [with_encodable_texts(item) for item in data]
    return encodable(data) if isinstance(data, str) else data


def encode_json(value: object) -> bytes:
    """Encode a value like `msgspec.json.encode`, whatever its texts contain."""
    try:
        return msgspec.json.encode(value)
    except UnicodeEncodeError:
        return json.dumps(msgspec.to_builtins(value, str_keys=True), separators=(",", ":")).encode()


@overload
def decode_json(data: bytes | str, kind: type[T]) -> T: ...
@overload
def decode_json(data: bytes | str, kind: Any) -> Any: ...
def decode_json(data: bytes | str, kind: Any) -> Any:
    """Decode JSON like `msgspec.json.decode`, but accept escaped lone surrogates. Raises msgspec.DecodeError."""
    encoded = data.encode(errors="backslashreplace") if isinstance(data, str) else data
    try:
        return msgspec.json.decode(encoded, type=kind)
    except UnicodeDecodeError as error:
        raise msgspec.DecodeError(str(error)) from error
    except msgspec.DecodeError:
        if not _ESCAPED_SURROGATE.search(encoded):
            raise
    try:
        return msgspec.convert(json.loads(encoded.decode()), kind, str_keys=True)
    except (json.JSONDecodeError, UnicodeError) as error:
        raise msgspec.DecodeError(str(error)) from error
