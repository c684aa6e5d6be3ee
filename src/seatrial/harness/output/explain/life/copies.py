"""Rebuilds the nodes' files from a trace, and finds when each copy of a value was written, synced and removed."""

from __future__ import annotations

import math
import re
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise, takewhile
from typing import Final, NamedTuple

from seatrial.harness.output.explain.life.events import ALL_FILES, CannotFollow, Event, Kind, Write
from seatrial.harness.output.explain.life.layouts import Recognizer, holds_number
from seatrial.harness.output.explain.life.mentions import RAW_REACH, Keys, Mention

FILE_BYTES_MAX: Final = 1 << 28
MENTIONS_MAX: Final = 2_000_000
PAIRED_SHARE_MIN: Final = 0.9
OPAQUE_BYTES_MIN: Final = 64
OPAQUE_SHARE_MIN: Final = 0.15  # of the bytes above 127, which text and small numbers seldom have
ASCII: Final = bytes(range(128))


@dataclass(slots=True, eq=False)
class Copy:
    """A value's bytes at one place of a file. Unless it `is_certain`, the place only may hold the value."""

    written: Event
    synced_ns: float = math.inf
    removed: Event | None = None
    is_certain: bool = True

    @property
    def node(self) -> int:
        return self.written.node

    @property
    def removed_ns(self) -> float:
        return self.removed.time_ns if self.removed else math.inf

    def exists(self, time_ns: float) -> bool:
        return self.written.time_ns <= time_ns < self.removed_ns


class _Change(NamedTuple):
    """The mentions that an event has changed, by their offsets. One that is gone is None."""

    event: Event
    mentions: Mapping[int, Mention | None]
    fills_gap: bool = False  # whether it wrote where nothing or only zeros had been


@dataclass(slots=True)
class _File:
    content: bytearray = field(default_factory=bytearray)
    offsets: list[int] = field(default_factory=list)  # of the mentions, in order
    mentions: list[Mention] = field(default_factory=list)

    def apply(self, event: Event, keys: Keys) -> _Change:
        if event.kind is not Kind.WRITE:
            end = len(self.content)
            del self.content[event.position :]
            return _Change(event, self._scan(event.position, max(end, event.position), keys))
        end = event.position + len(event.data)
        if end > FILE_BYTES_MAX:
            raise CannotFollow(f"the file {event.name} is larger than {FILE_BYTES_MAX >> 20} MiB")
        self.content.extend(bytes(max(0, end - len(self.content))))
        fills_gap = self.content.count(0, event.position, end) == len(event.data)
        self.content[event.position : end] = event.data
        changed = self._scan(event.position, end, keys)
        if event.synced_up_to_ns is not None:  # It also syncs the mentions that it leaves as they are.
            within = slice(bisect_left(self.offsets, event.position), bisect_left(self.offsets, end))
            changed.update(zip(self.offsets[within], self.mentions[within], strict=True))
        return _Change(event, changed, fills_gap)

    def _scan(self, begin: int, end: int, keys: Keys) -> dict[int, Mention | None]:
        """Update the mentions near a range that has changed, and return those that differ."""
        begin, end = max(0, begin - RAW_REACH), end + RAW_REACH
        base = max(0, begin - RAW_REACH)
        data = bytes(self.content[base : end + RAW_REACH])
        new = {base + position: mention for position, mention in keys.mentions(data, begin - base, end - base)}
        near = slice(bisect_left(self.offsets, begin), bisect_left(self.offsets, end))
        old = dict(zip(self.offsets[near], self.mentions[near], strict=True))
        self.offsets[near], self.mentions[near] = new.keys(), new.values()
        return {offset: new.get(offset) for offset in old | new if old.get(offset) != new.get(offset)}


class _Held(NamedTuple):
    """The write at a place of a file, and the list that has its copy."""

    write: Write | None
    copy: Copy
    among: list[Copy]


class Syncs:
    """The syncs of a trace."""

    def __init__(self, events: Iterable[Event]) -> None:
        self._by_file: dict[tuple[int, int], list[Event]] = defaultdict(list)
        for event in events:
            if event.kind is Kind.SYNC:
                self._by_file[event.node, event.channel].append(event)

    def time_of(self, write: Event) -> float:
        """Return the end of the first sync that covers a write."""
        if write.synced_up_to_ns is not None:
            return write.time_ns
        return min(self._first(write, write.channel), self._first(write, ALL_FILES))

    def _first(self, write: Event, channel: int) -> float:
        syncs = self._by_file[write.node, channel]
        for place in range(bisect_left(syncs, write.time_ns, key=lambda sync: sync.time_ns), len(syncs)):
            if (syncs[place].synced_up_to_ns or 0) >= write.time_ns:
                return syncs[place].time_ns
        return math.inf


class Disks:
    """The copies of all writes in the nodes' files. Raises CannotFollow if there are too many."""

    def __init__(self, events: Sequence[Event], keys: Keys, writes: Iterable[Write]) -> None:
        self._keys = keys
        self._syncs = Syncs(events)
        self._copies: dict[Write, list[Copy]] = defaultdict(list)
        self._unexplained: dict[Mention, list[Copy]] = defaultdict(list)
        changes = list(_changes(events, keys))
        first_seen_ns: dict[Mention, int] = {}
        for event, mentions, _ in changes:
            for mention in filter(None, mentions.values()):
                first_seen_ns.setdefault(mention, event.time_ns)
        self._recognized = Recognizer(keys, writes, first_seen_ns).recognize(_incomplete(changes))
        self._expected = self._expected_values(changes)
        self._follow(changes)
        self._appends = [change.event for change in changes if change.fills_gap and change.event.position]
        self._opaque = _opaque_files(changes)
        self.mapped = next((event for event in events if self._may_map_values(event)), None)

    def _may_map_values(self, event: Event) -> bool:
        if event.kind is not Kind.MAP:
            return False
        return self._syncs.time_of(event) < math.inf or any(self._keys.mentions(event.data))

    def _follow(self, changes: Iterable[_Change]) -> None:
        places: dict[tuple[int, int], _Held | None] = {}
        for change in changes:
            for offset in change.mentions:
                place = change.event.channel, offset
                places[place] = self._update(places.get(place), change, offset)

    def _update(self, held: _Held | None, change: _Change, offset: int) -> _Held | None:
        event, mention = change.event, change.mentions[offset]
        write = self._recognized.get(mention) if mention else None
        if held and write and held.write == write:
            if event.synced_up_to_ns is not None and 0 <= offset - event.position < len(event.data):
                held.copy.synced_ns = min(held.copy.synced_ns, event.time_ns)
            return held
        if held and change.fills_gap and (held.write or write):  # The record was incomplete, and has been misread.
            held.among.remove(held.copy)
        elif held:
            _remove(held.copy, event)
        if mention is None or (write and event.kind is not Kind.WRITE):  # A truncation leaves no new value.
            return None
        copy = Copy(event, self._syncs.time_of(event), is_certain=write is not None and mention not in self._expected)
        among = self._copies[write] if write else self._unexplained[mention]
        among.append(copy)
        return _Held(write, copy, among)

    def _expected_values(self, changes: Iterable[_Change]) -> set[Mention]:
        """Return the mentions of the expected values, if the record of a compare-and-set names its key twice."""
        pairs: dict[Mention, Write] = {}
        for change in changes:
            for first, second in pairwise(filter(None, change.mentions.values())):
                old, new = self._recognized.get(first), self._recognized.get(second)
                if old and new and (old.key, old.value) == (new.key, new.expected):
                    pairs[first] = new
        stored = {write for write in self._recognized.values() if write.expected is not None}
        return set(pairs) if len(set(pairs.values())) >= PAIRED_SHARE_MIN * len(stored) else set()

    def is_recognized(self, write: Write) -> bool:
        return bool(self._copies[write])

    def certain(self, write: Write) -> list[Copy]:
        """Return the recognized copies of a write, in order."""
        return [copy for copy in self._copies[write] if copy.is_certain]

    def doubtful(self, write: Write) -> list[Copy]:
        """Return the other places that may hold it: its key in an unknown layout, and files that look compressed."""
        copies = [copy for copy in self._copies[write] if not copy.is_certain]
        for mention, places in self._unexplained.items():
            if not places or self._keys.readings(mention)[:1] != [write.key]:
                continue
            is_new = places[0].written.time_ns >= write.sent_ns
            if is_new and holds_number(mention.before + mention.rest[len(write.key) :], write.value):
                copies += places
        for writes in self._opaque:
            if first := next((event for event in writes if event.time_ns >= write.sent_ns), None):
                copies.append(Copy(first, self._syncs.time_of(first), is_certain=False))
        return copies

    def unrecognized(self, write: Write, node: int, begin_ns: int, end_ns: float) -> Iterator[Copy]:
        """Yield what a node appended to each file after it received a write, if that may be the write in disguise.

        The key may be hashed, the header of a block may split it, or this one record may be compressed.
        """
        with_copy = {copy.written.channel for copy in self._copies[write]}
        explained = {copy.written for copies in self._copies.values() for copy in copies}
        by_file = defaultdict(list)
        for event in self._appends:
            if event.node == node and begin_ns <= event.time_ns <= end_ns and event.channel not in with_copy:
                by_file[event.channel].append(event)
        for events in by_file.values():
            data = b"".join(event.data for event in events)
            other = b"".join(event.data for event in takewhile(lambda event: event not in explained, events))
            is_split = _has_split(write.key.encode(), data) and holds_number(data, write.value)
            if is_split or (len(other) > len(write.key) and (holds_number(other, write.value) or _is_dense(other))):
                yield Copy(events[0], self._syncs.time_of(events[0]), is_certain=False)


def _has_split(key: bytes, data: bytes) -> bool:
    """Return whether the data has a key with a few bytes inserted, which do not continue it as another key."""
    halves = ((re.escape(key[:cut]), re.escape(key[cut:])) for cut in range(1, len(key)))
    return any(re.search(rb"(?s)%b(?![\w.]*\d).{1,32}%b" % pair, data) for pair in halves)


def _remove(copy: Copy, event: Event) -> None:
    copy.removed = event
    if copy.synced_ns > event.time_ns:
        copy.synced_ns = math.inf


def _incomplete(changes: Iterable[_Change]) -> set[Mention]:
    """Return the mentions to which a later write added bytes."""
    latest: dict[tuple[int, int], Mention | None] = {}
    incomplete = set()
    for event, mentions, fills_gap in changes:
        for offset, mention in mentions.items():
            if fills_gap and (earlier := latest.get((event.channel, offset))):
                incomplete.add(earlier)
            latest[event.channel, offset] = mention
    return incomplete


def _changes(events: Iterable[Event], keys: Keys) -> Iterator[_Change]:
    files: dict[int, _File] = defaultdict(_File)
    count = 0
    for event in events:
        if event.kind in (Kind.WRITE, Kind.TRUNCATE, Kind.DELETE):
            change = files[event.channel].apply(event, keys)
            count += len(change.mentions)
            if count > MENTIONS_MAX:
                raise CannotFollow(f"the nodes wrote or removed keys more than {MENTIONS_MAX:,} times")
            yield change


def _opaque_files(changes: Sequence[_Change]) -> list[list[Event]]:
    """Return the writes to each file that shows no key, and looks compressed or encrypted."""
    with_keys = {event.channel for event, mentions, _ in changes if mentions}
    by_file = defaultdict(list)
    for event, *_ in changes:
        if event.kind is Kind.WRITE and event.channel not in with_keys:
            by_file[event.channel].append(event)
    return list(filter(_looks_compressed, by_file.values()))


def _looks_compressed(writes: Sequence[Event]) -> bool:
    size = max(write.position + len(write.data) for write in writes)
    return size >= OPAQUE_BYTES_MIN and _is_dense(b"".join(write.data.strip(b"\0") for write in writes))


def _is_dense(data: bytes) -> bool:
    return len(data.translate(None, ASCII)) > OPAQUE_SHARE_MIN * max(len(data), OPAQUE_BYTES_MIN)
