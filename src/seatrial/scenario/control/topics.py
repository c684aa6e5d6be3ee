"""Produces and fetches Kafka records for the control API, and checks the history of its topics.

Invariant: each value is produced to a topic at most once, because the checker identifies a record by its value.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from contextlib import suppress
from dataclasses import replace
from typing import Any

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.checkers.kafka.partition_log import PartitionLog
from seatrial.harness.scripted.errors import Unavailable
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.checking import judge
from seatrial.scenario.log import Log


class Topics:
    """The topics that requests to one cluster's control API have created. The methods raise OperationError."""

    def __init__(self, cluster: ScenarioCluster) -> None:
        self._cluster = cluster
        self._logs: dict[str, Log] = {}
        self._values: set[tuple[str, str]] = set()  # each topic with a value that was produced to it
        self._offsets: defaultdict[tuple[str, int], set[int]] = defaultdict(set)  # acknowledged or fetched
        self._skips: list[Anomaly] = []

    @property
    def are_used(self) -> bool:
        return bool(self._logs)

    async def create(self, topic: str, partitions: int, timeout_s: float) -> None:
        """Create a topic with a replica on every node, unless it exists."""
        log = self._cluster.log(topic, partitions=partitions)
        await log.create(timeout=timeout_s)
        self._logs[topic] = log

    async def produce(self, topic: str, partition: int, value: str, **how: Any) -> int:
        """Append a record, and return its offset. `how` has the arguments of `Log.append`."""
        log = self._log(topic, partition)
        if (topic, value) in self._values:
            raise ValueError(f"the value {value!r:.60} was already produced to {topic}; give each record its own value")
        self._values.add((topic, value))
        offset = await log.append(value, partition=partition, **how)
        self._offsets[topic, partition].add(offset)
        return offset

    async def fetch(self, topic: str, partition: int, offset: int, **how: Any) -> list[dict[str, int | str]]:
        """Return the committed records from an offset on. `how` has the arguments of `Log.read`."""
        records = await self._log(topic, partition).read(partition, from_offset=offset, **how)
        if records:
            self._check_start(topic, partition, offset, first=records[0][0])
        self._offsets[topic, partition].update(position for position, _ in records)
        return [{"offset": position, "value": str(value)} for position, value in records]

    def _check_start(self, topic: str, partition: int, start: int, *, first: int) -> None:
        """Note if a fetch has omitted its first records. The checker cannot, because a history has no start offsets."""
        if first > start and (known := [one for one in self._offsets[topic, partition] if start <= one < first]):
            message = f"a fetch of {topic}/{partition} from offset {start} skipped the record at offset {min(known)}"
            self._skips.append(Anomaly(name="poll-skip", message=message))

    async def leader(self, topic: str, partition: int, **how: Any) -> int | None:
        """Return a partition's leader according to the metadata. `how` has the arguments of `Log.leader`."""
        leader = await self._log(topic, partition).leader(partition, **how)
        return leader if leader > 0 else None

    def _log(self, topic: str, partition: int) -> Log:
        if topic not in self._logs:
            raise ValueError(f"the test has not created the topic {topic}")
        log = self._logs[topic]
        if partition >= log.partitions:
            raise ValueError(f"the topic {topic} has no partition {partition}; its last one is {log.partitions - 1}")
        return log

    async def read_back(self, timeout_s: float) -> None:
        """Read each partition from its leader once more, which exposes a lost record."""
        now = asyncio.get_running_loop().time
        deadline = now() + timeout_s
        for log in self._logs.values():
            for partition in range(log.partitions):
                if offsets := self._offsets[log.topic, partition]:
                    with suppress(Unavailable):  # The read then fails too, or shows what this leader lacks.
                        await log._find_current_leader(partition, max(offsets), deadline - now())
                await log._read("final-read", partition, 0, None, timeout_s, from_leader=True)

    def verdicts(self) -> list[Verdict]:
        """Check the topics as the workload `log` does, except those to which only the test's own client has written."""
        cluster, topics = self._cluster, {topic for topic, _ in self._values}
        keys = {f"{topic}/{partition}" for topic in topics for partition in range(self._logs[topic].partitions)}
        history = cluster.records.history.select(lambda op: op.key in keys and op.f in ("append", "poll", "final-read"))
        evidence = replace(cluster.records.evidence(cluster.nodes, ()), history=history)
        verdicts = judge(evidence, [PartitionLog.name], driver=cluster.driver, hosts=()) if keys else []
        if self._skips:
            verdicts.append(Verdict(checker=PartitionLog.name, validity=Validity.INVALID, anomalies=(self._skips[0],)))
        return [verdict for verdict in verdicts if not _has_nothing_to_check(verdict)]


def _has_nothing_to_check(verdict: Verdict) -> bool:
    """Return whether a verdict is UNKNOWN because no record was acknowledged, which a test may expect."""
    return verdict.validity is Validity.UNKNOWN and verdict.stats.get("acknowledged") == 0
