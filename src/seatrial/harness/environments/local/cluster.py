"""A cluster of local processes, with proxies between them or each in its own network namespace.

`spawn` sets up the processes and proxies. The invariants of `nodes` and `cluster.cluster` apply.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import signal
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, nullcontext, suppress
from dataclasses import replace
from operator import methodcaller
from pathlib import Path
from typing import Any

import httpx

from seatrial.harness.cluster.cluster import STATUS_TIMEOUT_S, Cluster, LinkControl
from seatrial.harness.cluster.connectivity import Link
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.driver_calls import ask, statuses_of
from seatrial.harness.cluster.errors import LATE_EXIT_S, CannotRunHere, ClusterError, DeadlineExceeded, NodeExited
from seatrial.harness.cluster.link_filters import filtered_on_links, rules_of
from seatrial.harness.cluster.links import Links, Message
from seatrial.harness.cluster.message_filters import FilterFault, NodeFilters, filtered
from seatrial.harness.cluster.node import Node
from seatrial.harness.cluster.node_group import ExitReport
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.cluster.status import NodeStatus
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.environments.local.bypass import Sockets, has_foreign_listener
from seatrial.harness.environments.local.linux import disk_faults
from seatrial.harness.environments.local.netns.client import Network
from seatrial.harness.environments.local.node_tree import NodeTree
from seatrial.harness.environments.local.nodes import ANSWER_S, SIGNAL_TIMEOUT_S, Nodes, http_client
from seatrial.harness.environments.local.process import STACK_TRACES_BYTES, crash_log_of
from seatrial.harness.environments.local.process_tree import family
from seatrial.harness.environments.local.shutdown import status_of_crash
from seatrial.harness.output import assertion_files
from seatrial.harness.output.rundir import RunDirectory
from seatrial.history import Assertion
from seatrial.lifetimes import cancellation
from seatrial.text.terminal import without_colors

COMMAND_S_MAX = 8.0  # for a command that gives a status
COMMAND_POLL_S = 0.1  # between the queries of a wait, if each starts a process
COMMAND_MARGIN = 3


class ProcessCluster(Nodes, Cluster):
    """A cluster of processes, with the proxies between them."""

    def __init__(self, spec: ClusterSpec, driver: Driver, run: RunDirectory, places: Mapping[int, Node]) -> None:
        Nodes.__init__(self, spec, driver, run, places)
        Cluster.__init__(self)
        self.machines = self._local
        self.record_files = self._local.record_files
        self.disk_calls = self._local.disk_calls
        # Allocates the addresses and links of a node that is added later. It is None if the cluster has no links.
        self.make_place: Callable[[int], Awaitable[Node]] | None = None
        # It gives a new node the same kind of addresses as the others have, and returns the places of all nodes.
        self.make_places: Callable[[int], Awaitable[Mapping[int, Node]]] | None = None
        self.proxies: Links | None = None  # The proxies between the nodes.
        self.network: Network | None = None
        # Each later start of a node takes place in a block of this context manager.
        self.start_guard: Callable[[], AbstractAsyncContextManager[None]] = nullcontext
        self._filters: list[NodeFilters] = []  # filters of the active faults
        self._filter_numbers = itertools.count(1)
        # For each node, the task that tells the proxies of its last exit.
        self._refusing: dict[int, asyncio.Task[None]] = {}
        # (node, incarnation) -> the time until which an exit is excused, and the fault that excuses it.
        self._grace: dict[tuple[int, int], tuple[float, str]] = {}
        self._restarts: dict[int, asyncio.Task[None]] = {}
        self._closing = False
        self._command_s: dict[int, float] = {}  # the time that the last status command of each node took
        self._runs_status_command = isinstance(self.driver, TomlDriver) and self.driver.runs_command_for_status
        if self._runs_status_command:
            self.poll_s = COMMAND_POLL_S

    async def close(self) -> None:
        self._closing = True
        async with AsyncExitStack() as stack:
            stack.push_async_callback(cancellation.cancel_or_abandon, self._refusing.values())
            if self.network is not None:
                stack.callback(self.network.close)
            stack.callback(self._local.close)
            stack.push_async_callback(super().close)
            await cancellation.cancel_or_abandon(self._restarts.values())
            await self._reclaim_files()
            if self._local.images is not None:  # before directories are removed
                await self.processes.kill_all()
                await self._local.images.close()

    async def _reclaim_files(self) -> None:
        """Stop the containers, and make the files of their users removable."""
        if self.network is None or not self.driver.container:
            return
        with suppress(ClusterError):  # The exit of the network's process has been reported.
            for node in self._nodes:
                if self._pid(node):
                    await Nodes._end(self, node, signal.SIGKILL, SIGNAL_TIMEOUT_S)
            for name in ("nodes", "volumes", "companions"):
                await self.network.reclaim(self.run.root / name)

    async def wipe(self, node: int) -> None:
        if self.network is not None and self.driver.container and not self._pid(node):
            await self.network.reclaim(self.data_directory(node))
        await super().wipe(node)

    def crashes(self) -> list[NodeExited]:
        """Return the crashes. If the seccomp supervisor crashed, omit the later ones, which its absence caused."""
        found = super().crashes()
        return found[: 1 + next((n for n, exited in enumerate(found) if exited.who == disk_faults.NAME), len(found))]

    def assertions(self) -> Sequence[Assertion]:
        beside = [one for companion in self.companions.values() for one in companion.assertions()]
        return [*assertion_files.read(self.assertion_files), *beside]

    def attach(self, links: Links) -> None:
        """Attach the running proxies, which enables network faults."""
        self._links = self.proxies = links

    def attach_router(self, router: LinkControl) -> None:
        """Attach the router of a `RoutedDriver`, which then applies the network faults."""
        self._links = router

    def attach_network(self, network: Network) -> None:
        """Attach the network namespaces. Nodes then start in them, and network faults act on packets."""
        self._links = self.network = network
        self.has_packets = True

    def filtered(
        self, nodes: Sequence[int], requests: Sequence[Mapping[str, Any]]
    ) -> AbstractAsyncContextManager[FilterFault]:
        """Return a context manager that drops, delays or alters the messages of these nodes.

        `requests` describe the filters to install. Each is the body of a request to the server's `--test-hooks` API.
        For other systems, the same filters act on the links.
        """
        if not self.driver.test_hooks and (declared := self.driver.message_format):
            if reason := self.unsupported_reason("messages"):
                raise CannotRunHere(reason)
            if (host := self.network or self.proxies) is None:
                raise CannotRunHere("message filters require a cluster with links between its nodes")
            return filtered_on_links(host, rules_of(requests, nodes, self.nodes, declared), self._filter_numbers)
        urls = {node: self.addresses(node).http or "" for node in nodes}
        return filtered(NodeFilters(self._http, urls, requests), self._filters)

    async def direct_links(self) -> list[Link]:
        """Return the links on which a node is connected to another without a proxy."""
        try:
            sockets = await asyncio.to_thread(Sockets, {node: family(self._pid(node)) for node in self.running()})
        except PermissionError as error:
            raise ClusterError(f"could not read the connections of the nodes: {error}") from error
        return [(bypass.source, bypass.target) for bypass in sockets.bypasses() if bypass.source]

    def open_http(self) -> httpx.AsyncClient:
        return http_client(ANSWER_S, self.http_headers)

    async def start(self, node: int, timeout: float | None = None) -> None:
        restart = self._restarts.get(node)
        if restart is not None and not restart.done():
            await asyncio.shield(restart)
            if self.node_state(node).state != "down":
                return
        try:
            await self._start(node, timeout)
        except NodeExited:
            if self._restarts.get(node) is restart:
                raise
            await asyncio.shield(self._restarts[node])  # The exit has been excused. Its restart may already be over.
            if self.node_state(node).state == "down":
                await self.start(node, timeout)

    async def _start(self, node: int, timeout: float | None) -> None:
        await self._proxies_updated(node)
        was_refusing = node in self._refusing
        # The proxy notices by itself that the node is back, but only some milliseconds later.
        if was_refusing and self.driver.connects_to_itself:
            await self._set_down(node, down=False)
        async with self.start_guard():
            self.before_start()
            this = self._node(node)
            this.place = replace(this.place, removed=self.membership.removed)
            await super().start(node, timeout)
        if was_refusing and self.node_state(node).state != "down":
            await self._set_down(node, down=False)
        for filters in list(self._filters):
            await filters.started(node)

    async def _end(self, node: int, number: signal.Signals, timeout: float) -> ExitReport:
        if self.node_state(node).state == "running":
            for filters in list(self._filters):
                await filters.ending(node)
        process = self._process(node)
        log_sizes = None if number == signal.SIGKILL else process.log_sizes()
        report = await super()._end(node, number, timeout)
        if log_sizes is not None and node in self.nodes:
            self._note_crash_while_stopping(report, process, _output_since(log_sizes), number)
        await self._proxies_updated(node)
        return report

    def _note_crash_while_stopping(self, report: ExitReport, process: NodeTree, log: str, sent: signal.Signals) -> None:
        """Add to `unexpected_exits` if the node died of a fatal signal, a panic or a programming error."""
        status = status_of_crash(process.statuses_after_end, log, sent)
        if status is None:
            return
        how = f"{NodeExited.describe_status(status)} while it was stopping"
        exited = NodeExited(process.name, status, crash_log_of(log.encode(errors="backslashreplace")), how=how)
        excused_until, _ = self._grace.get((report.node, report.incarnation), (0.0, ""))
        if asyncio.get_running_loop().time() < excused_until and exited.may_follow_io_error:
            return
        exited.incarnation, exited.stopping = report.incarnation, True
        exited.cause = self._harness_cause(report.node, exited, process)
        self.unexpected_exits.append(exited)

    def _went_down(self, node: int) -> None:
        if not self._closing:
            self._refusing[node] = asyncio.ensure_future(self._set_down(node, down=True))

    @property
    def client_proxies(self) -> Links | None:
        return self.proxies if self.network is None else self.network.clients

    async def _set_down(self, node: int, *, down: bool) -> None:
        if (links := self.client_proxies) is not None:
            await links.set_down(node, down)

    async def _proxies_updated(self, node: int) -> None:
        """Wait until the proxies have been notified that the node went down. Raises ClusterError if that failed."""
        if node in self._refusing:
            await asyncio.shield(self._refusing[node])

    def still_serving(self, node: int) -> bool:
        state = self.node_state(node)
        # A stopped node has no process through which its namespace could be inspected.
        if self.network is not None and state.state == "down":
            return False
        pids = family(self._pid(node))
        listen, foreign = self._node(node).place.ports, self.driver.companion_ports
        return has_foreign_listener([address for port, address in listen.items() if port not in foreign], pids)

    def log_files(self, node: int, pattern: str = "") -> Sequence[Path]:
        if pattern:
            return sorted(path for path in self.data_directory(node).glob(pattern) if path.is_file())
        return [self.run.node(node) / name for name in ("stdout.log", "stderr.log")]

    async def maintain(self, operation: str, node: int, timeout: float | None = None) -> None:
        async with self.open_http() as http:
            http.timeout = httpx.Timeout(timeout or http.timeout)
            await ask(http, self.driver.maintain, operation, self._node(node).place)

    async def operate(self, operation: str, *nodes: int) -> None:
        async with self.open_http() as http:
            await ask(http, methodcaller(operation, *(self._node(node).place for node in nodes)), self.driver)

    async def form(self) -> None:
        """Make one attempt to join the started nodes into a cluster. Raises NoAnswer."""
        await ask(self._http, self.driver.form, self.places)
        self.is_formed = True

    async def sent_messages(self) -> list[Message]:
        return [] if self.proxies is None else await self.proxies.sent_messages()

    async def carried_bytes(self) -> Counter[Link] | None:
        """Return the bytes of each link, at least since the first call, or None if unknown. Raises ClusterError."""
        carrier = self.network or self.proxies
        return None if carrier is None else await carrier.carried_bytes()

    async def add_node(self, node: int) -> str:
        """Add a stopped node with an empty directory that will wait to be made a member, and return its peer address.

        Raises ClusterError if the number was used before or the cluster has no links.
        """
        if node in self.nodes:
            raise ClusterError(f"node {node} already exists; the cluster has {list(self.nodes)}")
        if self.make_place is None:
            raise ClusterError("adding a node requires a cluster with links: start it with ClusterSpec(links=True)")
        place = await self.make_place(node)
        self._add_place(place)
        return place.advertised

    async def add_peer(self, node: int, members: Collection[int]) -> None:
        """Add a stopped node with an empty directory, and make it and the `members` each other's only peers."""
        assert self.make_places is not None
        places, known = await self.make_places(node), {*members, node}
        self._add_place(places[node])
        for member in known:
            peers = {other: address for other, address in places[member].peers.items() if other in known}
            reached = {
                port: {other: address for other, address in addresses.items() if other in known}
                for port, addresses in places[member].reached.items()
            }
            self._node(member).place = replace(self._node(member).place, peers=peers, reached=reached)

    async def status(
        self, node: int, *, digest: bool = False, timeout: float = STATUS_TIMEOUT_S
    ) -> tuple[NodeStatus, ...]:
        """Query one node's status. A command gets longer than `timeout` if it is that slow for all the nodes."""
        if not self._runs_status_command or node not in self.running():
            return await super().status(node, digest=digest, timeout=timeout)
        fastest_s = min(self._command_s.get(other, COMMAND_S_MAX) for other in self.running())
        allowed_s = min(COMMAND_MARGIN * fastest_s, COMMAND_S_MAX)
        now = asyncio.get_running_loop().time
        began = now()
        statuses = await super().status(node, digest=digest, timeout=max(timeout, round(allowed_s, 1)))
        self._command_s[node] = now() - began
        return statuses

    async def _ask(self, node: int, *, digest: bool) -> tuple[NodeStatus, ...]:
        return await statuses_of(self._http, self.driver, self._node(node).place, self.nodes, digest=digest)

    def _can_serve(self, node: int) -> bool:
        if self.driver.restart_needs_all_nodes and len(self.running()) < len(self.nodes):
            return False
        return node in (self.connected_majority() or ())

    def _namespace(self, node: int) -> Sequence[int]:
        return () if self.network is None else self.network.namespace(node)

    async def _spawned(self, node: int, pids: Sequence[int]) -> None:
        if self.proxies is not None:
            await self.proxies.set_caller(node, pids)

    def allow_late_exit(self, node: int, fault: str) -> None:
        until = asyncio.get_running_loop().time() + LATE_EXIT_S
        self._grace[node, self.node_state(node).incarnation] = until, fault

    def _exited(self, node: int, exited: NodeExited) -> None:
        until, fault = self._grace.pop((node, exited.incarnation), (0.0, ""))
        if self.may_exit[node] or self._closing:
            return
        if asyncio.get_running_loop().time() < until and exited.may_follow_io_error:
            exited.fault = fault
            self.excuse_exit(exited)
            self._restarts[node] = asyncio.ensure_future(self._restart_after_exit(node))

    async def _restart_after_exit(self, node: int) -> None:
        try:
            # These errors are reported through `crashes` and `overdue_nodes`.
            with suppress(NodeExited, DeadlineExceeded):
                await self._start(node, None)
        except ClusterError as error:
            self._node(node).overdue = f"node {node} could not be restarted: {error}"


def _output_since(log_sizes: Mapping[Path, int]) -> str:
    """Return what has been added to the logs since they had these sizes. Standard error comes last."""
    parts = []
    for path, size in reversed(list(log_sizes.items())):
        with path.open("rb") as log:
            log.seek(max(size, log.seek(0, os.SEEK_END) - STACK_TRACES_BYTES))
            parts.append(log.read().decode(errors="replace"))
    return without_colors("\n".join(filter(None, parts)))
