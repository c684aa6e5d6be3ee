"""The live checks that write, against a store in memory and in virtual time."""

import asyncio

import pytest
from tests.harness.trial.live.in_memory import KILL, NODES, TIMEOUT, Bench, in_virtual_time, seconds_of

from seatrial.checkers.stops import StopKind
from seatrial.env import Rng
from seatrial.harness.trial.live.writes import look_for_outage
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.history import OpType


@pytest.mark.parametrize(
    ("behavior", "reason"),
    [
        ({"accepts": lambda node, key: key != "kv.x"}, "no node accepted a write of kv.x for 8 s"),
        ({"answers": lambda node, key: key != "kv.x"}, "a read of kv.x got no response for 8 s"),
        ({"accepts": lambda node, key: node != 2}, "node 2 accepted no write"),
    ],
)
@in_virtual_time
async def test_a_key_or_node_that_refuses_ends_the_run(behavior, reason):
    async with Bench() as bench:
        await bench.live.before_episode(KILL)
        await bench.stop()
        bench.write("kv.x", OpType.INFO, is_interrupted=True)
        bench.heal(**behavior)
        assert TIMEOUT <= await seconds_of(bench.live.check()) < 2 * TIMEOUT
        (found,) = bench.reasons()
        assert found.startswith(f"after the fault 'last', {reason}") and bench.outage() == found
        assert bench.collected.stop_faults.is_set() and bench.stacks_recorded == 1


@in_virtual_time
async def test_the_only_writer_is_found_once_and_then_tried_first():
    bench = Bench()
    bench.accepts = lambda node, key: node == 3
    async with bench:
        await bench.live.before_episode(KILL)
        await bench.stop()
        for key in ("kv.a", "kv.b"):
            bench.write(key, OpType.INFO, is_interrupted=True)
        bench.heal()
        await bench.live.check()
        assert (bench.nodes_of("write", "kv.a"), bench.nodes_of("write", "kv.b")) == ([1, 2, 3], [3])
        assert not bench.reasons()


@in_virtual_time
async def test_a_weak_workload_does_not_end_the_checks_of_the_others_and_few_keys_are_rewritten():
    async with Bench() as bench:
        await bench.stop()
        weak = KvWorkload(kind=bench.workload.kind, open_http=LeanHttp, consistency="eventual", prefix="weak.")
        await weak.setup(NODES, timeout=1)
        weak.generator(Rng(1))
        bench.run.workloads = [weak, bench.workload]
        keys = [f"kv.d{number}" for number in range(6)]
        for key in keys:
            bench.write(key, OpType.INFO, is_interrupted=True)
        bench.heal()
        await bench.live.check()
        assert [len(bench.nodes_of("write", key)) for key in keys] == [0, 0, 1, 1, 1, 1]
        assert bench.nodes_of("read", keys[0]) == [1, 1, 2, 2, 3, 3]


@pytest.mark.parametrize(
    ("behavior", "outage"),
    [
        ({}, ""),
        ({"accepts": lambda node, key: node == 3}, ""),
        ({"accepts": lambda node, key: False}, "after the fault 'last', no node accepted a write"),
        ({"answers": lambda node, key: False}, "no final read of kv was answered after the fault 'last'"),
    ],
    ids=["serves", "one node serves", "no writes", "no reads"],
)
@in_virtual_time
async def test_a_cluster_that_never_serves_again_is_an_outage_although_the_clients_were_idle(behavior, outage):
    async with Bench() as bench:
        bench.shape.hold()
        await asyncio.sleep(1)
        bench.heal(state=lambda node: (node, "same"), **behavior)
        await bench.live.after_episode()
        assert bench.collected.have_replicas_differed and not bench.outage()
        await bench.live.stop_load()
        await bench.live.finish()
        await look_for_outage(bench.run)
        assert bench.outage().startswith(outage) and bool(bench.outage()) is bool(outage)


@pytest.mark.parametrize(
    ("limit", "stops"), [(9000, []), (100, [StopKind.LARGE_VALUES_REFUSED]), (0, [StopKind.OUTAGE])]
)
@in_virtual_time
async def test_large_values_are_blamed_only_if_a_small_one_is_accepted(limit, stops):
    bench = Bench(value_size=5000)
    bench.value_bytes_max = limit
    async with bench:
        await bench.checks.writes.require_large_write()
    assert [stop.kind for stop in bench.collected.stops] == stops
