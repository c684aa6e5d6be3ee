"""The steps before and after an episode, against replicas in memory and in virtual time."""

import asyncio
from dataclasses import replace

import pytest
from tests.harness.trial.live.in_memory import KILL, Bench, in_virtual_time, now, seconds_of

from seatrial.harness.faults.plan import Load
from seatrial.harness.faults.targets import Target
from seatrial.harness.trial.live.serving import await_final_recovery, await_recovery
from seatrial.history import OpType


@in_virtual_time
async def test_a_slow_replica_is_awaited_and_the_wait_is_announced():
    async with Bench() as bench:
        until = now() + 6
        bench.heal(state=lambda node: (1 if now() > until else node, "same"))
        await bench.live.after_episode()
        assert not bench.reasons()
        assert bench.phases == ["waiting for the replicas to agree and accept writes", "under faults"]


@in_virtual_time
async def test_between_episodes_reads_are_not_awaited_and_a_steady_load_is_not_stopped():
    async with Bench(stops_load=False) as bench:
        bench.heal(answers=lambda node, key: False, state=lambda node: (node, ""))
        assert await seconds_of(bench.live.after_episode()) < 1
        assert await seconds_of(bench.live.before_episode(replace(KILL, load=Load.IDLE))) < 1
        assert "--load-shape steady" in bench.collected.rounds[0].skipped["convergence"]
        assert not bench.reasons()


@in_virtual_time
async def test_clients_that_send_nothing_are_awaited_only_briefly():
    async with Bench() as bench:
        await bench.stop()
        await asyncio.sleep(1)
        bench.heal()
        began = now()
        assert await await_recovery(bench.run) == {}
        assert 3 <= now() - began < 3.2
        assert 3 <= await seconds_of(bench.live.before_episode(KILL)) < 3.2
        bench.shape.hold()
        assert await seconds_of(bench.live.before_episode(KILL)) < 0.1
        assert await seconds_of(bench.live.after_episode()) < 0.1


@in_virtual_time
async def test_an_episode_at_rest_follows_one_acknowledged_write():
    async with Bench() as bench:
        bench.heal(accepts=lambda node, key: node != 1)
        await bench.live.before_episode(replace(KILL, load=Load.AT_REST))
        assert [(f, node) for f, node, _ in bench.requests[-2:]] == [("write", 1), ("write", 2)]
        assert bench.shape.is_quiet(now())


@in_virtual_time
async def test_the_other_loads_of_an_episode():
    async with Bench(single_writes=7) as bench:
        await bench.live.before_episode(replace(KILL, load=Load.SINGLE_WRITES))
        assert bench.workload.registers.only_single_writes == 7 and not bench.shape.is_quiet(now())
        await bench.live.check()
        assert bench.workload.registers.only_single_writes == 0
        assert await seconds_of(bench.live.before_episode(replace(KILL, load=Load.IDLE))) > 2
        assert bench.shape.is_quiet(now())


@pytest.mark.parametrize(
    ("changes", "is_tracked"),
    [({}, True), ({"kind": "kill"}, False), ({"load": Load.ANY}, False), ({"target": Target.ONE}, False)],
)
@in_virtual_time
async def test_writes_are_tracked_before_a_power_failure_of_all_nodes(changes, is_tracked):
    async with Bench() as bench:
        fault = replace(KILL, kind="power-failure", load=Load.STEADY, target=Target.ALL)
        await bench.live.before_episode(replace(fault, **changes))
        assert bench.tracked == [bench.nodes] * is_tracked


@in_virtual_time
async def test_the_nodes_that_accept_writes_are_found_only_before_the_first_fault():
    async with Bench(reads=1.0) as bench:
        assert await seconds_of(bench.live.before_episode(KILL)) < 0.1  # No write of the load is awaited.
        assert {node for f, node, _ in bench.requests if f == "write"} == {1, 2, 3}
        bench.heal()
        await bench.live.before_episode(KILL)
        assert not [node for f, node, _ in bench.requests if f == "write"]
        bench.heal(accepts=lambda node, key: False)
        bench.write("kv.x", OpType.FAIL)
        await await_final_recovery(bench.run)
        assert bench.outage()


@pytest.mark.parametrize("accepts", [True, False])
@in_virtual_time
async def test_a_run_whose_large_values_are_all_refused_ends_before_its_first_fault(accepts):
    bench = Bench()
    bench.accepts = lambda node, key: accepts
    bench.live.start_load(value_size=5000)
    await asyncio.sleep(1)
    await bench.live.before_episode(KILL)
    await bench.stop()
    assert (bench.collected.stop_faults.is_set(), bench.collected.outage) == (not accepts, "")
