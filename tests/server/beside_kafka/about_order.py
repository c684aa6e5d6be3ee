"""Pairs of pipelined requests, of which the second must see the effect of the first."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from about_records import Line, create, one, produce
from conversation import Conversation

TOPIC: Final = "pipelined"
ROUNDS: Final = range(1, 11)
LATEST, EARLIEST = -1, -2


def pipelined(talk: Conversation) -> Iterator[Line]:
    """Yield the offsets that the second request of each pair returns."""
    create(talk, {TOPIC: {}})
    produce(talk, TOPIC, one())

    def of_partition(**fields: int) -> list[dict[str, object]]:
        return [{"name": TOPIC, "partitions": [{"partition_index": 0, **fields}]}]

    def offset_after(first: tuple[str, int, dict[str, object]], which: int) -> int:
        listing = {"replica_id": -1, "topics": of_partition(timestamp=which, current_leader_epoch=-1)}
        _, response = talk.pipeline(first, ("ListOffsets", 7, listing))
        return int(response.topics[0].partitions[0].offset)

    def committed_after(offset: int) -> int:
        commit = {"group_id": TOPIC, "topics": of_partition(committed_offset=offset)}
        fetch = {"group_id": TOPIC, "topics": [{"name": TOPIC, "partition_indexes": [0]}]}
        _, response = talk.pipeline(("OffsetCommit", 8, commit), ("OffsetFetch", 7, fetch))
        return int(response.topics[0].partitions[0].committed_offset) if response.topics else -1

    data = [{"name": TOPIC, "partition_data": [{"index": 0, "records": one()}]}]
    append = {"acks": -1, "timeout_ms": 30_000, "transactional_id": None, "topic_data": data}
    yield "ListOffsets: behind Produce", [offset_after(("Produce", 9, append), LATEST) for _ in ROUNDS]
    deletions = [{"topics": of_partition(offset=offset), "timeout_ms": 30_000} for offset in ROUNDS]
    yield "ListOffsets: behind DeleteRecords", [offset_after(("DeleteRecords", 2, d), EARLIEST) for d in deletions]
    talk.until(lambda: committed_after(0) == 0, "a coordinator for the group")
    yield "OffsetFetch: behind OffsetCommit", [committed_after(offset) for offset in ROUNDS]
