"""Samples the offsets that consumer groups commit, on brokers that keep no journal (see `journal`).

Invariant: a sample reads the committed offsets first and the end offsets second. An output beyond a sample's end
offset therefore did not exist when the sample's offsets were committed. Sampling can miss an early commit, so the
verdict calls the checks that rest on it approximate.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import deque
from dataclasses import dataclass

from aiokafka.admin import AIOKafkaAdminClient
from aiokafka.client import AIOKafkaClient

from seatrial.checkers.kafka.application import Commit, Place
from seatrial.inputs.cancellation import cancel_and_wait
from seatrial.inputs.wording import plural
from seatrial.scenario.topic_reader import TRANSIENT, administered, connected, leaders_of, list_offsets

PAUSE_S = 0.25
SAMPLE_TIMEOUT_S = 5.0
SAMPLES_KEPT = 5000


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """The committed offsets of each group, and the end offsets that were read afterwards."""

    committed: dict[str, dict[Place, int]]
    ends: dict[Place, int]


class CommitWatch:
    """Keeps the latest samples in which a group's committed offsets changed.

    Commits and outputs are ordered by position. Sample N has the position 2N, and outputs get the odd positions.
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
        """Return how much was sampled."""
        failed = (
            f"; {plural(self._failures, 'attempt')} failed, the last with {self._last_failure}"
            if self._failures
            else ""
        )
        return f"this broker keeps no journal, so commits were sampled {plural(len(self._samples), 'time')}{failed}"

    def commits(self, group: str) -> list[Commit]:
        return [
            Commit(place, offset, 2 * number)
            for number, sample in enumerate(self._samples)
            for place, offset in sample.committed.get(group, {}).items()
        ]

    def position_of(self, place: Place, offset: int) -> int:
        """Return the position of an output: just after the last sample that was taken before the record existed."""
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
