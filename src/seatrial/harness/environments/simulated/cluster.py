"""A simulated cluster with the same interface for faults, waits and status polls as a cluster of processes.

The cluster's coroutines run on the harness's simulated host, and calls into a node run on that node's host. A node that
exits by itself is restarted by its supervisor and is still reported as an unexpected exit.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Literal, TypeVar

import msgspec

from seatrial.env import Clock, Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.driver import Driver, NoAnswer
from seatrial.harness.cluster.driver_calls import node_status
from seatrial.harness.cluster.errors import ClusterError, DeadlineExceeded, NodeExited, StartTimedOut
from seatrial.harness.cluster.links import Message, message_of
from seatrial.harness.cluster.machine_faults import simulation_lacks
from seatrial.harness.cluster.message_filters import FilterFault
from seatrial.harness.cluster.node import Node
from seatrial.harness.cluster.node_group import TERMINATE_TIMEOUT_S, ExitReport, NodeState
from seatrial.harness.cluster.status import NodeStatus
from seatrial.harness.drivers.own_server import status_of
from seatrial.harness.environments.simulated.hosts import TrialHosts, TrialServer
from seatrial.harness.environments.simulated.links import SimulatedLinks
from seatrial.harness.environments.simulated.machine_faults import SimulatedMachines
from seatrial.harness.environments.simulated.server_host import host_name
from seatrial.harness.proxy.traffic_log import Segments
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.lifetimes.cancellation import run_shielded
from seatrial.server.errors import StartError

T = TypeVar("T")
START_TIMEOUT_S = 20.0
STOP_DEADLINE_S = 4.0  # the same as in `seatrial serve`
POLL_S = 0.005
ANSWER_S = 2.0
LOG_LINES = 20
HTTP_ANSWER_S = 120.0  # callers set their own timeouts


class SimulatedCluster(Cluster):
    """The cluster of the nodes in `hosts`. All are initially down."""

    answers_at_once = True

    def __init__(self, hosts: TrialHosts, driver: Driver, rng: Rng) -> None:
        super().__init__()
        self.driver = driver
        self.nodes = tuple(hosts.servers)
        self.hosts = hosts
        self._links = SimulatedLinks(hosts, rng)
        self.machines = SimulatedMachines(hosts)
        self._server = hosts.server
        self._segments = Segments(self.clock)
        self._last_segment = 0
        self._follow()

    @property
    def clock(self) -> Clock:
        """The clock of the harness's simulated host, which advances with the simulation's virtual time."""
        return self.hosts.harness.clock

    def unsupported_reason(self, need: str) -> str | None:
        return simulation_lacks(need) or super().unsupported_reason(need)

    async def sent_messages(self) -> list[Message]:
        self._last_segment, segments = self._segments.since(self._last_segment)
        return [message for segment in segments if (message := message_of(*segment)) is not None]

    def _follow(self) -> None:
        """Start recording the traffic between nodes, with timestamps from the harness's clock."""
        names = {f"{host_name(a)}>{host_name(b)}": f"{a}-{b}" for a, b in self.all_links()}
        world, ahead_us = self.hosts.world, self.clock.now_us() - self.hosts.world.now_us

        def delivered(link: str, sent_us: int, size: int) -> None:
            if link in names:
                came_us, went_us = sent_us + ahead_us, world.now_us + ahead_us
                self._segments.add(names[link], "upstream", None, came_us, went_us, size)

        self.hosts.network.on_delivery = delivered

    @property
    def unexpected_exits(self) -> list[NodeExited]:  # type: ignore[override]
        """The nodes that exited by themselves, oldest first."""
        ended = [(at_us, node, error) for node in self.nodes for at_us, error in self._server(node).exits]
        return [self._exit_error(node, error) for _, node, error in sorted(ended, key=lambda one: one[:2])]

    def _exit_error(self, node: int, error: StartError) -> NodeExited:
        return NodeExited(f"node {node}", error.status, f"{error}\n{self._log(node)}")

    def open_http(self) -> LeanHttp:
        return LeanHttp(answer_s=HTTP_ANSWER_S)

    def _log(self, node: int) -> str:
        return "\n".join(self._server(node).last_log(LOG_LINES))

    # -- node state

    def node_state(self, node: int) -> NodeState:
        host = self._server(node).host
        state: Literal["running", "paused", "down"] = "paused" if host.is_paused else "running"
        if not host.is_up:
            state = "down"
        # Like a real process ID, this changes with each start.
        return NodeState(node=node, state=state, pid=host.incarnation * 100 + node, incarnation=host.incarnation)

    def process_state(self, node: int) -> str:
        return {"running": "running", "paused": "stopped", "down": "gone"}[self.node_state(node).state]

    def addresses(self, node: int) -> Node:
        return Node(
            id=node,
            kafka=self.hosts.kafka_address(node),
            http=self.hosts.http_address(node),
            sessions=True,
            rack=f"node-{node}",
        )

    def _seen(self, node: int) -> str:
        return self.node_state(node).describe()

    def add_node(self, node: int) -> dict[str, str]:
        """Add a stopped node with an empty disk that will wait to be made a member, and return its addresses."""
        if node in self.hosts.servers:
            raise ClusterError(f"node {node} already exists; the cluster has {list(self.nodes)}")
        server = self.hosts.add_server(node)
        server.enabled = True
        self.nodes = (*self.nodes, node)
        return server.addresses()

    # -- process lifecycle

    async def start(self, node: int, timeout: float | None = None) -> None:
        server = self._server(node)
        if server.host.is_up:
            raise ClusterError(f"node {node} is already {self.node_state(node).describe()}")
        server.holds = 0
        exits = len(server.exits)
        server.start()
        await self._until(
            lambda: server.serving or len(server.exits) > exits,
            f"response from node {node} after its start",
            timeout or START_TIMEOUT_S,
            node,
            StartTimedOut,
        )
        if len(server.exits) > exits:
            server.hold()  # like an exited process, it stays down until started explicitly
            raise self._exit_error(node, server.exits[exits][1])

    async def kill(self, node: int) -> ExitReport:
        return self._ended(node, -signal.SIGKILL)

    async def terminate(self, node: int, timeout: float = TERMINATE_TIMEOUT_S) -> ExitReport:
        server = self._running_server(node)
        if self.node_state(node).state == "paused":
            await self.resume(node)
        stopped: list[bool] = []

        async def stop() -> None:
            try:
                assert server.node is not None
                await asyncio.wait_for(server.node.stop(), STOP_DEADLINE_S)
            except TimeoutError:
                pass  # the real process also exits at the deadline
            finally:
                stopped.append(True)

        if server.node is not None:
            server.host.spawn(stop(), name="stop")
            await self._until(
                lambda: bool(stopped) or not server.host.is_up, f"exit of node {node} after SIGTERM", timeout, node
            )
        return self._ended(node, 0)

    def _running_server(self, node: int) -> TrialServer:
        server = self._server(node)
        if not server.host.is_up:
            raise self._not_running(node)
        return server

    def _not_running(self, node: int) -> ClusterError:
        return ClusterError(f"this operation needs a running node, but node {node} is {self._seen(node)}")

    def _ended(self, node: int, exit_status: int) -> ExitReport:
        server, state = self._running_server(node), self.node_state(node)
        server.hold()  # Keep the node down until it is started explicitly.
        server.crash(power=False)
        return ExitReport(node=node, pid=state.pid, incarnation=state.incarnation, exit_status=exit_status)

    async def pause(self, node: int) -> None:
        self._running_server(node).pause()

    async def resume(self, node: int) -> None:
        self._running_server(node).resume()

    async def wipe(self, node: int) -> None:
        server = self._server(node)
        if server.host.is_up:
            raise ClusterError(f"node {node} is {self.node_state(node).describe()}; kill it before wiping its data")
        server.disk.wipe()

    async def _until(
        self,
        condition: Callable[[], bool],
        what: str,
        timeout: float,
        node: int,
        error: type[DeadlineExceeded] = DeadlineExceeded,
    ) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout
        while not condition():
            if loop.time() >= deadline:
                raise error(what, timeout, {node: f"{self._seen(node)}\n{self._log(node)}"})
            await asyncio.sleep(POLL_S)

    # -- status and calls

    async def _ask(self, node: int, *, digest: bool) -> tuple[NodeStatus, ...]:
        server = self._server(node)
        if server.node is None or not server.serving:
            raise NoAnswer("the node is still starting")
        return tuple(node_status(self.driver, node, status_of(group)) for group in server.node.groups_info())

    async def _as_node(self, node: int, function: Callable[[Any], T]) -> T:
        """Run a function on the node. Raises ClusterError if the node is down, the call fails or it times out."""
        answered: asyncio.Future[T | Exception] = asyncio.get_running_loop().create_future()

        def run(running: Any) -> None:
            try:
                result: T | Exception = function(running)
            except Exception as error:  # passed to the caller
                result = error
            if not answered.done():
                answered.set_result(result)

        if not self._server(node).ask(run):
            raise self._not_running(node)
        try:
            result = await asyncio.wait_for(answered, ANSWER_S)
        except TimeoutError:
            raise DeadlineExceeded(f"response from node {node}", ANSWER_S, {node: self._seen(node)}) from None
        if isinstance(result, Exception):
            raise ClusterError(f"node {node} rejected the request: {result}") from result
        return result

    @contextlib.asynccontextmanager
    async def filtered(self, nodes: Sequence[int], requests: Sequence[Mapping[str, Any]]) -> AsyncIterator[FilterFault]:
        fault = FilterFault()
        bodies = [msgspec.json.encode(request) for request in requests]
        attached: list[tuple[int, Any, int]] = []  # The filters of every incarnation that ran during the fault.

        def attach(number: int, node: Any) -> None:
            for body in bodies:
                attached.append((number, node, node.hooks.attach(body)["id"]))

        async def read() -> FilterFault:
            current = FilterFault()
            for number, node, filter_number in attached:
                current.count(number, _counters(filter_number, node))
            return current

        fault.read = read
        again = {number: partial(attach, number) for number in nodes}
        try:
            for number in nodes:
                await self._as_node(number, again[number])
                self._server(number).born.append(again[number])
            yield fault
        finally:
            fault.read = None
            for number in nodes:
                if again[number] in self._server(number).born:
                    self._server(number).born.remove(again[number])
            await run_shielded(self._detach(attached, fault))

    async def _detach(self, attached: Sequence[tuple[int, Any, int]], fault: FilterFault) -> None:
        for number, node, filter_number in attached:
            # The node has restarted since, but the counters of the earlier incarnation are still readable.
            if self._server(number).node is not node:
                fault.count(number, _counters(filter_number, node))
                continue
            try:
                detached = await self._as_node(number, partial(_detach, filter_number))
                fault.count(number, detached["counters"])
            except ClusterError as error:
                fault.lost.append(str(error))


def _counters(number: int, node: Any) -> dict[str, int]:
    return next(one["counters"] for one in node.hooks.to_json()["filters"] if one["id"] == number)


def _detach(number: int, node: Any) -> dict[str, Any]:
    detached: dict[str, Any] = node.hooks.detach(number, release=True)
    return detached
