"""A trial that is told of a known outage ends at a stalled majority, and only there."""

import asyncio

import pytest
from tests.harness.trial.live.in_memory import Bench, in_virtual_time

from seatrial.checkers.majority import MajorityRecord
from seatrial.checkers.stops import StopKind
from seatrial.harness.trial.live.known_outage import end_at_stalled_majority
from seatrial.history import FaultEvent


@pytest.mark.parametrize(
    ("accepts", "judged", "majority", "is_cut"),
    [(False, 0, (1, 2), True), (True, 0, (1, 2), False), (False, 7, (1, 2), False), (False, 0, None, False)],
    ids=["stalled", "serving", "not-judged", "no-majority"],
)
@in_virtual_time
async def test_only_a_majority_that_must_serve_and_does_not_ends_the_trial(accepts, judged, majority, is_cut):
    async with Bench() as bench:
        bench.driver, collected = type("Driver", (), {"failover_time": 1}), bench.collected
        bench.run.outage_wait_s = 2
        bench.accepts = lambda node, key: accepts
        collected.note_majority(MajorityRecord(faults=(judged,), limit_s=30))
        now_ns = bench.recorder.now_ns()
        collected.note_fault(
            FaultEvent(time_ns=now_ns, type="inject", id=0, fault="", description="", majority=majority)
        )
        watching = asyncio.ensure_future(end_at_stalled_majority(bench.run))
        await asyncio.sleep(2.9)
        assert not collected.stops
        await asyncio.sleep(1)
        watching.cancel()
        assert [stop.kind for stop in collected.stops] == [StopKind.OUTAGE_CUT_SHORT] * is_cut
        assert (collected.stop_faults.is_set(), collected.majority.limit_s) == (is_cut, 2 if is_cut else 30)
