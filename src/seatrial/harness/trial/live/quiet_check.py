"""Checks a healed cluster after each episode, before later writes or restarts can repair it and hide a bug.

The load stops, the replicas must agree, and the episode's last acknowledged writes are read back from every node. Those
reads are part of the history, so the checkers judge them. Each node must then accept a write, and so must a sample
of the keys in use.

Invariant: if the replicas do not agree, the clients stay quiet, so that the checkers see the replicas as they are. If
there is not even a leader, they first show whether writes still succeed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from typing import Final

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.status import StatusByNode
from seatrial.harness.faults.base import node_names
from seatrial.harness.trial.live.audit import Audit, auditable, verdict_of_retries
from seatrial.harness.trial.live.collected import Collected
from seatrial.harness.trial.live.convergence import Difference, converged, have_unequal_indexes, newest_states
from seatrial.harness.trial.live.operations_check import OperationsCheck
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
BUSY_WAIT_S: Final = 3.0  # for replicas that other clients keep writing to
DOUBTFUL_PASSES: Final = 2
DOUBTFUL_SAMPLE: Final = 3  # keys, if the digests show that the replicas agree
REWRITTEN_KEYS: Final = 4  # for each workload: of the keys that faults have interrupted, and of the others
REWRITE_PAUSE_S: Final = 0.5
READS_MAX: Final = 20  # for each workload and node
POLL_S: Final = 0.05


def convergence_timeout(trial: Trial, driver: Driver) -> float:
    """Return the seconds that a healed cluster gets to serve requests again, and to converge."""
    failovers_s = CONVERGENCE_FAILOVERS * (driver.failover_time or 0)
    return trial.convergence_timeout_s or max(CONVERGENCE_S, failovers_s, driver.start_timeout or 0)


@dataclass(kw_only=True)
class QuietCheck:
    """The checks of one run.

    Attributes:
        timeout: The seconds that a healed cluster gets to serve requests again, and to converge.
        advice: The words that tell the user how to raise the timeout.
        announce: A function that receives the name of each phase.
        retrying: The workload whose sessions are tested by retries, if there is one.
        is_shared: Whether a test also uses the cluster. It may write, change the members, and leave faults active.
        compares_replicas: Whether the replicas must converge. The simulator of a test compares them itself.
        were_replicas_busy: Whether other clients were writing during the last comparison of the replicas.
    """

    cluster: Cluster
    workloads: Sequence[Workload]
    endpoints: Sequence[Endpoint]
    collected: Collected
    poll: StatusPoll
    rng: Rng
    timeout: float
    advice: str = LONGER_WAIT
    announce: Callable[[str], None] = lambda phase: None
    retrying: KvWorkload | None = None
    is_shared: bool = False
    compares_replicas: bool = True
    were_replicas_busy: bool = False

    def __post_init__(self) -> None:
        self._now = asyncio.get_running_loop().time
        self._writer: int | None = None  # the node that accepted the last write of a check
        self._last_statuses: StatusByNode = {}
        self.retries: RetryCheck | None = None
        if self.retrying:
            now_ns = self.collected.recorder.now_ns
            self.retries = RetryCheck(self.retrying, self.endpoints, self.rng.child("retries"), now_ns)
        self.operations = OperationsCheck(
            self.cluster,
            self.workloads,
            self.endpoints,
            self.collected,
            self.rng.child("operations"),
            timeout=self.timeout,
            advice=self.advice,
        )

    def is_healed(self) -> bool:
        """Return whether no fault is active, and the nodes that the clients address are the running members."""
        addressed = {endpoint.id for endpoint in self.endpoints}
        return not self.collected.active and addressed <= set(self.cluster.running())

    async def find_writers(self) -> None:
        """Find out which nodes accept writes. This is done before the faults."""
        with self.ended_by_a_bad_client():
            for workload in auditable(self.workloads):
                await self._audit(workload).find_writers()

    async def require_first_write(self) -> None:
        """End the run unless a register accepts a write before the faults. A system may limit the size of values."""
        with self.ended_by_a_bad_client():
            for workload in auditable(self.workloads)[:1]:
                audit = self._audit(workload)
                if not workload.registers.writers:
                    await audit.check_any_write()
                for refusal in audit.refusals:
                    self.collected.give_up(refusal)

    @contextmanager
    def ended_by_a_bad_client(self) -> Iterator[None]:
        try:
            yield
        except BadExtension as error:
            self.collected.unfinished.append(str(error))
            self.collected.enough.set()

    async def require_writes(self) -> None:
        """Wait for an acknowledged write of each service, and end the run if there is none."""
        for part, error in (await self.await_recovery(between_episodes=True)).items():
            keys = ", ".join(self.collected.activity.refused_keys(f"{part.service}."))
            outage = (
                f"no write of {keys or part.service} was acknowledged within {self.timeout:g} s after "
                f"{self.last_fault()} (last error: {error})"
            )
            self.collected.give_up(f"{outage}: see the system's logs, and {self.advice}")
            if self._has_acknowledged_write(part):
                self.note_outage(outage)

    def _has_acknowledged_write(self, part: Part) -> bool:
        """Return whether a write of this part of the load (a workload or a topic partition) was ever acknowledged."""
        register_workloads = [workload for workload in auditable(self.workloads) if workload.name == part.service]
        # `writers` is the set of nodes that have accepted a write.
        if any(workload.registers.writers for workload in register_workloads):
            return True
        return self.collected.recovery.parts[part].acknowledged_ns >= 0  # It is -1 until the first acknowledgement.

    def note_outage(self, outage: str) -> None:
        """Record that the healed cluster refuses writes, unless it has never accepted any. The first outage is kept."""
        if self.collected.outage:
            return
        has_written = any(workload.registers.writers for workload in auditable(self.workloads))
        if has_written or self.collected.activity.has_written:
            self.collected.observe(outage=outage)
            self.cluster.record_stacks()

    def stop_at_outage(self, outage: str) -> None:
        """End the run early, because the healed cluster does not serve requests. `outage` describes that."""
        self.collected.unfinished.append(outage)
        self.collected.enough.set()  # This ends the phase in which faults are injected.
        self.note_outage(outage)

    async def await_final_recovery(self) -> None:
        """Wait for requests to succeed again after the last fault, and record an outage if writes no longer do.

        Other requests that still fail are not recorded here, because the final checks find them in the history.
        """
        still_failing = await self.await_recovery()
        for part, error in still_failing.items():
            writes_fail_everywhere = part.access == "write" and part.node is None  # not just at one node
            if writes_fail_everywhere and self._has_acknowledged_write(part):
                within = f"within {self.timeout:g} s after {self.last_fault()}"
                self.note_outage(f"no write of {part.service} was acknowledged {within} (last error: {error})")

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
        self.retire_keys()
        try:
            with self.ended_by_a_bad_client():
                if self._can_check() and await self.drained() and await self._replicas_agree():
                    doubtful = collected.activity.take_doubtful_keys()
                    await self._read_doubtful_writes(doubtful)
                    await self._read_back()
                    await self._write_through_each_node()
                    await self._write_keys_in_use(doubtful)
                    await self.retry()
                    # Digests at different indexes could not be compared. The writes have now aligned the replicas.
                    if self._can_check() and have_unequal_indexes(self._last_statuses):
                        await self._replicas_agree()
                    await self.check_operations()
        finally:
            if not collected.diverged:
                collected.shape.resume()

    async def check_operations(self, *, is_final: bool = False) -> None:
        """Check the system's declared operations, if the cluster is healthy. The load must be at rest."""
        if self._can_check() and self.is_healed() and not self.collected.outage:
            with self.ended_by_a_bad_client():
                await self.operations.check(is_final=is_final)

    async def retry(self) -> None:
        """Send a session's prepared write again, and record at once if it was applied a second time."""
        if self.retries is None:
            return
        await self.retries.retry(self.last_fault())
        if self.retries.anomalies:
            self.collected.observe(audit=verdict_of_retries(self.retries))

    def retire_keys(self) -> None:
        """Move on to new keys, so that no later write repairs what a fault has damaged."""
        for workload in auditable(self.workloads):
            workload.retire_written_keys()

    def _can_check(self) -> bool:
        """Return false if the run has already failed, or a node has crashed or does not start."""
        if self.collected.unfinished or self.collected.lost_nodes():
            return False
        return not self.cluster.overdue_nodes()

    async def drained(self) -> bool:
        """Wait for the requests in flight, and return whether all of them ended."""
        deadline = self._now() + GRACE_S
        while self.collected.recorder.in_flight and self._now() < deadline:
            await asyncio.sleep(POLL_S)
        return not self.collected.recorder.in_flight

    async def _replicas_agree(self) -> bool:
        began_ns = self.collected.recorder.now_ns()
        difference = await self._difference()
        if difference is None:
            return True
        self.note_silent_nodes(began_ns)
        self.keep_difference(in_state=difference.in_state)
        if not auditable(self.workloads) and self._has_lost_its_leader():  # Registers are tried after the final reads.
            await self._try_the_load()
        self.collected.unfinished.append(
            f"the replicas did not converge while the clients were idle after {self.last_fault()} "
            f"({difference.text}): the limit is {self.timeout:g} s, so {self.advice}"
        )
        self.collected.enough.set()
        return False

    def _has_lost_its_leader(self) -> bool:
        statuses = chain.from_iterable(self._last_statuses.values())
        return self.cluster.driver.tells_leader and all(status.role != "leader" for status in statuses)

    async def _try_the_load(self) -> None:
        """Let the idle clients send until a write succeeds, and record an outage if none does."""
        shape = self.collected.shape
        shape.resume()
        shape.ease()
        try:
            await self.require_writes()
        finally:
            shape.hold()

    def keep_difference(self, *, in_state: bool) -> None:
        """Let the checkers see the replicas as they are now, after an idle wait in which they have not converged."""
        self.collected.diverged = True
        # In many systems, the final reads add to the log, which can free a stuck replica.
        self.poll.is_recording = in_state

    def note_silent_nodes(self, since_ns: int) -> None:
        """Record an outage if a node of the healed cluster has given no status during a whole wait since this time."""
        has_waited = self.collected.recorder.now_ns() - since_ns >= self.timeout * 1e9
        silent = self.poll.silent_since(since_ns)
        if silent and has_waited and self.is_healed():
            self.note_outage(f"{node_names(silent)} gave no status within {self.timeout:g} s after {self.last_fault()}")

    async def _difference(self) -> Difference | None:
        """Wait for the replicas to converge, and return how they still differ."""
        if self.is_shared:
            return await self.difference_unless_busy()
        # Digests can be expensive, so they are requested only once the indexes agree.
        difference = await converged(partial(self.statuses, digests=False), self.timeout)
        return await self.compare_replicas(0 if difference else self.timeout)

    async def compare_replicas(self, timeout: float, *, requests_follow: bool = True) -> Difference | None:
        """Wait until the replicas have equal indexes and digests, and return how they still differ."""
        expects_digests = self.cluster.driver.gives_digests
        return await converged(self.statuses, timeout, requests_follow=requests_follow, expects_digests=expects_digests)

    async def difference_unless_busy(self, *, requests_follow: bool = True) -> Difference | None:
        """Like `_difference`, but give up soon if other clients keep writing, because the replicas may never agree."""
        if not self.compares_replicas:
            return None
        wait = partial(self.compare_replicas, requests_follow=requests_follow)
        before = newest_states(await self.statuses())
        difference = await wait(min(BUSY_WAIT_S, self.timeout))
        self.were_replicas_busy = newest_states(self._last_statuses) != before
        if difference is None or self.were_replicas_busy:
            return None
        return await wait(self.timeout - BUSY_WAIT_S)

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
        return Audit(workload, self.endpoints, rng, self.timeout, self.advice)

    async def _write_through_each_node(self) -> None:
        for workload in auditable(self.workloads)[:1]:
            audit = self._audit(workload)
            await audit.check_spare_keys()
            for refusal in audit.refusals:
                self.stop_at_outage(f"after {self.last_fault()}, {refusal}")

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
                self.stop_at_outage(
                    f"after {self.last_fault()}, a read of {read.key} got no response for {self.timeout:g} s while no "
                    f"fault was active (last error: {error}): see the system's logs, and {self.advice}"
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
                self.stop_at_outage(
                    f"after {self.last_fault()}, no node accepted a write of {key} for {self.timeout:g} s while no "
                    f"fault was active (last error: {completion.error}): see the system's logs, and {self.advice}"
                )
            await asyncio.sleep(REWRITE_PAUSE_S)

    def _reads_of(self, workload: Workload, keys: Sequence[str]) -> Sequence[Request]:
        if isinstance(workload, Converging) and workload.needs_quiet:
            return ()  # A stale result would be allowed.
        if isinstance(workload, KvWorkload):
            return workload.reads_back([key for key in keys if key.startswith(workload.prefix)], self.endpoints)
        reads = [request for request in workload.final(self.endpoints) if request.f == "read"]
        return [_narrowed(request, keys) for request in reads]

    def last_fault(self) -> str:
        healed = [event.description for event in self.collected.faults if event.type == "heal"]
        return f"the fault '{healed[-1]}'" if healed else "the start of the load"


def _narrowed(read: Request, keys: Sequence[str]) -> Request:
    """Restrict a read of many keys to these, if it has any of them."""
    return replace(read, keys=tuple(key for key in read.keys if key in keys) or read.keys)
