"""The driver of a Compose project, which starts the project's cluster and keeps it."""

from __future__ import annotations

from seatrial.harness.cluster.node import Node
from seatrial.harness.cluster.ports import AddressLease
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.drivers.compose.cluster import ComposeCluster
from seatrial.harness.drivers.compose.layout import ComposeLayout
from seatrial.harness.drivers.compose.templates import Templates
from seatrial.harness.output.rundir import RunDirectory


class ComposeDriver(ComposeLayout):
    """A Compose project; options: replicas, clients, databases, override, images, template, http and kafka.

    `ComposeLayout` describes the services.
    """

    _cluster: ComposeCluster

    def create_cluster(self, spec: ClusterSpec, run: RunDirectory, lease: AddressLease) -> ComposeCluster:
        self._cluster = ComposeCluster(spec, self, run, lease)
        return self._cluster

    def running_project(self) -> Templates:
        return self._cluster.templates

    def long_running(self) -> list[str]:
        return [name for name, node in self.named_nodes.items() if not self._cluster.is_job(node)]

    async def ready(self, node: Node) -> None:
        await self._cluster.readiness[node.id].ready()
