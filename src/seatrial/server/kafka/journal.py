"""A journal of acknowledged appends and accepted offset commits, for tests of applications (`--test-journal`).

All nodes of a test cluster append to one file, so the order of its lines is a total order that depends on no clock and
survives a node's crash. Each line is a JSON array that starts with its kind and the node's monotonic time in ms:

    ["append", ms, topic, topic id, partition, base offset, record count]
    ["commit", ms, group, [[topic, topic id, partition, offset], ...]]
    ["pending", ms, group, [[topic, topic id, partition, offset], ...], producer id, epoch]    TxnOffsetCommit
    ["end", ms, committed, producer id, epoch]                                                 EndTxn

Invariant: a line is written before the response is sent, so it precedes everything that the client does in reaction.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from seatrial.server.kafka.groups.backend import NewOffset


def _listed(offsets: Sequence[NewOffset]) -> list[tuple[str, bytes, int, int]]:
    return [(one.topic, one.topic_id, one.partition, one.offset) for one in offsets]


class Journal:
    """Formats the lines. `write` appends one of them atomically."""

    def __init__(self, write: Callable[[bytes], None]) -> None:
        self._write = write

    def appended(self, topic: str, topic_id: bytes, partition: int, base_offset: int, count: int) -> None:
        self._record("append", topic, topic_id, partition, base_offset, count)

    def committed(self, group: str, offsets: Sequence[NewOffset]) -> None:
        self._record("commit", group, _listed(offsets))

    def pending(self, group: str, offsets: Sequence[NewOffset], producer: tuple[int, int]) -> None:
        self._record("pending", group, _listed(offsets), *producer)

    def ended(self, producer: tuple[int, int], *, committed: bool) -> None:
        self._record("end", committed, *producer)

    def _record(self, kind: str, *fields: object) -> None:
        now_ms = round(asyncio.get_running_loop().time() * 1000)
        self._write(msgspec.json.encode((kind, now_ms, *fields)) + b"\n")
