"""Produces and fetches Kafka records for the control API, and checks the history of its topics.

Invariant: each value is produced to a topic at most once, because the checker identifies a record by its value.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import Any, NamedTuple

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.checkers.kafka.partition_log import PartitionLog
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.checking import judge
from seatrial.scenario.log import Log


class _Gap(NamedTuple):
    """The offsets between the one at which a fetch began and that of its first record."""

    topic: str
    partition: int
    offsets: range


class Topics:
    """The topics that requests to one cluster's control API have created. The methods raise OperationError."""

    def __init__(self, cluster: ScenarioCluster) -> None:
        self._cluster = cluster
        self._logs: dict[str, Log] = {}
        self._values: set[tuple[str, str]] = set()  # each topic with a value that was produced to it
        self._offsets: defaultdict[tuple[str, int], set[int]] = defaultdict(set)  # acknowledged or fetched
        self._gaps: list[_Gap] = []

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
        if records and records[0][0] > offset:
            self._gaps.append(_Gap(topic, partition, range(offset, records[0][0])))
        self._offsets[topic, partition].update(position for position, _ in records)
        return [{"offset": position, "value": str(value)} for position, value in records]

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
        for log in self._logs.values():
            for partition in range(log.partitions):
                await log._await_leaders_in_step(partition, timeout_s)
                records = await log._read("final-read", partition, 0, None, timeout_s, from_leader=True)
                self._offsets[log.topic, partition].update(position for position, _ in records)

    def verdicts(self) -> list[Verdict]:
        """Check the topics as the workload `log` does, except those to which only the test's own client has written."""
        cluster, topics = self._cluster, {topic for topic, _ in self._values}
        keys = {f"{topic}/{partition}" for topic in topics for partition in range(self._logs[topic].partitions)}
        history = cluster.records.history.select(lambda op: op.key in keys and op.f in ("append", "poll", "final-read"))
        evidence = replace(cluster.records.evidence(cluster.nodes, ()), history=history)
        verdicts = judge(evidence, [PartitionLog.name], driver=cluster.driver, hosts=()) if keys else []
        if skip := next(self._skips(topics), None):
            verdicts.append(Verdict(checker=PartitionLog.name, validity=Validity.INVALID, anomalies=(skip,)))
        return [verdict for verdict in verdicts if not _has_nothing_to_check(verdict)]

    def _skips(self, topics: Collection[str]) -> Iterator[Anomaly]:
        """Report the fetches that omitted their first records. The checker cannot, since a history has no start."""
        for topic, partition, gap in self._gaps:
            if topic in topics and (known := [one for one in self._offsets[topic, partition] if one in gap]):
                message = f"a fetch of {topic}/{partition} from offset {gap.start} skipped offset {min(known)}"
                yield Anomaly(name="poll-skip", message=message)


def _has_nothing_to_check(verdict: Verdict) -> bool:
    """Return whether a verdict is UNKNOWN because no record was acknowledged, which a test may expect."""
    return verdict.validity is Validity.UNKNOWN and verdict.stats.get("acknowledged") == 0
