"""A trial ends at a stalled majority, and only there."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.harness.trial.live.in_memory import Bench, in_virtual_time

from seatrial.checkers.majority import MajorityRecord
from seatrial.checkers.stops import StopKind
from seatrial.fault_traits import Trait
from seatrial.history import FaultEvent


def kill_node_3(bench, *, accepts, judged=0, majority=(1, 2), declared=True):
    bench.driver = SimpleNamespace(failover_time=1, sharded=False, majority_serves=declared)
    bench.accepts = lambda node, key: accepts
    bench.collected.note_majority(MajorityRecord(faults=(judged,), limit_s=8))
    event = FaultEvent(
        time_ns=bench.recorder.now_ns(),
        type="inject",
        id=0,
        fault="kill",
        description="kill node 3",
        targets=(3,),
        majority=majority,
        traits=(Trait.OUTAGE, Trait.STOPS_PROCESS),
    )
    bench.live.on_fault(event)
    return event


@pytest.mark.parametrize(
    ("accepts", "judged", "majority", "is_cut"),
    [(False, 0, (1, 2), True), (True, 0, (1, 2), False), (False, 7, (1, 2), False), (False, 0, None, False)],
    ids=["stalled", "serving", "not-judged", "no-majority"],
)
@in_virtual_time
async def test_a_short_wait_ends_only_if_a_majority_must_serve_and_does_not(accepts, judged, majority, is_cut):
    async with Bench() as bench:
        bench.run.outage_wait_s, collected = 2, bench.collected
        kill_node_3(bench, accepts=accepts, judged=judged, majority=majority)
        await asyncio.sleep(2.9)
        assert not collected.stops
        await asyncio.sleep(1)
        assert [stop.kind for stop in collected.stops] == [StopKind.OUTAGE_CUT_SHORT] * is_cut
        assert (collected.stop_faults.is_set(), collected.majority.limit_s) == (is_cut, 2 if is_cut else 8)


@pytest.mark.parametrize(
    ("accepts", "seconds", "declared", "ends_at_harm", "has_ended"),
    [
        (False, 9, True, True, True),
        (True, 9, True, True, False),
        (False, 7, True, True, False),
        (False, 9, False, True, False),
        (False, 9, True, False, False),
    ],
    ids=["stalled", "serving", "too-short", "needs-every-node", "keeps-going"],
)
@in_virtual_time
async def test_a_proven_stall_ends_the_trial_with_its_fault(accepts, seconds, declared, ends_at_harm, has_ended):
    async with Bench() as bench:
        bench.collected.ends_at_harm = ends_at_harm
        injected = kill_node_3(bench, accepts=accepts, declared=declared)
        await asyncio.sleep(seconds)
        now_ns = bench.recorder.now_ns()
        evidence = {"halted_nodes": [3], "halted_until_ns": now_ns}
        bench.live.on_fault(replace(injected, type="heal", time_ns=now_ns, evidence=evidence))
        assert [stop.kind for stop in bench.collected.stops] == [StopKind.VIOLATION] * has_ended
