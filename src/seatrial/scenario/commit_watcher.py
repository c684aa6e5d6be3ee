"""Watches what consumer groups commit while they work, for `checkers.application`.

Rule: of each look the committed offsets come first, and where the topics end after them; so an output behind such an
end was not there yet when its input was committed.  A look that fails is left out.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from dataclasses import dataclass

from aiokafka import AIOKafkaConsumer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient
from aiokafka.errors import KafkaError

from seatrial.checkers.kafka.application import Progress
from seatrial.harness.workloads.cancel import ended
from seatrial.harness.workloads.kafka.aiokafka_clients import shared_settings, started, stopped

PAUSE_S = 0.25
LOOK_S = 5.0
LOOKS_KEPT = 5000


@dataclass(frozen=True, slots=True, kw_only=True)
class Look:
    """committed: by group.  time_ms: between the two questions."""

    committed: dict[str, dict[TopicPartition, int]]
    time_ms: int
    ends: dict[TopicPartition, int]


class CommitWatch:
    """Those looks in which something new was committed, the latest of them."""

    def __init__(self) -> None:
        self._looks: deque[Look] = deque(maxlen=LOOKS_KEPT)
        self._task: asyncio.Task[None] | None = None

    def begin(self, servers: str) -> None:
        """From now on, if it has not begun."""
        if self._task is None:
            self._task = asyncio.create_task(self._watch(servers), name="watch over committed offsets")

    async def end(self) -> None:
        """What was seen is kept."""
        task, self._task = self._task, None
        if task is not None:
            await ended([task])

    def progress(self, group: str, source: str, output: str) -> list[Progress]:
        """How the group went through the one topic, and what there was of the other."""
        return [
            Progress(
                committed=_of_topic(look.committed[group], source),
                time_ms=look.time_ms,
                ends=_of_topic(look.ends, output),
            )
            for look in self._looks
            if group in look.committed
        ]

    async def _watch(self, servers: str) -> None:
        while True:
            try:
                await self._look_on(servers)
            except (KafkaError, TimeoutError):  # with a new connection, then
                await asyncio.sleep(PAUSE_S)

    async def _look_on(self, servers: str) -> None:
        """Raises KafkaError, TimeoutError."""
        settings = shared_settings(servers, "seatrial-watch")
        admin = AIOKafkaAdminClient(**settings)
        consumer = await started(AIOKafkaConsumer(**settings), LOOK_S)
        try:
            await admin.start()
            while True:
                async with asyncio.timeout(LOOK_S):
                    await self._look(admin, consumer)
                await asyncio.sleep(PAUSE_S)
        finally:
            await admin.close()
            await stopped(consumer)

    async def _look(self, admin: AIOKafkaAdminClient, consumer: AIOKafkaConsumer) -> None:
        committed = {}
        for group, *_ in await admin.list_consumer_groups():
            found = await admin.list_consumer_group_offsets(group)
            committed[group] = {place: offset.offset for place, offset in found.items()}
        if not any(committed.values()) or (self._looks and self._looks[-1].committed == committed):
            return
        time_ms = int(time.time() * 1000)
        places = [
            TopicPartition(topic["topic"], partition["partition"])
            for topic in await admin.describe_topics()
            for partition in topic["partitions"]
        ]
        self._looks.append(Look(committed=committed, time_ms=time_ms, ends=await consumer.end_offsets(places)))


def _of_topic(offsets: dict[TopicPartition, int], topic: str) -> dict[int, int]:
    return {place.partition: offset for place, offset in offsets.items() if place.topic == topic}
