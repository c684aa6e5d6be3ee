"""The key-value state machine, with put, delete, compare-and-set and exactly-once retries.

Invariant: a key's version is the Raft index of its last write, so it never repeats, even after a delete. A retried
command with a session (client id, sequence) changes nothing and returns its original result.

The caller is responsible for the consistency of reads (ReadIndex, lease or none).
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from enum import IntEnum
from itertools import chain
from typing import Final, NamedTuple

from seatrial.server.raft.messages import COMMAND, Entry, SnapshotData
from seatrial.server.state.commands import HEAD, MalformedCommand, pack_head, request_id_of, unpack_kind
from seatrial.server.state.digest import AppliedDigest, Fingerprinted
from seatrial.server.state.ordered_map import OrderedMap
from seatrial.server.state.sessions import Session, SessionTable
from seatrial.server.state.snapshot_chunks import PartReader

__all__ = [
    "CommandKind",
    "KeyValueMachine",
    "KvError",
    "KvResult",
    "Session",
    "encode_delete",
    "encode_put",
    "holds_value",
]

ANY_VERSION: Final = -1  # on the wire: no version expected
MUST_NOT_EXIST: Final = 0  # the expected version of a key that must not exist
_BODY: Final = struct.Struct(">qqBI")  # expected version, session sequence, client id length, key length


class CommandKind(IntEnum):
    PUT = 1
    DELETE = 2


_PUTS: Final = bytes([CommandKind.PUT])


def holds_value(command: bytes) -> bool:
    """Return whether the command is a put. A delete carries no value and can free space on a full disk."""
    return command[1:2] == _PUTS


class KvError(IntEnum):
    """The reason why a command was rejected."""

    NONE = 0
    VERSION_MISMATCH = 1  # the key's version is not the expected one
    SESSION_EXPIRED = 2  # too old to tell whether it was applied before


class KvResult(NamedTuple):
    """The outcome of a command and the resulting state of its key.

    Attributes:
        existed: Whether the key had a value before the command.
        version: The key's version after the command, or 0 if the key does not exist.
        value: The key's current value if the command failed with a version mismatch, and otherwise None. A successful
            writer already knows the value.
    """

    applied: bool
    error: KvError
    existed: bool
    version: int
    value: bytes | None


class _Command(NamedTuple):
    kind: int
    expected_version: int
    session: Session | None
    key: bytes
    value: bytes


def encode_put(
    key: bytes,
    value: bytes,
    *,
    request_id: bytes,
    expected_version: int | None = None,
    session: Session | None = None,
) -> bytes:
    """Encode a command that sets `key` to `value`.

    If `expected_version` is given, the put succeeds only if the key has that version. Version 0 means that the key must
    not exist.
    """
    return _encode(_Command(CommandKind.PUT, _expected(expected_version), session, key, value), request_id)


def encode_delete(
    key: bytes, *, request_id: bytes, expected_version: int | None = None, session: Session | None = None
) -> bytes:
    """Encode a delete. Deleting a missing key succeeds and changes nothing."""
    return _encode(_Command(CommandKind.DELETE, _expected(expected_version), session, key, b""), request_id)


def _expected(version: int | None) -> int:
    if version is None:
        return ANY_VERSION
    if version < 0:
        raise ValueError(f"an expected version must be 0 (the key must not exist) or a Raft index, not {version}")
    return version


def _encode(command: _Command, request_id: bytes) -> bytes:
    client_id, sequence = command.session or Session(b"", 0)
    if len(client_id) > 255:
        raise ValueError(f"a client id may have at most 255 bytes, but this one has {len(client_id)}")
    if command.session is not None and not client_id:
        raise ValueError("a session requires a non-empty client id")
    body = _BODY.pack(command.expected_version, sequence, len(client_id), len(command.key))
    return b"".join((pack_head(command.kind, request_id), body, client_id, command.key, command.value))


def once_id_of(command: bytes) -> bytes | None:
    """Return the command's request id if its sender never retries it, and otherwise None.

    Only commands with a client session are retried. Raises MalformedCommand if the command is too short.
    """
    if len(command) < HEAD.size + _BODY.size:
        raise MalformedCommand(f"the entry is not a key-value command: it is too short ({len(command)} bytes)")
    _, _, client_length, _ = _BODY.unpack_from(command, HEAD.size)
    return None if client_length else request_id_of(command)


def _decode(data: bytes) -> _Command:
    kind = unpack_kind(data)
    if kind not in (CommandKind.PUT, CommandKind.DELETE) or len(data) < HEAD.size + _BODY.size:
        raise MalformedCommand(
            f"the entry is not a key-value command: its command type ({kind}) is not PUT or DELETE, or it is too "
            f"short ({len(data)} bytes)"
        )
    expected, sequence, client_length, key_length = _BODY.unpack_from(data, HEAD.size)
    start = HEAD.size + _BODY.size
    key_start, value_start = start + client_length, start + client_length + key_length
    if len(data) < value_start:
        raise MalformedCommand(
            f"a key-value command is truncated: it has {len(data)} bytes, but its header, client id and key need "
            f"{value_start} bytes"
        )
    session = Session(data[start:key_start], sequence) if client_length else None
    return _Command(kind, expected, session, data[key_start:value_start], data[value_start:])


class KeyValueMachine(Fingerprinted):
    """The `StateMachine` for the key-value store."""

    __slots__ = ("_bytes", "_items", "_sessions")

    _SNAPSHOT = struct.Struct(">Bq8sI")  # version, index, chain, number of keys
    _ITEM = struct.Struct(">IIq")  # key length, value length, version
    _SNAPSHOT_VERSION = 1

    def __init__(self) -> None:
        super().__init__()
        self._items = OrderedMap[tuple[bytes, int]]()  # key -> (value, version)
        self._bytes = 0
        self._sessions = SessionTable()

    def get(self, key: bytes) -> tuple[bytes, int] | None:
        """Return (value, version), or None if the key does not exist."""
        return self._items.get(key)

    def keys(self) -> list[bytes]:
        """Return all keys in sorted order."""
        return [key for key, _ in self._items.items()]

    def __len__(self) -> int:
        return len(self._items)

    @property
    def size_bytes(self) -> int:
        """The total size of all keys and values."""
        return self._bytes

    def apply(self, entry: Entry) -> KvResult | None:
        """Apply the next committed entry. Return None if it is not a command."""
        self._digest.absorb(entry)
        if entry.kind != COMMAND:
            return None
        command = _decode(entry.data)
        if command.session is None:
            return self._execute(command, entry.index)
        known = self._sessions.find(command.session)
        if known is not None:
            return self._unpack_result(known)
        if self._sessions.has_expired(command.session):
            current = self._items.get(command.key)
            version = current[1] if current else 0
            return KvResult(False, KvError.SESSION_EXPIRED, current is not None, version, None)
        result = self._execute(command, entry.index)
        self._sessions.remember(command.session, self._pack_result(result))
        return result

    def _execute(self, command: _Command, index: int) -> KvResult:
        current = self._items.get(command.key)
        version = current[1] if current else 0
        existed = current is not None
        if command.expected_version not in (ANY_VERSION, version):
            return KvResult(False, KvError.VERSION_MISMATCH, existed, version, current[0] if current else None)
        if current is not None:
            self._bytes -= len(command.key) + len(current[0])
        if command.kind == CommandKind.DELETE:
            if current is not None:
                self._items.remove(command.key)
            return KvResult(True, KvError.NONE, existed, 0, None)
        self._items.put(command.key, (command.value, index))
        self._bytes += len(command.key) + len(command.value)
        return KvResult(True, KvError.NONE, existed, index, None)

    _RESULT = struct.Struct(">BBBBq")  # applied, error, existed, has a value, version

    def _pack_result(self, result: KvResult) -> bytes:
        has_value = result.value is not None
        head = self._RESULT.pack(result.applied, result.error, result.existed, has_value, result.version)
        return head + (result.value or b"")

    def _unpack_result(self, data: bytes) -> KvResult:
        applied, error, existed, has_value, version = self._RESULT.unpack_from(data)
        value = data[self._RESULT.size :] if has_value else None
        return KvResult(bool(applied), KvError(error), bool(existed), version, value)

    def snapshot_parts(self) -> Iterator[bytes]:
        """Serialize the keys in sorted order, followed by the sessions in LRU order."""
        digest = self._digest
        head = self._SNAPSHOT.pack(self._SNAPSHOT_VERSION, digest.index, digest.chain, len(self._items))
        items, pack = self._items.items(), self._ITEM.pack
        packed = (b"".join((pack(len(key), len(value), version), key, value)) for key, (value, version) in items)
        return chain((head,), packed, self._sessions.parts())

    def restore(self, data: bytes) -> None:
        for _ in self.restoring(data):
            pass

    def restoring(self, data: SnapshotData) -> Iterator[None]:
        """Restore in bounded steps, however large the state is."""
        if len(data) < self._SNAPSHOT.size or data[:1] != bytes([self._SNAPSHOT_VERSION]):
            raise MalformedCommand(
                f"the data ({len(data)} bytes) is not a key-value snapshot in the expected format (version "
                f"{self._SNAPSHOT_VERSION})"
            )
        reader = PartReader(data)
        _, index, digest, count = self._SNAPSHOT.unpack(reader.take(self._SNAPSHOT.size))
        items = OrderedMap[tuple[bytes, int]]()
        size = 0
        for _ in range(count):
            key_length, value_length, version = self._ITEM.unpack(reader.take(self._ITEM.size))
            items.put(reader.take(key_length), (reader.take(value_length), version))
            size += key_length + value_length
            if reader.ends_step():
                yield
        sessions = SessionTable()
        yield from sessions.restoring(reader)
        self._digest, self._items, self._bytes = AppliedDigest(index, digest), items, size
        self._sessions = sessions
