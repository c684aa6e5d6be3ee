"""Volleys of simultaneous requests, against a store in memory and in virtual time."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.harness.trial.live.in_memory import KILL, NODES, TIMEOUT, Bench, in_virtual_time, now

from seatrial.env import Rng
from seatrial.harness.cluster.cues import Cue, CueKind, Cues
from seatrial.harness.faults.plan import FaultPlan, Load
from seatrial.history import FaultEvent
from seatrial.lifetimes.cancellation import cancel_and_wait

PLAN = FaultPlan((replace(KILL, kind="preempt", duration_us=2_000_000, load=Load.VOLLEYS), KILL))


class Contended(Bench):
    """A store whose writes take 10 ms, or never end once it `is_deadlocked`."""

    is_deadlocked = False

    def __init__(self, **workload):
        super().__init__(**workload)
        self.cues = Cues()

    def _client(self):
        store = self

        class Locking(super()._client()):
            async def write(self, key, value):
                await asyncio.sleep(1000 if store.is_deadlocked else 0.01)
                await super().write(key, value)

        return Locking

    def record(self, type, number):
        kind = PLAN.faults[number].kind
        self.live.on_fault(FaultEvent(time_ns=self.recorder.now_ns(), type=type, id=number, fault=kind, description=""))

    @asynccontextmanager
    async def volleys(self):
        """Keep the plan's first fault active for the block, which begins after some volleys, and await the last one."""
        async with self:
            task = asyncio.ensure_future(self.live.contention.run(PLAN, [self.workload], NODES, Rng(1)))
            await asyncio.sleep(0)
            self.record("inject", 0)
            await asyncio.sleep(0.3)
            yield
            self.record("heal", 0)
            await self.live.contention.wait_for_volleys()
            self.is_deadlocked = False
            assert not self.shape.is_held
            await cancel_and_wait([task])


@in_virtual_time
async def test_volleys_replace_the_load_during_their_fault():
    bench = Contended()
    async with bench.volleys():
        events = bench.recorder.events
        await asyncio.sleep(0.3)
        assert bench.shape.is_held and bench.recorder.events > events
    assert not bench.reasons()


@in_virtual_time
async def test_a_request_that_is_never_answered_is_an_outage_even_if_its_fault_ends_first():
    bench = Contended()
    async with bench.volleys():
        bench.is_deadlocked = True
        await asyncio.sleep(1)
    assert "got no response for 8 s, although no node or link had failed" in bench.outage()
    assert bench.collected.stop_faults.is_set() and bench.stacks_recorded == 1


@pytest.mark.parametrize("disturbance", ["election", "kill"])
@in_virtual_time
async def test_a_request_that_met_an_election_or_another_fault_need_not_be_answered(disturbance):
    bench = Contended()
    async with bench.volleys():
        bench.is_deadlocked = True
        await asyncio.sleep(TIMEOUT - 2)
        if disturbance == "election":
            bench.cues.emit(Cue(CueKind.ELECTION, 2))
        else:
            bench.record("inject", 1)
    assert not bench.reasons()


@in_virtual_time
async def test_a_weak_store_keeps_its_ordinary_load():
    bench = Contended(consistency="eventual")
    async with bench.volleys():
        assert not bench.shape.is_held and bench.shape.interval(1, now()) < 1
