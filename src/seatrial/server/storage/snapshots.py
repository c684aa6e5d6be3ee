"""Snapshot files, each holding the metadata, the state machine's bytes and a checksum over both.

Files are written and read in blocks, so that memory use is one block regardless of the state's size, and no thread
blocks another for longer than one block takes.

Invariant: a snapshot file gets its final name only once it is durable (write a temporary file, sync, rename, sync the
directory). A file with a final name and a bad checksum was therefore corrupted later, and is rejected.
"""

from __future__ import annotations

import re
import struct
from array import array
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from seatrial.env import File, Files
from seatrial.server.raft.ids import GroupId, Index, Term
from seatrial.server.raft.membership import decode_configuration, encode_configuration
from seatrial.server.raft.messages import Snapshot, SnapshotData, SnapshotMeta
from seatrial.server.storage.checksum import extend, joined
from seatrial.server.storage.errors import DamagedLog

BLOCK_BYTES: Final = 64 << 10
SYNC_BYTES: Final = 8 << 20  # bytes between syncs, which bounds the delay for the log's own syncs
_HEADER: Final = struct.Struct("<8sIIQQQQI")  # magic, crc, version, group, index, term, data and configuration size
_MAGIC: Final = b"\x93SeaSnp\n"
_VERSION: Final = 2
_CRC_AT: Final = 8
_CHECKED_FROM: Final = 12
_NAME: Final = re.compile(r"snapshot-(\d{20})")


def snapshot_name(index: int) -> str:
    return f"snapshot-{index:020d}"


def snapshot_indexes(names: list[str]) -> list[Index]:
    """Return the indexes of the snapshot files in `names`, oldest first."""
    return sorted(Index(int(match[1])) for name in names if (match := _NAME.fullmatch(name)))


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredData:
    """The location of the state machine's bytes in a snapshot file, and the checksum of each block."""

    path: str
    at: int
    size: int
    checks: array[int]

    def open(self, files: Files) -> SnapshotData:
        """Open the snapshot file and return the state machine's data. Raises DamagedLog.

        Data that fits in one block is returned as bytes, and larger data as a view that reads on demand.
        """
        try:
            return self.read(files.open(self.path))
        except OSError as error:
            raise _unreadable(self.path, error) from error

    def read(self, file: File) -> SnapshotData:
        """Return the data as bytes if it fits in one block, and otherwise as a view that reads on demand."""
        data = OpenData(self, file)
        return data[:] if self.size <= BLOCK_BYTES else data


class OpenData:
    """A view of a snapshot file's data that reads on demand and raises DamagedLog for a corrupt block.

    It stays readable while it is referenced, even after a newer snapshot has replaced the file.
    """

    __slots__ = ("_file", "_stored")

    def __init__(self, stored: StoredData, file: File) -> None:
        self._stored = stored
        self._file = file

    def __del__(self) -> None:
        self._file.close()

    def __len__(self) -> int:
        return self._stored.size

    def __getitem__(self, part: slice, /) -> bytes:
        stored = self._stored
        start, stop, _ = part.indices(stored.size)
        first = start - start % BLOCK_BYTES
        last = min(stop + -stop % BLOCK_BYTES, stored.size)
        try:
            content = self._file.read(stored.at + first, max(last - first, 0))
        except OSError as error:
            raise _unreadable(stored.path, error) from error
        for at in range(first, last, BLOCK_BYTES):
            if extend(0, content[at - first : at - first + BLOCK_BYTES]) != stored.checks[at // BLOCK_BYTES]:
                raise DamagedLog(stored.path, stored.at + at, "the snapshot has changed since it was written")
        return content[start - first : stop - first]


def _unreadable(path: str, error: OSError) -> DamagedLog:
    return DamagedLog(path, 0, f"the snapshot cannot be read: {error}")


def in_blocks(parts: Iterable[bytes]) -> Iterator[bytes]:
    """Regroup `parts` into blocks of BLOCK_BYTES. The last block may be shorter."""
    waiting, size = list[bytes](), 0
    for part in parts:
        waiting.append(part)
        size += len(part)
        if size >= BLOCK_BYTES:
            whole = b"".join(waiting)
            rest = size - size % BLOCK_BYTES
            for at in range(0, rest, BLOCK_BYTES):
                yield whole[at : at + BLOCK_BYTES]
            waiting, size = [whole[rest:]], size - rest
    if size:
        yield b"".join(waiting)


def parts_of(data: SnapshotData) -> Iterator[bytes]:
    """Iterate over `data` in blocks."""
    return (data[at : at + BLOCK_BYTES] for at in range(0, len(data), BLOCK_BYTES))


def sync_files(files: Files, directory: str, paths: Iterable[str]) -> None:
    """Sync the files at `paths`, which may be closed or open elsewhere, and then their directory."""
    for path in paths:
        file = files.open(path)
        try:
            file.sync()
        finally:
            file.close()
    files.sync_directory(directory)


def write_snapshot(
    files: Files, directory: str, group: GroupId, meta: SnapshotMeta, parts: Iterable[bytes], *, origin: str
) -> StoredData:
    """Write a snapshot file durably. This runs on a worker thread and raises OSError.

    `origin` becomes part of the temporary file's name. Writers with different values can therefore write snapshots of
    the same index concurrently.
    """
    files.make_directory(directory)
    name = snapshot_name(meta.last_included_index)
    temporary = f"{directory}/{name}.{origin}.tmp"
    file = files.open(temporary, create=True)
    try:
        file.truncate(0)
        stored = _write(file, f"{directory}/{name}", group, meta, parts)
        file.sync()
    finally:
        file.close()
    files.replace(temporary, f"{directory}/{name}")
    files.sync_directory(directory)
    return stored


def _write(file: File, path: str, group: GroupId, meta: SnapshotMeta, parts: Iterable[bytes]) -> StoredData:
    """Write the data and then the header, which contains the data's length."""
    configuration = encode_configuration(meta.configuration)
    at, size, crc, checks, block = _HEADER.size + len(configuration), 0, 0, array("I"), b""
    for block in in_blocks(parts):
        file.write(at + size, [block])
        size += len(block)
        crc = extend(crc, block)
        checks.append(extend(0, block))
        if size % SYNC_BYTES == 0:
            file.sync()
    index, term = meta.last_included_index, meta.last_included_term
    header = _HEADER.pack(_MAGIC, 0, _VERSION, group, index, term, size, len(configuration)) + configuration
    before = extend(0, header[_CHECKED_FROM:])
    crc = extend(before, block) if size == len(block) else joined(before, crc, size)
    file.write(0, [header[:_CRC_AT], struct.pack("<I", crc), header[_CHECKED_FROM:]])
    return StoredData(path=path, at=at, size=size, checks=checks)


def load_snapshot(files: Files, path: str, group: GroupId, index: Index) -> tuple[Snapshot, StoredData]:
    """Load and verify a snapshot. Raises DamagedLog unless it is intact and matches the group and index."""
    try:
        file = files.open(path)
        try:
            meta, stored = _check(file, path, group, index)
        except BaseException:
            file.close()
            raise
    except OSError as error:
        raise _unreadable(path, error) from error
    return Snapshot(meta, stored.read(file)), stored


def _check(file: File, path: str, group: GroupId, index: Index) -> tuple[SnapshotMeta, StoredData]:
    """Verify a snapshot file in one pass, and return its metadata and the location and checksums of its data blocks."""
    file_size = file.size()
    header = file.read(0, _HEADER.size)
    if len(header) < _HEADER.size:
        raise DamagedLog(path, len(header), f"a snapshot of {len(header)} bytes has a truncated header")
    magic, crc, version, of_group, last_index, last_term, size, configured = _HEADER.unpack(header)
    if magic != _MAGIC:
        raise DamagedLog(path, 0, "not a Seatrial snapshot")
    if version != _VERSION:
        raise DamagedLog(
            path, _CHECKED_FROM, f"the snapshot has format version {version}; this program reads version {_VERSION}"
        )
    at = min(_HEADER.size + configured, file_size)
    configuration = file.read(_HEADER.size, at - _HEADER.size)
    found, checks = extend(extend(0, header[_CHECKED_FROM:]), configuration), array("I")
    for start in range(at, file_size, BLOCK_BYTES):
        block = file.read(start, min(BLOCK_BYTES, file_size - start))
        found = extend(found, block)
        checks.append(extend(0, block))
    if found != crc:
        raise DamagedLog(path, _CRC_AT, "the snapshot's checksum does not match")
    if (of_group, last_index) != (group, index) or file_size != at + size:
        raise DamagedLog(
            path,
            _CHECKED_FROM,
            f"the file has the wrong name or size for its contents: it holds the snapshot of group {of_group} at "
            f"index {last_index}",
        )
    try:
        members = decode_configuration(configuration)
    except ValueError as error:
        raise DamagedLog(path, _HEADER.size, str(error)) from error
    meta = SnapshotMeta(index, Term(last_term), members)
    return meta, StoredData(path=path, at=at, size=size, checks=checks)
