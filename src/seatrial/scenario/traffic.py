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
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from itertools import pairwise
from statistics import median

from seatrial.checkers.availability import Availability
from seatrial.checkers.base import Evidence, Validity, Verdict
from seatrial.checkers.stops import StopKind
from seatrial.env import Rng
from seatrial.harness.environments.registry import ENVIRONMENTS
from seatrial.harness.faults.plan import PlannedFault
from seatrial.harness.scripted.errors import CheckFailed, NotSupported, Unavailable
from seatrial.harness.scripted.waiting import TIMEOUT_S
from seatrial.harness.trial.judge.checking import Checks
from seatrial.harness.trial.live.audit import auditable
from seatrial.harness.trial.live.checks import LiveChecks, When
from seatrial.harness.trial.live.collected import Collected
from seatrial.harness.trial.live.context import RunContext
from seatrial.harness.trial.live.live_run import LiveRun
from seatrial.harness.trial.live.phases import endpoints_of
from seatrial.harness.trial.live.retries import RetryCheck
from seatrial.harness.trial.live.status_poller import StatusPoll
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.sizing import convergence_timeout
from seatrial.harness.workloads.base import Endpoint, Request, Unsupported, Workload
from seatrial.harness.workloads.detect_protocol import Dialect
from seatrial.harness.workloads.key_scope import prefix_of
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.runner import run_final
from seatrial.history import FaultEvent, History, Json, Op, OpType
from seatrial.lifetimes.cancellation import cancel_and_wait
from seatrial.scenario.node_checks import NodeChecks
from seatrial.scenario.recording_cluster import RecordedCluster

FINAL_TIMEOUT_S = 30.0
RECOVERED_OPERATIONS = 5
LONGER_WAIT = "raise the timeout of assert_valid if the system is only slow"
REPAIRABLE = (StopKind.OUTAGE, StopKind.NOT_CONVERGED)  # by a step of the test, such as unsealing a store


@dataclass(frozen=True, slots=True, kw_only=True)
class Performance:
    """Client-side performance over a period. Latencies are those of acknowledged operations, in milliseconds.

    `longest_gap_s` is the longest part of the period in which no operation was acknowledged.
    """

    seconds: float
    acknowledged: int
    not_acknowledged: int
    per_second: float
    latency_ms_median: float | None
    latency_ms_p99: float | None
    latency_ms_max: float | None
    longest_gap_s: float = 0.0


def _has_sessions(workload: KvWorkload, endpoints: Sequence[Endpoint]) -> bool:
    """Return whether the workload's first client sends a session and a sequence number with each write."""
    is_default_client = workload.kind is None and workload.dialect is Dialect.SEATRIAL
    is_linearizable = not workload.needs_quiet
    return is_default_client and is_linearizable and all(endpoint.sessions for endpoint in endpoints)


def _is_change(op: Op) -> bool:
    return op.type is OpType.INVOKE and op.f in ("write", "cas")


class Traffic:
    """The background workloads that `cluster.traffic` starts."""

    _live: LiveRun  # It exists once the workloads have been set up.

    def __init__(self, workloads: Sequence[Workload], cluster: RecordedCluster, nodes: NodeChecks, rng: Rng) -> None:
        self._workloads = workloads
        self._cluster = cluster
        self._nodes = nodes
        self._rng = rng
        self._records = cluster.records
        # The simulator checks the nodes itself, and its seeds must keep their history.
        self._is_simulated = ENVIRONMENTS[cluster.env].is_simulated
        self._prefixes = tuple(map(prefix_of, workloads))
        self._healed = asyncio.Event()
        self._probing = asyncio.Lock()  # held while a retry is in progress
        self._load: list[asyncio.Future[None]] = []  # the tasks of the workloads, until they are stopped
        self.began_ns = self._records.now_ns()
        self.ended_ns: int | None = None
        self.needs_check = False  # whether it has run, or a fault has begun, since its last check
        self._was_checked = False

    # -- statistics

    @property
    def history(self) -> History:
        """The part of the cluster's history that these background workloads produced."""
        return self._records.history.select(self._is_own)

    def _is_own(self, op: Op) -> bool:
        return op.key is not None and op.key.startswith(self._prefixes)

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
        acknowledged_ns = sorted(over.time_ns for _, over in ended if over.type is OpType.OK)
        gap_ns = max(end - begin for begin, end in pairwise([began_ns, *acknowledged_ns, max(began_ns, ended_ns)]))
        return Performance(
            longest_gap_s=round(gap_ns / 1e9, 6),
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
        await self._nodes.try_hang_ups(self._workloads)
        self._nodes.demand_no_crash()  # A crash explains more than the reads that fail after it.
        run, collected = self._live.run, self._live.collected
        run.timeout = timeout
        removed = {endpoint.id for endpoint in run.endpoints} - set(self._cluster.nodes)
        has_stopped_one = any(self._cluster.node_state(node).state == "down" for node in removed)
        if has_stopped_one or not self._cluster.driver.has_members_api:  # Only the built-in server's go on serving.
            run.endpoints = endpoints_of(self._cluster)
        collected.withdraw(StopKind.READS_UNANSWERED)  # An earlier call has raised these, and the reads are repeated.
        if run.is_healed():
            collected.note_end_of_faults(self._records.now_ns())
            if collected.is_episode_unchecked:
                await self._live.check()
        async with self._probing:
            if self.needs_check and not self._live.checks.writes.is_unaudited():
                await self._read_audited_keys(timeout)
            await self._live.finish()
        await self._nodes.try_hang_ups(self._workloads)
        if unanswered := collected.stops_of(StopKind.READS_UNANSWERED):
            self._nodes.demand_no_crash()
            raise Unavailable(f"{unanswered[-1].text} (the limit is {timeout:g} s)", definite=True)
        self.needs_check, self._was_checked = False, True
        self._nodes.demand_valid_run(self._live.checks, Checks.of(None, self._workloads).history)

    async def _read_audited_keys(self, timeout: float) -> None:
        """Read the keys again after a further fault. Raises Unavailable.

        An earlier check has written values that are not in the history, so a read of such a value is not recorded.
        """
        endpoints, recorder = self._live.run.endpoints, self._records.recorder
        for workload in (workload for workload in auditable(self._workloads) if not workload.needs_quiet):
            changes = (op for op in self.history if _is_change(op) and str(op.key).startswith(workload.prefix))
            written = {(op.key, op.value[1] if op.f == "cas" else op.value) for op in changes}
            reads, rng = Recorder(self._cluster.clock), self._rng.child(f"again {len(self._records.faults)}")
            outcome = await run_final(workload, endpoints, record=reads, rng=rng, timeout=timeout)
            for request, why in outcome.missing[:1]:
                raise Unavailable(f"the read of {request.key} on node {request.node} failed: {why}", definite=True)
            client = recorder.new_client()
            for read in (op for op in reads.history if op.type is OpType.OK):
                if read.value is None or (read.key, read.value) in written:
                    with self._records.operation(client, Request("read", read.key, node=read.node)) as operation:
                        operation.ok(read.value, node=read.node)

    # -- running

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[Traffic]:
        """Run the workloads during the block."""
        endpoints = endpoints_of(self._cluster)
        try:
            for workload in self._workloads:
                await workload.setup(endpoints, timeout=TIMEOUT_S)
        except Unsupported as error:
            raise NotSupported(str(error)) from error
        self.began_ns = self._records.now_ns()
        self._live = LiveRun(self._checks(endpoints))
        self.needs_check = True
        self._nodes.live_records.append(self._live.collected)
        for event in self._records.faults:  # Some may still be active.
            self._live.on_fault(event)
        self._records.on_op.append(self._on_op)
        self._records.on_fault.append(self._on_fault)
        self._live.start_load()
        self._load = self._live.load
        retries = self._live.checks.retries
        probes = [asyncio.ensure_future(self._probe_retries(retries))] if retries else []
        try:
            await self._find_writers()
            yield self
            if probes:
                await self._finish_retry()
        finally:
            await cancel_and_wait(probes)
            await self.stop()
        for probe in probes:
            if not probe.cancelled():
                probe.result()

    async def _find_writers(self) -> None:
        """Try a write on each node. One that the load misses could later refuse all writes, and pass as read-only."""
        if self._live.run.is_healed() and not self._is_simulated:
            await asyncio.sleep(0)  # The workloads' tasks first create their generators of keys.
            await self._live.checks.writes.find_writers()

    def _checks(self, endpoints: Sequence[Endpoint]) -> LiveChecks:
        cluster = self._cluster
        with_sessions = [workload for workload in auditable(self._workloads) if _has_sessions(workload, endpoints)]
        run = RunContext(
            cluster=cluster,
            workloads=self._workloads,
            endpoints=endpoints,
            collected=Collected(recorder=self._records.recorder),
            poll=StatusPoll(cluster, lambda sample: None, self._records.now_ns, keep=False),  # The cluster records.
            rng=self._rng,
            timeout=convergence_timeout(Trial(), cluster.driver),
            advice=LONGER_WAIT,
        )
        retrying = with_sessions[0] if with_sessions and not self._is_simulated else None
        return LiveChecks(run, When.TEST, retrying=retrying, compares_replicas=not self._is_simulated)

    def _on_op(self, op: Op) -> None:
        if self._is_own(op):
            self._live.on_op(op)

    def _on_fault(self, event: FaultEvent) -> None:
        self._live.on_fault(event)
        if event.type == "inject" and self._was_checked:  # After a loss that the system declares, nothing is left.
            self.needs_check = not any(time_ns > self.began_ns for time_ns in self._cluster._declared_losses())
        if event.type == "heal" and not self._is_simulated:
            self._live.retire_keys()
            self._healed.set()

    @contextlib.asynccontextmanager
    async def _episode(self, first: PlannedFault, *, is_checked: bool) -> AsyncIterator[None]:
        """Give the block the load of an episode with this first fault, and check the cluster. Raises CheckFailed."""
        __tracebackhide__ = True
        if not self._load:
            yield
            return
        await self.progress(RECOVERED_OPERATIONS)
        async with self._live.episode(first, is_checked=is_checked):
            yield
        collected = self._live.collected
        if not collected.stops:
            return
        self._nodes.demand_no_crash()
        try:
            self._nodes.demand_valid_run(self._live.checks, ())
        except CheckFailed as failure:
            if collected.stops == collected.stops_of(*REPAIRABLE):
                failure.add_note("If the test itself makes the cluster recover, pass check=False to cluster.episode.")
            raise

    async def _probe_retries(self, retries: RetryCheck) -> None:
        """Send a session's write again whenever the cluster has recovered from its faults."""
        await retries.prepare()
        while True:
            await self._healed.wait()
            self._healed.clear()
            with contextlib.suppress(Unavailable):  # The write is retried even if the load has not recovered in time.
                await self.progress(RECOVERED_OPERATIONS)
            if not self._live.collected.active:  # Another fault may still be active, or may have begun meanwhile.
                await self._retry()
                await retries.prepare()

    async def _retry(self) -> None:
        if self._records.faults:
            async with self._probing:
                await self._live.checks.retry()

    async def _finish_retry(self) -> None:
        """Wait for a retry in progress, whose result would otherwise be lost."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_S), self._probing:
                pass

    async def stop(self) -> None:
        """Stop starting operations and wait for those in flight. Raises any exception from a client."""
        if self.ended_ns is None:
            self.ended_ns = self._records.now_ns()
        load, self._load = self._load, []
        await self._live.stop_load()
        for task in load:
            task.result()
