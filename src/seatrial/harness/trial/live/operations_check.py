"""Checks the declared operations of a healthy, quiet cluster: every request must end, and the answers must agree.

The workload `operations` and the fault `maintenance` send those operations. A request of either that has timed out is
sent again here, where no fault can excuse it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from seatrial.checkers.base import Anomaly
from seatrial.checkers.operations import OperationsRecord
from seatrial.checkers.problems import REQUEST_HANGS
from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.faults.operations import UNANSWERED, has_timed_out
from seatrial.harness.trial.live.collected import Collected
from seatrial.harness.workloads.answer_watch import AGE
from seatrial.harness.workloads.base import Endpoint, Request, Workload
from seatrial.harness.workloads.operation_requests import OperationRequests
from seatrial.harness.workloads.operations_workload import OperationsWorkload
from seatrial.harness.workloads.runner import attempt
from seatrial.history import FaultEvent

CHANGES_BEFORE_EPISODE: Final = 24
NEW_KEYS_MAX: Final = 30
OLD_KEYS: Final = 10  # after an episode
FINAL_KEYS: Final = 100
PAUSE_S: Final = 0.1
# One attempt may be lost although the cluster serves, for example while the shard of its key still elects a leader.
ATTEMPTS_MIN: Final = 2


class OperationsCheck:
    """The checks of one run. `timeout` is the time in which a request must end, and the replicas must agree."""

    def __init__(
        self,
        cluster: Cluster,
        workloads: Sequence[Workload],
        endpoints: Sequence[Endpoint],
        collected: Collected,
        rng: Rng,
        *,
        timeout: float,
        advice: str,
    ) -> None:
        self._cluster = cluster
        self._endpoints = endpoints
        self._collected = collected
        self._rng = rng
        self._timeout = timeout
        self._advice = advice
        self._workload = next((one for one in workloads if isinstance(one, OperationsWorkload)), None)
        self._watch = self._workload.watch if self._workload else None
        self._checked_keys = 0
        self._unanswered: dict[str, int] = {}  # by maintenance operation: the last node on which it timed out
        self._repeated = 0
        self._anomalies: list[Anomaly] = []

    def on_fault(self, event: FaultEvent) -> None:
        self._unanswered |= (event.evidence or {}).get(UNANSWERED, {})

    async def prepare_episode(self) -> None:
        """Send a series of changes, so that the episode's faults find recent state even under a light load."""
        workload, recorder = self._workload, self._collected.recorder
        if workload is None:
            return
        client = workload.client(self._endpoints, 0, self._rng)
        try:
            for _ in range(CHANGES_BEFORE_EPISODE):
                request = workload.requests.next(0)
                completion = await attempt(client, request, recorder, recorder.new_client())
                workload.requests.completed(request, completion)
                if completion.timed_out:
                    break
        finally:
            await client.close()

    async def check(self, *, is_final: bool = False) -> None:
        """Make the checks, unless one has already failed, and record their results."""
        if self._anomalies or not (self._workload or self._unanswered):
            return
        if self._workload is not None and self._watch is not None:
            keys = self._keys_to_check(self._workload.requests, FINAL_KEYS if is_final else OLD_KEYS)
            anomalies = await self._watch.check(keys, self._timeout)
            self._anomalies += map(self._dated, anomalies)
        await self._repeat_unanswered()
        if self._watch is not None and not (is_final or self._anomalies):
            await self._watch.discard_old_keys()
        record = OperationsRecord(
            anomalies=tuple(self._anomalies),
            repeated=self._repeated,
            survives=tuple(self._cluster.driver.survives_on_all_nodes),
        )
        if (watch := self._watch) is not None:
            record = replace(record, compared=watch.compared, recalled=watch.recalled, ignored=watch.ignored)
        self._collected.observe(operations=record)

    def _dated(self, anomaly: Anomaly) -> Anomaly:
        """Return the anomaly with its time. Any fault since its earlier answer, if it has one, may have caused it."""
        now_ns, detail = self._collected.recorder.now_ns(), dict(anomaly.detail)
        if AGE in detail:
            detail |= {"first_ns": now_ns - round(detail.pop(AGE) * 1e9), "last_ns": now_ns}
        return replace(anomaly, time_ns=now_ns, detail=detail)

    def _keys_to_check(self, requests: OperationRequests, old_keys: int) -> list[str]:
        """Retire the keys in use. Return samples of those that are new since the last check, and of the others."""
        requests.retire_keys()
        keys = list(requests.keys)
        old, new = keys[: self._checked_keys], keys[self._checked_keys :]
        self._checked_keys = len(keys)
        sample = self._rng.sample
        return [*sample(new, min(len(new), max(NEW_KEYS_MAX, old_keys))), *sample(old, min(len(old), old_keys))]

    async def _repeat_unanswered(self) -> None:
        while self._unanswered:
            operation, node = self._unanswered.popitem()
            await self._require_end(operation, node, partial(self._maintenance_ends, operation, node))
        workload = self._workload
        while workload is not None and workload.requests.timed_out:
            _, request = workload.requests.timed_out.popitem()
            name = workload.requests.operations[request.f].name
            await self._require_end(name, request.node, partial(self._request_ends, workload, request))

    async def _require_end(self, operation: str, node: int | None, ends: Callable[[], Awaitable[bool]]) -> None:
        """Record an anomaly if every attempt times out. A client library may give up sooner than this check."""
        if self._anomalies:
            return
        self._repeated += 1
        now = asyncio.get_running_loop().time
        deadline = now() + self._timeout
        attempts = 0
        while attempts < ATTEMPTS_MIN or now() < deadline:
            if await ends():
                return
            attempts += 1
            await asyncio.sleep(PAUSE_S)
        message = (
            f"{'the system' if node is None else f'node {node}'} did not respond to the operation {operation} within "
            f"{self._timeout:g} s, although no fault was active and the cluster was healthy: {self._advice}"
        )
        time_ns = self._collected.recorder.now_ns()
        detail = {"error": operation}
        self._anomalies.append(Anomaly(name=REQUEST_HANGS, message=message, node=node, time_ns=time_ns, detail=detail))

    async def _maintenance_ends(self, operation: str, node: int) -> bool:
        try:
            async with asyncio.timeout(self._timeout):
                await self._cluster.maintain(operation, node, self._timeout)
        except (NoAnswer, TimeoutError) as error:
            return not has_timed_out(error)
        return True

    async def _request_ends(self, workload: OperationsWorkload, request: Request) -> bool:
        client = workload.client(self._endpoints, 0, self._rng, self._timeout)
        try:
            completion = await client.perform(request)
        finally:
            await client.close()
        workload.requests.completed(request, replace(completion, timed_out=False))
        return not completion.timed_out
