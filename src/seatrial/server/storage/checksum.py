"""CRC32C, the checksum of everything on disk; the one place that names the library which computes it."""

from __future__ import annotations

from functools import cache
from typing import Final, Protocol

import google_crc32c


class _Extend(Protocol):
    def __call__(self, checksum: int, data: bytes, /) -> int: ...


# `extend(extend(0, a), b)` is the checksum of a + b.  Takes `bytes` only.
extend: Final[_Extend] = google_crc32c.extend

_POLYNOMIAL: Final = 0x82F63B78  # of CRC32C; the highest bit stands for 1, the lowest for x^31


def joined(first: int, second: int, size: int) -> int:
    """The checksum of a + b, from those of a and of b and from the size of b: first * x^(8 * size) + second."""
    for bit in range(size.bit_length()):
        if size >> bit & 1:
            first = _product(first, _shift(bit))
    return first ^ second


@cache
def _shift(bit: int) -> int:
    """x^(8 * 2^bit): what 2^bit further bytes do to a checksum."""
    return 1 << 23 if bit == 0 else _product(_shift(bit - 1), _shift(bit - 1))


def _product(a: int, b: int) -> int:
    """Of two polynomials over GF(2), modulo the checksum's."""
    product = 0
    while a:
        if a & 1 << 31:
            product ^= b
        a = a << 1 & 0xFFFFFFFF
        b = b >> 1 ^ (_POLYNOMIAL if b & 1 else 0)
    return product
