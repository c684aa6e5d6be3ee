"""Reads the journal in which the built-in server records the order of appends and commits (`server.kafka.journal`)."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Collection
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from seatrial.checkers.kafka.application import Commit, Place


class Append(NamedTuple):
    """A batch of records that a broker acknowledged, as logged in the `--test-journal` file.

    `position` is the byte offset of the end of its line in that file. `time_ms` is on the host's monotonic clock.
    """

    base_offset: int
    end_offset: int
    position: int
    time_ms: int


class Journal:
    """A reader of the file in which the brokers log every append and offset commit (`--test-journal`).

    It keeps the commits of the consumer group `group` and the appends to `topics`. A damaged line is skipped. The
    checker later reports any record or commit whose line is missing.
    """

    def __init__(self, path: Path, group: str | None, topics: Collection[str]) -> None:
        self.commits: list[Commit] = []
        self._path, self._group, self._topics = path, group, topics
        self._appends: dict[Place, list[Append]] = defaultdict(list)
        # (producer id, epoch) -> the offsets of its open transaction
        self._pending: dict[tuple[int, int], list[Any]] = defaultdict(list)
        self._topic_ids: dict[str, str] = {}
        self._read_to = 0

    def read_on(self) -> None:
        """Read the lines that were added since the last call."""
        with self._path.open("rb") as file:
            file.seek(self._read_to)
            for line in file:
                if not line.endswith(b"\n"):
                    break
                self._read_to += len(line)
                try:
                    entry = msgspec.json.decode(line)
                except msgspec.DecodeError:
                    continue
                self._add(entry, self._read_to)
        for appends in self._appends.values():
            # Among the retries of one batch, sort the earliest acknowledgement last, where `append_of` finds it.
            appends.sort(key=lambda append: (append.base_offset, -append.position))

    def _add(self, entry: list[Any], position: int) -> None:
        offsets = []
        match entry:
            case ["append", time_ms, topic, topic_id, partition, base, count]:
                self._forget_if_recreated(topic, topic_id)
                if topic in self._topics:
                    self._appends[topic, partition].append(Append(base, base + count, position, time_ms))
            case ["commit", _, self._group, committed]:
                offsets = committed
            case ["pending", _, self._group, pending, producer, epoch]:
                self._pending[producer, epoch] += pending
            case ["end", _, is_committed, producer, epoch]:
                pending = self._pending.pop((producer, epoch), [])
                offsets = pending if is_committed else []
        for topic, topic_id, partition, offset in offsets:
            self._forget_if_recreated(topic, topic_id)
            self.commits.append(Commit((topic, partition), offset, position))

    def _forget_if_recreated(self, topic: str, topic_id: str) -> None:
        """Drop the entries of an earlier topic that had this name."""
        if self._topic_ids.setdefault(topic, topic_id) != topic_id:
            self._topic_ids[topic] = topic_id
            self.commits = [commit for commit in self.commits if commit.place[0] != topic]
            for place in [place for place in self._appends if place[0] == topic]:
                del self._appends[place]

    def append_of(self, place: Place, offset: int) -> Append | None:
        """Return the logged append that contains the record at `offset` of the partition `place`, or None.

        If the batch was acknowledged more than once, return the first acknowledgement.
        """
        appends = self._appends.get(place, [])
        index = bisect_right(appends, offset, key=lambda append: append.base_offset) - 1
        return appends[index] if index >= 0 and offset < appends[index].end_offset else None
