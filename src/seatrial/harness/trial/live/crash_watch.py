"""Reacts to unexpected exits during a run on real processes.

Every exit is reported at once. An exit counts as a crash unless an injected fault explains it. Crashes are stored in
the run directory, so that they are part of the verdict even if the run is cut short.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from seatrial.checkers.stops import KEEP_GOING
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.environments.exact.event_loop import doze
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.run_record import store_crashes

POLL_S = 0.05
EXACT_POLL_S = 0.25
IDLE_POLL_S = 2.0


class CrashWatch:
    """Watches one cluster for unexpected exits. `notify` is called with a description and the log tail of each."""

    def __init__(
        self, cluster: Cluster, run: RunDirectory, notify: Callable[[str], None], *, ends_at_crash: bool = False
    ) -> None:
        self.crashes: list[NodeExited] = []
        self.written_off: set[int] = set()  # The nodes that are running but never became ready.
        self._overdue: dict[int, str] = {}
        self._cluster = cluster
        self._run = run
        self._notify = notify
        self._ends_at_crash = ends_at_crash
        self._seen = 0

    async def run(self, give_up: Callable[[str], None]) -> None:
        """Poll for unexpected exits until cancelled.

        `give_up` is called once, with the reason, if a node cannot be restarted or the remaining nodes are not a
        majority. With `ends_at_crash`, any node that crashes and stays down is such a reason.
        """
        while (reason := self._hopeless()) is None:
            await self._pause()
            self.scan()
        give_up(reason)
        while True:
            await self._pause()
            self.scan()

    async def _pause(self) -> None:
        await doze(EXACT_POLL_S if self._cluster.has_engine else POLL_S, at_most_s=IDLE_POLL_S)

    def scan(self) -> None:
        """Handle the exits since the last call. Raises CannotRecord."""
        cluster = self._cluster
        new, self._seen = cluster.unexpected_exits[self._seen :], len(cluster.unexpected_exits)
        for exited in new:
            self._handle(exited)
        before, self._overdue = self._overdue, cluster.overdue_nodes()
        for node in self._overdue.keys() - before.keys():
            self._notify(self._overdue[node])
        crashes = [crash for crash in cluster.crashes() if not cluster.may_exit[self._node_of(crash)]]
        if crashes != self.crashes:
            self.crashes = crashes
            store_crashes(self._run, crashes)

    def lost_nodes(self) -> list[int]:
        """Return the nodes that have crashed and are still down, and those that never became ready."""
        self.scan()
        return sorted({self._node_of(crash) for crash in self._last_exits()} | self.written_off)

    def _handle(self, exited: NodeExited) -> None:
        node = self._node_of(exited)
        if exited.fault is not None:
            self._notify(f"{exited.summary} (attributed to the fault '{exited.fault}'; restarting the node)")
        elif node and (exited not in self._cluster.crashes() or self._cluster.may_exit[node]):
            self._notify(f"{exited.summary} (the active fault allows this)")
        else:
            self._notify(str(exited))

    def _hopeless(self) -> str | None:
        last = self._last_exits()
        members = self._cluster.membership
        if failed := [crash for crash in last if crash.starting]:
            return f"{failed[0].who} could not be restarted"
        if last and not members.can_spare([self._node_of(crash) for crash in last]):
            return f"{len(last)} of {len(members.possible_voters)} nodes had crashed"
        return f"{last[0].who} had crashed ({KEEP_GOING})" if last and self._ends_at_crash else None

    def _last_exits(self) -> Sequence[NodeExited]:
        """Return the crashes after which the node has not been started again, and will not be."""
        unplanned = [crash for crash in self.crashes if not crash.stopping]  # A fault restarts the node that it stops.
        return [
            crash
            for crash in unplanned
            if (node := self._node_of(crash)) and self._cluster.node_state(node).incarnation == crash.incarnation
        ]

    def _node_of(self, exited: NodeExited) -> int:
        """Return the id of the node, or 0 for a process of the harness."""
        return exited.node or 0
