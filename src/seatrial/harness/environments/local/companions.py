"""Runs a companion service, which is a dependency that runs beside each node, such as the etcd that Patroni uses.

Its processes form a second cluster on the hosts of the main cluster (see `systems.companions`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.errors import DeadlineExceeded, NodeExited
from seatrial.harness.drivers.companions import member_place, members_of
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.node_tree import NodeTree
from seatrial.harness.environments.local.nodes import _Node
from seatrial.harness.environments.local.process import NodeProcess
from seatrial.harness.output.rundir import RunDirectory


class CompanionCluster(ProcessCluster):
    """The members of one companion service. They share the links and network namespaces of the main cluster."""

    def __init__(self, name: str, driver: Driver, main: ProcessCluster) -> None:
        run = RunDirectory(main.run.root / "companions" / name)
        places = {
            host.id: replace(member_place(name, main.driver, host), directory=run.node(host.id) / "data")
            for host in main.places
            if host.id in members_of(main.driver.companions[name], len(main.nodes))
        }
        super().__init__(replace(main.spec, needs=()), driver, run, places)
        self._name = name
        self._main = main
        self._is_job = main.driver.companions[name].start == "once"
        self._links = main.links if main.has_links else None

    async def _until_ready(self, this: _Node, process: NodeTree, timeout: float) -> None:
        """A job is never ready. It must exit with status 0 instead."""
        if not self._is_job:
            return await super()._until_ready(this, process, timeout)
        try:
            if await asyncio.wait_for(process.wait(), timeout):
                raise process.exit_error()
        except TimeoutError:
            raise DeadlineExceeded("exit of the job", timeout, {this.place.id: process.log_tail()}) from None

    def _namespace(self, node: int) -> Sequence[int]:
        return self._main._namespace(node)

    async def _spawned(self, node: int, pids: Sequence[int]) -> None:
        if self._main.proxies is not None:
            await self._main.proxies.set_caller(node, pids, service=self._name)

    def _process_ended(self, process: NodeProcess) -> None:
        """Report an unexpected exit to the main cluster too, where it counts as a crash."""
        if self._is_job:
            return
        before = len(self.unexpected_exits)
        super()._process_ended(process)
        for exited in self.unexpected_exits[before:]:
            crash = NodeExited(f"{self._name} on {exited.who}", exited.exit_status, exited.log_tail, how=exited.how)
            crash.cause = exited.cause
            self._main.unexpected_exits.append(crash)
