"""Decides which write the bytes around a key hold.

The workloads write small numbers, which also occur as terms, indexes and lengths. A number therefore counts only in a
layout, which is an encoding and a place beside the key. The layouts are learned from all writes of the run.
"""

from __future__ import annotations

import struct
from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum, auto
from functools import lru_cache
from typing import Final, NamedTuple

from seatrial.harness.output.explain.life.events import Write
from seatrial.harness.output.explain.life.mentions import Keys, Mention, as_array, as_base64, as_hex

WRITES_MIN: Final = 3  # A layout must explain this many different writes.
PRECISION_MIN: Final = 0.8  # Of the written numbers at its place, this share must belong to the key beside them.
PROPOSING_MENTIONS: Final = 24
TESTED_MENTIONS: Final = 300
TESTED_LAYOUTS: Final = 30
LAYOUTS_MAX: Final = 40
LABEL_BYTES: Final = 6
PAIR_BYTES: Final = 32  # The new value of a compare-and-set follows the expected one within this distance.
LENGTHS: Final = bytes.maketrans(bytes(range(9)), bytes(9))  # This hides the length of a number in text.


def _digits(number: int) -> bytes:
    return b"%d" % number


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)


def _shortest(number: int) -> bytes:
    return number.to_bytes(max(1, (number.bit_length() + 7) // 8))


def _gob(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([256 - len(_shortest(number))]) + _shortest(number)


def _msgpack(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([0xCB + len(_shortest(number))]) + _shortest(number)


# Of two layouts that explain the same, the earlier encoding wins. Signed varints hold twice the number.
ENCODINGS: Final[Sequence[Callable[[int], bytes]]] = (
    _digits,
    struct.Struct("<I").pack,
    struct.Struct(">I").pack,
    struct.Struct("<d").pack,
    struct.Struct(">d").pack,
    lambda number: as_base64(_digits(number)),
    lambda number: as_hex(_digits(number)),
    lambda number: as_array(_digits(number)),
    _varint,
    lambda number: _varint(2 * number),
    _msgpack,
    _gob,
    lambda number: _gob(2 * number),
    _shortest,
    lambda number: _shortest(number)[::-1],
)


class Anchor(IntEnum):
    """The point from which the place of a value is measured."""

    KEY_END = auto()
    KEY_START = auto()  # for a key in a field of fixed size
    BEFORE_KEY = auto()  # from the end of the value
    LABEL_AFTER = auto()  # The value follows a label, such as the end of `"value":`.
    LABEL_BEFORE = auto()


class Layout(NamedTuple):
    encoding: int
    anchor: Anchor
    distance: int = 0
    label: bytes = b""

    def field(self, mention: Mention, key: str) -> bytes:
        """Return the bytes that begin with the value, or for `BEFORE_KEY`, that end with it."""
        match self.anchor:
            case Anchor.KEY_END:
                return mention.rest[len(key) + self.distance :]
            case Anchor.KEY_START:
                return mention.rest[self.distance :] if self.distance >= len(key) else b""
            case Anchor.BEFORE_KEY:
                return mention.before[: max(0, len(mention.before) - self.distance)]
            case Anchor.LABEL_AFTER:
                return mention.rest.partition(self.label)[2]
            case Anchor.LABEL_BEFORE:
                return mention.before.rpartition(self.label)[2] if self.label in mention.before else b""


def holds_number(data: bytes, number: int) -> bool:
    """Return whether the number occurs anywhere in the data, in any encoding."""
    return any(any(_places(data, encode(number))) for encode in ENCODINGS)


def _places(data: bytes, encoded: bytes) -> Iterator[range]:
    start = data.find(encoded)
    while start >= 0:
        yield range(start, start + len(encoded))
        start = data.find(encoded, start + 1)


def _spread(mentions: Sequence[Mention], count: int) -> Sequence[Mention]:
    return mentions[:: len(mentions) // count + 1]


class Recognizer:
    """Learns the layouts of some mentions. `first_seen_ns` has the time at which each of them first appeared."""

    def __init__(self, keys: Keys, writes: Iterable[Write], first_seen_ns: Mapping[Mention, int]) -> None:
        self._first_seen_ns = first_seen_ns
        self._keys = {mention: keys.readings(mention) for mention in first_seen_ns}
        self._writes: dict[str, dict[int, Write]] = defaultdict(dict)
        self._successors: dict[tuple[str, int | None], list[Write]] = defaultdict(list)
        for write in writes:
            self._writes[write.key][write.value] = write
            self._successors[write.key, write.expected].append(write)
        numbers = {number for of_key in self._writes.values() for number in of_key}
        self._numbers = [{encode(number): number for number in numbers} for encode in ENCODINGS]
        self._widths = [sorted(set(map(len, table)), reverse=True) for table in self._numbers]

    def recognize(self, incomplete: Container[Mention] = ()) -> dict[Mention, Write]:
        """Return the write of each mention that a layout explains. Nothing is learned from the `incomplete` ones."""
        found: dict[Mention, Write] = {}
        for _ in range(LAYOUTS_MAX):
            unexplained = [mention for mention, keys in self._keys.items() if keys and mention not in found]
            layout = self._best_layout([mention for mention in unexplained if mention not in incomplete])
            if layout is None:
                break
            explained = {mention: write for mention in unexplained if (write := self._write_at(layout, mention))}
            found |= explained | self._replacements(layout, explained)
        return found

    def _best_layout(self, mentions: Sequence[Mention]) -> Layout | None:
        proposals = {pair for mention in _spread(mentions, PROPOSING_MENTIONS) for pair in self._proposals(mention)}
        votes = Counter(sorted(layout for layout, _ in proposals))
        tested = _spread(mentions, TESTED_MENTIONS)
        support = {layout: self._support(layout, tested) for layout, _ in votes.most_common(TESTED_LAYOUTS)}
        best = max(sorted(support), key=support.__getitem__, default=None)
        return best if best and support[best] >= WRITES_MIN else None

    def _proposals(self, mention: Mention) -> Iterator[tuple[Layout, Write]]:
        for key in self._keys[mention]:
            for write in self._writes[key].values():
                if write.sent_ns <= self._first_seen_ns[mention]:
                    yield from ((layout, write) for layout in _layouts_of(write, mention))

    def _support(self, layout: Layout, mentions: Sequence[Mention]) -> int:
        """Return the number of writes that a layout explains, or 0 if they may match by chance."""
        explained, contradicting = set(), set()
        for mention in mentions:
            if write := self._write_at(layout, mention):
                explained.add(write)
            elif numbers := self._numbers_at(layout, mention, self._keys[mention][0]):
                contradicting.add(numbers[0])
        return len(explained) if len(explained) >= PRECISION_MIN * (len(explained) + len(contradicting)) else 0

    def _numbers_at(self, layout: Layout, mention: Mention, key: str) -> list[int]:
        """Return the written numbers that the place may hold, the longest first."""
        field, table = layout.field(mention, key), self._numbers[layout.encoding]
        is_at_end = layout.anchor is Anchor.BEFORE_KEY
        parts = (field[-width:] if is_at_end else field[:width] for width in self._widths[layout.encoding])
        return [table[part] for part in parts if part in table]

    def _write_at(self, layout: Layout, mention: Mention) -> Write | None:
        # A part of a longer number would often match by chance, so only one of the key and the value may be cut short.
        for place, key in enumerate(self._keys[mention]):
            numbers = self._numbers_at(layout, mention, key)
            for number in numbers[:1] if place or layout.anchor is Anchor.KEY_START else numbers:
                write = self._writes[key].get(number)
                if write and write.sent_ns <= self._first_seen_ns[mention]:
                    return write
        return None

    def _replacements(self, layout: Layout, explained: Mapping[Mention, Write]) -> dict[Mention, Write]:
        """Return the compare-and-sets, if the layout shows their expected values and the new ones follow those."""
        encode = ENCODINGS[layout.encoding]
        by_separator: dict[bytes, dict[Mention, Write]] = defaultdict(dict)
        for mention, write in explained.items():
            field = layout.field(mention, write.key)
            is_at_end = layout.anchor is Anchor.BEFORE_KEY
            following = mention.before[len(field) :] if is_at_end else field[len(encode(write.value)) :]
            for successor in self._successors.get((write.key, write.value), ()):
                separator, found, _ = following[:PAIR_BYTES].partition(encode(successor.value))
                if found and successor.sent_ns <= self._first_seen_ns[mention]:
                    by_separator[separator.translate(LENGTHS)][mention] = successor
        replacements = max(by_separator.values(), key=len, default={})
        direct = {write for mention, write in explained.items() if write.expected and mention not in replacements}
        return replacements if len(set(replacements.values())) > len(direct) else {}


@lru_cache(4096)
def _encoded(number: int) -> list[tuple[int, bytes]]:
    return [(encoding, encode(number)) for encoding, encode in enumerate(ENCODINGS)]


def _layouts_of(write: Write, mention: Mention) -> Iterator[Layout]:
    """Yield each layout in which the mention would hold the write."""
    after = mention.rest[len(write.key) :]
    for encoding, encoded in _encoded(write.value):
        if encoded not in after and encoded not in mention.before:
            continue
        for place in _places(after, encoded):
            yield Layout(encoding, Anchor.KEY_END, place.start)
            yield Layout(encoding, Anchor.KEY_START, place.start + len(write.key))
            if label := _label(after, place.start):
                yield Layout(encoding, Anchor.LABEL_AFTER, label=label)
        for place in _places(mention.before, encoded):
            yield Layout(encoding, Anchor.BEFORE_KEY, len(mention.before) - place.stop)
            if label := _label(mention.before, place.start):
                yield Layout(encoding, Anchor.LABEL_BEFORE, label=label)


def _label(data: bytes, end: int) -> bytes:
    """Return the bytes before a position, if they have a letter."""
    label = data[max(0, end - LABEL_BYTES) : end]
    return label if label.lower() != label.upper() else b""
