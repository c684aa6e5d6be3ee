"""Observes the declared operations of a healthy, quiet cluster: whether each request ends, and what each node answers.

The workload `operations` and the fault `maintenance` send those operations. A request of either that has timed out is
sent again here, where no fault can excuse it. `checkers.operations` judges the record.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from enum import Enum, auto
from functools import partial
from typing import Final

from seatrial.assumptions import ENDLESS_S
from seatrial.checkers.answers.log import Repetition
from seatrial.checkers.operations import POLICY, OperationsRecord
from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.faults.network import Latency
from seatrial.harness.faults.operations import UNANSWERED, has_timed_out
from seatrial.harness.faults.plan import SECOND_US, FaultPlan, PlannedFault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import Target
from seatrial.harness.operations.operations_workload import OperationsWorkload
from seatrial.harness.trial.live.cohort_check import CohortCheck
from seatrial.harness.trial.live.collected import Collected
from seatrial.harness.workloads.base import Endpoint, Request, Workload
from seatrial.history import FaultEvent, OpType

PAUSE_S: Final = 0.1
# One attempt may be lost although the cluster serves, for example while the shard of its key still elects a leader.
ATTEMPTS_MIN: Final = 2
OBJECTS_PER_TIMEOUT: Final = 40  # An operation such as a compaction takes longer with each object of a cohort.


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
        self._cohort: CohortCheck | None = None
        if self._workload and self._workload.watch:
            requests = self._workload.requests
            requests.nodes = [node for node in requests.nodes if node not in cluster.driver.witnesses]
            self._cohort = CohortCheck(self._workload, endpoints, collected.recorder, rng, timeout)
            if cluster.driver.serves == "leader":
                self._workload.watch.find_leader = self._leader_of_all_keys
        self._has_own_deadline = False
        self._unanswered: dict[str, int] = {}  # by maintenance operation: the last node on which it timed out
        self._repetitions: list[Repetition] = []
        if self._workload is not None:
            self._workload.log.settings.is_alone &= len(workloads) == 1

    async def _leader_of_all_keys(self) -> int | None:
        return None if self._cluster.driver.sharded else await self._cluster.leader()

    def store_differences(self, sink: Callable[[OperationsRecord], None] | None) -> None:
        """Pass the record to `sink` before each long wait, once it shows a difference."""
        if self._workload and sink:
            self._workload.log.store = lambda: sink(self._record())

    @property
    def is_needed(self) -> bool:
        """Whether there is anything to check."""
        return bool(self._workload or self._unanswered)

    @property
    def is_awaiting_request(self) -> bool:
        """Whether it does something for which the trial's time does not count."""
        return self._has_own_deadline

    def on_fault(self, event: FaultEvent) -> None:
        self._unanswered |= (event.evidence or {}).get(UNANSWERED, {})
        if self._workload and event.has(Trait.CHANGES_MEMBERS) and None not in self._workload.requests.nodes:
            voters = self._cluster.membership.voters
            self._workload.requests.nodes = [node for node in voters if node not in self._cluster.driver.witnesses]
        if self._cohort:
            self._cohort.on_fault(event)

    async def prepare_episode(self, first: PlannedFault | None = None) -> None:
        """Change and read the objects that are to meet the episode with this first fault."""
        if self._cohort is None:
            return
        with self._recording():
            absence_s = self._absence_s(first) if first else 0
            await self._cohort.prepare_episode(absence_s, slows_links=first is not None and _slows_links(first))

    async def prepare_plan(self, plan: FaultPlan) -> None:
        """Treat a plan without episodes as one episode, if it begins with slow links."""
        first = min(plan.faults, key=lambda fault: fault.at_us, default=None)
        if first and _slows_links(first) and not plan.episodes():
            await self.prepare_episode(first)

    async def episodes_to_repeat(self) -> list[int]:
        """Return the indexes of the plan's episodes that must be repeated now, to confirm what a cohort has found."""
        if self._cohort is None:
            return []
        with self._recording():
            return await self._cohort.episodes_to_repeat()

    def _absence_s(self, fault: PlannedFault) -> float:
        """Return for how long a fault keeps some nodes away while the others can serve."""
        is_absence = fault.has(Trait.OUTAGE) or fault.has(Trait.ERASES_DATA)
        spares_nodes = len(self._endpoints) > 1 and fault.target is not Target.ALL
        return fault.duration_us / SECOND_US if is_absence and spares_nodes else 0

    async def close(self) -> None:
        """Cancel the changes that are still being sent."""
        if self._cohort:
            await self._cohort.close()

    @contextmanager
    def _recording(self) -> Iterator[None]:
        """Record the observations however the block ends. A large cohort has its own deadlines."""
        self._has_own_deadline = self._cohort is not None and not self._cohort.cohort.is_small
        try:
            yield
        finally:
            self._has_own_deadline = False
            self._collected.note_operations(self._record())

    async def check(self, *, is_final: bool = False) -> None:
        """Make the observations and record them. If this is cancelled, the next call makes those that are missing."""
        if not self.is_needed:
            return
        with self._recording():
            if self._cohort:
                await self._cohort.check(is_final=is_final)
            await self._repeat_unanswered()
            if self._cohort and self._cohort.cohort.is_small and not is_final:  # Only now is the load stopped.
                await self._cohort.discard_retired()

    def _record(self) -> OperationsRecord:
        waiting = [*self._unanswered.items(), *(self._workload.log.timed_out if self._workload else ())]
        record = OperationsRecord(
            repetitions=(*self._repetitions, *(Repetition(operation=name, node=node) for name, node in waiting)),
            survives=tuple(self._cluster.driver.survives_on_all_nodes),
            allows_slow_operations=bool(self._cluster.driver.allows_slow_operations),
            advice=self._advice,
            policy=POLICY,
        )
        if self._workload is None:
            return record
        log = self._workload.log
        return replace(
            record,
            declared=tuple(log.settings.declared.values()),
            log=tuple(log.entries),
            origin_ns=self._collected.recorder.now_ns() - log.now_ns(),
            has_cohort=log.settings.has_cohort,
            is_alone=log.settings.is_alone,
            script=self._workload.script,
            replayed=source.replayed() if (source := self._workload.requests.source) else (),
        )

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
        self._has_own_deadline = True
        try:
            ending, waited_s = await self._await_end(ends)
        finally:
            self._has_own_deadline = False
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
        first_timeout = max(timeout, self._timeout_for_objects())
        now = asyncio.get_running_loop().time
        deadline = now() + self._timeout
        attempts, given_s = 0, self._timeout
        while attempts < ATTEMPTS_MIN or now() < deadline:
            began = now()
            if (ending := await ends(timeout if attempts else first_timeout)) is not Ending.TIMED_OUT:
                return ending, given_s
            if now() - began >= ENDLESS_S:  # A client library or a server may have given up much sooner.
                given_s = max(given_s, ENDLESS_S)
            attempts += 1
            await asyncio.sleep(PAUSE_S)
        return Ending.TIMED_OUT, given_s

    def _timeout_for_objects(self) -> float:
        """Return the timeout for the data of a large cohort. The user has chosen theirs for an ordinary trial."""
        if self._cohort is None or self._cohort.cohort.is_small:
            return self._timeout
        return min(ENDLESS_S, self._timeout * (1 + self._cohort.cohort.size // OBJECTS_PER_TIMEOUT))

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


def _slows_links(fault: PlannedFault) -> bool:
    """Return whether objects are changed through the targets of this fault."""
    return issubclass(by_name(fault.kind), Latency)
