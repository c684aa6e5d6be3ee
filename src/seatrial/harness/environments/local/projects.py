"""The interface of a system that consists of different services, such as a Compose project."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.ports import AddressLease
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.node_tree import NodeTree
from seatrial.harness.output.rundir import RunDirectory
from seatrial.history import FaultEvent


class ProjectCluster(ProcessCluster):
    """A cluster that places and starts its services itself."""

    @abstractmethod
    async def connect(self) -> None:
        """Add the services to the attached network. Raises ClusterError."""

    @abstractmethod
    async def boot(self, *, with_nodes: bool) -> None:
        """Start all services, or only those that the nodes depend on. Raises ClusterError."""

    @abstractmethod
    def started_container(self, node: int) -> NodeTree | None:
        """Return the processes of a service if it is running and has become ready."""

    @abstractmethod
    async def until_passes(self, what: str, check: Callable[[], Awaitable[None]]) -> None:
        """Repeat a check until it does not raise NoAnswer. Raises ClusterError after the start timeout."""


class ProjectDriver(Driver, ABC):
    """A driver that supplies its own cluster."""

    @abstractmethod
    def create_cluster(self, spec: ClusterSpec, run: RunDirectory, lease: AddressLease) -> ProjectCluster: ...

    @abstractmethod
    def service_groups(self) -> list[dict[int, str]]:
        """Return the groups that generated faults cover besides the cluster's nodes, each with its names by node."""

    @abstractmethod
    def long_running(self) -> list[str]:
        """Return the names of the services of the last cluster, without those that were jobs."""


def unreached_services(driver: Driver, faults: Iterable[FaultEvent]) -> list[str]:
    """Return the long-running services that were not the target of any fault that took effect."""
    if not isinstance(driver, ProjectDriver):
        return []
    reached = {node for event in faults if event.type == "heal" and event.bit for node in event.targets}
    return [name for name in driver.long_running() if driver.named_nodes[name] not in reached]
