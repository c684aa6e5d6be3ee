"""The format of a segment file: encoding and decoding of entry frames and batch frames.

A frame is a 28-byte header (CRC32C, data length, kind, term, index) followed by its data. The CRC covers the rest of
the frame and is seeded with the group id and the segment's sequence number, so a frame from another file fails the
check. Kind 0 marks the end of the log, because preallocated space reads as zeros.

Every write starts with one *batch frame*, which holds:
- the group's HardState, so that one sync covers both votes and entries (as in etcd's WAL);
- the position up to which the log was known to be durable, which lets `recovery` tell corruption from a torn write;
- its own position and the next expected index, so that a stale or misplaced batch is detected.

Invariant: decoding never raises, whatever the input. It yields the intact frames and reports where and why it stopped.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from seatrial.env import Buffer
from seatrial.server.raft.ids import GroupId, Index, NodeId, Term
from seatrial.server.raft.messages import Entry, HardState
from seatrial.server.storage.checksum import extend

FRAME: Final = struct.Struct("<IIBxxxQQ")  # crc, data length, kind, term, index
_CHECKED: Final = struct.Struct("<IBxxxQQ")  # the part of the header that the CRC covers
_CRC: Final = struct.Struct("<I")
_BATCH: Final = struct.Struct("<8sBxxxIQIQIQQQQ")
_SEED: Final = struct.Struct("<QQ")
BATCH_MAGIC: Final = b"\x93SeaBat\n"
FORMAT_VERSION: Final = 1
BATCH_KIND: Final = 0xB7
_FIRST_ENTRY_KIND: Final = 1  # entry kinds are stored plus one, so that zeros are never a valid frame
_LAST_ENTRY_KIND: Final = 127
BATCH_SIZE: Final = FRAME.size + _BATCH.size
_ZEROS: Final = bytes(FRAME.size)


class Place(NamedTuple):
    """A position in a group's sequence of segments. Positions compare in write order."""

    sequence: int  # the segment's number, starting at 1
    offset: int  # bytes


NOWHERE: Final = Place(0, 0)  # a position that precedes all others


@dataclass(slots=True, kw_only=True)  # not frozen, which would make creating one for each save 50 % slower
class Batch:
    """The contents of a batch frame."""

    group: GroupId
    place: Place  # the position of this frame
    durable: Place  # everything before this position was durable when the batch was written
    previous_end: int  # in a segment's first batch: the end offset of the previous segment
    resets: bool  # the log restarts here after a snapshot, and earlier segments are obsolete
    next_index: Index  # the log's last index + 1 before this batch
    hard_state: HardState

    def packed(self) -> bytes:
        data = _BATCH.pack(
            BATCH_MAGIC,
            FORMAT_VERSION,
            int(self.resets),
            self.group,
            self.place.sequence,
            self.place.offset,
            self.durable.sequence,
            self.durable.offset,
            self.previous_end,
            self.hard_state.voted_for or 0,
            self.hard_state.commit_index,
        )
        checked = _CHECKED.pack(len(data), BATCH_KIND, self.hard_state.term, self.next_index)
        crc = extend(extend(seed_of(self.group, self.place.sequence), checked), data)
        return b"".join((_CRC.pack(crc), checked, data))


class Frame(NamedTuple):
    """One intact frame of a segment. `kind` is an entry kind, or BATCH_KIND if `batch` is set."""

    offset: int
    length: int  # header and data, bytes
    kind: int
    term: int
    log_index: int
    batch: Batch | None


def seed_of(group: GroupId, sequence: int) -> int:
    """Return the initial CRC value for the frames in the group's segment with this sequence number."""
    return extend(0, _SEED.pack(group, sequence))


def pack_entries(entries: Sequence[Entry], seed: int, into: list[Buffer]) -> list[int]:
    """Encode the entries as frames, append the buffers to `into`, and return the length of each frame.

    Payloads are not copied. `seed` is the segment's initial CRC value.
    """
    pack, pack_crc, header_size = _CHECKED.pack, _CRC.pack, FRAME.size
    append = into.append
    lengths: list[int] = []
    for entry in entries:
        data = entry.data
        checked = pack(len(data), entry.kind + _FIRST_ENTRY_KIND, entry.term, entry.index)
        append(pack_crc(extend(extend(seed, checked), data)) + checked)
        if data:
            append(data)
        lengths.append(header_size + len(data))
    return lengths


def unpack_entry(content: bytes, start: int, length: int, seed: int) -> Entry | None:
    """Decode the entry frame in `content[start : start + length]`, or return None if it is invalid.

    `seed` is the segment's initial CRC value.
    """
    begin, end = start + FRAME.size, start + length
    if length < FRAME.size or end > len(content):
        return None
    crc, data_length, kind, term, index = FRAME.unpack_from(content, start)
    if data_length != end - begin or not _FIRST_ENTRY_KIND <= kind <= _LAST_ENTRY_KIND:
        return None
    data = content[begin:end]
    if extend(extend(seed, content[start + _CRC.size : begin]), data) != crc:
        return None
    return Entry(Term(term), Index(index), kind - _FIRST_ENTRY_KIND, data)


def unpack_head(content: bytes, length: int) -> Entry | None:
    """Decode an entry from the first bytes of its frame, without verifying the checksum.

    `length` is the size of the whole frame. The returned entry's data is cut off where `content` ends. Return None if
    `content` is not the start of an entry frame of that size.
    """
    if len(content) < FRAME.size:
        return None
    _, data_length, kind, term, index = FRAME.unpack_from(content)
    if FRAME.size + data_length != length or not _FIRST_ENTRY_KIND <= kind <= _LAST_ENTRY_KIND:
        return None
    return Entry(Term(term), Index(index), kind - _FIRST_ENTRY_KIND, content[FRAME.size :])


class FrameScan:
    """An iterator over the intact frames of a segment.

    After iteration, `end` is the offset at which it stopped and `problem` is the reason. `problem` is None if it
    reached the end of the file or only zeros remain.
    """

    def __init__(self, content: bytes, group: GroupId, sequence: int) -> None:
        self._content = content
        self._group = group
        self._sequence = sequence
        self._seed = seed_of(group, sequence)
        self.end = 0
        self.problem: str | None = None

    def __iter__(self) -> Iterator[Frame]:
        content, size, header_size = self._content, len(self._content), FRAME.size
        while self.end < size:
            offset = self.end
            header = content[offset : offset + header_size]
            if len(header) < header_size or header == _ZEROS:
                rest = content[offset:]
                if rest != bytes(len(rest)):
                    self.problem = "unrecognized bytes follow the last frame"
                return
            crc, length, kind, term, index = FRAME.unpack(header)
            data = content[offset + header_size : offset + header_size + length]
            if len(data) < length:
                self.problem = f"a frame of {length} data bytes goes beyond the end of the file"
                return
            if extend(extend(self._seed, header[4:]), data) != crc:
                self.problem = "a frame's checksum does not match"
                return
            batch = None
            if kind == BATCH_KIND:
                batch = _unpack_batch(data, term, index)
                if batch is None or batch.place != (self._sequence, offset) or batch.group != self._group:
                    self.problem = "a batch frame is misplaced or has another format version"
                    return
            elif not _FIRST_ENTRY_KIND <= kind <= _LAST_ENTRY_KIND:
                self.problem = f"unknown frame kind {kind}"
                return
            else:
                kind -= _FIRST_ENTRY_KIND
            yield Frame(offset, header_size + length, kind, term, index, batch)
            self.end = offset + header_size + length


def whole_batches(content: bytes, group: GroupId, sequence: int, start: int) -> Iterator[Batch]:
    """Yield the intact batch frames at or after `start`. They are found by their magic, so this works past damage."""
    seed = seed_of(group, sequence)
    at = content.find(BATCH_MAGIC, start + FRAME.size)
    while at >= 0:
        offset = at - FRAME.size
        frame = content[offset : offset + BATCH_SIZE]
        if len(frame) == BATCH_SIZE:
            crc, length, kind, term, index = FRAME.unpack_from(frame)
            data = frame[FRAME.size :]
            if kind == BATCH_KIND and length == len(data):
                batch = _unpack_batch(data, term, index)
                checks = extend(extend(seed, frame[4 : FRAME.size]), data) == crc
                if batch is not None and checks and batch.place == (sequence, offset) and batch.group == group:
                    yield batch
        at = content.find(BATCH_MAGIC, at + 1)


def first_batch(content: bytes, group: GroupId, sequence: int) -> Batch | None:
    """Return the batch frame at the start of a segment, or None if it is not intact."""
    for frame in FrameScan(content[:BATCH_SIZE], group, sequence):
        return frame.batch
    return None


def _unpack_batch(data: bytes, term: int, next_index: int) -> Batch | None:
    if len(data) != _BATCH.size:
        return None
    (magic, version, resets, group, sequence, offset, durable_sequence, durable_offset, previous_end, vote, commit) = (
        _BATCH.unpack(data)
    )
    if magic != BATCH_MAGIC or version != FORMAT_VERSION:
        return None
    return Batch(
        group=GroupId(group),
        place=Place(sequence, offset),
        durable=Place(durable_sequence, durable_offset),
        previous_end=previous_end,
        resets=bool(resets),
        next_index=Index(next_index),
        hard_state=HardState(Term(term), NodeId(vote) if vote else None, Index(commit)),
    )
