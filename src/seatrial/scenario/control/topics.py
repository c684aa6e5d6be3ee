"""Produces and fetches Kafka records for the control API, and checks the history of its topics.

Invariant: each value is produced to a topic at most once, because the checker identifies a record by its value.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from seatrial.checkers.base import Verdict
from seatrial.harness.scripted.errors import OperationError
from seatrial.history import OpType
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.checking import judge
from seatrial.scenario.log import Log


class Topics:
    """The topics that requests to one cluster's control API have created. The methods raise OperationError."""

    def __init__(self, cluster: ScenarioCluster) -> None:
        self._cluster = cluster
        self._logs: dict[str, Log] = {}
        self._values: set[tuple[str, str]] = set()  # each topic with a value that it may hold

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
        try:
            return await log.append(value, partition=partition, **how)
        except OperationError as error:
            if error.definite:
                self._values.discard((topic, value))
            raise

    async def fetch(self, topic: str, partition: int, offset: int, **how: Any) -> list[dict[str, int | str]]:
        """Return the committed records from an offset on. `how` has the arguments of `Log.read`."""
        records = await self._log(topic, partition).read(partition, from_offset=offset, **how)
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
                await log._read("final-read", partition, 0, None, timeout_s, from_leader=True)

    def verdicts(self) -> list[Verdict]:
        """Check the operations on the topics as the workload `log` does."""
        cluster = self._cluster
        keys = {f"{log.topic}/{partition}" for log in self._logs.values() for partition in range(log.partitions)}
        history = cluster.records.history.select(lambda op: op.key in keys and op.f in ("append", "poll", "final-read"))
        if not any(op.type is OpType.OK and op.f == "append" for op in history):
            return []
        evidence = replace(cluster.records.evidence(cluster.nodes, ()), history=history)
        return judge(evidence, ["partition-log"], driver=cluster.driver, hosts=())
