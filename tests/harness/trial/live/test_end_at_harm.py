"""Once a run has proven harm, none of its checks takes long. During an outage, it sends fewer writes."""

import asyncio

import pytest
from tests.harness.trial.live.in_memory import TIMEOUT, Bench, in_virtual_time, seconds_of

from seatrial.api import Driver
from seatrial.checkers.stops import StopKind
from seatrial.harness.trial.live.collected import AFTER_HARM_S
from seatrial.harness.trial.live.online_check import InlineCheck
from seatrial.harness.trial.live.serving import await_recovery
from seatrial.history import OpType


def kinds_of_stops(bench):
    return [stop.kind for stop in bench.collected.stops]


async def end_of_load(bench):
    await bench.stop()
    bench.collected.stop_faults.set()


@pytest.mark.parametrize("harm", ["violation", "outage"])
@in_virtual_time
async def test_harm_that_shows_during_slow_final_reads_ends_them(harm):
    async with Bench() as bench:
        await end_of_load(bench)
        bench.collected.ends_at_harm = True
        bench.answers = lambda node, key: False
        asyncio.get_running_loop().call_later(2, getattr(bench.collected, f"note_{harm}"), "it is gone")
        assert await seconds_of(bench.live.finish()) == pytest.approx(2 + AFTER_HARM_S, abs=0.5)
        assert kinds_of_stops(bench) == [StopKind.CHECK_CUT_SHORT]
        assert "final reads" in bench.collected.final_round.skipped


@in_virtual_time
async def test_a_run_that_keeps_going_makes_its_final_reads_in_full():
    async with Bench() as bench:
        await end_of_load(bench)
        bench.answers = lambda node, key: False
        bench.collected.note_outage("no write was acknowledged")
        assert await seconds_of(bench.live.finish()) > TIMEOUT
        assert kinds_of_stops(bench) == [StopKind.READS_UNANSWERED]


@in_virtual_time
async def test_quick_checks_are_completed_after_a_late_violation():
    async with Bench() as bench:
        await end_of_load(bench)
        bench.collected.ends_at_harm = True
        bench.collected.note_violation("it is gone")
        await bench.live.finish()
        assert not bench.collected.stops
        assert "final reads" in bench.collected.final_round.made


@pytest.mark.parametrize(("consistency", "is_read"), [("linearizable", True), ("eventual", False)])
@in_virtual_time
async def test_replicas_that_may_lag_are_not_read_without_their_time_to_catch_up(consistency, is_read):
    async with Bench(consistency=consistency) as bench:
        await end_of_load(bench)
        bench.collected.ends_at_harm = True
        bench.collected.note_violation("it is gone")
        bench.wait_for_consensus = asyncio.sleep
        bench.requests.clear()
        await bench.live.finish()
        assert kinds_of_stops(bench) == [StopKind.CHECK_CUT_SHORT]
        assert bool(bench.requests) == is_read


@pytest.mark.parametrize("forgets", [False, True])
@in_virtual_time
async def test_the_check_under_the_engine_reports_only_a_violation(forgets):
    async with Bench() as bench:
        bench.empty_nodes = (1, 2, 3) * forgets
        await asyncio.sleep(2)
        check = InlineCheck(Driver(), [bench.workload], 3)
        for op in bench.recorder.history:
            check.add(op)
        assert check.violation.done() == forgets


async def requests_in_outage(bench, seconds):
    """Return the reads and the writes that the clients send in each second of this time."""
    before = len(bench.recorder.history)
    await asyncio.sleep(seconds)
    sent = [op.f for op in list(bench.recorder.history)[before:] if op.type is OpType.INVOKE]
    return sent.count("read") / seconds, (len(sent) - sent.count("read")) / seconds


@in_virtual_time
async def test_during_an_outage_the_reads_keep_their_rate_and_the_writes_thin_out():
    async with Bench(clients=12, rate=100) as bench:
        bench.heal(accepts=lambda node, key: False)
        waiting = asyncio.ensure_future(await_recovery(bench.run))
        reads, writes = await requests_in_outage(bench, 2.5)
        await asyncio.sleep(1)
        later_reads, later_writes = await requests_in_outage(bench, 4)
        assert later_reads == pytest.approx(reads, rel=0.25)
        assert 5 < later_writes < writes / 2
        bench.accepts = lambda node, key: True
        assert await waiting == {}
        await asyncio.sleep(0.5)
        assert (await requests_in_outage(bench, 2.5))[1] == pytest.approx(writes, rel=0.25)
