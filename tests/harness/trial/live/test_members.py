"""The checks of a run follow its members, and a removed node's stale reads count only if its system rules them out."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.harness.trial.judge.records import fault
from tests.harness.trial.live.in_memory import Bench, in_virtual_time

from seatrial.checkers.base import Evidence, Validity, merge, run_checkers
from seatrial.checkers.stops import StopKind
from seatrial.harness.faults.membership import RemoveMember
from seatrial.membership import Standing


def removal_of_node_3(**evidence):
    return [replace(event, targets=(3,), traits=RemoveMember.traits) for event in fault("remove-member", 0, **evidence)]


@pytest.mark.parametrize(
    ("removed_nodes", "stale_node", "validity"),
    [("running", 3, Validity.VALID), ("refusing", 3, Validity.INVALID), ("running", 2, Validity.INVALID)],
)
@in_virtual_time
async def test_stale_reads_during_a_removal(removed_nodes, stale_node, validity):
    inject, _ = removal_of_node_3()
    async with Bench(clients=6) as bench:
        bench.driver = SimpleNamespace(**vars(bench.driver), removed_nodes=removed_nodes)
        bench.standings[3] = Standing.REMOVED
        bench.live.on_fault(inject)
        bench.empty_nodes = [stale_node]
        await asyncio.sleep(5)
    assert [endpoint.id for endpoint in bench.run.endpoints] == [1, 2]
    assert merge(run_checkers(bench.workload.checkers(), Evidence(history=bench.recorder.history))) is validity


@in_virtual_time
async def test_a_removal_that_is_never_accepted_ends_the_run():
    async with Bench() as bench:
        bench.driver = SimpleNamespace(**vars(bench.driver), removed_nodes="running")
        bench.standings[3] = Standing.UNDECIDED
        for event in removal_of_node_3(not_removed=3):
            bench.live.on_fault(replace(event, reason="remove_member failed"))
    assert [(stop.kind, stop.text) for stop in bench.collected.stops] == [
        (StopKind.FAULT_FAILED, "remove_member failed")
    ]
    assert bench.recorder.leaving == {3}
