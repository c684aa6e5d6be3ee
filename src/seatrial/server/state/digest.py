"""A running digest of the entries that a replica has applied, used to compare replicas.

Invariant: two replicas with the same digest at the same index have applied the same entries in the same order. Each
entry contributes its index, term, kind and the CRC32C of its data. They are chained with BLAKE2b, so that differences
do not cancel out.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from hashlib import blake2b
from typing import Final

import google_crc32c

from seatrial.server.raft.ids import Index
from seatrial.server.raft.messages import Entry, SnapshotData

DIGEST_BYTES: Final = 8
_LINK = struct.Struct(">8sqqBI")


class AppliedDigest:
    """A hash chain and the index of the last entry in it."""

    __slots__ = ("_chain", "index")

    def __init__(self, index: int = 0, chain: bytes = bytes(DIGEST_BYTES)) -> None:
        self.index = index
        self._chain = chain

    def absorb(self, entry: Entry) -> None:
        """Add the next entry. The caller must not skip entries."""
        assert entry.index == self.index + 1, f"entry {entry.index} applied after {self.index}"
        link = _LINK.pack(self._chain, entry.index, entry.term, entry.kind, google_crc32c.value(entry.data))
        self._chain = blake2b(link, digest_size=DIGEST_BYTES).digest()
        self.index = entry.index

    @property
    def chain(self) -> bytes:
        """The 8-byte digest, which is all zeros before the first entry."""
        return self._chain

    def hex(self) -> str:
        return self._chain.hex()


class Fingerprinted:
    """Base class for state machines that keep a running hash of the applied entries, for comparing replicas.

    A subclass's `apply` must pass each entry to `_digest.absorb`.
    """

    __slots__ = ("_digest",)

    def __init__(self) -> None:
        self._digest = AppliedDigest()

    def snapshot_parts(self) -> Iterator[bytes]:
        """Return the state at the time of this call, serialized in parts. Equal states produce equal bytes.

        The call itself is fast. The parts are produced lazily, on any thread, while `apply` continues.
        """
        raise NotImplementedError

    def snapshot(self) -> bytes:
        """Return the whole snapshot as one byte string."""
        return b"".join(self.snapshot_parts())

    def restore(self, data: bytes) -> None:
        """Replace the state with a snapshot. Raises MalformedCommand for an unknown version."""
        raise NotImplementedError

    def restoring(self, data: SnapshotData) -> Iterator[None]:
        """Restore in steps, so that other tasks can run in between. The last step replaces the state.

        This default implementation restores everything at once, which suits small states.
        """
        self.restore(data[:])
        return iter(())

    @property
    def applied_index(self) -> Index:
        """The index of the last applied entry, or 0."""
        return Index(self._digest.index)

    @property
    def digest(self) -> str:
        """The digest of all applied entries, as 16 hexadecimal digits."""
        return self._digest.hex()
