"""Observes the declared operations of a healthy, quiet cluster: whether each request ends, and what each node answers.

The workload `operations` and the fault `maintenance` send those operations. A request of either that has timed out is
sent again here, where no fault can excuse it. `checkers.operations` judges the record.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from enum import Enum, auto
from functools import partial
from itertools import islice
from typing import Final

from seatrial.checkers.answers.log import Repetition
from seatrial.checkers.operations import ENDLESS_S, REPLICATION, OperationsRecord
from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.cluster.driver_edition import edition_of
from seatrial.harness.faults.operations import UNANSWERED, has_timed_out
from seatrial.harness.trial.live.collected import Collected
from seatrial.harness.workloads.base import Endpoint, Request, Workload
from seatrial.harness.workloads.operation_requests import OperationRequests
from seatrial.harness.workloads.operations_workload import OperationsWorkload
from seatrial.harness.workloads.runner import attempt
from seatrial.history import FaultEvent, OpType

CHANGES_BEFORE_EPISODE: Final = 24
NEW_KEYS_MAX: Final = 30
OLD_KEYS: Final = 10  # after an episode
FINAL_KEYS: Final = 100
PAUSE_S: Final = 0.1
# One attempt may be lost although the cluster serves, for example while the shard of its key still elects a leader.
ATTEMPTS_MIN: Final = 2


class Ending(Enum):
    """The outcome of one attempt at a request."""

    ACCEPTED = auto()
    REFUSED = auto()
    TIMED_OUT = auto()


Attempt = Callable[[float], Awaitable[Ending]]  # It sends a request with this timeout.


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
        self.is_awaiting_request = False  # whether a request that had timed out is being repeated
        self._checked_keys = 0
        self._unanswered: dict[str, int] = {}  # by maintenance operation: the last node on which it timed out
        self._repetitions: list[Repetition] = []
        self._episodes = 0
        if self._workload is not None:
            self._workload.log.comparison.expects_replication = REPLICATION.applies_in(edition_of(cluster.driver))

    @property
    def is_needed(self) -> bool:
        """Whether there is anything to check."""
        return bool(self._workload or self._unanswered)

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
                if completion.timed_out:
                    break
        finally:
            await client.close()
        self._episodes += 1
        await self._withhold_keyless_changes(workload.requests)

    async def _withhold_keyless_changes(self, requests: OperationRequests) -> None:
        """In every other episode, stop the changes that may alter any answer, and read the newest objects again."""
        has_keyless = any(not change.has_key for change in requests.changes)
        requests.withholds_keyless = has_keyless and bool(requests.reads) and self._episodes % 2 == 1
        if requests.withholds_keyless and self._watch is not None:
            requests.retire_keys()
            await self._watch.take_baseline(requests.keys[-OLD_KEYS:])

    async def check(self, *, is_final: bool = False) -> None:
        """Make the observations and record them. If this is cancelled, the next call makes those that are missing."""
        if not self.is_needed:
            return
        try:
            await self._read_answers(FINAL_KEYS if is_final else OLD_KEYS)
            await self._repeat_unanswered()
            if self._watch is not None and not is_final:
                await self._watch.discard_old_keys()
        finally:
            self._collected.note_operations(self._record())

    def _record(self) -> OperationsRecord:
        waiting = [*self._unanswered.items(), *(self._workload.log.timed_out if self._workload else ())]
        record = OperationsRecord(
            repetitions=(*self._repetitions, *(Repetition(operation=name, node=node) for name, node in waiting)),
            survives=tuple(self._cluster.driver.survives_on_all_nodes),
            allows_slow_operations=bool(self._cluster.driver.allows_slow_operations),
            advice=self._advice,
        )
        if self._workload is None:
            return record
        log = self._workload.log
        return replace(
            record,
            declared=tuple(log.comparison.declared.values()),
            log=tuple(log.entries),
            origin_ns=self._collected.recorder.now_ns() - log.now_ns(),
            expects_replication=log.comparison.expects_replication,
        )

    async def _read_answers(self, old_keys: int) -> None:
        """Retire the keys in use. Read samples of those that are new since the last check, and of the others."""
        if self._workload is None or self._watch is None:
            return
        requests, sample = self._workload.requests, self._rng.sample
        requests.retire_keys()
        old, new = requests.keys[: self._checked_keys], requests.keys[self._checked_keys :]
        # Only a key that has been read before can show what a fault did to all of its replicas.
        known = filter(self._workload.log.comparison.remembers, reversed(requests.keys))
        keys = [
            *reversed(list(islice(known, old_keys))),
            *sample(new, min(len(new), max(NEW_KEYS_MAX, old_keys))),
            *sample(old, min(len(old), old_keys)),
        ]
        await self._watch.check(keys, self._timeout)
        self._checked_keys = len(old) + len(new)
        requests.withholds_keyless = False

    async def _repeat_unanswered(self) -> None:
        for operation, node in list(self._unanswered.items()):
            await self._repeat(operation, node, partial(self._maintenance_ends, operation, node))
            del self._unanswered[operation]
        if (workload := self._workload) is None:
            return
        for (operation, _), request in list(workload.log.timed_out.items()):
            await self._repeat(operation, request.node, partial(self._request_ends, workload, request))
            del workload.log.timed_out[operation, request.node]
        workload.log.timed_out.clear()  # The rest are attempts of those repetitions.

    async def _repeat(self, operation: str, node: int | None, ends: Attempt) -> None:
        """Record whether a request ends, unless its operation is already known to hang."""
        if any(one.operation == operation and not one.has_ended for one in self._repetitions):
            return
        self.is_awaiting_request = True
        try:
            ending, waited_s = await self._await_end(ends)
        finally:
            self.is_awaiting_request = False
        now_ns = self._collected.recorder.now_ns()
        self._repetitions.append(
            Repetition(
                operation=operation,
                node=node,
                has_ended=ending is not Ending.TIMED_OUT,
                was_refused=ending is Ending.REFUSED,
                waited_s=waited_s,
                time_ns=now_ns,
            )
        )

    async def _await_end(self, ends: Attempt) -> tuple[Ending, float]:
        """Repeat a request while it times out. Return its last outcome, and the time that it was given.

        In virtual time, even the first attempt is long, because a server may queue it behind those that were abandoned.
        """
        timeout = max(self._timeout, ENDLESS_S + 1) if self._cluster.has_engine else self._timeout
        now = asyncio.get_running_loop().time
        deadline = now() + self._timeout
        attempts, given_s = 0, self._timeout
        while attempts < ATTEMPTS_MIN or now() < deadline:
            began = now()
            if (ending := await ends(timeout)) is not Ending.TIMED_OUT:
                return ending, given_s
            if now() - began >= ENDLESS_S:  # A client library or a server may have given up much sooner.
                given_s = max(given_s, ENDLESS_S)
            attempts += 1
            await asyncio.sleep(PAUSE_S)
        return Ending.TIMED_OUT, given_s

    async def _maintenance_ends(self, operation: str, node: int, timeout: float) -> Ending:
        try:
            async with asyncio.timeout(timeout):
                await self._cluster.maintain(operation, node, timeout)
        except (NoAnswer, TimeoutError) as error:
            return Ending.TIMED_OUT if has_timed_out(error) else Ending.REFUSED
        return Ending.ACCEPTED

    async def _request_ends(self, workload: OperationsWorkload, request: Request, timeout: float) -> Ending:
        """Send a request to its node. If that refuses it, try the others, because the leader may have changed."""
        client = workload.client(self._endpoints, 0, self._rng, timeout)
        try:
            for node in dict.fromkeys((request.node, *workload.requests.nodes)):
                completion = await client.perform(replace(request, node=node))
                if completion.timed_out:
                    return Ending.TIMED_OUT
                if completion.type is OpType.OK:
                    return Ending.ACCEPTED
        finally:
            await client.close()
        return Ending.REFUSED
