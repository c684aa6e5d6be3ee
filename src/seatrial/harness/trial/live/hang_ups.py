"""Finds out whether a node's dead threads are only those of connections whose client has hung up.

Invariant: this runs after all other checks, and only if a thread has died, so it can only withdraw a problem.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from seatrial.harness.cluster.driver import NoAnswer, accepts
from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.output.rundir import RunDirectory, write_whole, writing
from seatrial.harness.trial.judge.dead_threads import HANG_UPS, HangUps, dead_threads
from seatrial.harness.trial.judge.thread_logs import LOGS, deaths_in

POLL_S: Final = 0.05
DEATH_WITHIN_S: Final = 1.0


async def try_hang_ups(nodes: Sequence[Node], run: RunDirectory) -> None:
    """Open and close connections to each node with a dead thread, and record what it logs. Raises CannotRecord."""
    await asyncio.gather(*(_try_node(node, run) for node in nodes if dead_threads(run, [node.id], ())))


async def _try_node(node: Node, run: RunDirectory) -> None:
    logs = [run.node(node.id) / name for name in LOGS]
    loop = asyncio.get_running_loop()
    records: list[HangUps] = []
    for address in node.ports.values():
        began_at, before = loop.time(), _sizes(logs)
        has_ended_threads = await _hang_up_repeatedly(address, logs)
        after = _sizes(logs)
        if has_ended_threads:  # Threads that die on a timer keep dying during an equally long pause.
            await asyncio.sleep(loop.time() - began_at)
        records += map(HangUps, LOGS, before, after, _sizes(logs))
    with writing(run.hang_ups(node.id)):
        write_whole(run.hang_ups(node.id), msgspec.json.encode(records).decode() + "\n")


async def _hang_up_repeatedly(address: Address, logs: Sequence[Path]) -> bool:
    """Return whether the death of a thread has followed each time."""
    for _ in range(HANG_UPS):
        sizes = _sizes(logs)
        try:
            await asyncio.wait_for(accepts(address), DEATH_WITHIN_S)
        except (NoAnswer, TimeoutError):
            return False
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
