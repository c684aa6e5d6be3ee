"""Appends that do not fit into the leader's log wait in order, and each one eventually succeeds or fails."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace

import pytest
from group_cluster import GroupCluster, eventually

from seatrial import marks
from seatrial.server.kafka import backend
from seatrial.server.partitions.append_queue import AppendQueue
from seatrial.server.replication.replica import Replica

WINDOW = 3_500  # three values
VALUE = bytes(1_000)


def with_small_window(replica: Replica) -> AppendQueue:
    core = replica.node._core
    core.config = replace(core.config, max_uncommitted_bytes=WINDOW)
    return AppendQueue(replica)


def append(cluster: GroupCluster, queue: AppendQueue, name: str, value: bytes = VALUE) -> asyncio.Future[object]:
    return queue.append(cluster.put(name.encode(), value)[0])


def test_queued_appends_are_applied_in_order(run_cluster: Callable[..., None]) -> None:
    async def scenario(cluster: GroupCluster) -> None:
        queue = with_small_window(await cluster.leader())
        applied: list[int] = []
        for number in range(20):
            # The sixth is larger than all that may be under way, and those behind it would fit before it.
            future = append(cluster, queue, f"k{number}", bytes(2 * WINDOW) if number == 5 else VALUE)
            future.add_done_callback(lambda _, number=number: applied.append(number))
        placed = queue.last_placed()
        assert placed is not None
        await asyncio.wait_for(placed, 20)
        assert queue.last_placed() is None
        await eventually(lambda: len(applied) == 20, lambda: applied)
        assert applied == list(range(20))

    run_cluster(scenario)


def test_an_append_that_may_not_wait_is_rejected_and_a_waiting_one_can_be_withdrawn(
    run_cluster: Callable[..., None],
) -> None:
    async def scenario(cluster: GroupCluster) -> None:
        leader = await cluster.leader()
        queue = with_small_window(leader)
        marks.counts.pop("an append was withdrawn before its leader's log had room", None)
        futures = [append(cluster, queue, f"k{number}") for number in range(5)]
        with pytest.raises(backend.ProposalDropped):
            queue.append(cluster.put(b"small", b"")[0], may_wait=False)
        futures[-2].cancel()
        await asyncio.wait_for(futures[-1], 20)
        machine = cluster.machines[leader.node.node_id]
        assert [machine.get(f"k{number}".encode()) is not None for number in range(5)] == [
            True,
            True,
            True,
            False,
            True,
        ]
        assert "an append was withdrawn before its leader's log had room" in marks.counts

    run_cluster(scenario)


@pytest.mark.slow
@pytest.mark.full
def test_a_leader_that_is_none_any_more_refuses_what_waits(run_cluster: Callable[..., None]) -> None:
    async def scenario(cluster: GroupCluster) -> None:
        leader = await cluster.leader()
        queue = with_small_window(leader)
        cluster.wires.isolate(leader.node.node_id)
        futures = [append(cluster, queue, f"k{number}") for number in range(6)]
        for future in futures[3:]:
            with pytest.raises(backend.NotLeader):
                await asyncio.wait_for(future, 20)
        for future in futures[:3]:
            with pytest.raises(backend.OutcomeUnknown):
                await asyncio.wait_for(future, 20)

    run_cluster(scenario)


def test_a_group_that_is_closed_refuses_what_waits(run_cluster: Callable[..., None]) -> None:
    async def scenario(cluster: GroupCluster) -> None:
        leader = await cluster.leader()
        queue = with_small_window(leader)
        cluster.wires.isolate(leader.node.node_id)
        futures = [append(cluster, queue, f"k{number}") for number in range(4)]
        leader.close()
        errors = await asyncio.wait_for(asyncio.gather(*futures, return_exceptions=True), 20)
        assert list(map(type, errors)) == [backend.OutcomeUnknown] * 3 + [backend.NotLeader]

    run_cluster(scenario)
