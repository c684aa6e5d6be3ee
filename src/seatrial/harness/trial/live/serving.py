"""Waits until the load succeeds again after a fault, and records an outage if it never does."""

from __future__ import annotations

import asyncio
from typing import Final

from seatrial.checkers.stops import StopKind
from seatrial.harness.trial.judge.recovery import Part
from seatrial.harness.trial.live.audit import auditable
from seatrial.harness.trial.live.context import RunContext, broken
from seatrial.harness.workloads.runner import GRACE_S

EASE_AFTER_S: Final = 3.0  # If recovery takes longer, the load is eased, because it may be the obstacle.
# A wait for an acknowledgement ends if the clients send nothing that could get one for this long.
SILENT_S: Final = 3.0
POLL_S: Final = 0.05


async def require_writes(run: RunContext) -> None:
    """Wait for an acknowledged write of each service, and end the run if there is none."""
    still_failing = await await_recovery(run, between_episodes=True)
    for part, error in still_failing.items():
        keys = ", ".join(run.collected.activity.refused_keys(f"{part.service}."))
        outage = (
            f"no write of {keys or part.service} was acknowledged within {run.outage_timeout:g} s after "
            f"{run.last_fault()} (last error: {error})"
        )
        run.collected.give_up(StopKind.OUTAGE, f"{outage}: {run.next_steps()}")
        if _has_acknowledged_write(run, part):
            run.note_outage(outage)
    if still_failing:
        run.stop_if_wait_was_cut()


def _has_acknowledged_write(run: RunContext, part: Part) -> bool:
    """Return whether a write of this part of the load (a workload or a topic partition) was ever acknowledged."""
    register_workloads = [workload for workload in auditable(run.workloads) if workload.name == part.service]
    # `writers` is the set of nodes that have accepted a write.
    if any(workload.registers.writers for workload in register_workloads):
        return True
    return run.collected.recovery.parts[part].acknowledged_ns >= 0  # It is -1 until the first acknowledgement.


async def await_final_recovery(run: RunContext) -> None:
    """Wait for requests to succeed again after the last fault, and record an outage if writes no longer do.

    Other requests that still fail are not recorded here, because the final checks find them in the history.
    """
    still_failing = await await_recovery(run)
    for part, error in still_failing.items():
        if _is_every_write(part) and _has_acknowledged_write(run, part):
            within = f"within {run.outage_timeout:g} s after {run.last_fault()}"
            run.note_outage(f"no write of {part.service} was acknowledged {within} (last error: {error})")
    if any(map(_is_every_write, still_failing)):
        run.stop_if_wait_was_cut()


def _is_every_write(part: Part) -> bool:
    """Return whether the part stands for all writes of its service, and not only for those at one node."""
    return part.access == "write" and part.node is None


async def await_recovery(run: RunContext, *, between_episodes: bool = False) -> dict[Part, str]:
    """Keep the load going until it succeeds again. Return the parts that still fail at the timeout, with errors.

    Between episodes, one acknowledged write of each service is enough.
    """
    shape = run.collected.shape
    now = asyncio.get_running_loop().time
    began = now()
    try:
        while not (broken(run) or run.collected.has_violation):
            missing = run.collected.recovery.missing(only_writes=between_episodes)
            failing = {part: error for part, error in missing.items() if error is not None}
            waited_s = now() - began
            timeout = run.outage_timeout if any(map(_is_every_write, failing)) else run.timeout
            if not missing or waited_s >= (timeout if failing else SILENT_S):
                return failing
            shape.directed = [(f"{part.service}.", part.node) for part in missing if part.node is not None]
            if waited_s >= EASE_AFTER_S:
                shape.ease()
            await asyncio.sleep(POLL_S)
        return {}
    finally:
        shape.directed = []
        shape.is_eased = False


async def drained(run: RunContext) -> bool:
    """Wait for the requests in flight, and return whether all of them ended."""
    now = asyncio.get_running_loop().time
    deadline = now() + GRACE_S
    while run.collected.recorder.in_flight and now() < deadline:
        await asyncio.sleep(POLL_S)
    return not run.collected.recorder.in_flight
