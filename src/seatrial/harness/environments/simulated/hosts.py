"""The simulated hosts of a trial: nodes that run the production server, and one for the harness and its clients.

A node's settings are those of `seatrial serve`, parsed by the server's own option table.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.environments.simulated.observer import Observer
from seatrial.harness.environments.simulated.server_host import HTTP_PORT, KAFKA_PORT, ServerHost, host_name
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.server.config import OPTIONS, ServerConfig
from seatrial.server.raft.ids import NodeId
from seatrial.sim.case import Case, Raft
from seatrial.sim.net.links import Link
from seatrial.sim.net.network import SimNetwork
from seatrial.sim.trace import Trace
from seatrial.sim.world import World

EVENTS_A_SECOND_MAX: Final = 400_000  # The most events per virtual second. More are reported as an event storm.
SECONDS_BESIDE_FAULTS: Final = 300  # for setup, waiting for consensus and final reads


class TrialServer(ServerHost):
    """A simulated host whose server is configured with the trial's options.

    `serving` is true once the server has started and handles requests.
    """

    def __init__(self, network: SimNetwork, case: Case, node_id: int, observer: Observer, options: Mapping[str, Any]):
        self.serving = False
        self.peers: dict[NodeId, str] = {}  # for a node added later: the peers that it initially accepts
        self._options = dict(options)
        super().__init__(network, case, node_id, observer)

    def _config(self) -> ServerConfig:
        config = replace(super()._config(), **self._options)
        return replace(config, peers=self.peers) if self.peers else config

    def crash(self, *, power: bool) -> bool:
        self.serving = False
        return super().crash(power=power)

    async def _serve(self) -> None:
        await super()._serve()
        self.serving = self.node is not None and self.host.is_up


class TrialHosts:
    """The simulated hosts of one trial.

    `servers` maps each node ID to its host, which is initially stopped. The clients and the rest of the harness run on
    the host `harness`.
    """

    def __init__(self, *, seed: int, nodes: int, duration_s: float, options: Mapping[str, str]) -> None:
        values = read_options(options)
        defaults = Raft()
        raft = Raft(
            heartbeat_us=values.pop("heartbeat_ms", defaults.heartbeat_us // 1000) * 1000,
            election_timeout_us=values.pop("election_timeout_ms", defaults.election_timeout_us // 1000) * 1000,
            lease_reads=values.pop("lease_reads", defaults.lease_reads),
        )
        case = Case(level="full", seed=seed, nodes=nodes, raft=raft)
        self.world = World(seed, events_max=int(EVENTS_A_SECOND_MAX * (duration_s + SECONDS_BESIDE_FAULTS)))
        self.network = SimNetwork(self.world, case.network, trace=Trace(None))
        self.observer = Observer(self.world, case)
        self._case, self._options = case, {**values, "test_hooks": True}
        self.servers: dict[int, TrialServer] = {}
        for node in range(1, nodes + 1):
            self.add_server(node)
        self.observer.logs = lambda: {host_name(node): server.last_log() for node, server in self.servers.items()}
        self.harness = self.network.add_host("harness")

    def add_server(self, node: int) -> TrialServer:
        """Add a stopped host. An ID within the cluster size is an initial member. Others wait to be added."""
        assert node not in self.servers, f"node {node} already exists"
        server = TrialServer(self.network, self._case, node, self.observer, self._options)
        if node > self._case.nodes:
            server.peers = {NodeId(n): other.addresses()["raft_addr"] for n, other in self.servers.items()}
        self.servers[node] = server
        return server

    def server(self, node: int) -> TrialServer:
        if node not in self.servers:
            raise ClusterError(f"there is no node {node}; the cluster has {list(self.servers)}")
        return self.servers[node]

    def link(self, source: int, target: int) -> Link:
        return self.network.link(host_name(source), host_name(target))

    def reset(self, source: int, target: int) -> None:
        """Reset the connections between two nodes, whichever side opened them."""
        self.network.reset(host_name(source), host_name(target))
        self.network.reset(host_name(target), host_name(source))

    def kafka_address(self, node: int) -> str:
        return f"{host_name(node)}:{KAFKA_PORT}"

    def http_address(self, node: int) -> str:
        return f"http://{host_name(node)}:{HTTP_PORT}"


OF_REAL_PROCESSES = ("tls", "users_file", "http_token", "http_token_file", "http_users")  # `read_options` rejects them


def read_options(options: Mapping[str, str]) -> dict[str, Any]:
    """Parse a trial's options into the server's settings.

    Raises:
        ValueError: The server has no such option, or the value is invalid.
    """
    known = {option.attribute: option for option in OPTIONS}
    values: dict[str, Any] = {}
    for name, text in options.items():
        if name in ("tls", "users_file"):
            raise ValueError(f"option {name} requires real processes, because a simulated node cannot read your files")
        if name in ("http_token", "http_token_file", "http_users"):
            raise ValueError(f"option {name} requires real processes: a simulated node's HTTP API is unreachable")
        option = known.get(name)
        if option is None:
            raise ValueError(unknown_name_message("server option", name, known))
        try:
            values[name] = option.read(str(text))
        except ValueError as error:
            raise ValueError(f"option {name}: {error}") from None
    values.pop("uvloop", None)  # The simulator has its own event loop.
    return values
