"""Checks a healed cluster after each episode, before later writes or restarts can repair it and hide a bug.

The load stops, the replicas must agree, and the episode's last acknowledged writes are read back from every node. Those
reads are part of the history, so the checkers judge them. Each node must then accept a write, and so must a sample
of the keys in use.

Invariant: if the replicas do not agree, the clients stay quiet, so that the checkers see the replicas as they are.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.machine_faults import WRITTEN_BACK_S
from seatrial.harness.cluster.status import StatusByNode
from seatrial.harness.faults.nemesis import Observer
from seatrial.harness.faults.obligations import IDLE_S
from seatrial.harness.faults.plan import Load, PlannedFault
from seatrial.harness.faults.targets import Target
from seatrial.harness.trial.judge.earned import Claims
from seatrial.harness.trial.live.audit import Audit, auditable
from seatrial.harness.trial.live.collected import Collected
from seatrial.harness.trial.live.contention import Contention
from seatrial.harness.trial.live.convergence import converged, have_unequal_indexes
from seatrial.harness.trial.live.recovery import LONGER_WAIT, Part
from seatrial.harness.trial.live.retries import RetryCheck
from seatrial.harness.trial.live.status_poller import StatusPoll
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.workloads.base import Converging, Endpoint, Request, Workload
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.runner import GRACE_S, run_final, run_one
from seatrial.history import OpType
from seatrial.inputs.plugins import BadExtension

CONVERGENCE_S: Final = 30.0
CONVERGENCE_FAILOVERS: Final = 3
EASE_AFTER_S: Final = 3.0  # If recovery takes longer, the load is eased, because it may be the obstacle.
# A wait for an acknowledgement ends if the clients send nothing that could get one for this long.
SILENT_S: Final = 3.0
READ_BACK_S: Final = 1.0
LAST_WRITE_ATTEMPTS: Final = 5
SLOW_WRITES: Final = 500
DOUBTFUL_PASSES: Final = 2
DOUBTFUL_SAMPLE: Final = 3  # keys, if the digests show that the replicas agree
REWRITTEN_KEYS: Final = 4  # for each workload: of the keys that faults have interrupted, and of the others
REWRITE_PAUSE_S: Final = 0.5
READS_MAX: Final = 20  # for each workload and node
ANNOUNCE_AFTER_S: Final = 5.0
POLL_S: Final = 0.05


def convergence_timeout(trial: Trial, driver: Driver) -> float:
    """Return the seconds that a healed cluster gets to serve requests again, and to converge."""
    failovers_s = CONVERGENCE_FAILOVERS * (driver.failover_time or 0)
    return trial.convergence_timeout_s or max(CONVERGENCE_S, failovers_s, driver.start_timeout or 0)


@dataclass(kw_only=True)
class QuietCheck(Observer):
    """The checks of one run. If `stops_load` is false, episodes are only followed by a wait for recovery."""

    cluster: Cluster
    workloads: Sequence[Workload]
    endpoints: Sequence[Endpoint]
    collected: Collected
    poll: StatusPoll
    rng: Rng
    timeout: float
    announce: Callable[[str], None]  # receives the name of each phase
    stops_load: bool = True

    def __post_init__(self) -> None:
        self._now = asyncio.get_running_loop().time
        self._warm_at = self._now()
        self._writer: int | None = None  # the node that accepted the last write of a check
        self._last_statuses: StatusByNode = {}
        retrying = [one for one in auditable(self.workloads) if one.retries_across_failovers(self.endpoints)]
        self.retries = RetryCheck(retrying[0], self.endpoints, self.rng.child("retries")) if retrying else None
        self.contention = Contention(self.cluster, self.collected, self.timeout, self._stop_at_outage)

    def is_serving(self, node: int) -> bool:
        return self.collected.activity.is_serving(node, self.collected.recorder.now_ns())

    def were_clients_idle(self, begin_ns: int, end_ns: int) -> bool:
        return self.collected.activity.idleness.covers_most_of(begin_ns, end_ns)

    def before_retry(self, number: int) -> None:
        self.collected.shape.keep_sending_during(number)

    async def before_episode(self, first: PlannedFault) -> None:
        """Return just after a write has been acknowledged, when that write is most likely to be lost."""
        shape = self.collected.shape
        if not self.collected.faults:
            with self._ended_by_a_bad_client():
                for workload in auditable(self.workloads):
                    await self._audit(workload).find_writers()
        if self.retries and self.stops_load:
            await self.retries.prepare()
        shape.begin_episode(is_triggered=first.when is not None, is_loaded=first.load is not Load.ANY)
        if shape.is_quiet(self._now()):
            return
        if "power" in first.needs and first.load is not Load.ANY and first.target is Target.ALL:
            with suppress(ClusterError):  # The fault tries again, and records the error.
                await self.cluster.machines.track_writes(self.cluster.running(), WRITTEN_BACK_S)
        await asyncio.sleep(max(0, self._warm_at - self._now()))
        if any(part.access == "write" for part in self.collected.recovery.parts):
            await self.collected.activity.next_write(SILENT_S)
        if self.stops_load:
            await self._follow(first.load)

    async def _follow(self, load: Load) -> None:
        """Bring the clients into the state in which an episode with this load begins."""
        shape = self.collected.shape
        if load is Load.SINGLE_WRITES:
            for workload in auditable(self.workloads):
                workload.registers.only_single_writes = min(workload.single_writes, SLOW_WRITES)
        elif load is Load.IDLE:
            shape.burst_for(IDLE_S)  # This gives the background tasks something to do.
            await asyncio.sleep(IDLE_S)
            shape.rest_until_fault()
            await asyncio.sleep(IDLE_S)
        elif load is Load.AT_REST:
            shape.rest_until_fault()
            await self._drained()
            with self._ended_by_a_bad_client():
                for workload in auditable(self.workloads)[:1]:
                    await self._write_alone(workload)

    async def _write_alone(self, workload: KvWorkload) -> None:
        """Make one acknowledged write the last record of every replica."""
        recorder = self.collected.recorder
        for node in workload.addressed_nodes(self.endpoints)[:LAST_WRITE_ATTEMPTS]:
            write = workload.registers.single_write(node)
            rng = self.rng.child(f"alone {write.key}")
            completion = await run_one(workload, self.endpoints, write, record=recorder, rng=rng)
            workload.registers.completed(write, completion)
            if completion.type is OpType.OK:
                return

    @contextmanager
    def _ended_by_a_bad_client(self) -> Iterator[None]:
        try:
            yield
        except BadExtension as error:
            self.collected.unfinished.append(str(error))
            self.collected.enough.set()

    async def after_episode(self) -> None:
        await self.contention.wait_for_volleys()
        healed_ns = self.collected.recorder.now_ns()
        self._retire_keys()
        # Clients that are sending continue until the outage is over, because it could not be measured without them.
        if not self.collected.shape.is_quiet(self._now()):
            with self._announced_if_long("waiting for recovery"):
                await self._require_writes()
        if self.stops_load:
            with self._announced_if_long("waiting for the replicas to agree and accept writes"):
                await self.check()
        if self.collected.unfinished:
            self.collected.faults_ns = healed_ns

    @contextmanager
    def _announced_if_long(self, phase: str) -> Iterator[None]:
        timer = asyncio.get_running_loop().call_later(ANNOUNCE_AFTER_S, self.announce, phase)
        try:
            yield
        finally:
            timer.cancel()
        if self._now() >= timer.when() and not self.collected.unfinished:
            self.announce("under faults")

    async def _require_writes(self) -> None:
        for part, error in (await self.await_recovery(between_episodes=True)).items():
            keys = ", ".join(self.collected.activity.refused_keys(f"{part.service}."))
            outage = (
                f"no write of {keys or part.service} was acknowledged within {self.timeout:g} s after "
                f"{self._last_fault()} (last error: {error})"
            )
            self.collected.give_up(f"{outage}: see the system's logs, and {LONGER_WAIT}")
            if self._has_acknowledged_write(part):
                self._note_outage(outage)

    def _has_acknowledged_write(self, part: Part) -> bool:
        """Return whether a write of this part of the load (a workload or a topic partition) was ever acknowledged."""
        register_workloads = [workload for workload in auditable(self.workloads) if workload.name == part.service]
        # `writers` is the set of nodes that have accepted a write.
        if any(workload.registers.writers for workload in register_workloads):
            return True
        return self.collected.recovery.parts[part].acknowledged_ns >= 0  # It is -1 until the first acknowledgement.

    def _note_outage(self, outage: str) -> None:
        """Record that the healed cluster refuses writes, unless it has never accepted any."""
        has_written = any(workload.registers.writers for workload in auditable(self.workloads))
        if has_written or self.collected.activity.has_written:
            self.collected.observed = replace(self.collected.observed or Claims(), outage=outage)

    def _stop_at_outage(self, outage: str) -> None:
        """End the run early, because the healed cluster does not serve requests. `outage` describes that."""
        self.collected.unfinished.append(outage)
        self.collected.enough.set()  # This ends the phase in which faults are injected.
        self._note_outage(outage)

    async def await_final_recovery(self) -> None:
        """Wait for requests to succeed again after the last fault, and record an outage if writes no longer do.

        Other requests that still fail are not recorded here, because the final checks find them in the history.
        """
        still_failing = await self.await_recovery()
        for part, error in still_failing.items():
            writes_fail_everywhere = part.access == "write" and part.node is None  # not just at one node
            if writes_fail_everywhere and self._has_acknowledged_write(part):
                within = f"within {self.timeout:g} s after {self._last_fault()}"
                self._note_outage(f"no write of {part.service} was acknowledged {within} (last error: {error})")

    async def await_recovery(self, *, between_episodes: bool = False) -> dict[Part, str]:
        """Keep the load going until it succeeds again. Return the parts that still fail at the timeout, with errors.

        Between episodes, one acknowledged write of each service is enough.
        """
        shape = self.collected.shape
        began = self._now()
        try:
            while self._can_check():
                missing = self.collected.recovery.missing(only_writes=between_episodes)
                failing = {part: error for part, error in missing.items() if error is not None}
                waited_s = self._now() - began
                if not missing or waited_s >= (self.timeout if failing else SILENT_S):
                    return failing
                shape.directed = [(f"{part.service}.", part.node) for part in missing if part.node is not None]
                if waited_s >= EASE_AFTER_S:
                    shape.ease()
                await asyncio.sleep(POLL_S)
            return {}
        finally:
            shape.directed = []
            shape.is_eased = False

    async def check(self) -> None:
        """Stop the load, compare and read the replicas, and resume the load. End the run if they differ."""
        collected = self.collected
        collected.shape.hold()
        self._retire_keys()
        try:
            with self._ended_by_a_bad_client():
                if self._can_check() and await self._drained() and await self._replicas_agree():
                    doubtful = collected.activity.take_doubtful_keys()
                    await self._read_doubtful_writes(doubtful)
                    await self._read_back()
                    await self._write_through_each_node()
                    await self._write_keys_in_use(doubtful)
                    if self.retries:
                        await self.retries.retry(self._last_fault())
                    # Digests at different indexes could not be compared. The writes have now aligned the replicas.
                    if self._can_check() and have_unequal_indexes(self._last_statuses):
                        await self._replicas_agree()
        finally:
            if not collected.diverged:
                collected.shape.resume()
            self._warm_at = self._now() + collected.shape.warm_up_s

    def _retire_keys(self) -> None:
        for workload in auditable(self.workloads):
            workload.retire_written_keys()

    def _can_check(self) -> bool:
        """Return false if the run has already failed, or a node has crashed or does not start."""
        if self.collected.unfinished or self.collected.lost_nodes():
            return False
        return not self.cluster.overdue_nodes()

    async def _drained(self) -> bool:
        """Wait for the requests in flight, and return whether all of them ended."""
        deadline = self._now() + GRACE_S
        while self.collected.recorder.in_flight and self._now() < deadline:
            await asyncio.sleep(POLL_S)
        return not self.collected.recorder.in_flight

    async def _replicas_agree(self) -> bool:
        # Digests can be expensive, so they are requested only once the indexes agree.
        difference = await converged(partial(self.statuses, digests=False), self.timeout)
        difference = await converged(self.statuses, 0 if difference else self.timeout)
        if difference is None:
            return True
        self.collected.unfinished.append(
            f"the replicas did not converge while the clients were idle after {self._last_fault()} "
            f"({difference.text}): the limit is {self.timeout:g} s, so {LONGER_WAIT}"
        )
        self.collected.diverged = True
        # In many systems, the final reads add to the log, which can free a stuck replica.
        self.poll.is_recording = difference.in_state
        self.collected.enough.set()
        return False

    async def statuses(self, *, digests: bool = True) -> StatusByNode:
        """Record and return every node's statuses."""
        nodes = self.cluster.nodes
        statuses = await asyncio.gather(*(self.poll.ask(node, last=digests) for node in nodes))
        self._last_statuses = dict(zip(nodes, statuses, strict=True))
        return self._last_statuses

    async def _read_back(self) -> None:
        """Read the last writes. A read that fails here is repeated among the final reads, which report it."""
        recorder = self.collected.recorder
        keys = self.collected.activity.take_keys()
        for workload in self.workloads:
            reads = self._reads_of(workload, keys)[-READS_MAX * len(self.endpoints) :]
            rng = self.rng.child(f"quiet {workload.name} {recorder.events}")
            await run_final(workload, self.endpoints, record=recorder, rng=rng, timeout=READ_BACK_S, only=reads)

    async def _read_doubtful_writes(self, keys: Sequence[str]) -> None:
        """Read the interrupted writes from every node, repeatedly. Once a node has shown one, all must show it."""
        recorder = self.collected.recorder
        for workload in auditable(self.workloads):
            if workload.needs_quiet:
                continue
            own = [key for key in keys if key.startswith(workload.prefix)]
            reads = workload.reads_of(own[-DOUBTFUL_SAMPLE:] if workload.samples else own, self.endpoints)
            for _ in range(DOUBTFUL_PASSES):
                rng = self.rng.child(f"doubtful {workload.name} {recorder.events}")
                await run_final(workload, self.endpoints, record=recorder, rng=rng, timeout=READ_BACK_S, only=reads)

    def _audit(self, workload: KvWorkload) -> Audit:
        """Create an audit of the workload, with a random stream that is specific to this point of the run."""
        rng = self.rng.child(f"audit {len(self.collected.faults)} {self.collected.recorder.events}")
        return Audit(workload, self.endpoints, rng, self.timeout, LONGER_WAIT)

    async def _write_through_each_node(self) -> None:
        for workload in auditable(self.workloads)[:1]:
            audit = self._audit(workload)
            await audit.check_spare_keys()
            for refusal in audit.refusals:
                self._stop_at_outage(f"after {self._last_fault()}, {refusal}")

    async def _write_keys_in_use(self, doubtful: Sequence[str]) -> None:
        """Write to the last `doubtful` keys and to a sample of the used keys, to show that none stays locked.

        A key is `doubtful` if a fault has interrupted a write to it. Each key is read first, so that the write hides no
        loss from the checkers.
        """
        recorder = self.collected.recorder
        for workload in auditable(self.workloads):
            # Replicas that are not linearizable are compared once they are quiet. A write could hide that they differ.
            if workload.needs_quiet or not self._can_check():
                continue
            rng = self.rng.child(f"rewrite {workload.name} {recorder.events}")
            interrupted = [key for key in doubtful if key.startswith(workload.prefix)][-REWRITTEN_KEYS:]
            keys = list(dict.fromkeys([*interrupted, *workload.registers.sample(REWRITTEN_KEYS, rng)]))
            reads = workload.reads_back(keys, self.endpoints)
            done = await run_final(workload, self.endpoints, record=recorder, rng=rng, timeout=self.timeout, only=reads)
            if done.missing:
                read, error = done.missing[0]
                self._stop_at_outage(
                    f"after {self._last_fault()}, a read of {read.key} got no response for {self.timeout:g} s while no "
                    f"fault was active (last error: {error}): see the system's logs, and {LONGER_WAIT}"
                )
            for key in keys:
                await self._rewrite(workload, key, rng.child(key))

    async def _rewrite(self, workload: KvWorkload, key: str, rng: Rng) -> None:
        """Write a fresh value to the key, through one node after another, until one accepts it or the time is up."""
        # The node that accepted the last write is tried first.
        nodes = sorted(workload.addressed_nodes(self.endpoints), key=lambda node: node != self._writer)
        deadline = self._now() + self.timeout
        while self._can_check():
            is_last_attempt = self._now() >= deadline
            for node in nodes:
                write = Request("write", key, workload.registers.fresh_value(), node)
                write_rng = rng.child(str(write.value))
                completion = await run_one(
                    workload, self.endpoints, write, record=self.collected.recorder, rng=write_rng
                )
                workload.registers.completed(write, completion)
                if completion.type is OpType.OK:
                    self._writer = node
                    return
            if is_last_attempt:  # Stopping makes `_can_check` false, which ends the loop.
                self._stop_at_outage(
                    f"after {self._last_fault()}, no node accepted a write of {key} for {self.timeout:g} s while no "
                    f"fault was active (last error: {completion.error}): see the system's logs, and {LONGER_WAIT}"
                )
            await asyncio.sleep(REWRITE_PAUSE_S)

    def _reads_of(self, workload: Workload, keys: Sequence[str]) -> Sequence[Request]:
        if isinstance(workload, Converging) and workload.needs_quiet:
            return ()  # A stale result would be allowed.
        if isinstance(workload, KvWorkload):
            return workload.reads_back([key for key in keys if key.startswith(workload.prefix)], self.endpoints)
        reads = [request for request in workload.final(self.endpoints) if request.f == "read"]
        return [_narrowed(request, keys) for request in reads]

    def _last_fault(self) -> str:
        healed = [event.description for event in self.collected.faults if event.type == "heal"]
        return f"the fault '{healed[-1]}'" if healed else "the faults"


def _narrowed(read: Request, keys: Sequence[str]) -> Request:
    """Restrict a read of many keys to these, if it has any of them."""
    return replace(read, keys=tuple(key for key in read.keys if key in keys) or read.keys)
