"""The last phase of a run, against replicas in memory and in virtual time."""

import asyncio

import pytest
from tests.harness.trial.live.in_memory import Bench, in_virtual_time

from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.replica_equality import ReplicaEquality
from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.trial.live import final_phase


@pytest.mark.parametrize(
    ("behavior", "outage"),
    [
        ({}, ""),
        ({"accepts": lambda node, key: node == 3}, ""),
        ({"accepts": lambda node, key: False}, "after the fault 'last', no node accepted a write"),
        ({"answers": lambda node, key: False}, "no read of kv was answered after the fault 'last'"),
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
        assert bench.collected.diverged and not bench.outage()
        await bench.live.stop_load()
        await bench.live.finish()
        await final_phase.look_for_outage(bench.quiet)
        assert bench.outage().startswith(outage) and bool(bench.outage()) is bool(outage)


@pytest.mark.parametrize(("stops_load", "last_seen"), [(True, 1), (False, 2)], ids=["episodes", "steady load"])
@in_virtual_time
async def test_final_reads_do_not_hide_a_replica_that_stayed_behind_after_the_last_episode(stops_load, last_seen):
    async def no_consensus(timeout):
        await asyncio.sleep(timeout)
        raise DeadlineExceeded("consensus of all nodes", timeout, {})

    async with Bench(stops_load=stops_load) as bench:
        await bench.live.stop_load()
        bench.heal(state=lambda node: (1 if node == 3 and not bench.requests else 2, "same"))
        bench.wait_for_consensus = no_consensus
        await bench.live.finish()
    assert bench.requests
    assert [sample.last_applied for sample in bench.samples if sample.node == 3][-1] == last_seen


@pytest.mark.parametrize(("content", "validity"), [("same", Validity.VALID), ("other", Validity.INVALID)])
@in_virtual_time
async def test_replicas_are_compared_although_background_work_spoiled_their_first_digests(content, validity):
    def state(node):
        poll = (bench.digests - 1) // len(bench.nodes)
        return (poll, None) if poll < 2 else (2, content if node == 3 else "same")

    async def consensus(timeout):
        pass

    async with Bench() as bench:
        await bench.live.stop_load()
        bench.heal(state=state, wait_for_consensus=consensus)
        await bench.live.finish()
    evidence = Evidence(history=bench.recorder.history, statuses=bench.samples)
    assert ReplicaEquality().check(evidence).validity is validity
