"""`cluster.traffic(…)`, which runs workloads in the background of a scenario and checks them.

    async with cluster.traffic(kv=True, log=True) as traffic:
        await cluster.kill(await cluster.wait_for_leader())
        …
    await traffic.assert_valid()

All operations are recorded in the cluster's history, under keys that belong to the traffic. Leaving the block stops the
workloads and raises any exception from a client bug.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from statistics import median

from seatrial.checkers.availability import Availability
from seatrial.checkers.base import Evidence, Validity, Verdict
from seatrial.env import Rng
from seatrial.harness.faults.obligations import IDLE_S
from seatrial.harness.faults.plan import Load
from seatrial.harness.scripted.errors import NotSupported, Unavailable
from seatrial.harness.scripted.run_records import Records
from seatrial.harness.scripted.waiting import TIMEOUT_S
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.run_record import Observations, RunRecord, Wait
from seatrial.harness.trial.live.audit import audit_recovery, auditable
from seatrial.harness.trial.live.quiet_check import SLOW_WRITES
from seatrial.harness.trial.live.retries import RetryCheck
from seatrial.harness.workloads.base import Endpoint, Unsupported, Workload
from seatrial.harness.workloads.detect_protocol import Dialect
from seatrial.harness.workloads.key_scope import prefix_of
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.load import LoadShape
from seatrial.harness.workloads.runner import GRACE_S, run_final, run_workload
from seatrial.history import Assertion, History, Json, OpType
from seatrial.lifetimes.cancellation import cancel_and_wait
from seatrial.scenario.checking import demand_valid
from seatrial.scenario.node_checks import NodeChecks
from seatrial.text.wording import plural

FINAL_TIMEOUT_S = 30.0
RECOVERED_OPERATIONS = 5
LONGER_WAIT = "raise the timeout of assert_valid if the system is only slow"


@dataclass(frozen=True, slots=True, kw_only=True)
class Performance:
    """Client-side performance over a period. Latencies are those of acknowledged operations, in milliseconds."""

    seconds: float
    acknowledged: int
    not_acknowledged: int
    per_second: float
    latency_ms_median: float | None
    latency_ms_p99: float | None
    latency_ms_max: float | None


def _has_sessions(workload: KvWorkload, endpoints: Sequence[Endpoint]) -> bool:
    """Return whether the workload's first client sends a session and a sequence number with each write."""
    is_default_client = workload.kind is None and workload.dialect is Dialect.SEATRIAL
    is_linearizable = not workload.needs_quiet
    return is_default_client and is_linearizable and all(endpoint.sessions for endpoint in endpoints)


class Traffic:
    """The background workloads that `cluster.traffic` starts."""

    def __init__(
        self,
        workloads: Sequence[Workload],
        endpoints: Callable[[], Sequence[Endpoint]],
        records: Records,
        rng: Rng,
        assertions: Callable[[], Sequence[Assertion]],
        nodes: NodeChecks | None = None,
    ) -> None:
        """`nodes` is None in the simulator, which checks the nodes itself, and whose seeds must keep their history."""
        if nodes is not None:
            records.on_heal.append(self._after_heal)
        self._nodes = nodes
        self._healed = asyncio.Event()
        self._shape = LoadShape()
        self._probing = asyncio.Lock()  # held while a retry is in progress
        self._retries: RetryCheck | None = None
        self._assertions = assertions
        self._workloads = workloads
        self._prefixes = tuple(map(prefix_of, workloads))
        self._find_endpoints = endpoints
        self._endpoints: Sequence[Endpoint] = ()
        self._records = records
        self._rng = rng
        self._audit: Verdict | None = None
        self._stop = asyncio.Event()
        self._load: list[asyncio.Future[None]] = []
        self.began_ns = records.now_ns()
        self.ended_ns: int | None = None

    # -- statistics

    @property
    def history(self) -> History:
        """The part of the cluster's history that these background workloads produced."""
        return self._records.history.select(lambda op: op.key is not None and op.key.startswith(self._prefixes))

    @property
    def acknowledged(self) -> int:
        """The number of operations acknowledged so far, including reads and polls."""
        return sum(op.type is OpType.OK for op in self.history)

    async def progress(self, more: int = 1, timeout: float = TIMEOUT_S) -> None:
        """Wait until `more` further operations are acknowledged. Raises Unavailable on timeout."""
        loop = asyncio.get_running_loop()
        deadline, begun = loop.time() + timeout, self.acknowledged
        while (done := self.acknowledged - begun) < more:
            for task in self._load:
                if task.done():
                    task.result()  # A broken client explains more than the timeout that it would cause.
            if loop.time() >= deadline:
                text = f"only {done} of {more} operations of the traffic were acknowledged within {timeout:g} s"
                raise Unavailable(text, definite=False)
            await asyncio.sleep(0.05)

    def gaps(self) -> dict[str, float]:
        """Return the longest outage, in seconds, of the key-value store and of each partition.

        An outage is a period in which no operation was acknowledged although a majority of the nodes was connected.
        """
        ended_ns = self._records.now_ns() if self.ended_ns is None else self.ended_ns
        evidence = Evidence(history=self.history, faults=self._records.faults, duration_ns=ended_ns)
        return dict(Availability().check(evidence).stats.get("gap_max_by_service_s", {}))

    def performance(self, since_ns: int = 0, until_ns: int | None = None) -> Performance:
        """Return the throughput and latency of the operations that ended between `since_ns` and `until_ns`.

        Both times are values of `cluster.records.now_ns()`. By default, all operations so far are included.
        """
        began_ns = max(since_ns, self.began_ns)
        ended_ns = min(until_ns or self._records.now_ns(), self.ended_ns or self._records.now_ns())
        ended = [(begun, over) for begun, over in self.history.pairs() if over and began_ns <= over.time_ns < ended_ns]
        latencies = sorted((over.time_ns - begun.time_ns) / 1e6 for begun, over in ended if over.type is OpType.OK)
        seconds = max(ended_ns - began_ns, 1) / 1e9
        return Performance(
            seconds=round(seconds, 6),
            acknowledged=len(latencies),
            not_acknowledged=len(ended) - len(latencies),
            per_second=round(len(latencies) / seconds, 3),
            latency_ms_median=round(median(latencies), 3) if latencies else None,
            latency_ms_p99=round(latencies[int(len(latencies) * 0.99)], 3) if latencies else None,
            latency_ms_max=round(latencies[-1], 3) if latencies else None,
        )

    def report_performance(self, phases: Mapping[str, tuple[int, int]]) -> dict[str, Performance]:
        """Return the performance of each phase, and add it to the run's report as a table.

        Args:
            phases: The (begin, end) of each phase by name, as values of `cluster.records.now_ns()`.
        """
        seen = {phase: self.performance(*stretch) for phase, stretch in phases.items()}
        rows: list[Json] = [{"phase": phase, **asdict(performance)} for phase, performance in seen.items()]
        verdict = Verdict(checker="performance", validity=Validity.VALID, stats={"phases": rows})
        self._records.verdicts.append(verdict)
        return seen

    # -- checking

    async def assert_valid(self, timeout: float = FINAL_TIMEOUT_S) -> None:
        """Stop the workloads, make their final reads on every node, and run their checkers. Heal the cluster first.

        No node may have crashed, and the nodes' terms, indexes and digests must be consistent. If all faults are
        healed, each node must then accept and show fresh values for the keys of `kv` and `set`.

        Args:
            timeout: The seconds for which failing requests are repeated, and replicas may take to converge.

        Raises:
            CheckFailed: A verdict is not VALID.
            Unavailable: A final read did not complete.
        """
        __tracebackhide__ = True
        await self.stop()
        wait = Wait(timeout, LONGER_WAIT)
        if self._nodes is not None:
            self._nodes.demand_no_crash()  # A crash explains more than the reads that fail after it.
        if self._audit is None:  # An audit overwrites keys, and its writes are not in the history.
            await self._read_finally(timeout)
        evidence = self._records.evidence(tuple(one.node for one in self._endpoints), self._assertions())
        checks = Checks(Checks.of(None, self._workloads).history)
        self._demand_valid(judge(RunRecord(evidence, observed=Observations(wait=wait)), checks).verdicts)
        if self._audit is None and self._has_healed():
            self._audit = await self._audit_recovery(timeout)
        if self._audit is not None:
            self._demand_valid([self._audit])
        if self._nodes is not None:
            idle_since_ns = self._records.now_ns() if self._has_healed() else None
            await self._nodes.demand_consistent_statuses(wait, idle_since_ns=idle_since_ns)

    async def _audit_recovery(self, timeout: float) -> Verdict | None:
        """Check that the healed cluster serves requests again, and that it applies a retried write only once."""
        if self._retries is not None and self._records.faults:
            async with self._probing:
                await self._retries.retry(self._last_fault())
        return await audit_recovery(
            self._workloads,
            self._endpoints,
            rng=self._rng.child("audit"),
            timeout=timeout,
            advice=LONGER_WAIT,
            shards=len({sample.group for sample in self._records.statuses}),
            retries=self._retries,
        )

    def _demand_valid(self, verdicts: Sequence[Verdict]) -> None:
        __tracebackhide__ = True
        self._records.verdicts += verdicts
        demand_valid(verdicts)

    def _has_healed(self) -> bool:
        """Return whether no fault is active."""
        latest = {event.id: event.type for event in self._records.faults}
        return "inject" not in latest.values()

    async def _read_finally(self, timeout: float) -> None:
        for workload in self._workloads:
            rng = self._rng.child(f"final {workload.name}")
            outcome = await run_final(
                workload,
                self._endpoints,
                record=self._records.recorder,
                rng=rng,
                timeout=timeout,
                convergence_timeout=timeout,
            )
            if outcome.missing:
                request, why = outcome.missing[0]
                raise Unavailable(
                    f"{plural(len(outcome.missing), 'final read')} of {workload.name} got no response within "
                    f"{timeout:g} s, e.g. {request.f} of {request.key} on node {request.node}: {why}",
                    definite=True,
                )

    # -- running

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[Traffic]:
        """Run the workloads during the block."""
        self._endpoints = self._find_endpoints()
        try:
            for workload in self._workloads:
                await workload.setup(self._endpoints, timeout=TIMEOUT_S)
        except Unsupported as error:
            raise NotSupported(str(error)) from error
        self.began_ns = self._records.now_ns()
        for workload in self._workloads:
            rng = self._rng.child(f"workload {workload.name}")
            load = run_workload(
                workload, self._endpoints, record=self._records.recorder, rng=rng, stop=self._stop, shape=self._shape
            )
            self._load.append(asyncio.ensure_future(load))
        probes = self._start_retries()
        try:
            yield self
            if probes:
                await self._finish_retry()
        finally:
            await cancel_and_wait(probes)
            await self.stop()
        for probe in probes:
            if not probe.cancelled():
                probe.result()

    @contextlib.asynccontextmanager
    async def _following(self, load: Load) -> AsyncIterator[None]:
        """Give the block the load of an episode. It begins just after acknowledged operations."""
        if not self._load:
            yield
            return
        await self.progress(RECOVERED_OPERATIONS)
        try:
            if load is Load.SINGLE_WRITES:
                for workload in auditable(self._workloads):
                    workload.registers.only_single_writes = SLOW_WRITES
            elif load in (Load.AT_REST, Load.IDLE):
                self._shape.hold()
                await self._drained()
                await asyncio.sleep(IDLE_S if load is Load.IDLE else 0)
            yield
        finally:
            self._shape.resume()

    async def _drained(self) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + GRACE_S
        while self._records.recorder.in_flight and loop.time() < deadline:
            await asyncio.sleep(0.05)

    def _after_heal(self) -> None:
        """Move on to new keys, so that no later write repairs what a fault has damaged."""
        for workload in auditable(self._workloads):
            workload.retire_written_keys()
        self._healed.set()

    async def _probe_retries(self, retries: RetryCheck) -> None:
        """Send a session's write again whenever the cluster has recovered from its faults."""
        await retries.prepare()
        while True:
            await self._healed.wait()
            self._healed.clear()
            with contextlib.suppress(Unavailable):  # The write is retried even if the load has not recovered in time.
                await self.progress(RECOVERED_OPERATIONS)
            if self._has_healed():  # Another fault may still be active, or may have begun meanwhile.
                async with self._probing:
                    await retries.retry(self._last_fault())
                await retries.prepare()

    async def _finish_retry(self) -> None:
        """Wait for a retry in progress, whose result would otherwise be lost."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_S), self._probing:
                pass

    def _last_fault(self) -> str:
        return f"the fault '{self._records.faults[-1].description}'"

    def _start_retries(self) -> list[asyncio.Future[None]]:
        """Start the task that retries a session's writes, if a workload has sessions."""
        retrying = [workload for workload in auditable(self._workloads) if _has_sessions(workload, self._endpoints)]
        if self._nodes is None or not retrying:
            return []
        self._retries = RetryCheck(retrying[0], self._endpoints, self._rng.child("retries"))
        return [asyncio.ensure_future(self._probe_retries(self._retries))]

    async def stop(self) -> None:
        """Stop starting operations and wait for those in flight. Raises any exception from a client."""
        self._stop.set()
        if self.ended_ns is None:
            self.ended_ns = self._records.now_ns()
        load, self._load = self._load, []
        await asyncio.gather(*load)
