"""Iterate over a partition's records from an offset, in chunks, while the log keeps changing."""

from __future__ import annotations

from typing import NamedTuple

from seatrial.server.raft.ids import Index
from seatrial.server.raft.messages import Entry
from seatrial.server.state.partition_log import PartitionLog
from seatrial.server.storage.base import GroupStorage


class LogMoved(Exception):
    """Entries that the iterator still needed have been deleted."""


class PlacedEntry(NamedTuple):
    """An entry with records, and the offset of its first record."""

    entry: Entry
    base_offset: int


class LogWalk:
    """A cursor over the log entries that hold a partition's uncompacted records.

    `offset` is the Kafka offset of the next record.
    """

    def __init__(self, machine: PartitionLog, storage: GroupStorage, offset: int) -> None:
        self._machine = machine
        self._storage = storage
        self._index, self.offset = machine.locate(offset)
        self._first = offset

    def take(self, max_bytes: int, end: int) -> list[PlacedEntry]:
        """Return the next log entries that hold records, up to about `max_bytes`, and advance past them.

        Only entries that start before the offset `end` are returned. An empty result means that no such entry is left.
        Raises LogMoved if the entries have been deleted, or StorageError if they cannot be read.
        """
        machine, found = self._machine, list[PlacedEntry]()
        while not found and self.offset < end and self._index <= machine.applied_index:
            if self._index < self._storage.first_index:
                raise LogMoved(f"entry {self._index} has been deleted")
            for entry in self._storage.entries(self._index, machine.applied_index, max_bytes):
                count = machine.records_of(entry)
                if count and self.offset >= end:
                    return found
                if count and self.offset + count > self._first:
                    found.append(PlacedEntry(entry, self.offset))
                self.offset += count
                self._index = Index(entry.index + 1)
        return found
