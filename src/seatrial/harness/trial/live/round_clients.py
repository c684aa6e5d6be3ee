"""The requests of rounds in a live run: they find the leader, write to it, and let a healed cluster converge.

Invariant: replicas that differ get at most one acknowledged write, and only after a wait and a read have not helped.
This module reports nothing. The checks that follow the episode examine the replicas as it leaves them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import cycle
from typing import Final

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.status import NodeStatus, of_group
from seatrial.harness.faults.rounds import Sent
from seatrial.harness.trial.live.context import RunContext, broken
from seatrial.harness.trial.live.convergence import Difference, converged
from seatrial.harness.trial.live.replicas import Replicas
from seatrial.harness.trial.live.serving import drained
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.exact_writes import ExactWrites
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.history import OpType

# These times are in failover times.
WITHOUT_REQUEST: Final = 3.0
AFTER_READ: Final = 1.0
AFTER_WRITE: Final = 5.0
RETRY: Final = 0.2


class LiveRoundClients:
    """Sends the requests of one episode of rounds through a register workload."""

    def __init__(self, run: RunContext, replicas: Replicas, workload: KvWorkload, failover_s: float) -> None:
        recorder = run.collected.recorder
        rng = run.rng.child(f"rounds {len(run.collected.faults)}")
        self._run = run
        self._replicas = replicas
        self._workload = workload
        self._failover_s = failover_s
        self._requests = ExactWrites(workload, run.all_endpoints, recorder, rng, failover_s)

    async def silence(self) -> None:
        self._run.collected.shape.hold()
        await drained(self._run)

    async def statuses(self, nodes: Sequence[int]) -> Mapping[int, NodeStatus]:
        answers = await asyncio.gather(*map(self._run.poll.ask, nodes))
        return of_group(dict(zip(nodes, answers, strict=True)), self._run.cluster.driver.group)

    async def serving_leader(self, among: Sequence[int]) -> NodeStatus | None:
        """A read shows that a leader serves. It also shows who leads, if the followers are known to refuse it."""
        if self._run.cluster.driver.tells_leader:
            return await self._leader_by_status(among)
        node = await (self._sole_reader(among) if self._workload.is_leader_only else self._sole_writer(among))
        if node is None:
            return None
        unknown = NodeStatus(node=node, group=self._run.cluster.driver.group)
        return (await self.statuses([node])).get(node, unknown)

    async def _leader_by_status(self, among: Sequence[int]) -> NodeStatus | None:
        claims = [status for status in (await self.statuses(among)).values() if status.role == "leader"]
        newest = max(claims, key=lambda status: status.term or 0, default=None)
        if newest is None or (await self._requests.read(newest.node)).type is not OpType.OK:
            return None
        return (await self.statuses([newest.node])).get(newest.node)  # The read may have added to its log.

    async def _sole_reader(self, among: Sequence[int]) -> int | None:
        for node in among:
            answer = await self._requests.read(node)
            if answer.type is OpType.OK and answer.node in among:
                return answer.node
        return None

    async def _sole_writer(self, among: Sequence[int]) -> int | None:
        try:
            return await self._run.cluster.wait_for_leader(self._failover_s, among=among)
        except ClusterError:  # The round is recorded as one without a leader.
            return None

    async def strand(self, sent: Sent, count: int) -> None:
        await self._requests.strand(sent.node, count, partial(_note, sent))

    async def write(self, sent: Sent, count: int, writers: int, gap_s: float = 0) -> None:
        await self._requests.write(sent.node, count, writers, partial(_note, sent), gap_s)

    async def settle(self) -> bool:
        """A sound leader may wait for a request before it commits, or before it sends a follower what that lacks."""
        steps = ((self._read_once, AFTER_READ), (self._write_once, AFTER_WRITE))
        difference = await self._difference(WITHOUT_REQUEST)
        for request, failovers in steps:
            if difference is None or difference.is_proven:
                break
            await request()
            difference = await self._difference(failovers)
        return difference is None

    async def _difference(self, failovers: float) -> Difference | None:
        return await converged(self._replicas.statuses, failovers * self._failover_s)

    async def _read_once(self) -> None:
        await self.serving_leader(self._run.cluster.running_members())

    async def _write_once(self) -> None:
        """Try the leader, or else each node in turn, until a write is acknowledged or an outage has had its time."""
        run, now = self._run, asyncio.get_running_loop().time
        deadline = now() + run.outage_timeout
        for node in cycle(run.cluster.membership.voters):
            statuses = await self.statuses(run.cluster.running_members())
            leaders = [status for status in statuses.values() if status.role == "leader"]
            sent = Sent(node=max(leaders, key=lambda status: status.term or 0).node if leaders else node)
            await self.write(sent, count=1, writers=1)
            if sent.acknowledged or now() >= deadline or broken(run):
                return
            await asyncio.sleep(RETRY * self._failover_s)

    async def close(self) -> None:
        await self._requests.close()


def _note(sent: Sent, write: Request, completion: Completion) -> None:
    """Count a write. Responses come in any order, and the keys end in ascending numbers."""
    keys = sorted(filter(None, (sent.first_key, sent.last_key, write.key)), key=lambda key: (len(key), key))
    sent.first_key, sent.last_key = keys[0], keys[-1]
    sent.count += 1
    sent.acknowledged += completion.type is OpType.OK
