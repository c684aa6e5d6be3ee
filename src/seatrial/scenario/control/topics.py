"""Produces and fetches Kafka records for the control API, and checks the history of its topics.

A topic to which the test has produced here may hold only those records. Any other topic may be filled by the test's own
client or by the system, whose copy of a record looks like a leak. Its reads are only compared with each other, and a
notice reports that.

Invariant: each value is produced to a topic at most once, because the checker identifies a record by its value.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.checkers.kafka.log_records import LOG_OPERATIONS, PartitionRecords, partitions
from seatrial.checkers.kafka.partition_log import PartitionLog, PartitionReads
from seatrial.harness.scripted.run_records import recorded
from seatrial.history import History
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.checking import judge
from seatrial.scenario.log import Log


class Topics:
    """The topics that requests to one cluster's control API have created. The methods raise OperationError."""

    def __init__(self, cluster: ScenarioCluster) -> None:
        self._cluster = cluster
        self._logs: dict[str, Log] = {}
        self._produced: defaultdict[str, set[str]] = defaultdict(set)  # the values that were sent to each topic
        # For each "topic/partition", the offsets between the start of a fetch and its first record.
        self._gaps: defaultdict[str, list[range]] = defaultdict(list)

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
        if value in self._produced[topic]:
            raise ValueError(f"the value {value!r:.60} was already produced to {topic}; give each record its own value")
        self._produced[topic].add(value)
        return await log.append(value, partition=partition, **how)

    async def fetch(self, topic: str, partition: int, offset: int, **how: Any) -> list[dict[str, int | str]]:
        """Return the committed records from an offset on. `how` has the arguments of `Log.read`."""
        records = await self._log(topic, partition).read(partition, from_offset=offset, **how)
        if records and records[0][0] > offset:
            self._gaps[f"{topic}/{partition}"].append(range(offset, records[0][0]))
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
                await log._read("final-read", partition, 0, None, timeout_s, from_leader=True)

    def verdicts(self, *, has_failed: bool) -> list[Verdict]:
        """Check each topic. A test that `has_failed` gets no final reads, so only violations are reported for it."""
        verdicts = [verdict for log in self._logs.values() for verdict in self._check(log)]
        return [verdict for verdict in verdicts if _is_reported(verdict, has_failed=has_failed)]

    def _check(self, log: Log) -> list[Verdict]:
        cluster, history = self._cluster, self._history(log)
        has_appends = bool(self._produced[log.topic])
        may_be_compacted = log._has_read_keys and not has_appends
        checker = PartitionLog() if has_appends else PartitionReads(may_be_compacted=may_be_compacted)
        evidence = replace(cluster.records.evidence(cluster.nodes, ()), history=history)
        verdicts = judge(evidence, [checker], driver=cluster.driver, hosts=())
        if not may_be_compacted and (skip := next(self._skips(history), None)):
            verdicts.append(Verdict(checker=checker.name, validity=Validity.INVALID, anomalies=(skip,)))
        return verdicts

    def _skips(self, history: History) -> Iterator[Anomaly]:
        """Report the fetches that omitted their first records. The checker cannot, since a history has no start."""
        by_key, _ = partitions(history)
        for key, records in by_key.items():
            known = _known_offsets(records)
            for gap in self._gaps[key]:
                if skipped := [offset for offset in known if offset in gap]:
                    message = f"a fetch of {key} from offset {gap.start} skipped offset {min(skipped)}"
                    yield Anomaly(name="poll-skip", message=message)

    def notices(self) -> list[str]:
        """Name each topic that has records although none was produced to it here, since their origin is unchecked."""
        read = {topic: self._values_read(log) for topic, log in self._logs.items() if not self._produced[topic]}
        return [self._describe_unchecked(topic, values) for topic, values in read.items() if values]

    def _describe_unchecked(self, topic: str, values: set[str]) -> str:
        sources = [other for other, sent in self._produced.items() if values & {recorded(value) for value in sent}]
        copies = f" It has values that were produced to {', '.join(sources)}." if sources else ""
        return (
            f"the topic {topic} was not checked for leaked, duplicated or undelivered records, because the test "
            f"produced none of its records through Seatrial.{copies} If nothing else should write to {topic}, "
            "produce a record to it, so that any other record fails the test"
        )

    def _values_read(self, log: Log) -> set[str]:
        by_key, _ = partitions(self._history(log))
        return {str(value) for records in by_key.values() for read in records.reads for _, value in read.pairs}

    def _history(self, log: Log) -> History:
        keys = {f"{log.topic}/{partition}" for partition in range(log.partitions)}
        return self._cluster.records.history.select(lambda op: op.key in keys and op.f in LOG_OPERATIONS)


def _known_offsets(records: PartitionRecords) -> set[int]:
    """Return the offsets that were acknowledged or read."""
    acknowledged = {append.offset for append in records.appends.values() if append.offset is not None}
    return acknowledged | {offset for read in records.reads for offset, _ in read.pairs}


def _is_reported(verdict: Verdict, *, has_failed: bool) -> bool:
    """Return whether a verdict counts. A test may expect that none of its records is acknowledged."""
    if verdict.validity is Validity.INVALID:
        return True
    has_nothing_to_check = verdict.validity is Validity.UNKNOWN and verdict.stats.get("acknowledged") == 0
    return not has_failed and not has_nothing_to_check
