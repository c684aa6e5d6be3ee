"""Apply time and size retention to records, and then delete the entries that held them.

The partition's leader decides what has expired, using its own clock, and writes the decision to the log, so that every
replica has the same log start offset. Each replica then frees its own disk space in large steps, because a snapshot
must be saved first and segments are deleted whole.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

from seatrial.marks import reached
from seatrial.server.errors import ProposalLost
from seatrial.server.json_logging import Logger
from seatrial.server.kafka.backend import BackendError, BrokerSettings
from seatrial.server.kafka.topic_configs import Inherited, Retention, is_deleted_from, retention
from seatrial.server.partitions.partition import HostedPartition
from seatrial.server.raft.ids import Index
from seatrial.server.state.metadata import MetadataMachine
from seatrial.server.state.partition_log import TrimOutcome

LOOK_S: Final = 1.0
FREE_BYTES: Final = 4 << 20  # disk space is freed once this many bytes of records are deleted ...
FREE_AFTER_S: Final = 60.0  # ... or after this time


class Retaining:
    """The retention task of one node."""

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
        free_bytes: int = FREE_BYTES,
    ) -> None:
        self._some_partitions = some_partitions
        self._metadata = metadata
        self._settings = settings
        self._node_id = node_id
        self._loop = loop
        self._logger = logger
        self._wall_ms = wall_ms
        self.free_bytes = free_bytes
        self.check_s = settings.retention_check_s

    async def run(self) -> None:
        """Check retention periodically until cancelled."""
        while True:
            await asyncio.sleep(min(LOOK_S, self.check_s))
            self.enforce()

    def enforce(self) -> None:
        """Trim the partitions that this node leads, and free the disk space of deleted records."""
        defaults = Inherited(self._settings, self._node_id, self._metadata.broker_configs)
        for hosted in self._some_partitions():
            if hosted.replica.closed:
                continue
            if hosted.is_established and self._is_time(hosted):
                topic = self._metadata.topics.get(hosted.topic)
                configs = topic.configs if topic is not None else {}
                if is_deleted_from(defaults.with_brokers(configs)):
                    self._delete_due(hosted, retention(configs, defaults))
            if hosted.machine.deleted_bytes > 0:
                self._free(hosted)

    def _is_time(self, hosted: HostedPartition) -> bool:
        """Return whether a partition's periodic retention check is due, and if so, restart the interval.

        The first check of a new partition is due after one full interval.
        """
        now_s = self._loop.time()
        if hosted.looked_through_s is None:
            hosted.looked_through_s = now_s
        if self.check_s > LOOK_S and now_s - hosted.looked_through_s < self.check_s:
            return False
        hosted.looked_through_s = now_s
        return True

    def _delete_due(self, hosted: HostedPartition, allowed: Retention) -> None:
        if allowed.ms < 0 and allowed.bytes < 0:
            return
        due = hosted.machine.due(
            before_ms=None if allowed.ms < 0 else self._wall_ms() - allowed.ms,
            bytes_max=None if allowed.bytes < 0 else allowed.bytes,
        )
        if due <= hosted.log_start_offset or hosted.is_trimming:
            return
        reached("records were deleted because they were too old or too many")
        try:
            hosted.trim(due).add_done_callback(lambda ended: self._log_trim(hosted.replica.name, ended))
        except BackendError as error:
            self._logger.debug("retention_retry", group=hosted.replica.name, reason=str(error))

    def _log_trim(self, group: str, ended: asyncio.Future[TrimOutcome]) -> None:
        error = None if ended.cancelled() else ended.exception()
        if error is None and not ended.cancelled():
            self._logger.info("records_deleted", group=group, log_start_offset=ended.result().log_start_offset)
        elif isinstance(error, (BackendError, ProposalLost)):
            self._logger.debug("retention_retry", group=group, reason=str(error))

    def _free(self, hosted: HostedPartition) -> None:
        machine, replica, now_s = hosted.machine, hosted.replica, self._loop.time()
        deleted, first_needed = machine.deleted_bytes, Index(machine.base().entry_index + 1)
        if first_needed > replica.storage.first_index:
            if deleted - hosted.freed_bytes < self.free_bytes and now_s - hosted.freed_s < FREE_AFTER_S:
                return
            if not replica.forget_before(first_needed, decided_at=machine.trimmed_at):
                return
        hosted.freed_bytes, hosted.freed_s = deleted, now_s
