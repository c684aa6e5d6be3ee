"""The final reads of the topics that a test has used through `cluster.log`, and the check of their history.

A topic to which the test has appended may hold only those records. Any other topic may be filled by the test's own
client or by the system, whose copy of a record looks like a leak. Its reads are only compared with each other, and a
notice reports that.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.checkers.kafka.log_records import LOG_OPERATIONS, PartitionRecords, partitions
from seatrial.checkers.kafka.partition_log import PartitionLog, PartitionReads
from seatrial.history import History
from seatrial.scenario.checking import judge
from seatrial.scenario.cluster import ScenarioCluster
from seatrial.scenario.log import Log


def _checked_logs(cluster: ScenarioCluster) -> list[Log]:
    return [log for log in cluster._logs.values() if log._created and cluster.records.is_checked(log.topic)]


async def read_topics_back(cluster: ScenarioCluster, timeout_s: float) -> None:
    """Read each partition from its leader once more, which exposes a lost record. Raises OperationError."""
    for log in _checked_logs(cluster):
        for partition in range(log.partitions):
            await log._await_leaders_in_step(partition, timeout_s)
            await log._read("final-read", partition, 0, None, timeout_s, from_leader=True)


def verdicts_of_topics(cluster: ScenarioCluster, *, were_read: bool) -> list[Verdict]:
    """Check each topic. Unless they `were_read` back, only violations are reported."""
    verdicts = [verdict for log in _checked_logs(cluster) for verdict in _check(cluster, log)]
    return [verdict for verdict in verdicts if _is_reported(verdict, were_read=were_read)]


def _check(cluster: ScenarioCluster, log: Log) -> list[Verdict]:
    history = _history_of(cluster, log)
    may_be_compacted = log._has_read_keys and not log._appended
    checker = PartitionLog() if log._appended else PartitionReads(may_be_compacted=may_be_compacted)
    evidence = replace(cluster.records.evidence(cluster.nodes, ()), history=history)
    verdicts = judge(evidence, [checker], driver=cluster.driver, hosts=())
    if not may_be_compacted and (skip := next(_skips(log, history), None)):
        verdicts.append(Verdict(checker=checker.name, validity=Validity.INVALID, anomalies=(skip,)))
    return verdicts


def _skips(log: Log, history: History) -> Iterator[Anomaly]:
    """Report the fetches that omitted their first records. The checker cannot, since a history has no start."""
    by_key, _ = partitions(history)
    for key, records in by_key.items():
        known = _known_offsets(records)
        for gap in log._gaps[key]:
            if skipped := [offset for offset in known if offset in gap]:
                message = f"a fetch of {key} from offset {gap.start} skipped offset {min(skipped)}"
                yield Anomaly(name="poll-skip", message=message)


def notices_of_topics(cluster: ScenarioCluster) -> Iterator[str]:
    """Name each topic that has records although the test appended none to it, since their origin is unchecked."""
    logs = _checked_logs(cluster)
    for log in (log for log in logs if not log._appended):
        by_key, _ = partitions(_history_of(cluster, log))
        values = {value for records in by_key.values() for read in records.reads for _, value in read.pairs}
        if not values:
            continue
        sources = [other.topic for other in logs if values & other._appended]
        copies = f" It has values that were produced to {', '.join(sources)}." if sources else ""
        yield (
            f"the topic {log.topic} was not checked for leaked, duplicated or undelivered records, because the test "
            f"produced none of its records through Seatrial.{copies} If nothing else should write to {log.topic}, "
            "produce a record to it, so that any other record fails the test"
        )


def _history_of(cluster: ScenarioCluster, log: Log) -> History:
    keys = {f"{log.topic}/{partition}" for partition in range(log.partitions)}
    return cluster.records.history.select(lambda op: op.key in keys and op.f in LOG_OPERATIONS)


def _known_offsets(records: PartitionRecords) -> set[int]:
    """Return the offsets that were acknowledged or read."""
    acknowledged = {append.offset for append in records.appends.values() if append.offset is not None}
    return acknowledged | {offset for read in records.reads for offset, _ in read.pairs}


def _is_reported(verdict: Verdict, *, were_read: bool) -> bool:
    """Return whether a verdict counts. A test may expect that none of its records is acknowledged."""
    if verdict.validity is Validity.INVALID:
        return True
    has_nothing_to_check = verdict.validity is Validity.UNKNOWN and verdict.stats.get("acknowledged") == 0
    return were_read and not has_nothing_to_check
