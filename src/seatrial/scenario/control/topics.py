"""Produces and fetches Kafka records for the control API.

Invariant: each value is produced to a topic at most once, because the checker identifies a record by its value.
"""

from __future__ import annotations

from typing import Any

from seatrial.harness.scripted.run_records import recorded
from seatrial.history import Json
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.log import Log, Value


class Topics:
    """The topics that requests to one cluster's control API have created. The methods raise OperationError."""

    def __init__(self, cluster: ScenarioCluster) -> None:
        self._cluster = cluster

    async def create(self, topic: str, partitions: int, timeout_s: float) -> None:
        """Create a topic with a replica on every node, unless it exists."""
        await self._cluster.log(topic, partitions=partitions).create(timeout=timeout_s)

    async def produce(self, topic: str, partition: int, value: str, **how: Any) -> int:
        """Append a record, and return its offset. `how` has the arguments of `Log.append`."""
        log = self._log(topic, partition)
        if recorded(value) in log._appended:
            raise ValueError(f"the value {value!r:.60} was already produced to {topic}; give each record its own value")
        return await log.append(value, partition=partition, **how)

    async def fetch(self, topic: str, partition: int, offset: int, **how: Any) -> list[dict[str, Json]]:
        """Return the committed records from an offset on. `how` has the arguments of `Log.read`."""
        records = await self._log(topic, partition).read(partition, from_offset=offset, **how)
        return [{"offset": position, **_describe(value)} for position, value in records]

    async def leader(self, topic: str, partition: int, **how: Any) -> int | None:
        """Return a partition's leader according to the metadata. `how` has the arguments of `Log.leader`."""
        leader = await self._log(topic, partition).leader(partition, **how)
        return leader if leader > 0 else None

    def _log(self, topic: str, partition: int) -> Log:
        log = self._cluster._logs.get(topic)
        if log is None or not log._created:
            raise ValueError(f"the test has not created the topic {topic}")
        if partition >= log.partitions:
            raise ValueError(f"the topic {topic} has no partition {partition}; its last one is {log.partitions - 1}")
        return log


def _describe(value: Value) -> dict[str, Json]:
    """Return the fields of a value. JSON has no binary strings, so such a value is also a list of its `bytes`."""
    if isinstance(value, bytes):
        return {"value": value.decode(errors="replace"), "bytes": list(value)}
    return {"value": str(value)}
