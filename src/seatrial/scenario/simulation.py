"""Runs a scenario in the deterministic simulator. The nodes and the test each run on a simulated host.

    simulation = Simulation(seed=7, nodes=5)
    simulation.run(test)          # test: async def (cluster) -> …

Invariant: the seed determines everything. The simulator checks Raft's invariants at every step, and a violation fails
the scenario whatever the test does. To reproduce a run exactly, start its process with `sim.launch` and run no other
simulation in that process.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Coroutine, Mapping
from contextlib import closing
from typing import Any, TypeVar

from seatrial.env import Clock, Rng
from seatrial.harness.cluster.errors import ClusterError, DeadlineExceeded
from seatrial.harness.environments.registry import SIMULATED
from seatrial.harness.environments.simulated.cluster import SimulatedCluster
from seatrial.harness.environments.simulated.hosts import TrialHosts, TrialServer
from seatrial.harness.scripted.errors import InvariantViolation
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.scenario.cluster import ScenarioCluster
from seatrial.scenario.corruption import end_of, is_log_file, newest, torn_write
from seatrial.scenario.environment import DAMAGES, OWN_OPTIONS, EnvironmentName
from seatrial.sim.net.network import run as run_world

T = TypeVar("T")
Body = Callable[[ScenarioCluster], Coroutine[Any, Any, T]]
VIRTUAL_S = 60.0
CLOSE_S = 10.0


class Simulation:
    """A deterministic simulation of a cluster.

    `cluster` is available at once, but nothing happens before the first `run`.

    Raises:
        ValueError: `options` contains a name that is not an option of the built-in server.
    """

    def __init__(
        self, *, seed: int, nodes: int = 3, options: Mapping[str, Any] | None = None, boot: bool = True
    ) -> None:
        given = OWN_OPTIONS | {name: _text(value) for name, value in (options or {}).items()}
        inner = SIMULATED.start(seed=seed, nodes=nodes, options=given, duration_s=VIRTUAL_S)
        self.hosts = inner.hosts
        self.cluster = ScenarioCluster(inner, SimulatedOps(self.hosts, inner), seed=seed)
        self._boot = boot
        self._overdue: asyncio.Task[Any] | None = None  # The task that timed out, which stays suspended for inspection.

    def run(self, body: Body[T], *, virtual_s: float = VIRTUAL_S) -> T:
        """Run `body` with the cluster and return its result.

        The first call also starts the nodes, unless the simulation was created with `boot=False`. This method can be
        called again, for example for setup and teardown. Virtual time continues from where it stopped.

        Args:
            body: An async function that takes the cluster.
            virtual_s: The time limit in virtual seconds.

        Returns:
            The result of `body`.

        Raises:
            DeadlineExceeded: The body did not finish within `virtual_s` virtual seconds. It stays suspended for
                inspection until `close`.
            InvariantViolation: The simulator found a violation of Raft's invariants or a server failure.
            SimEscape: Simulated code tried to use a real resource, such as a thread or a socket.
            EventStorm: The run exceeded its event limit.
        """
        hosts = self.hosts
        task = hosts.harness.spawn(self._run_body(body), name="scenario")
        over = run_world(hosts.world, hosts.world.now_us + int(virtual_s * 1_000_000), until=task)
        failure = task.exception() if over else None
        if not over:
            failure = DeadlineExceeded("end of the scenario", virtual_s, self.cluster.last_state())
            self._overdue = task
        if found := list(hosts.observer.violations.values()):
            raise InvariantViolation(found) from failure
        if failure is not None:
            raise failure
        result: T = task.result()
        return result

    async def _run_body(self, body: Body[T]) -> T:
        if self._boot:
            self._boot = False
            await self.cluster.start_all()
        try:
            result = await body(self.cluster)
        except GeneratorExit:  # the world has stopped, so no node can be queried
            raise
        except BaseException as failure:
            await self._wind_up(failure)
            raise
        await self.cluster.close()
        return result

    async def _wind_up(self, failure: BaseException) -> None:
        """Record the nodes' final statuses and close the clients, after the scenario has raised `failure`.

        An error in either step is added to `failure` as a note.
        """
        for what, doing in (
            ("sampling the nodes' final status", self.cluster.sample_statuses),
            ("hanging up", self.cluster.close),
        ):
            try:
                await doing()
            except Exception as error:
                failure.add_note(f"{what} failed as well: {type(error).__name__}: {error}")

    def close(self) -> None:
        """Cancel a body that timed out, and give it ten virtual seconds to clean up."""
        if self._overdue is not None:
            self._overdue.cancel()
            run_world(self.hosts.world, self.hosts.world.now_us + int(CLOSE_S * 1_000_000), until=self._overdue)
            self._overdue = None


def simulated(
    body: Body[T],
    *,
    seed: int,
    nodes: int = 3,
    options: Mapping[str, Any] | None = None,
    boot: bool = True,
    virtual_s: float = VIRTUAL_S,
) -> T:
    """Run one scenario in the simulator, in this process. It raises the same errors as `Simulation.run`.

    Args:
        body: An async function that takes the cluster.
        seed: The seed that determines the whole run.
        nodes: The number of nodes.
        options: Options of the built-in server.
        boot: Whether to start the nodes before the body runs.
        virtual_s: The time limit in virtual seconds.

    Returns:
        The result of `body`.
    """
    with closing(Simulation(seed=seed, nodes=nodes, options=options, boot=boot)) as simulation:
        return simulation.run(body, virtual_s=virtual_s)


class SimulatedOps:
    """The clock, node logs, data corruption and node creation for a simulated cluster."""

    env: EnvironmentName = "sim"

    def __init__(self, hosts: TrialHosts, cluster: SimulatedCluster) -> None:
        self._hosts = hosts
        self._cluster = cluster
        self.clock: Clock = hosts.harness.clock

    def open_load_http(self) -> LeanHttp:
        return LeanHttp()

    def log_tail(self, node: int, lines: int) -> str:
        return "\n".join(self._server(node).last_log(lines))

    def _server(self, node: int) -> TrialServer:
        if node not in self._hosts.servers:
            raise ClusterError(f"there is no node {node}; the cluster has {list(self._hosts.servers)}")
        return self._hosts.servers[node]

    async def damage(self, node: int, kind: str, rng: Rng) -> str:
        server = self._server(node)
        if kind == "torn-tail":
            return _tear(server, rng)
        self._hosts.observer.damaged.add(server.node_id)
        if kind == "truncate":
            share = rng.uniform(0.2, 0.9)
            done, what = server.disk.truncate_file(share), f"a file was truncated to {share:.0%} of its size"
        else:
            assert kind == "bit-flip", f"{kind} is not one of {', '.join(DAMAGES)}"
            place = rng.random()
            done, what = server.disk.rot(place), f"one bit was flipped at {place:.0%} of a file's content"
        if not done:
            raise ClusterError(f"node {node} has no stored data to damage yet")
        return what

    async def add_node(self, node: int, members: Collection[int] = ()) -> dict[str, str]:
        addresses = self._cluster.add_node(node)
        await self._cluster.start(node)
        return addresses


def _tear(server: TrialServer, rng: Rng) -> str:
    files = {path: content for path, content in server.disk.tree.files() if is_log_file(path)}
    if not files:
        raise ClusterError(f"node {server.slot} has no log file yet, so a torn write cannot be injected")
    path = newest(files, rng)
    content = files[path]
    content.sync()
    content.write(end_of(bytes(content.durable)), torn_write(rng))
    content.sync()
    return f"a write to {path} was torn"


def _text(value: object) -> str:
    """Format an option as on a command line."""
    if isinstance(value, list | tuple):
        return ",".join(map(str, value))
    return str(value).lower() if isinstance(value, bool) else str(value)
