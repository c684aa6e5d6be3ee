"""CRC32C, the checksum of all data on disk."""

from __future__ import annotations

from functools import cache
from typing import Final, Protocol

import google_crc32c


class _Extend(Protocol):
    def __call__(self, checksum: int, data: bytes, /) -> int: ...


# `extend(extend(0, a), b)` is the checksum of a + b. It accepts only `bytes`.
extend: Final[_Extend] = google_crc32c.extend

_POLYNOMIAL: Final = 0x82F63B78  # CRC32C, reflected: the highest bit is x^0 and the lowest is x^31


def joined(first: int, second: int, size: int) -> int:
    """Return the CRC32C of two concatenated byte strings, given their checksums `first` and `second`.

    `size` is the length of the second string. As polynomials, the result is first * x^(8 * size) + second.
    """
    for bit in range(size.bit_length()):
        if size >> bit & 1:
            first = _product(first, _shift(bit))
    return first ^ second


@cache
def _shift(bit: int) -> int:
    """Return the polynomial x^(8 * 2^bit). Multiplying a CRC by it shifts the CRC past 2^bit appended bytes."""
    return 1 << 23 if bit == 0 else _product(_shift(bit - 1), _shift(bit - 1))


def _product(a: int, b: int) -> int:
    """Multiply two polynomials over GF(2), modulo the CRC polynomial."""
    product = 0
    while a:
        if a & 1 << 31:
            product ^= b
        a = a << 1 & 0xFFFFFFFF
        b = b >> 1 ^ (_POLYNOMIAL if b & 1 else 0)
    return product
