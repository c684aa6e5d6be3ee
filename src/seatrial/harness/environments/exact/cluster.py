"""A cluster of processes for a harness that itself runs under the engine."""

from __future__ import annotations

import errno
import os
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import replace
from typing import Any, Final

import httpx

from seatrial.engine.blocks.cache import table_directory
from seatrial.engine.control import Request, control
from seatrial.engine.execution import OMITTED_FAULTS, PREPARED, WORK_DIRECTORY
from seatrial.env import Rng
from seatrial.harness.cluster.connectivity import Link
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.cluster.links import Links
from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.drivers import registry
from seatrial.harness.drivers.toml_schema import compile_schema
from seatrial.harness.environments.exact import preparation
from seatrial.harness.environments.exact.cues import CueWatch
from seatrial.harness.environments.exact.lean_transport import LeanClient, LeanTransport
from seatrial.harness.environments.exact.links import ExactLinks, bytes_by_link, pack_address, unix_bypasses
from seatrial.harness.environments.exact.machines import ExactMachines
from seatrial.harness.environments.exact.node_tree import spawn_tree
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.nodes import http_client
from seatrial.harness.environments.local.process import NodeProcess
from seatrial.harness.environments.spawn import spawn_cluster

# The errors that a program gets from the engine, but would not get from the host.
DEPARTURES: Final = {
    errno.ENOSYS: "a system call that the engine lacks",
    errno.EAFNOSUPPORT: "a kind of socket that the engine lacks",
    errno.EROFS: "write access outside its own directories and /tmp, which the engine denies",
}
# The seed picks one of these: (one in how many preemptions stalls a thread, the longest stall in milliseconds).
STALLS: Final = ((0, 0), (100, 5), (30, 20), (10, 50))


class ExactCluster(ProcessCluster):
    """The engine carries all traffic. Proxies exist only between clients and nodes, for faults that read requests."""

    has_engine = True
    needs_reaper = False  # The end of the engine removes everything.
    poll_s = 0.1  # Virtual time is cheap, and queries are not.

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._links = self._carried = ExactLinks()
        if self.spec.forwards_clients:
            self._carried.forward_clients(self.places)
        self.machines = self._exact = ExactMachines(self.data_directory, self.kill, self.configuration.paths)
        self.make_place = self._newcomer
        self.spawn_tree = spawn_tree
        self._cue_watch = CueWatch(self.cues)

    def _http_for_driver(self, timeout: float) -> httpx.AsyncClient:
        return http_client(timeout, self.http_headers, LeanTransport(timeout), LeanClient)

    async def carried_bytes(self) -> Counter[Link] | None:
        has_router = self._links is not self._carried
        return None if has_router or unix_bypasses(self.nodes) else bytes_by_link(self.nodes)

    def still_serving(self, node: int) -> bool:
        ports = self._node(node).place.ports
        own = [address for port, address in ports.items() if port not in self.driver.companion_ports]
        return any(control(Request.HAS_FOREIGN_LISTENER, node, pack_address(address)) for address in own)

    def attach(self, links: Links) -> None:
        self._carried.clients = links

    @property
    def client_proxies(self) -> Links | None:
        return self._carried.clients

    def watching_nodes(self, silence_s: float) -> AbstractAsyncContextManager[None]:  # type: ignore[override]
        return self._cue_watch.watching(silence_s)

    def record_stacks(self) -> None:
        control(Request.REPORT_STACKS)

    def omits_fault(self, number: int) -> bool:
        # The scheduler and the digest do not see `access`, so the past stays the recorded one.
        return os.access(f"{OMITTED_FAULTS}/{number}", os.F_OK)

    def _namespace(self, node: int) -> Sequence[int]:
        """Called just before a process of the node is started. The engine's counterpart of a namespace is a number."""
        self._exact.attach_disk(node)
        control(Request.SET_NEXT_NODE, node)
        return ()

    async def _newcomer(self, node: int) -> Node:
        first = self.places[0]
        ports = {name: Address(f"{at.host.rpartition('.')[0]}.{node}", at.port) for name, at in first.ports.items()}
        place = Node(id=node, directory=self.run.node(node) / "data", ports=ports)
        peers = {other.id: other.address() for other in (*self.places, place)}
        return replace(place, peers=peers, advertised=str(place.address()))

    def _harness_cause(self, node: int, exited: NodeExited, process: NodeProcess) -> str | None:
        for number, what in DEPARTURES.items():
            if os.strerror(number).lower() in exited.log_tail.lower() or errno.errorcode[number] in exited.log_tail:
                return f"{exited.summary}; it may need {what}, unlike --env local"
        return None


def fill_caches() -> None:
    """Do the part of a cluster's start that is the same for every system."""
    compile_schema()
    http_client(timeout=1)


@asynccontextmanager
async def spawn_exact(
    spec: ClusterSpec, *, boot: bool = True, driver: Driver | None = None
) -> AsyncIterator[ProcessCluster]:
    """Begin the recorded execution, and start a cluster as `spawn_cluster` does. Threads stall once it is up."""
    driver = driver or registry.by_name(spec.system, spec.version, spec.options)
    preparation.restore(driver, (WORK_DIRECTORY / PREPARED).read_text(encoding="utf-8"))
    (WORK_DIRECTORY / PREPARED).unlink()
    if driver.required_environment:  # The engine does the work of network namespaces.
        driver.required_environment = None
        control(Request.SEPARATE_HOSTS)
    control(Request.SET_BLOCK_TABLES, 0, os.fsencode(table_directory()))
    control(Request.BEGIN_RECORDING)
    spec = replace(spec, links=False, needs=())
    async with spawn_cluster(spec, boot=boot, driver=driver, kind=ExactCluster) as cluster:
        one_in, longest_ms = Rng(spec.seed).child("stalls").choice(STALLS)
        control(Request.SET_STALLS, 0, one_in, longest_ms * 10**6)
        control(Request.START_PREEMPTION)
        yield cluster
