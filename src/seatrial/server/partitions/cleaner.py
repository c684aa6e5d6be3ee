"""The log cleaner, which compacts the partitions that this node leads, one at a time in the background.

The records that survive compaction are appended to the Raft log again and then replace the originals (see
`state.compacted_log`). Each replica later frees the disk space of the originals (see `retention`). Records are examined
on a separate thread.

Invariant: compaction stops before the active segment and before the first open transaction. An interrupted compaction
changes nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Final

from seatrial.env import Worker
from seatrial.marks import reached
from seatrial.server.json_logging import Logger
from seatrial.server.kafka.backend import BackendError, BrokerSettings
from seatrial.server.kafka.topic_configs import (
    CLEANER_BACKOFF_MS,
    CompactionRule,
    Inherited,
    compaction_rule,
    is_compacted,
)
from seatrial.server.partitions.closed_segments import ClosedSegments
from seatrial.server.partitions.compaction_run import PAUSE_S_MAX, STEP_BYTES, CompactionRun, Interrupted
from seatrial.server.partitions.log_iterator import LogMoved, LogWalk
from seatrial.server.partitions.partition import HostedPartition, max_timestamp
from seatrial.server.raft.ids import Term
from seatrial.server.state.metadata import MetadataMachine
from seatrial.server.storage.errors import StorageError

LOOK_S: Final = 1.0
PAUSE_S_MIN: Final = 0.05  # a lower bound on the configured backoff


@dataclass(slots=True)
class _Seen:
    """The state of the leader's scan of a partition's uncompacted records, which finds the segment boundaries.

    The scan starts again when the Raft term changes or the partition has been compacted.
    """

    term: Term
    since: int  # the first uncompacted offset when the scan started
    walk: LogWalk
    segments: ClosedSegments = field(default_factory=ClosedSegments)


class Compacting:
    """The background task that compacts the partitions that this node leads.

    `may_compact` is called with a partition, and returns whether all its replicas support compaction.
    """

    def __init__(
        self,
        some_partitions: Callable[[], Iterable[HostedPartition]],
        metadata: MetadataMachine,
        settings: BrokerSettings,
        node_id: int,
        loop: asyncio.AbstractEventLoop,
        logger: Logger,
        *,
        wall_ms: Callable[[], int],
        new_worker: Callable[[], Worker],
        may_compact: Callable[[HostedPartition], bool],
    ) -> None:
        self._some_partitions = some_partitions
        self._metadata = metadata
        self._settings = settings
        self._node_id = node_id
        self._loop = loop
        self._logger = logger
        self._wall_ms = wall_ms
        self._new_worker = new_worker
        self._worker: Worker | None = None
        self._may_compact = may_compact
        self._seen: dict[HostedPartition, _Seen] = {}
        self.look_s = LOOK_S

    async def run(self) -> None:
        """Compact partitions periodically until cancelled."""
        while True:
            told = self._defaults().of_broker(CLEANER_BACKOFF_MS)
            await asyncio.sleep(max(int(told[0].value) / 1000, PAUSE_S_MIN) if told else self.look_s)
            await self._compact_due()

    def close(self) -> None:
        if self._worker is not None:
            self._worker.close()

    async def _compact_due(self) -> None:
        """Compact the partitions that are due."""
        self._seen = {hosted: seen for hosted, seen in self._seen.items() if not hosted.replica.closed}
        for hosted in self._some_partitions():
            topic, defaults = self._metadata.topics.get(hosted.topic), self._defaults()
            is_ours = hosted.is_established and not hosted.replica.closed
            if topic is None or not is_ours or not is_compacted(defaults.with_brokers(topic.configs)):
                self._seen.pop(hosted, None)
                continue
            try:
                await self._consider(hosted, compaction_rule(topic.configs, defaults))
            except (BackendError, StorageError, LogMoved, Interrupted) as error:
                reached("a compaction broke off, and left everything as it was")
                self._seen.pop(hosted, None)
                self._logger.debug("compaction_retry", group=hosted.replica.name, reason=str(error))

    def _defaults(self) -> Inherited:
        return Inherited(self._settings, self._node_id, self._metadata.broker_configs)

    async def _consider(self, hosted: HostedPartition, rule: CompactionRule) -> None:
        machine, term, since = hosted.machine, hosted.replica.node.term, hosted.machine.compacted.end
        seen = self._seen.get(hosted)
        if seen is None or (seen.term, seen.since) != (term, since):
            walk = LogWalk(machine, hosted.replica.storage, max(since, machine.log_start_offset))
            seen = self._seen[hosted] = _Seen(term=term, since=since, walk=walk)
        while placed := seen.walk.take(STEP_BYTES, machine.last_stable_offset):
            for entry, base_offset in placed:
                time_ms = max_timestamp(entry)
                seen.segments.add(base_offset, len(entry.data), time_ms if time_ms >= 0 else self._wall_ms(), rule)
            await asyncio.sleep(0)
        seen.segments.forget_before(machine.log_start_offset)
        now_ms = self._wall_ms()
        end = seen.segments.due(rule, now_ms, compacted_bytes=machine.compacted.size)
        if end is None or not self._may_compact(hosted):
            return
        run = CompactionRun(
            hosted, term=term, end=end, now_ms=now_ms, tombstones_ms=rule.tombstones_ms, work=self._work
        )
        done = await run.carry_out()
        self._logger.info("partition_compacted", group=hosted.replica.name, **done._asdict())

    async def _work(self, job: Callable[[], Any]) -> Any:
        """Run a job on the worker and return its result.

        Afterwards, pause for as long as the job took, because the worker competes with the event loop for the GIL.
        """
        if self._worker is None:
            self._worker = self._new_worker()
        ended: asyncio.Future[Any] = self._loop.create_future()

        def done(result: Any) -> None:
            if ended.done():
                return
            if isinstance(result, BaseException):
                ended.set_exception(result)
            else:
                ended.set_result(result)

        begun_s = self._loop.time()
        self._worker.submit(job, done)
        result = await ended
        await asyncio.sleep(min(self._loop.time() - begun_s, PAUSE_S_MAX))
        return result
