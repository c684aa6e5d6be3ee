"""All simulated hosts of one run: the server nodes and the client hosts.

Nodes are addressed by id and links by pairs of ids. An action on a node runs as that node's own code, on its loop.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

from seatrial.harness.environments.simulated.observer import Observer
from seatrial.harness.environments.simulated.server_host import HTTP_PORT, KAFKA_PORT, ServerHost, host_name
from seatrial.harness.workloads.base import Endpoint
from seatrial.sim.case import Case
from seatrial.sim.hosts import SimHost
from seatrial.sim.net.links import Link
from seatrial.sim.net.network import SimNetwork, run
from seatrial.sim.trace import Trace
from seatrial.sim.world import World

LOG_LINES_SHOWN: Final = 12


class StopOnViolation(Exception):
    """A violation was found, and the run is configured to stop at the first one."""


class Cluster:
    """The simulated hosts of one run: server nodes, clients and an operator.

    `nodes` maps a host number, called a *slot*, to its server. The slot stays the same when a node's disk is wiped and
    the node gets a new id. `nodes` includes the spare nodes, which start only when a fault adds them.
    """

    def __init__(self, case: Case, *, trace: Trace | None = None, unsafe: frozenset[str] = frozenset()) -> None:
        self.case = case
        self.world = World(case.seed)
        self.network = SimNetwork(self.world, case.network, trace=trace)
        self.observer = Observer(self.world, case)
        self.observer.logs = self.logs
        self.observer.trace = self.log
        if self.network.trace.is_shown:
            self.observer.remark = self.remark
        self.nodes: dict[int, ServerHost] = {
            node_id: ServerHost(self.network, case, node_id, self.observer, unsafe)
            for node_id in range(1, case.nodes + case.spares + 1)
        }
        self.kafka_host: SimHost = self.network.add_host("client-kafka")
        self.kv_host: SimHost = self.network.add_host("client-kv")
        self.operator: SimHost = self.network.add_host("operator")
        self.workload_hosts: dict[str, SimHost] = {}  # keyed by the names from `workload_load`

    def run_for(self, duration_us: int, *, until: asyncio.Future[Any] | None = None) -> bool:
        """Run the simulation. Raises StopOnViolation if the observer is set to stop at the first violation."""
        self._raise_if_enough()
        ended = run(self.world, self.world.now_us + duration_us, until=until)
        self._raise_if_enough()
        return ended

    def _raise_if_enough(self) -> None:
        if self.observer.stops_at_first and self.observer.violations:
            raise StopOnViolation

    def log(self, text: str) -> None:
        """Write a timestamped line to the trace."""
        self.network.trace.line(f"{self.world.now_us} {text}")

    def remark(self, text: str) -> None:
        """Write a trace line that is excluded from the digest, for a message whose bytes are already hashed."""
        self.network.trace.remark(f"{self.world.now_us} {text}")

    def start(self) -> None:
        for server in self.nodes.values():
            server.start()

    def link(self, source: int, target: int) -> Link:
        return self.network.link(host_name(source), host_name(target))

    def endpoints(self) -> list[Endpoint]:
        """Return the client endpoints of all nodes."""
        return [
            Endpoint(id=n, kafka=f"{host_name(n)}:{KAFKA_PORT}", http=f"http://{host_name(n)}:{HTTP_PORT}")
            for n in self.nodes
        ]

    def sample(self) -> None:
        """Record every node's current status in the observer."""
        servers = self.nodes.values()
        self.observer.sample([(s.node_id, s.node if s.host.is_up else None, s.host.incarnation) for s in servers])

    def logs(self) -> dict[str, list[str]]:
        """Return the last log lines of each node."""
        return {host_name(n): server.last_log(LOG_LINES_SHOWN) for n, server in self.nodes.items()}
