"""A running Compose project. It starts the services in the order of `depends_on`, and applies their restart policies.

Invariant: a restart policy does not hide a crash. An exit is expected only if it is clean, or if a service of another
group was recently unavailable.
"""

from __future__ import annotations

import asyncio
import math
import signal
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from time import monotonic
from typing import Final

from seatrial.harness.cluster.connectivity import connected_majority
from seatrial.harness.cluster.driver import Container, NoAnswer
from seatrial.harness.cluster.errors import ClusterError, NodeExited
from seatrial.harness.cluster.node import Node
from seatrial.harness.cluster.node_group import TERMINATE_TIMEOUT_S, ExitReport
from seatrial.harness.cluster.ports import AddressLease
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.drivers.compose.access import Access
from seatrial.harness.drivers.compose.groups import dependencies_of
from seatrial.harness.drivers.compose.layout import ComposeLayout
from seatrial.harness.drivers.compose.readiness import PATIENCE_S, Readiness
from seatrial.harness.drivers.compose.service import COMPLETED, HEALTHY, Service
from seatrial.harness.drivers.compose.templates import Templates
from seatrial.harness.drivers.compose.volumes import Volumes
from seatrial.harness.drivers.packages.installer import announce
from seatrial.harness.environments.containers.container import incarnation_of
from seatrial.harness.environments.containers.runtime.spec import NOT_STARTED
from seatrial.harness.environments.local import process_tree
from seatrial.harness.environments.local.netns.client import Network
from seatrial.harness.environments.local.node_tree import NodeTree
from seatrial.harness.environments.local.projects import ProjectCluster
from seatrial.harness.output.rundir import RunDirectory
from seatrial.inputs.durations import seconds
from seatrial.lifetimes.cancellation import cancel_and_wait
from seatrial.text.terminal import printable_line

POLL_S: Final = 0.05
BACKOFF_S, BACKOFF_S_MAX = 0.1, 2.0
RECENT_S: Final = 30.0  # A service may notice this late that it has lost a dependency.


class ComposeCluster(ProjectCluster):
    """The containers of a project. `nodes` are the services that clients use, and `services` the other targets."""

    driver: ComposeLayout
    network: Network

    def __init__(self, spec: ClusterSpec, driver: ComposeLayout, run: RunDirectory, lease: AddressLease) -> None:
        self._access = Access(spec, driver, run, lease)
        places = self._access.places
        super().__init__(spec, driver, run, places)
        self.nodes = self.nodes[: driver.node_count]
        self._groups = [self.nodes, *map(tuple, driver.service_groups())]
        self.services = tuple(node for group in self._groups[1:] for node in group)
        self.readiness = {node: self._readiness(place) for node, place in places.items()}
        self.templates = Templates(self, driver)
        self._volumes = Volumes(driver, {driver.name_of(node): place.directory for node, place in places.items()}, run)
        self._is_booting = False
        self._completed: set[int] = set()
        self._restart_counts: Counter[int] = Counter()
        self._last_exit: dict[int, str] = {}
        self._stopped: set[int] = set()  # The services that the harness has stopped, until they are ready again.
        self._returned_at: dict[int, float] = {}

    def _readiness(self, place: Node) -> Readiness:
        name = self.driver.name_of(place.id)
        service = self.driver.services[name]
        ports = self.driver.ports_of(name)
        # The first declared port is the one for clients. Of an image's ports, any may be the one in use.
        required = [*self.driver.named_ports.values(), *service.tcp_ports()][:1] if place.id in self.nodes else []
        addresses = [place.ports[label] for label, port in ports.items() if port in required or not required]
        patience_s = min(PATIENCE_S, (self.driver.start_timeout or 0) / 2)
        image = self.driver.fetch(name)
        has_check = service.healthcheck.test or image.configuration.healthcheck
        if place.id in self.nodes and (required or has_check):
            patience_s = math.inf
        return Readiness(name, service, image, place.directory, addresses, patience_s)

    async def close(self) -> None:
        async with AsyncExitStack() as stack:
            stack.callback(self._volumes.remove_private_copies)
            stack.push_async_callback(self._access.close)
            stack.push_async_callback(self.templates.close)
            await super().close()

    @property
    def places(self) -> list[Node]:
        return [self._node(node).place for node in self.nodes]

    def _service(self, node: int) -> Service:
        return self.driver.services[self.driver.name_of(node)]

    def is_job(self, node: int) -> bool:
        return node in self._completed or (node not in self.nodes and self.driver.name_of(node) in self.driver.jobs)

    def started_container(self, node: int) -> NodeTree | None:
        this = self._node(node)
        return this.process if self.node_state(node).state == "running" and not this.starting else None

    def _container(self, place: Node) -> Container:
        return self._volumes.mounted_in(self.driver.container_of(place), self.driver.name_of(place.id))

    def host_names(self, viewer: int) -> list[tuple[str, str]]:
        addresses = self.driver.addresses
        hosts = addresses.hosts(self.driver.name_of(viewer))
        numbered = [(f"node{node}", addresses.of[self.driver.name_of(node)][0]) for node in self.nodes]
        return hosts + [host for host in numbered if host[0] not in dict(hosts)]

    # -- starting

    async def connect(self) -> None:
        await self._access.open(self.network)
        self.database_proxies += self._access.database_proxies

    async def boot(self, *, with_nodes: bool) -> None:
        driver = self.driver
        names = set(driver.services)
        if not with_nodes:
            names = dependencies_of(driver.services, driver.groups[0]).difference(driver.groups[0])
        self._is_booting = True
        tasks = [asyncio.ensure_future(self._start_in_turn(name)) for name in sorted(names)]
        try:
            await self.unless_exited(asyncio.gather(*tasks))
        finally:
            await cancel_and_wait(tasks)
            self._is_booting = False

    async def _start_in_turn(self, name: str) -> None:
        for other, dependency in self.driver.services[name].depends_on.items():
            check = partial(self._check_dependency, self.driver.named_nodes[other], dependency.condition)
            await self.until_passes(f"{other}, on which {name} depends,", check)
        await self.start(self.driver.named_nodes[name])

    async def _check_dependency(self, node: int, condition: str) -> None:
        if node in self._completed:
            return
        if not self.node_state(node).incarnation:
            raise NoAnswer("it has not started")
        if condition == COMPLETED:
            raise NoAnswer(f"it has not completed; its log ends with: {self.log_tail(node)}")
        readiness = self.readiness[node]
        await (readiness.healthy() if condition == HEALTHY else readiness.started())

    async def until_passes(self, what: str, check: Callable[[], Awaitable[None]]) -> None:
        last = "no answer"
        timeout = self.driver.start_timeout or 0
        try:
            async with asyncio.timeout(timeout):
                while True:
                    try:
                        return await check()
                    except NoAnswer as error:
                        last = str(error)
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            raise ClusterError(f"{what} was not ready within {timeout:g} s (start_timeout): {last}") from None

    async def start(self, node: int, timeout: float | None = None) -> None:
        exits = self.exits_of(node)
        try:
            if not self._is_restarting(node):
                self._restart_counts[node] = 0
                await self._start(node, timeout)
        except NodeExited:
            if self.exits_of(node) == exits and not (node in self._completed or self._is_restarting(node)):
                raise  # Another fault has killed it.

        async def settled() -> None:
            if self.exits_of(node) > exits:
                raise next(exited for exited in reversed(self.unexpected_exits) if exited.node == node)
            if self._is_restarting(node) and self._can_serve(node):
                raise NoAnswer(f"it was restarted {self._restart_counts[node]} times: {self._last_exit[node]}")

        await self.until_passes(self.driver.name_of(node), settled)
        self._stopped.discard(node)
        self._returned_at[node] = monotonic()

    def _can_serve(self, node: int) -> bool:
        if self._is_booting:
            return True
        majorities = self._majorities()
        is_grouped = node in (*self.nodes, *self.services)
        return majorities is not None and (node in majorities or not is_grouped)

    def _majorities(self) -> list[int] | None:
        """Return the members of each group's majority, unless a group has none or two of them are not connected."""
        cuts = self.network.cuts
        found: list[int] = []
        for group in self._groups:
            if not (members := [node for node in group if node not in self._completed]):
                continue
            up = [node for node in members if self.node_state(node).state == "running" or self._is_restarting(node)]
            connected = [node for node in up if any(cuts.connected(node, other) for other in found)]
            reached = connected if found else up
            if (majority := connected_majority(members, reached, cuts)) is None:
                return None
            found += majority
        return found

    def connected_majority(self) -> tuple[int, ...] | None:
        return super().connected_majority() if self._majorities() else None

    # -- stopping

    async def _end(self, node: int, number: signal.Signals, timeout: float) -> ExitReport:
        self._stopped.add(node)
        return await super()._end(node, number, timeout)

    async def terminate(self, node: int, timeout: float = TERMINATE_TIMEOUT_S) -> ExitReport:
        """Stop a service as Docker does: signal its first process, and kill the container after the grace period."""
        if self.node_state(node).state == "paused":
            await self.resume(node)
        await self._local.prepare_stop(node)
        process = self._process(node)
        this = self._node(node)
        first = (incarnation_of(this.place.directory) or "0").split()[0]
        has_init = self._service(node).init
        pids = [one.pid for one in process.members() if str(one.parent if has_init else one.pid) == first][:1]
        self._stopped.add(node)
        process.end_requested = True
        process_tree.send(pids, this.stop_signal)
        with suppress(TimeoutError):
            await asyncio.wait_for(process.wait(), min(timeout, seconds(self._service(node).stop_grace_period)))
        if process.alive:
            report = await self.kill(node)
            return replace(report, forced=report.processes)
        return ExitReport(node=node, pid=process.pid, incarnation=this.incarnation, exit_status=await process.wait())

    async def resume(self, node: int) -> None:
        self._returned_at[node] = monotonic()
        await super().resume(node)

    async def _set_down(self, node: int, *, down: bool) -> None:
        if node in self.nodes:
            await super()._set_down(node, down=down)

    # -- exits

    def _exited(self, node: int, exited: NodeExited) -> None:
        name = self.driver.name_of(node)
        exited.name_service(name)
        self._last_exit[node] = exited.summary
        super()._exited(node, exited)
        if self._closing or exited.fault or self.may_exit[node]:
            return
        could_start = exited.exit_status != NOT_STARTED
        if could_start and self._service(node).restarts_after(exited.exit_status, self._restart_counts[node]):
            if exited.exit_status == 0 or self._is_booting or self._lost_a_dependency(node):
                self.unexpected_exits.remove(exited)
                announce(printable_line(f"{exited.summary}; its restart policy restarts it"))
            self._restarts[node] = asyncio.ensure_future(self._restart(node))
        elif node not in self.nodes and not self.readiness[node].has_served and exited.exit_status == 0:
            self.unexpected_exits.remove(exited)
            self._completed.add(node)
            self.services = tuple(other for other in self.services if other != node)
        if exited in self.unexpected_exits:  # The services that fail in turn are not blamed for it.
            self._returned_at[node] = monotonic()
        if not self._is_judged(node):
            exited.cause = f"{exited.summary}; it may be a job or a client, so this says nothing about the system"

    def _is_judged(self, node: int) -> bool:
        """Return whether a service is known to be a server under test, whose exit is a crash."""
        is_replicated = any(node in group and len(group) > 1 for group in self._groups)
        return node in self.nodes or is_replicated or (node in self.services and self.readiness[node].has_served)

    def _lost_a_dependency(self, node: int) -> bool:
        """Return whether a service that this one may use was recently unavailable to it."""
        name = self.driver.name_of(node)
        peers = next((group for group in self._groups if node in group), (node,))
        for other in {*self.nodes, *self.services}.difference(peers):
            if name in dependencies_of(self.driver.services, [self.driver.name_of(other)]):
                continue
            if other in self._stopped or self.node_state(other).state == "paused":
                return True
            available_s = monotonic() - self._returned_at.get(other, -math.inf)
            if (
                min(available_s, self.network.healthy_s((node, other)), self.network.healthy_s((other, node)))
                < RECENT_S
            ):
                return True
        return False

    def _is_restarting(self, node: int) -> bool:
        return node in self._restarts and not self._restarts[node].done()

    async def _restart(self, node: int) -> None:
        await asyncio.sleep(min(BACKOFF_S * 2 ** min(self._restart_counts[node], 8), BACKOFF_S_MAX))
        self._restart_counts[node] += 1
        await self._restart_after_exit(node)
