"""The core level's state machine: integer registers, with sessions that make retries idempotent.

It provides the same guarantees as `state.kv` at a tenth of the cost: a digest of all applied entries, per-session
results that are included in snapshots, and equal snapshots on equal replicas.

Invariant: `apply` depends only on the state and the entry.
"""

from __future__ import annotations

from struct import Struct
from typing import Final
from zlib import crc32

from seatrial.server.raft.messages import COMMAND, Entry

_COMMAND: Final = Struct(">IIIq")  # client, sequence (0: no session), key, value
_HEAD: Final = Struct(">QII")  # index, chain, number of keys
_REGISTER: Final = Struct(">Iqq")  # key, value, version
_SESSION: Final = Struct(">IIq")  # client, sequence, version
NO_VALUE: Final = 0  # the value of a register that was never written


class Command:
    """A write. With `sequence` 0 it has no session and is applied every time it appears in the log."""

    __slots__ = ("client", "key", "sequence", "value")

    def __init__(self, client: int, sequence: int, key: int, value: int) -> None:
        self.client = client
        self.sequence = sequence
        self.key = key
        self.value = value

    def encode(self, size: int) -> bytes:
        """Encode the command, padded to at least `size` bytes."""
        return _COMMAND.pack(self.client, self.sequence, self.key, self.value).ljust(size, b".")


def decode(data: bytes) -> Command:
    client, sequence, key, value = _COMMAND.unpack_from(data)
    return Command(client, sequence, key, value)


class RegisterMachine:
    """A state machine that maps keys to integer registers. A register's version is the log index of its last write.

    `chain` is a running checksum of all applied entries. `decoded` is a cache of decoded commands, which all replicas
    of one simulation share.
    """

    def __init__(self, decoded: dict[bytes, Command]) -> None:
        self._decoded = decoded
        self.applied_index = 0
        self.chain = 0
        self._registers: dict[int, tuple[int, int]] = {}  # key -> (value, version)
        self._sessions: dict[int, tuple[int, int]] = {}  # client -> (its last sequence, the version that it wrote)

    def value(self, key: int) -> int:
        register = self._registers.get(key)
        return NO_VALUE if register is None else register[0]

    def apply(self, entry: Entry) -> int:
        """Apply the next committed entry, and return the register version that its command wrote.

        A retried command is not applied again, and returns the version that it wrote the first time. Return 0 if the
        entry is not a command, or if it is a retry and the client's session has moved on to a later command.
        """
        index: int = entry.index
        assert index == self.applied_index + 1, f"{entry} was delivered out of order after entry {self.applied_index}"
        self.applied_index = index
        data, kind = entry.data, entry.kind
        self.chain = crc32(data, self.chain ^ (entry.term << 2 | kind))
        if kind != COMMAND:
            return 0
        command = self._decoded.get(data)
        if command is None:
            command = self._decoded[data] = decode(data)
        sequence = command.sequence
        if sequence:
            known = self._sessions.get(command.client)
            if known is not None and sequence <= known[0]:
                return known[1] if sequence == known[0] else 0
            self._sessions[command.client] = (sequence, index)
        self._registers[command.key] = (command.value, index)
        return index

    def snapshot(self) -> bytes:
        parts = [_HEAD.pack(self.applied_index, self.chain, len(self._registers))]
        parts += [_REGISTER.pack(key, *self._registers[key]) for key in sorted(self._registers)]
        parts += [_SESSION.pack(client, *self._sessions[client]) for client in sorted(self._sessions)]
        return b"".join(parts)

    def restore(self, data: bytes) -> None:
        """Replace the state with a snapshot. Raises struct.error for invalid data."""
        self.applied_index, self.chain, count = _HEAD.unpack_from(data)
        registers_end = _HEAD.size + count * _REGISTER.size
        registers = _REGISTER.iter_unpack(data[_HEAD.size : registers_end])
        self._registers = {key: (value, version) for key, value, version in registers}
        sessions = _SESSION.iter_unpack(data[registers_end:])
        self._sessions = {client: (sequence, version) for client, sequence, version in sessions}
