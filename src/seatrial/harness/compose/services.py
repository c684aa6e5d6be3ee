"""Runs the services of a Compose project that are not replicas, and the commands of its test template.

Each service has its own address on the nodes' network. No fault targets it, and it reaches all nodes in a partition.

Invariant: a service may exit with status 0. Any other exit leaves the run without a verdict on the replicas.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from seatrial.env import Rng
from seatrial.harness import assertion_files
from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.cluster.errors import ClusterError, Unavailable
from seatrial.harness.cluster.ports import AddressLease
from seatrial.harness.compose.driver import ComposeDriver
from seatrial.harness.compose.project import COMPLETED, HEALTHY
from seatrial.harness.compose.template import Command, Result
from seatrial.harness.containers import enter, images
from seatrial.harness.containers.container import create_command, join_command
from seatrial.harness.local.cluster import ProcessCluster
from seatrial.harness.local.node_tree import NodeTree, spawn_tree
from seatrial.harness.local.nodes import clean_environment
from seatrial.harness.local.process import NodeProcess, Processes
from seatrial.harness.node import Address, Node
from seatrial.harness.workloads.base import Unsupported
from seatrial.inputs.cancellation import cancel_and_wait
from seatrial.inputs.suggestions import unknown_name_message

FIRST_SLOT, SERVICES_MAX = 50, 40  # The last byte of the first service's address. The nodes have the lower ones.
TEMPLATES: Final = "/opt/antithesis/test/v1"
POLL_S: Final = 0.05


class Services:
    """The other services of one running project. It implements `template.Runner`."""

    def __init__(self, cluster: ProcessCluster, driver: ComposeDriver, lease: AddressLease) -> None:
        others = [name for name in driver.services if name not in driver.replicas]
        if len(others) > SERVICES_MAX:
            raise Unavailable(
                f"the project has {len(others)} services that are not replicas; the limit is {SERVICES_MAX}"
            )
        self._cluster, self._driver, self._timeout = cluster, driver, driver.start_timeout or 0
        self._places = {
            name: Node(
                id=slot,
                directory=cluster.run.root / "services" / name / "data",
                ports={"peer": Address.of(lease.address(slot, driver.ports["peer"]))},
            )
            for slot, name in enumerate(others, FIRST_SLOT)
        }
        for name, place in self._places.items():
            cluster.service_names |= dict.fromkeys((name, *driver.services[name].names()), place.address().host)
        self._running: dict[str, NodeTree] = {}
        self._booted = False
        self._processes = Processes(self._ended)
        self.rng = Rng(cluster.spec.seed).child("template")
        driver.runner = self

    async def close(self) -> None:
        self._driver.runner = None
        await self._processes.close()

    def _ended(self, process: NodeProcess) -> None:
        if process in self._running.values() and process.exit_status and not process.end_requested:
            exited = process.exit_error()
            exited.cause = f"{exited.summary}; it is not a replica, so this says nothing about them"
            self._cluster.unexpected_exits.append(exited)

    async def start(self, boot: Callable[[], Coroutine[Any, Any, None]] | None) -> None:
        """Start the project in the order of `depends_on`. `boot` starts the replicas. Raises ClusterError.

        Without `boot`, only the services that the replicas depend on are started.
        """
        assert self._cluster.network is not None
        for place in self._places.values():
            await self._cluster.network.add_node(place)

        async def replicas() -> None:
            for name in self._driver.replicas:
                await self._dependencies(name, self._places)
            if boot is not None:
                await boot()
                self._booted = True

        names = self._driver.needed_first if boot is None else self._places
        tasks = [asyncio.ensure_future(step) for step in (replicas(), *map(self._start, sorted(names)))]
        try:
            await self._cluster.unless_exited(asyncio.gather(*tasks))
        finally:
            await cancel_and_wait(tasks)

    async def _dependencies(self, name: str, among: Collection[str]) -> None:
        for other, how in self._driver.services[name].depends_on.items():
            if other in among:
                await self._until(f"{other}, on which {name} depends,", partial(self._check, other, how.condition))

    async def _check(self, name: str, condition: str) -> None:
        """Raise NoAnswer unless a service meets a condition of `depends_on`."""
        if name in self._driver.replicas:
            if not self._booted and (
                condition == HEALTHY or self._driver.replicas.index(name) + 1 not in self._cluster.running()
            ):
                raise NoAnswer("it is not healthy" if condition == HEALTHY else "it has not started")
        elif name not in self._running:
            raise NoAnswer("it has not started")
        elif condition == COMPLETED and self._running[name].exit_status != 0:
            raise NoAnswer(f"it has not completed; its log ends with: {self._running[name].log_tail()}")
        elif self._running[name].exit_status != 0:
            await self._driver.started(name, self._places[name].directory)
            if condition == HEALTHY and self._driver.services[name].health_command():
                await self._driver.healthy(name, self._places[name].directory)

    async def _until(self, what: str, check: Callable[[], Awaitable[None]]) -> None:
        last = "no answer"
        try:
            async with asyncio.timeout(self._timeout):
                while True:
                    try:
                        return await check()
                    except NoAnswer as error:
                        last = str(error)
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            raise ClusterError(f"{what} was not ready within {self._timeout:g} s (start_timeout): {last}") from None

    async def _start(self, name: str) -> None:
        await self._dependencies(name, self._driver.services)
        cluster, driver, place = self._cluster, self._driver, self._places[name]
        logs, hosts = place.directory.parent, cluster.host_names()
        output = cluster.new_assertion_file(logs)
        environment = {**driver.environment_for(name), assertion_files.VARIABLE: str(output)}
        try:
            container, command = driver.container_for(name, cluster.run.root), driver.services[name].command or ()
            argv = create_command(container, command, environment, place.directory, hosts=hosts, shared=[output.parent])
        except (OSError, ValueError) as error:
            raise Unavailable(f"the service {name} cannot be started: {error}") from error
        assert cluster.network is not None
        self._running[name] = self._spawn(f"the service {name}", argv, {}, logs, cluster.network.namespace(place.id))
        await self._until(name, partial(self._check, name, ""))

    def _spawn(
        self, name: str, argv: Sequence[str], added: Mapping[str, str], logs: Path, network: Sequence[int]
    ) -> NodeTree:
        environment = clean_environment(added)
        return spawn_tree(
            self._processes, name, argv, environment=environment, logs=logs, inherited=(), namespace=network
        )

    # -- the test template

    def commands(self) -> list[Command]:
        found: dict[str, list[Command]] = {}
        # A fault may kill a replica's container, so its commands are used only if no other service has any.
        for names in (self._places, self._driver.replicas):
            for name in () if found else names:
                image = images.fetch(self._driver.image_of(name))
                for template in _listed(image.file(TEMPLATES)):
                    for path in (
                        f"{TEMPLATES}/{template}/{one}" for one in _listed(image.file(f"{TEMPLATES}/{template}"))
                    ):
                        if image.file(path).is_file() and os.access(image.file(path), os.X_OK):
                            found.setdefault(template, []).append(Command(name, path))
        if not found:
            raise Unsupported(
                f"no image has a test template in {TEMPLATES}; give --client, or use `seatrial up -- COMMAND`"
            )
        chosen = str(self._driver.options.get("template") or self.rng.choice(sorted(found)))
        if chosen not in found:
            raise Unsupported(unknown_name_message("test template", chosen, found))
        return found[chosen]

    async def wait_for_setup(self) -> None:
        async def check() -> None:
            files = [file for file in self._cluster.assertion_files if file.exists()]
            if not any(b'"antithesis_setup"' in file.read_bytes() for file in files):
                raise NoAnswer(f"no service has written `antithesis_setup` to ${assertion_files.VARIABLE}")

        await self._cluster.unless_exited(self._until("the test template", check))

    async def run(self, command: Command) -> Result:
        replicas = self._driver.replicas
        is_node = command.service in replicas
        place = self._cluster.places[replicas.index(command.service)] if is_node else self._places[command.service]
        owner = place.directory.parent
        output = self._cluster.new_assertion_file(owner)
        argv, logs = join_command(place.directory, [command.path]), owner / "commands" / command.name
        process = self._spawn(command.name, argv, {assertion_files.VARIABLE: str(output)}, logs, ())
        try:
            status = await process.wait()
        finally:
            if process.alive:
                process.end(signal.SIGKILL)
        if not output.stat().st_size:
            output.unlink()
        tail = process.log_tail()
        return Result(None if status == enter.NOT_STARTED and "the container" in tail else status, tail)


def _listed(directory: Path) -> list[str]:
    names = sorted(path.name for path in directory.iterdir()) if directory.is_dir() else []
    return [name for name in names if not name.startswith("helper_")]
