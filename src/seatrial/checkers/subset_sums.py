"""The values that a counter can have if each of some additions may or may not have taken effect."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

WIDTH_MAX: Final = 1 << 20  # Sums in a range of this width are a bit set.
LISTED_MAX: Final = 1 << 12  # Sums in a wider range are listed, up to this many.
ONLY_BOUNDS: Final = "the additions with an unknown outcome have too many sums to check each read; add smaller numbers"


class SubsetSums(NamedTuple):
    """The sums of all subsets of some numbers.

    `offsets` holds their distances from the smallest sum, as a bit set or a set. It is None if there are too many.
    """

    least: int = 0
    most: int = 0
    offsets: int | frozenset[int] | None = 1

    def including(self, numbers: Sequence[int]) -> SubsetSums:
        """Return the sums that are possible with these further numbers."""
        least = self.least + sum(number for number in numbers if number < 0)
        most = self.most + sum(number for number in numbers if number > 0)
        offsets = self.offsets
        if isinstance(offsets, int) and most - least > WIDTH_MAX:
            offsets = _listed(offsets)
        for size in map(abs, numbers):
            if isinstance(offsets, int):
                offsets |= offsets << size
            elif offsets is not None:
                offsets = offsets.union(map(size.__add__, offsets)) if len(offsets) < LISTED_MAX else None
        return SubsetSums(least, most, offsets)

    def violation(self, subject: str, value: int, certain: int) -> tuple[str, str] | None:
        """Return an anomaly's name and message if `value` cannot be `certain` plus one of the sums."""
        least, most = certain + self.least, certain + self.most
        if not least <= value <= most:
            bounds = f"{least:,}" if least == most else f"between {least:,} and {most:,}"
            return "out-of-bounds", f"{subject} {value:,}, but must be {bounds}"
        if self._may_have(value - least):
            return None
        return "impossible-sum", f"{subject} {value:,}, but no subset of the indeterminate additions gives that sum"

    def _may_have(self, offset: int) -> bool:
        if isinstance(self.offsets, int):
            return bool(self.offsets >> offset & 1)
        return self.offsets is None or offset in self.offsets


def _listed(bits: int) -> frozenset[int] | None:
    if bits.bit_count() > LISTED_MAX:
        return None
    found = []
    while bits:
        found.append(bits.bit_length() - 1)
        bits ^= 1 << found[-1]
    return frozenset(found)
