"""Runs the services of a Compose project that are not replicas, and the commands of its test template.

Each service has its own address on the nodes' network. No fault targets it, and it reaches all nodes in a partition.

Invariant: a service may exit with status 0. Any other exit leaves the run without a verdict on the replicas.
"""

from __future__ import annotations

import asyncio
import shutil
import signal
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable
from functools import partial
from pathlib import Path
from typing import Any, Final

from seatrial.env import Rng
from seatrial.harness import assertion_files
from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.cluster.errors import CannotRunHere, ClusterError
from seatrial.harness.cluster.ports import AddressLease
from seatrial.harness.compose.driver import ComposeDriver
from seatrial.harness.compose.project import COMPLETED, HEALTHY
from seatrial.harness.containers import enter, images
from seatrial.harness.containers.container import create_command, join_command
from seatrial.harness.local.cluster import ProcessCluster
from seatrial.harness.local.node_tree import NodeTree, spawn_tree
from seatrial.harness.local.nodes import clean_environment
from seatrial.harness.local.process import NodeProcess, Processes
from seatrial.harness.node import Address, Node
from seatrial.harness.workloads.base import Completion, Unsupported
from seatrial.harness.workloads.template import Command, projects
from seatrial.history import OpType
from seatrial.inputs.cancellation import cancel_and_wait
from seatrial.inputs.suggestions import unknown_name_message

FIRST_SLOT, SERVICES_MAX = 50, 40  # The last byte of the first service's address. The nodes have the lower ones.
TEMPLATES: Final = "/opt/antithesis/test/v1"
POLL_S: Final = 0.05


class Services:
    """The other services of one running project."""

    def __init__(self, cluster: ProcessCluster, driver: ComposeDriver, lease: AddressLease) -> None:
        others = [name for name in driver.services if name not in driver.replicas]
        if len(others) > SERVICES_MAX:
            raise CannotRunHere(f"{len(others)} services are not replicas; the limit is {SERVICES_MAX}")
        self._cluster, self._driver, self._timeout = cluster, driver, driver.start_timeout or 0
        self._places: dict[str, Node] = {}
        for slot, name in enumerate(others, FIRST_SLOT):
            address, home = Address.of(lease.address(slot, driver.ports["peer"])), cluster.run.root / "services" / name
            self._places[name] = Node(id=slot, directory=home / "data", ports={"peer": address})
            cluster.service_names |= dict.fromkeys((name, *driver.services[name].names()), address.host)
        self._running: dict[str, NodeTree] = {}
        self._booted = False
        self._processes = Processes(self._ended)
        self._spawn = partial(spawn_tree, self._processes, inherited=())
        self.rng = Rng(cluster.spec.seed).child("template")
        projects[cluster.places[0].directory] = self

    async def close(self) -> None:
        del projects[self._cluster.places[0].directory]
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
                await self._until(f"{other}, on which {name} depends,", partial(self._check, other, how["condition"]))

    async def _check(self, name: str, condition: str) -> None:
        """Raise NoAnswer unless a service meets a condition of `depends_on`."""
        if name in self._driver.replicas:
            is_running = self._driver.replicas.index(name) + 1 in self._cluster.running()
            if not (self._booted or (is_running and condition != HEALTHY)):
                raise NoAnswer("it is not healthy" if is_running else "it has not started")
        elif name not in self._running:
            raise NoAnswer("it has not started")
        elif condition == COMPLETED and self._running[name].exit_status != 0:
            raise NoAnswer(f"it has not completed; its log ends with: {self._running[name].log_tail()}")
        elif self._running[name].exit_status != 0:
            await self._driver.check(name, self._places[name].directory, health=condition == HEALTHY)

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
        environment = {**driver.services[name].variables(), assertion_files.VARIABLE: str(output)}
        try:
            container, command = driver.container_for(name, cluster.run.root), driver.services[name].command or ()
            argv = create_command(container, command, environment, place.directory, hosts=hosts, shared=[output.parent])
        except (OSError, ValueError) as error:
            raise CannotRunHere(f"the service {name} cannot be started: {error}") from error
        assert cluster.network is not None
        who, network = f"the service {name}", cluster.network.namespace(place.id)
        self._running[name] = self._spawn(who, argv, environment=clean_environment({}), logs=logs, namespace=network)
        await self._until(name, partial(self._check, name, ""))

    # -- the test template

    def commands(self) -> list[Command]:
        """Return the commands of one template. Raises Unsupported if there is none."""
        # A fault may kill a replica's container, so its commands are used only if no other service has any.
        found = self._templates(self._places) or self._templates(self._driver.replicas)
        if not found:
            raise Unsupported(f"no image has a template in {TEMPLATES}; use --client, or `seatrial up -- COMMAND`")
        chosen = self._driver.settings.template or self.rng.choice(sorted(found))
        if chosen not in found:
            raise Unsupported(unknown_name_message("test template", chosen, found))
        return found[chosen]

    def _templates(self, services: Iterable[str]) -> dict[str, list[Command]]:
        found = defaultdict(list)
        for service in services:
            image = images.fetch(self._driver.image_of(service))
            for template in _listed(image.file(TEMPLATES)):
                for name in _listed(image.file(f"{TEMPLATES}/{template}")):
                    if shutil.which(image.file(path := f"{TEMPLATES}/{template}/{name}")):
                        found[template].append(Command(service, name, path))
        return found

    async def wait_for_setup(self) -> None:
        async def check() -> None:
            files = filter(Path.exists, self._cluster.assertion_files)
            if not any(b'"antithesis_setup"' in file.read_bytes() for file in files):
                raise NoAnswer(f"no service has written `antithesis_setup` to ${assertion_files.VARIABLE}")

        await self._cluster.unless_exited(self._until("the test template", check))

    async def run(self, command: Command) -> Completion:
        """Run a command in its container. Cancellation kills it."""
        place = self._places.get(command.service) or self._cluster.places[self._driver.replicas.index(command.service)]
        owner = place.directory.parent
        output = self._cluster.new_assertion_file(owner)
        argv, logs = join_command(place.directory, [command.path]), owner / "commands" / command.name
        environment = clean_environment({assertion_files.VARIABLE: str(output)})
        process = self._spawn(command.name, argv, environment=environment, logs=logs, namespace=())
        try:
            status = await process.wait()
        finally:
            if process.alive:
                process.end(signal.SIGKILL)
        assertion_files.discard_if_empty(output)
        tail = process.log_tail()
        if status == enter.NOT_STARTED and "the container" in tail:
            return Completion(type=OpType.FAIL, error=tail)
        output_end = {"output": tail.rpartition("\n")[2][:200]} if status else {}
        return Completion(type=OpType.OK, value=[{"command": command.name, "status": status, **output_end}])


def _listed(directory: Path) -> list[str]:
    names = sorted(path.name for path in directory.iterdir()) if directory.is_dir() else []
    return [name for name in names if not name.startswith("helper_")]
