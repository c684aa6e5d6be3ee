"""Finds the leader of a system without a status: the only node that acknowledges writes.

The other nodes may refuse a write, redirect it or not respond. A node that passes a write on looks like a leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Final, NamedTuple, TypeAlias

from seatrial.harness.cluster.errors import ClusterError, DeadlineExceeded
from seatrial.lifetimes.cancellation import cancel_and_wait

GRACE_S: Final = 0.5  # Once a node has acknowledged its write, the others get this long to do so too.
PAUSE_S: Final = 0.1


class Attempt(NamedTuple):
    """The outcome of a write: the node that acknowledged it, after any redirects, or else the error."""

    acknowledged_by: int | None
    error: str = ""

    def describe(self) -> str:
        return self.error if self.acknowledged_by is None else f"node {self.acknowledged_by} acknowledged its write"


Write: TypeAlias = Callable[[int], Awaitable[Attempt]]  # It sends a write to a node.


class SeveralWriters(ClusterError):
    """Several nodes acknowledge writes, so only a status could show which of them leads."""


async def wait_for_sole_writer(
    write: Write, running: Callable[[], Sequence[int]], allowed: Collection[int], timeout: float
) -> int:
    """Write to all running nodes until the same one of the `allowed` nodes alone has acknowledged twice in a row.

    One round is not enough, because the followers of a new leader may refuse writes only until they learn of it.

    Raises:
        SeveralWriters: Several nodes acknowledged writes twice in a row.
        DeadlineExceeded: There was no such node in time.
    """
    now = asyncio.get_running_loop().time
    deadline = now() + timeout
    before: set[int] = set()
    while True:
        attempts = await _write_to_each(write, running())
        writers = {one.acknowledged_by for one in attempts.values() if one.acknowledged_by is not None}
        if len(writers) > 1 and writers == before:
            raise SeveralWriters(
                f"the leader is unknown, because nodes {sorted(writers)} all acknowledge writes: add the method "
                "`status` to the system's driver, or [status] to its TOML file"
            )
        is_candidate = len(writers) == 1 and writers.issubset(allowed)
        if is_candidate and writers == before:
            return writers.pop()
        if now() >= deadline and (before or not is_candidate):
            seen = {node: attempt.describe() for node, attempt in attempts.items()}
            raise DeadlineExceeded(f"node among {sorted(allowed)} that alone acknowledges writes", timeout, seen)
        before = writers
        await asyncio.sleep(PAUSE_S)


async def _write_to_each(write: Write, nodes: Sequence[int]) -> dict[int, Attempt]:
    tasks = {node: asyncio.ensure_future(write(node)) for node in nodes}
    try:
        pending = set(tasks.values())
        while pending:
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            if pending and any(task.result().acknowledged_by is not None for task in done):
                await asyncio.wait(pending, timeout=GRACE_S)
                break
        return {node: task.result() if task.done() else Attempt(None, "no response") for node, task in tasks.items()}
    finally:
        await cancel_and_wait(list(tasks.values()))
