"""Run the group, transaction and compaction workloads in a simulation, each on its own host.

Their clients behave as in a real trial, including the final reads. The hosts exist only if the case enables the
workload.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from seatrial.env import Rng
from seatrial.harness.workloads.base import Endpoint, SetupFailed, Workload
from seatrial.harness.workloads.kafka.compacted import CompactedWorkload
from seatrial.harness.workloads.kafka.groups import GroupsWorkload
from seatrial.harness.workloads.kafka.raw_transactions import RawTransactionsWorkload
from seatrial.harness.workloads.kafka.transactions import TransactionsWorkload
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.runner import run_final, run_workload
from seatrial.sim.case import Load

APPENDERS: Final = 2
SETUP_S: Final = 5.0


def workloads_of(load: Load, replication: int) -> Mapping[str, Workload]:
    """Return the group, transaction and compaction workloads that `load` enables, keyed by name.

    The name is also used for the workload's client host and RNG stream.
    """
    found: dict[str, Workload] = {}
    if load.members:
        found["group"] = GroupsWorkload(
            partitions=load.partitions,
            replication=replication,
            appenders=APPENDERS,
            members=load.members,
            consumers=load.consumers,
            rate=load.group_rate,
        )
    if load.transformers:
        found["transactions"] = TransactionsWorkload(
            transformers=load.transformers,
            outputs=APPENDERS,
            replication=replication,
            appenders=1,
            rate=load.transaction_rate,
        )
    if load.compacted_writers:
        found["compacted"] = CompactedWorkload(
            partitions=1, replication=replication, writers=load.compacted_writers, rate=load.compacted_rate
        )
    if load.raw_producers:
        found["raw-transactions"] = RawTransactionsWorkload(
            producers=load.raw_producers,
            replication=replication,
            rate=load.raw_rate,
            forgets=load.spare_producers > 0,
            compacts=load.raw_compacted,
        )
    return found


class WorkloadLoad:
    """The clients of one workload. No operation starts after `stop` is set. `ready` is set once its topics exist."""

    def __init__(self, workload: Workload, endpoints: Sequence[Endpoint], record: Recorder, rng: Rng) -> None:
        self.stop = asyncio.Event()
        self.ready = asyncio.Event()
        self.last_error = ""
        self.name = workload.name
        self._workload = workload
        self._endpoints = list(endpoints)
        self._record = record
        self._rng = rng

    async def run(self) -> None:
        """Create the topics with retries, generate load until `stop`, then wait for in-flight operations."""
        while not self.ready.is_set() and not self.stop.is_set():
            try:
                await self._workload.setup(self._endpoints, timeout=SETUP_S)
                self.ready.set()
            except SetupFailed as error:
                self.last_error = str(error)
        if self.ready.is_set():
            rng = self._rng.child("load")
            await run_workload(self._workload, self._endpoints, record=self._record, rng=rng, stop=self.stop)

    async def read_rest(self, timeout_s: float) -> list[str]:
        """Perform the final reads, and return those that did not succeed in time."""
        rng = self._rng.child("final")
        outcome = await run_final(self._workload, self._endpoints, record=self._record, rng=rng, timeout=timeout_s)
        for _, error in outcome.missing:
            self.last_error = error
        return [f"the final read of {request.key}" for request, _ in outcome.missing]
