"""Polls the committed offsets of consumer groups, for brokers that do not log each commit (see `journal`).

The samples can show that an application committed an input before it wrote the output. Polling can miss such a commit,
so the verdict marks the checks that use the samples as approximate.

Invariant: each sample reads the committed offsets first and the partitions' end offsets second. A record at or beyond a
sampled end offset was therefore written after the sampled commits.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import deque
from dataclasses import dataclass

from aiokafka.admin import AIOKafkaAdminClient
from aiokafka.client import AIOKafkaClient

from seatrial.applications.topic_reader import TRANSIENT, administered, connected, leaders_of, list_offsets
from seatrial.checkers.kafka.application import Commit, Place
from seatrial.lifetimes.cancellation import cancel_and_wait
from seatrial.text.wording import plural

PAUSE_S = 0.25
SAMPLE_TIMEOUT_S = 5.0
SAMPLES_KEPT = 5000


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """The result of one poll: each consumer group's committed offsets, and the partitions' end offsets."""

    committed: dict[str, dict[Place, int]]
    ends: dict[Place, int]


class CommitWatch:
    """Polls the consumer groups' committed offsets, and keeps the most recent samples in which they changed.

    To put commits and output records in one order, each gets an integer position. The commits in sample N have the
    position 2N. A record written between two samples has the odd position between theirs.
    """

    def __init__(self) -> None:
        self._samples: deque[Sample] = deque(maxlen=SAMPLES_KEPT)
        self._task: asyncio.Task[None] | None = None
        self._failures = 0
        self._last_failure = ""

    def begin(self, servers: str) -> None:
        """Start sampling, unless it is already running."""
        if self._task is None:
            self._task = asyncio.create_task(self._watch(servers), name="watch over committed offsets")

    async def end(self) -> None:
        """Stop sampling, and keep the samples."""
        task, self._task = self._task, None
        if task is not None:
            await cancel_and_wait([task])

    def describe(self) -> str:
        """Return a message that says how many samples of the committed offsets exist, and how many attempts failed."""
        sampled = f"this broker keeps no journal, so commits were sampled {plural(len(self._samples), 'time')}"
        failed = f"{plural(self._failures, 'attempt')} failed, the last with {self._last_failure}"
        return f"{sampled}; {failed}" if self._failures else sampled

    def commits(self, group: str) -> list[Commit]:
        return [
            Commit(place, offset, 2 * number)
            for number, sample in enumerate(self._samples)
            for place, offset in sample.committed.get(group, {}).items()
        ]

    def position_of(self, place: Place, offset: int) -> int:
        """Return a number that orders the record at `offset` of the partition `place` relative to the sampled commits.

        The number is 2N + 1, where N is the index of the last sample that was taken before the record was written.
        """
        return 2 * bisect_right(self._samples, offset, key=lambda sample: sample.ends.get(place, 0)) - 1

    async def _watch(self, servers: str) -> None:
        while True:
            try:
                async with administered(servers) as admin, connected(servers) as client:
                    while True:
                        async with asyncio.timeout(SAMPLE_TIMEOUT_S):
                            await self._sample(admin, client)
                        await asyncio.sleep(PAUSE_S)
            except TRANSIENT as error:
                self._failures += 1
                self._last_failure = repr(error)
                await asyncio.sleep(PAUSE_S)

    async def _sample(self, admin: AIOKafkaAdminClient, client: AIOKafkaClient) -> None:
        committed = {}
        for group, *_ in await admin.list_consumer_groups():
            found = await admin.list_consumer_group_offsets(group)
            committed[group] = {(place.topic, place.partition): one.offset for place, one in found.items()}
        if not any(committed.values()) or (self._samples and self._samples[-1].committed == committed):
            return
        leaders = await _all_leaders(client)
        await client.force_metadata_update()
        ends = await list_offsets(client, leaders)
        before = self._samples[-1].ends if self._samples else {}
        # A deposed leader may report an old end offset, which would make a correct commit look early.
        if leaders == await _all_leaders(client) and all(end >= before.get(place, 0) for place, end in ends.items()):
            self._samples.append(Sample(committed=committed, ends=ends))


async def _all_leaders(client: AIOKafkaClient) -> dict[Place, int]:
    cluster = await client.fetch_all_metadata()
    return leaders_of(cluster, cluster.topics())
