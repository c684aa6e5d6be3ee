"""A cluster of processes on this machine, with proxies between them, or each in a network namespace.

Rule: as in `nodes` and `cluster`.  Knows nothing of how the processes and proxies are set up (`spawn`).
"""

from __future__ import annotations

import asyncio
import re
import signal
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Any

import httpx

from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.driver import Driver, NodePlace
from seatrial.harness.cluster.errors import ClusterError, NodeExited
from seatrial.harness.cluster.links import Links, Message
from seatrial.harness.cluster.message_filters import FilterFault, NodeFilters, filtered
from seatrial.harness.cluster.node_group import ExitReport
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.cluster.status import NodeStatus
from seatrial.harness.local.linux import disk_faults
from seatrial.harness.local.listeners import has_foreign_listener
from seatrial.harness.local.machine_faults import LocalMachines
from seatrial.harness.local.netns.client import Network
from seatrial.harness.local.nodes import Nodes, http_client
from seatrial.harness.local.process_tree import family
from seatrial.harness.rundir import RunDirectory
from seatrial.inputs import cancellation
from seatrial.inputs.cancellation import to_the_end

FILTER_ERRORS = re.compile(r"interrupted system call|function not implemented|\bEINTR\b|\bENOSYS\b", re.IGNORECASE)
FILTER_ERROR_LINES = 20
ANSWER_S = 120.0  # who asks has a limit of its own


class ProcessCluster(Nodes, Cluster):
    """Processes, the proxies between them, and what they say."""

    def __init__(self, spec: ClusterSpec, driver: Driver, run: RunDirectory, places: Mapping[int, NodePlace]) -> None:
        Nodes.__init__(self, driver, run, places, start_timeout=spec.start_timeout)
        Cluster.__init__(self)
        self.spec = spec
        self._local = LocalMachines(
            spec.needs,
            self.processes,
            run.root / "disks",
            data=self.data_directory,
            pid=self._pid,
            kill=self.kill,
        )
        self._local.configuration = self.configuration.paths
        self.machines = self._local
        self.record_files = self._local.record_files
        # Set where there are proxies; makes those of a node that the cluster did not begin with.
        self.make_place: Callable[[int], Awaitable[NodePlace]] | None = None
        self._proxies: Links | None = None
        self._network: Network | None = None
        self._filters: list[NodeFilters] = []  # of the faults under way
        self._refusing: dict[int, asyncio.Task[None]] = {}  # For each node, the request that reported its last exit.
        self._closing = False

    def _pid(self, node: int) -> int:
        """0 where it is down: its number may be somebody else's now."""
        state = self.node_state(node)
        return 0 if state.state == "down" else state.pid

    async def close(self) -> None:
        self._closing = True
        async with AsyncExitStack() as stack:
            stack.push_async_callback(cancellation.dismiss, self._refusing.values())
            if self._network is not None:
                stack.callback(self._network.close)
            stack.callback(self._local.close)
            stack.push_async_callback(super().close)
            if self._local.images is not None:  # before directories are removed
                await self.processes.kill_all()
                await self._local.images.close()

    def crashes(self) -> list[NodeExited]:
        """As ever; but once nobody answers for the nodes' disks, all their calls fail, and no exit is their fault."""
        found = super().crashes()
        return found[: 1 + next((n for n, exited in enumerate(found) if exited.who == disk_faults.NAME), len(found))]

    def attach(self, links: Links) -> None:
        """The proxies are up: from now on network faults can be carried out."""
        self._links = self._proxies = links

    def attach_network(self, network: Network) -> None:
        """Each node has a network namespace: it starts there, and network faults are carried out on its packets."""
        self._links = self._network = network
        self.has_packets = True

    def filtered(
        self, nodes: Sequence[int], requests: Sequence[Mapping[str, Any]]
    ) -> AbstractAsyncContextManager[FilterFault]:
        """Filter messages on these nodes, each by these requests (the bodies that `--test-hooks` takes)."""
        urls = {node: self.addresses(node).http or "" for node in nodes}
        return filtered(NodeFilters(self._http, urls, requests), self._filters)

    def open_http(self) -> httpx.AsyncClient:
        return http_client(ANSWER_S)

    async def start(self, node: int, timeout: float | None = None) -> None:
        await self._proxies_updated(node)
        was_refusing = node in self._refusing
        if was_refusing and self.spec.toxiproxy is not None:  # Toxiproxy does not notice that the node is back.
            await self._set_down(node, down=False)
        await super().start(node, timeout)
        if was_refusing and self.node_state(node).state != "down":
            await self._set_down(node, down=False)
        for filters in list(self._filters):
            await filters.started(node)

    async def wipe(self, node: int) -> None:
        if self._local.images is not None and self.node_state(node).state == "down":
            await self._local.images.release(self.data_directory(node))
        await super().wipe(node)

    async def _end(self, node: int, number: signal.Signals, timeout: float) -> ExitReport:
        if self.node_state(node).state == "running":
            for filters in list(self._filters):
                await filters.ending(node)
        report = await super()._end(node, number, timeout)
        await self._proxies_updated(node)
        return report

    def _went_down(self, node: int) -> None:
        if not self._closing:
            self._refusing[node] = asyncio.ensure_future(self._set_down(node, down=True))

    async def _set_down(self, node: int, *, down: bool) -> None:
        links = self._proxies if self._network is None else self._network.clients
        if links is not None:
            await links.set_down(node, down)

    async def _proxies_updated(self, node: int) -> None:
        """Wait until the proxies know of the node's last exit. Raises ClusterError if they could not be reached."""
        if node in self._refusing:
            await asyncio.shield(self._refusing[node])

    def still_serving(self, node: int) -> bool:
        state = self.node_state(node)
        if self._network is not None and state.state == "down":  # No process is left to show us its namespace.
            return False
        pids = family(self._pid(node))
        return has_foreign_listener(self._node(node).place.listen.values(), pids)

    async def sent_messages(self) -> list[Message]:
        return [] if self._proxies is None else await self._proxies.sent_messages()

    @property
    def network(self) -> Network | None:
        """Where each node has a network namespace."""
        return self._network

    @property
    def proxies(self) -> Links | None:
        """Those between the nodes; None where there are none."""
        return self._proxies

    async def add_node(self, node: int) -> str:
        """A node of this new number, down, on an empty directory, that will wait to be made a member; the peer address
        under which it is to be made one.

        Raises ClusterError for a number that was used before, and where there are no links.
        """
        if node in self.nodes:
            raise ClusterError(f"there is a node {node} already; the cluster has {list(self.nodes)}")
        if self.make_place is None:
            raise ClusterError("nodes can be added to a cluster with links: start it with ClusterSpec(links=True)")
        place = await self.make_place(node)
        self._add_place(place)
        return place.advertised

    async def _ask(self, node: int, *, digest: bool) -> tuple[NodeStatus, ...]:
        return await self.driver.status(self._node(node).place, self._http, digest=digest)

    def _can_serve(self, node: int) -> bool:
        return node in (self.connected_majority() or ())

    def _wrapped(self, node: int, argv: Sequence[str]) -> tuple[Sequence[str], Sequence[int]]:
        return self._local.wrap(node, argv)

    def _namespace(self, node: int) -> Sequence[int]:
        return () if self._network is None else self._network.namespace(node)

    async def _configured(self, node: int) -> None:
        if self._local.images is not None:
            await to_the_end(self._local.images.mount(self.data_directory(node)))

    async def _spawned(self, node: int, pids: Sequence[int]) -> None:
        if self._proxies is not None:
            await self._proxies.set_caller(node, pids)

    def _harness_cause(self, exited: NodeExited) -> str | None:
        found = FILTER_ERRORS.search("\n".join(exited.log_tail.splitlines()[-FILTER_ERROR_LINES:]))
        if not self._local.intercepts_calls:
            return None
        if found is None:
            node = next(node for node in self.nodes if exited.who == f"node {node}")
            how = self._local.explain_interruption(node, exited)
            cause = "the seccomp filter for disk faults can cause EINTR, and a local disk does not"
            return None if how is None else f"{exited.who} exited {how}; {cause}"
        return (
            f"{exited.who} exited after the error {found[0]!r}, which the seccomp filter for disk faults can cause "
            "and a local disk does not"
        )
