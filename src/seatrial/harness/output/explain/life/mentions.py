"""Finds the clients' keys in raw bytes, also inside base64, hexadecimal text and JSON arrays of bytes."""

from __future__ import annotations

import base64
import re
import string
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

REACH: Final = 160  # A value is looked for within this many bytes of its key.
RAW_REACH: Final = 4 * REACH  # the same distance in the least compact wrapping
BASE64: Final = (string.ascii_letters + string.digits + "+/-_").encode()
DIGITS: Final = string.digits.encode()


class Mention(NamedTuple):
    """The bytes around a key, up to the neighboring keys. `rest` begins with the key."""

    before: bytes
    rest: bytes


def as_base64(data: bytes) -> bytes:
    return base64.b64encode(data).rstrip(b"=")


def as_hex(data: bytes) -> bytes:
    return data.hex().encode()


def as_array(data: bytes) -> bytes:
    return b",".join(b"%d" % byte for byte in data)


def _from_base64(text: bytes) -> bytes:
    whole = text[:-1] if len(text) % 4 == 1 else text
    return base64.urlsafe_b64decode(whole + b"==")


def _from_hex(text: bytes) -> bytes:
    return bytes.fromhex(text[: len(text) // 2 * 2].decode())


def _from_array(text: bytes) -> bytes:
    return bytes(int(number) % 256 for number in text.split(b",") if number)


class _Wrapped(NamedTuple):
    """The `text` that a key's stem becomes in an encoding, `phase` characters into a group of `group` characters."""

    text: bytes
    alphabet: bytes
    decode: Callable[[bytes], bytes]
    group: int = 1
    phase: int = 0

    def unwrap(self, data: bytes, position: int) -> tuple[bytes, bytes]:
        """Return the bytes before and from the group of an occurrence, with the text that holds it decoded."""
        start = max(0, position - self.phase)
        before, rest = data[max(0, start - RAW_REACH) : start], data[start : start + RAW_REACH]
        encoded_before = len(before) - len(before.rstrip(self.alphabet))
        begin = len(before) - encoded_before // self.group * self.group
        end = len(rest) - len(rest.lstrip(self.alphabet))
        return before[:begin] + self.decode(before[begin:]), self.decode(rest[:end]) + rest[end:].lstrip(b"=")


def _wrappings(stem: bytes) -> Iterator[_Wrapped]:
    for text in dict.fromkeys((as_hex(stem), as_hex(stem).upper())):
        yield _Wrapped(text, string.hexdigits.encode(), _from_hex, group=2)
    yield _Wrapped(as_array(stem), DIGITS + b",", _from_array)
    for shift, phase in enumerate((0, 2, 3)):  # The characters at both ends also depend on the neighboring bytes.
        end = (shift + len(stem)) * 4 // 3
        yield _Wrapped(as_base64(bytes(shift) + stem)[phase:end], BASE64, _from_base64, group=4, phase=phase)


class Keys:
    """The keys of a run. They are found by their stems, which lack the final digits."""

    def __init__(self, keys: Iterable[str]) -> None:
        self._keys = {key.encode(errors="replace"): key for key in keys}
        stems = sorted({key.rstrip(DIGITS) or key for key in self._keys}, reverse=True)
        self._wrapped = {one.text: one for stem in stems for one in _wrappings(stem) if one.text}
        self._plain = re.compile(b"(?:%b)[0-9]{0,12}" % b"|".join(map(re.escape, stems)))
        self._any = re.compile(b"|".join(map(re.escape, [*stems, *self._wrapped])))

    def mentions(self, data: bytes, begin: int = 0, end: int | None = None) -> Iterator[tuple[int, Mention]]:
        """Yield each key that starts within a range of the data, with its position."""
        for found in self._any.finditer(data, begin):
            position = found.start()
            if end is not None and position >= end:
                return
            if wrapped := self._wrapped.get(found[0]):
                before, rest = wrapped.unwrap(data, position)
            else:
                before, rest = data[max(0, position - REACH) : position], data[position : position + REACH]
            key = self._plain.search(rest)
            if key and key.start() < 3:  # A group of base64 has three bytes.
                yield position, self._bounded(before + rest[: key.start()], rest[key.start() :])

    def _bounded(self, before: bytes, rest: bytes) -> Mention:
        following = self._plain.search(rest, 1, REACH)
        return Mention(self._plain.split(before[-REACH:])[-1], rest[: following.start() if following else REACH])

    def readings(self, mention: Mention) -> list[str]:
        """Return the keys that a mention may be of, the longest first. Its last digits may belong to the next field."""
        found = self._plain.match(mention.rest)
        prefixes = (mention.rest[:size] for size in range(found.end() if found else 0, 0, -1))
        return [self._keys[prefix] for prefix in prefixes if prefix in self._keys]
