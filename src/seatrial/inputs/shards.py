"""`--shard I/N`: one of the N parts into which several jobs divide a command's work."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Annotated, Final, TypeVar

import msgspec

from seatrial.text.wording import plural

T = TypeVar("T")
COUNT_MAX: Final = 10_000
NAMED_MAX: Final = 5  # missing shards

_Number = Annotated[int, msgspec.Meta(ge=1, le=COUNT_MAX)]


class Shard(msgspec.Struct, frozen=True, order=True):
    """Part `number` of `count`. The numbers begin with 1."""

    number: _Number
    count: _Number

    @classmethod
    def parse(cls, text: str) -> Shard:
        """Parse text such as "2/4". Raises ValueError."""
        match = re.fullmatch(r"([0-9]{1,9})/([0-9]{1,9})", text.strip())
        if match is None or not 1 <= int(match[1]) <= int(match[2]) <= COUNT_MAX:
            raise ValueError(f"--shard {text!r:.40}: write I/N with 1 <= I <= N <= {COUNT_MAX}, for example 2/4")
        return cls(int(match[1]), int(match[2]))

    def __str__(self) -> str:
        return f"{self.number}/{self.count}"

    def describe(self) -> str:
        """Return the words with which a shard's last line ends."""
        return f"covers only part {self.number} of {self.count}"

    def part_of(self, work: Sequence[T]) -> Sequence[T]:
        """Return every N-th element. All shards must pass the same sequence."""
        return work[self.number - 1 :: self.count]

    def first_from(self, position: int) -> int:
        """Return this shard's first position in an endless sequence that is not before `position`, counted from 0."""
        return position + (self.number - 1 - position) % self.count


def describe_missing(shards: Iterable[Shard]) -> str:
    """Return a clause that names the shards which these lack to be complete, or ""."""
    present = set(shards)
    counts = sorted({shard.count for shard in present})
    needed = [Shard(number, count) for count in counts for number in range(1, count + 1)]
    missing = [str(shard) for shard in needed if shard not in present]
    if not missing:
        return ""
    named = ", ".join(missing[:NAMED_MAX]) + (", …" if missing[NAMED_MAX:] else "")
    return f"the merge lacks {plural(len(missing), 'shard')} ({named})"
