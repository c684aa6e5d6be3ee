"""Starts a node again if it exits while it joins a new cluster whose nodes report no leader.

Without a status, the harness cannot wait for the first node's election, and many programs exit if they are refused.

Invariant: only an orderly exit before the start timeout is retried, and each retry is noted. Any other exit is a crash.
"""

from __future__ import annotations

import asyncio
import signal
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.diagnosis import ADDRESS_IN_USE
from seatrial.harness.environments.local.shutdown import status_of_crash
from seatrial.lifetimes.cancellation import finish_all
from seatrial.text.wording import plural

RETRY_PAUSE_S: Final = 0.25
SETTLE_S: Final = 1.0  # A node may listen before it asks to join, so it counts as joined only after this time.
POLL_S: Final = 0.05


class Joins:
    """The first starts of one cluster's nodes."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self._cluster = cluster
        self._now = asyncio.get_running_loop().time
        self._timeout_s = cluster.driver.start_timeout or cluster.spec.start_timeout
        self._first_start: dict[int, float] = {}
        self._exits: dict[int, list[NodeExited]] = defaultdict(list)

    @contextmanager
    def retrying(self) -> Iterator[None]:
        """During the block, keep the exits that are retried out of the cluster's `unexpected_exits`."""
        self._cluster.is_retried = self._accept
        try:
            yield
        finally:
            self._cluster.is_retried = None
            for node, exits in sorted(self._exits.items()):
                self._cluster.note_start(
                    f"node {node} exited {plural(len(exits), 'time')} while it joined the cluster, and was started "
                    f"again ({exits[-1].summary})"
                )

    def _accept(self, exited: NodeExited) -> bool:
        node = exited.node
        if node is None or node == self._cluster.nodes[0] or self._cluster.driver.tells_leader or exited.cause:
            return False
        if self._now() + RETRY_PAUSE_S >= self._first_start[node] + self._timeout_s or not _is_orderly(exited):
            return False
        self._exits[node].append(exited)
        return True

    async def start(self, node: int) -> None:
        """Start a node until it becomes ready. Raises NodeExited for an exit that is not retried."""
        self._first_start.setdefault(node, self._now())
        while True:
            retried = len(self._exits.get(node, ()))
            if retried:
                await asyncio.sleep(RETRY_PAUSE_S)
            try:
                return await self._cluster.start(node)
            except NodeExited:
                if len(self._exits.get(node, ())) == retried:
                    raise

    async def settle(self) -> None:
        """Wait until no node has exited for `SETTLE_S`, and start those that do. A status makes this unnecessary."""
        cluster = self._cluster
        if cluster.driver.tells_leader or len(cluster.nodes) == 1:
            return
        deadline = self._now() + SETTLE_S
        while self._now() < deadline:
            await asyncio.sleep(POLL_S)
            if cluster.unexpected_exits:
                raise cluster.unexpected_exits[0]
            if down := [node for node in cluster.nodes if node not in cluster.running()]:
                await finish_all(map(self.start, down))
                deadline = self._now() + SETTLE_S


def _is_orderly(exited: NodeExited) -> bool:
    """Return whether the program itself gave up, without a signal, a panic or a conflict that a retry cannot end."""
    if exited.exit_status < 0 or ADDRESS_IN_USE.search(exited.log_tail) or "Sanitizer" in exited.log_tail:
        return False
    return status_of_crash([exited.exit_status], exited.log_tail, signal.SIGTERM) is None
