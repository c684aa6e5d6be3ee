"""The live checks that write: each node must accept a write, and so must a sample of the keys in use."""

from __future__ import annotations

import asyncio
from copy import copy
from typing import Final

from seatrial.checkers.stops import StopKind
from seatrial.env import Rng
from seatrial.harness.trial.live.audit import Audit, audit_recovery, auditable, linearizable
from seatrial.harness.trial.live.context import AFTER_FAILURE_S, RunContext, broken, is_cut_short
from seatrial.harness.trial.live.retries import RetryCheck
from seatrial.harness.workloads.base import Request
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.runner import run_final, run_one
from seatrial.history import OpType

REWRITTEN_KEYS: Final = 4  # for each workload: of the keys that faults have interrupted, and of the others
REWRITE_PAUSE_S: Final = 0.5


class Writes:
    """The writes of one run."""

    def __init__(self, run: RunContext) -> None:
        self._run = run
        self._now = asyncio.get_running_loop().time
        self._writer: int | None = None  # the node that accepted the last write of a check

    def has_registers(self) -> bool:
        return bool(auditable(self._run.workloads))

    def has_linearizable_registers(self) -> bool:
        return bool(linearizable(self._run.workloads))

    def is_unaudited(self) -> bool:
        observed = self._run.collected.observed
        return observed is None or not observed.audited

    def needs_audit(self) -> bool:
        return self.has_registers() and self.is_unaudited()

    async def find_writers(self) -> None:
        """Find out which nodes accept writes. This is done before the faults."""
        with self._run.collected.stopping_at_bad_extension():
            for workload in auditable(self._run.workloads):
                await self._audit(workload).find_writers()

    async def require_large_write(self) -> None:
        """End the run unless the system accepts a large value before the faults. It may limit the size of values."""
        run, collected = self._run, self._run.collected
        if self.has_registers():
            with collected.stopping_at_bad_extension():
                await self._require_large_value(auditable(run.workloads)[0])
            return
        deadline = self._now() + run.timeout
        while not collected.activity.has_written and self._now() < deadline:
            collected.shape.send_burst()
            await collected.activity.next_write(REWRITE_PAUSE_S)
        if not collected.activity.has_written:
            reason = f"no write was acknowledged within {run.timeout:g} s before the first fault"
            collected.give_up(StopKind.LARGE_VALUES_REFUSED, reason)

    async def _require_large_value(self, workload: KvWorkload) -> None:
        """Blame a refusal on the value's size only if a small value is accepted."""
        if workload.registers.writers:
            return
        large = self._audit(workload)
        await large.check_any_write()
        if not large.refusals:
            return
        unpadded = copy(workload)
        unpadded.value_size = None
        small = self._audit(unpadded)
        await small.check_any_write()
        if small.refusals:
            self._run.collected.give_up(StopKind.OUTAGE, f"even with a small value, {small.refusals[0]}")
        else:
            self._run.collected.give_up(StopKind.LARGE_VALUES_REFUSED, large.refusals[0])

    def _audit(self, workload: KvWorkload, timeout: float | None = None) -> Audit:
        """Create an audit of the workload, with a random stream that is specific to this point of the run."""
        run = self._run
        rng = run.rng.child(f"audit {len(run.collected.faults)} {run.collected.recorder.events}")
        return Audit(workload, run.endpoints, rng, timeout or run.timeout, run.advice_if_slow)

    async def write_through_each_node(self) -> None:
        run = self._run
        for workload in auditable(run.workloads)[:1]:
            audit = self._audit(workload, run.outage_timeout)
            await audit.check_spare_keys()
            for refusal in audit.refusals:
                run.stop_at_outage(f"after {run.last_fault()}, {refusal}")
                run.stop_if_wait_was_cut()

    async def write_keys_in_use(self) -> None:
        """Write to the last doubtful keys and to a sample of the used keys, to show that none stays locked.

        A key is doubtful if a fault has interrupted a write to it. Each key is read first, so that the write hides no
        loss from the checkers.
        """
        run = self._run
        recorder = run.collected.recorder
        for workload in auditable(run.workloads):
            # Replicas that are not linearizable are compared once they are quiet. A write could hide that they differ.
            if workload.needs_quiet or broken(run):
                continue
            rng = run.rng.child(f"rewrite {workload.name} {recorder.events}")
            interrupted = run.collected.activity.doubtful_keys(workload.prefix)[-REWRITTEN_KEYS:]
            keys = list(dict.fromkeys([*interrupted, *workload.registers.sample(REWRITTEN_KEYS, rng)]))
            reads = workload.reads_back(keys, run.endpoints)
            done = await run_final(workload, run.endpoints, record=recorder, rng=rng, timeout=run.timeout, only=reads)
            if done.missing:
                read, error = done.missing[0]
                run.stop_at_outage(
                    f"after {run.last_fault()}, a read of {read.key} got no response for {run.timeout:g} s while no "
                    f"fault was active (last error: {error}): {run.next_steps()}"
                )
            for key in keys:
                await self._rewrite(workload, key, rng.child(key))

    async def _rewrite(self, workload: KvWorkload, key: str, rng: Rng) -> None:
        """Write a fresh value to the key, through one node after another, until one accepts it or the time is up."""
        run = self._run
        # The node that accepted the last write is tried first.
        nodes = sorted(workload.addressed_nodes(run.endpoints), key=lambda node: node != self._writer)
        deadline = self._now() + run.timeout
        while not broken(run):
            is_last_attempt = self._now() >= deadline
            for node in nodes:
                write = Request("write", key, workload.registers.fresh_value(), node)
                write_rng = rng.child(str(write.value))
                completion = await run_one(workload, run.endpoints, write, record=run.collected.recorder, rng=write_rng)
                workload.registers.completed(write, completion)
                if completion.type is OpType.OK:
                    self._writer = node
                    return
            if is_last_attempt:  # Stopping makes the run `broken`, which ends the loop.
                run.stop_at_outage(
                    f"after {run.last_fault()}, no node accepted a write of {key} for {run.timeout:g} s while no "
                    f"fault was active (last error: {completion.error}): {run.next_steps()}"
                )
            await asyncio.sleep(REWRITE_PAUSE_S)

    async def audit(self, shards: int, retries: RetryCheck | None) -> None:
        """Write fresh values after the final reads, and read them from every node."""
        run = self._run
        record = await audit_recovery(
            run.workloads,
            run.endpoints,
            rng=run.rng.child("audit"),
            timeout=run.timeout,
            advise=run.advice_if_slow,
            shards=shards,
            retries=retries,
            recorder=run.collected.recorder.aside(),
        )
        run.collected.note_audit(record, audited=tuple(run.collected.recovery.audited))
        if record.refusals and run.seconds_since_heal():
            run.note_outage(f"after {run.last_fault()}, {record.refusals[0]}")


async def look_for_outage(run: RunContext) -> None:
    """If the run is incomplete, find out whether the healed cluster still accepts any write, and record it if not.

    The clients may have been idle since the last fault, or the run may have been waiting for a leader or for a node.
    """
    collected = run.collected
    healed_s = run.seconds_since_heal()
    is_explained = collected.outage or collected.has_violation
    if is_explained or not (collected.stops and healed_s):
        return
    run.poll.is_recording = False  # The checkers must see the replicas as the faults left them.
    timeout = round(max(min(AFTER_FAILURE_S, run.timeout), run.timeout - healed_s), 1)
    is_cut = is_cut_short(run)  # Otherwise the run is incomplete for another reason, which deserves the whole wait.
    timeout = min(timeout, run.outage_timeout) if is_cut else timeout
    with collected.stopping_at_bad_extension():
        for workload in auditable(run.workloads)[:1]:
            audit = Audit(workload, run.endpoints, run.rng.child("outage"), timeout, run.advice_if_slow)
            await audit.check_any_write()
            for refusal in audit.refusals:
                run.note_outage(f"after {run.last_fault()}, {refusal}")
