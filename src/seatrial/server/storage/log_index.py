"""The in-memory index of a group's log: each entry's term and position (20 bytes), and the configuration entries.

Terms reflect the latest save. Positions are filled in as entries are written, so they may lag, and an entry without a
position is still in memory. Adding an entry at an existing index supersedes everything from that index on.

Invariant: indexes are contiguous from `first`.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable

from seatrial.server.storage.frames import Place

_OFFSET_BITS = 40  # up to a terabyte per segment; the upper 24 bits hold the sequence number
_OFFSET_MASK = (1 << _OFFSET_BITS) - 1


class LogIndex:
    """The terms of entries [first, last] and the positions of those that have been written."""

    __slots__ = ("_configurations", "_lengths", "_places", "_terms", "first")

    def __init__(self, first: int = 1) -> None:
        self.first = first
        self._terms = array("Q")
        self._places = array("Q")
        self._lengths = array("I")
        self._configurations: list[int] = []  # indexes of configuration entries, which are rare

    @property
    def last(self) -> int:
        return self.first + len(self._terms) - 1

    def term(self, index: int) -> int | None:
        at = index - self.first
        return self._terms[at] if 0 <= at < len(self._terms) else None

    def extend(self, first: int, terms: Iterable[int]) -> None:
        """Record the terms of new entries, the first of which has the index `first`.

        Any existing entries at or after that index are replaced.
        """
        at = first - self.first
        assert 0 <= at <= len(self._terms), f"entry {first} leaves a gap in [{self.first}, {self.last}]"
        if at < len(self._terms):
            del self._terms[at:]
            while self._configurations and self._configurations[-1] >= first:
                self._configurations.pop()
        self._terms.extend(terms)

    def mark_configuration(self, index: int) -> None:
        """Mark an entry as a CONFIGURATION entry. It must follow all entries marked so far."""
        self._configurations.append(index)

    @property
    def configurations(self) -> list[int]:
        """The indexes of the retained CONFIGURATION entries, in ascending order."""
        return [index for index in self._configurations if index >= self.first]

    def put(self, index: int, sequence: int, offset: int, length: int) -> None:
        """Record that the entry at `index` was written at `offset` in the segment with this `sequence` number.

        The recorded positions of later entries are discarded, because this write supersedes those entries.
        """
        at = index - self.first
        if at < 0:
            return  # compacted before it was written
        if at < len(self._places):
            del self._places[at:]
            del self._lengths[at:]
        assert at == len(self._places), f"the file position of entry {index} leaves a gap"
        self._places.append(sequence << _OFFSET_BITS | offset)
        self._lengths.append(length)

    def place(self, index: int) -> Place:
        value = self._places[index - self.first]
        return Place(value >> _OFFSET_BITS, value & _OFFSET_MASK)

    def length(self, index: int) -> int:
        """Return the length of the entry's frame in bytes."""
        return self._lengths[index - self.first]

    def sequence_of_first_place(self) -> int | None:
        """Return the sequence number of the segment that holds the first entry.

        Return None if the log is empty or that entry has not been written yet.
        """
        return self._places[0] >> _OFFSET_BITS if self._terms and self._places else None

    def drop_before(self, first: int) -> None:
        count = first - self.first
        if count > 0:
            assert count <= len(self._terms), f"entry {first} is beyond the end of the log, {self.last}"
            del self._terms[:count]
            del self._places[:count]
            del self._lengths[:count]
            self.first = first
            self._configurations = self.configurations

    def reset(self, first: int) -> None:
        """Empty the log and make it start at `first`."""
        self.first = first
        self._configurations.clear()
        del self._terms[:]
        del self._places[:]
        del self._lengths[:]
