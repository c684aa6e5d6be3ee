"""The states of a run that prevent a check, against a store in memory and in virtual time."""

from tests.harness.trial.live.in_memory import Bench, in_virtual_time

from seatrial.harness.trial.live.context import broken, not_healed
from seatrial.history import FaultEvent


@in_virtual_time
async def test_a_cluster_is_healed_only_without_active_faults_and_stopped_nodes():
    bench = Bench()
    for step, is_healed in (("inject", False), ("heal", True)):
        bench.live.on_fault(FaultEvent(time_ns=1, type=step, id=0, fault="kill", description=""))
        assert (not not_healed(bench.run)) is is_healed
    bench.nodes = (1, 2)
    assert not_healed(bench.run) and not bench.run.seconds_since_heal()


@in_virtual_time
async def test_only_the_first_outage_is_kept():
    async with Bench() as bench:
        assert not broken(bench.run)
        bench.run.stop_at_outage("first")
        bench.run.stop_at_outage("second")
        assert broken(bench.run) and (bench.outage(), bench.stacks_recorded) == ("first", 1)
