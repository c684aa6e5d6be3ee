"""Finds out whether a node's dead threads are only those of connections whose client has hung up.

Invariant: this runs after all other checks, and only if a thread has died, so it can only withdraw a problem.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final, TypeAlias

import msgspec

from seatrial.checkers.access import is_read_name
from seatrial.env import Rng
from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.output.rundir import RunDirectory, write_whole, writing
from seatrial.harness.trial.judge.dead_threads import HANG_UPS, HangUps, dead_threads
from seatrial.harness.trial.judge.thread_logs import LOGS, deaths_in
from seatrial.harness.workloads.base import Workload

POLL_S: Final = 0.05
HOLD_S: Final = 0.5
DEATH_WITHIN_S: Final = 1.0
OPEN_WITHIN_S: Final = 5.0

logger = logging.getLogger(__name__)

# Opens a connection, which closes at the end of its block.
Opener: TypeAlias = Callable[[], AbstractAsyncContextManager[None]]


async def try_hang_ups(
    nodes: Sequence[Node], workloads: Sequence[Workload], run: RunDirectory, thread_count: Callable[[int], int]
) -> None:
    """Open and close connections to each node with a dead thread, and record what it logs. Raises CannotRecord."""
    await asyncio.gather(*(_try_node(node, workloads, run, thread_count) for node in nodes))


async def _try_node(
    node: Node, workloads: Sequence[Workload], run: RunDirectory, thread_count: Callable[[int], int]
) -> None:
    openers: list[Opener] = [partial(_unused_connection, address) for address in node.ports.values()]
    openers += [partial(_connection_after_read, workload, node) for workload in workloads]
    records: list[HangUps] = []
    for opener in openers:
        if not dead_threads(run, [node.id], ()):
            break
        records += await _try(opener, [run.node(node.id) / name for name in LOGS], partial(thread_count, node.id))
        with writing(run.hang_ups(node.id)):
            write_whole(run.hang_ups(node.id), msgspec.json.encode(records).decode() + "\n")


@asynccontextmanager
async def _unused_connection(address: Address) -> AsyncIterator[None]:
    _, writer = await asyncio.open_connection(*address)
    with closing(writer):
        yield


@asynccontextmanager
async def _connection_after_read(workload: Workload, node: Node) -> AsyncIterator[None]:
    reads = [request for request in workload.final([node]) if is_read_name(request.f)]
    client = workload.client([node], 0, Rng(0))
    try:
        for read in reads[:1]:
            await client.perform(replace(read, node=node.id))
        yield
    finally:
        await asyncio.wait_for(client.close(), OPEN_WITHIN_S)


async def _try(opener: Opener, logs: Sequence[Path], thread_count: Callable[[], int]) -> list[HangUps]:
    """Hold some connections open, close them one at a time, and then pause for as long as that took."""
    loop = asyncio.get_running_loop()
    await asyncio.sleep(HOLD_S)  # The threads of earlier connections end meanwhile.
    opened = before = after = _sizes(logs)
    threads = thread_count()
    try:
        async with AsyncExitStack() as stack:
            connections = [await stack.enter_async_context(AsyncExitStack()) for _ in range(HANG_UPS)]
            async with asyncio.timeout(OPEN_WITHIN_S):
                for connection in connections:
                    await connection.enter_async_context(opener())
            await asyncio.sleep(HOLD_S)
            began_at, held = loop.time(), _sizes(logs)
            if await _each_ends_a_thread(connections, logs):
                before, after = held, _sizes(logs)
                await asyncio.sleep(loop.time() - began_at)
    except Exception as error:  # It may come from a user's client. The dead threads then remain problems.
        logger.warning("the test of closed connections failed: %r", error)
    record = partial(HangUps, lost_threads=threads - thread_count())
    return list(map(record, LOGS, opened, before, after, _sizes(logs)))


async def _each_ends_a_thread(connections: Sequence[AsyncExitStack], logs: Sequence[Path]) -> bool:
    for connection in connections:
        sizes = _sizes(logs)
        await connection.aclose()
        if not await _death_follows(logs, sizes):
            return False
    return True


async def _death_follows(logs: Sequence[Path], sizes: Sequence[int]) -> bool:
    for _ in range(round(DEATH_WITHIN_S / POLL_S)):
        await asyncio.sleep(POLL_S)
        if any(list(deaths) for deaths in map(deaths_in, logs, sizes)):
            return True
    return False


def _sizes(logs: Sequence[Path]) -> list[int]:
    return [log.stat().st_size if log.exists() else 0 for log in logs]
