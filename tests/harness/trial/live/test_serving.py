"""The waits for recovery, against a store in memory and in virtual time."""

import asyncio

import pytest
from tests.harness.trial.live.in_memory import TIMEOUT, Bench, in_virtual_time, seconds_of

from seatrial.harness.trial.live.serving import await_final_recovery


@pytest.mark.parametrize("has_written", [True, False])
@in_virtual_time
async def test_a_cluster_that_refuses_all_writes_is_an_outage_only_if_it_accepted_some(has_written):
    bench = Bench()
    bench.accepts = lambda node, key: has_written
    async with bench:
        bench.heal(accepts=lambda node, key: False)
        recovery = asyncio.ensure_future(seconds_of(bench.live.after_episode()))
        await asyncio.sleep(1)
        assert not bench.shape.is_eased
        await asyncio.sleep(3)
        assert bench.shape.is_eased
        assert TIMEOUT <= await recovery < TIMEOUT + 1
        (reason,) = bench.reasons()
        assert "no write of kv." in reason and "within 8 s after the fault 'last' (last error: " in reason
        assert bool(bench.outage()) is has_written
        assert bench.phases == ["waiting for recovery"] and not bench.shape.is_eased


@pytest.mark.parametrize("refused", ["accepts", "answers"])
@in_virtual_time
async def test_after_the_last_fault_only_refused_writes_are_an_outage(refused):
    async with Bench() as bench:
        bench.heal(**{refused: lambda node, key: False})
        assert TIMEOUT <= await seconds_of(await_final_recovery(bench.run)) < TIMEOUT + 1
        assert bench.outage().startswith("no write of kv was acknowledged") is (refused == "accepts")


@pytest.mark.parametrize("refused", ["accepts", "answers"])
@in_virtual_time
async def test_a_known_outage_shortens_only_the_wait_for_writes_and_the_run_says_so(refused):
    async with Bench() as bench:
        bench.run.outage_wait_s = 2
        bench.heal(**{refused: lambda node, key: False})
        is_outage = refused == "accepts"
        assert await seconds_of(await_final_recovery(bench.run)) == pytest.approx(2 if is_outage else TIMEOUT, abs=1)
        assert bench.reasons() == ["an outage was given 2 s instead of 8 s, so it is not proven"] * is_outage
        assert ("within 2 s" in bench.outage()) is is_outage
        assert bench.run.timeout_for_statuses() == (1 if is_outage else TIMEOUT)
        assert bench.run.timeout_for_stale_reads() == TIMEOUT


@in_virtual_time
async def test_the_engine_looks_at_the_threads_of_an_outage_three_times():
    async with Bench() as bench:
        bench.has_engine = True
        bench.run.note_outage("no write")
        await bench.run.await_stacks()
        assert bench.stacks_recorded == 3
