"""Ends a trial early if writes stall while a minority is away, and a search has already waited such a stall out."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Final

from seatrial.harness.trial.live.context import RunContext

POLL_S: Final = 0.25


async def end_at_stalled_majority(run: RunContext) -> None:
    """Stop the run once a majority that must serve has acknowledged no write for `run.outage_timeout` seconds."""
    collected = run.collected
    # As in a plan with the full wait, the nodes also get the time to notice the fault.
    limit_s = run.outage_timeout + (run.cluster.driver.failover_time or 1.0)
    while _stalled_s(run) < limit_s:
        await asyncio.sleep(POLL_S)
    assert collected.majority is not None
    collected.note_majority(replace(collected.majority, limit_s=run.outage_timeout))
    run.stop_if_wait_was_cut()


def _stalled_s(run: RunContext) -> float:
    """Return for how long a majority that must serve has been connected without acknowledging a write."""
    collected = run.collected
    must_serve = collected.majority is not None and not collected.active.keys().isdisjoint(collected.majority.faults)
    if not must_serve or collected.faults[-1].majority is None:
        return 0
    since_ns = max(collected.faults[-1].time_ns, collected.activity.written_ns)
    return (collected.recorder.now_ns() - since_ns) / 1e9
