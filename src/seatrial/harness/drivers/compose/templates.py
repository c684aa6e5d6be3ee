"""Finds the commands of a project's Antithesis test template, and runs them in their containers."""

from __future__ import annotations

import asyncio
import signal
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import Final

from seatrial.env import Rng
from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.drivers.compose.layout import TEMPLATES, ComposeLayout
from seatrial.harness.environments.containers.container import join_command
from seatrial.harness.environments.containers.runtime.spec import NOT_STARTED
from seatrial.harness.environments.local.node_tree import NodeTree, spawn_tree
from seatrial.harness.environments.local.nodes import clean_environment
from seatrial.harness.environments.local.process import Processes
from seatrial.harness.environments.local.projects import ProjectCluster
from seatrial.harness.output import assertion_files
from seatrial.harness.workloads.base import Completion, Unsupported
from seatrial.harness.workloads.template import Command
from seatrial.history import OpType
from seatrial.inputs.suggestions import unknown_name_message

CONTAINER_EXIT_S: Final = 2.0  # A container is seen to exit only after its commands have.


class Templates:
    """The test templates of a running project. It implements `workloads.template.Project`."""

    def __init__(self, cluster: ProjectCluster, driver: ComposeLayout) -> None:
        self._cluster = cluster
        self._driver = driver
        self._processes = Processes(lambda process: None)
        self.rng = Rng(cluster.spec.seed).child("template")

    async def close(self) -> None:
        await self._processes.close()

    def commands(self) -> list[Command]:
        """Return the commands of one template. Raises Unsupported if there is none."""
        found = defaultdict(list)
        for name in self._driver.workload_services or self._driver.replicas:
            for command in self._driver.commands_of(name):
                found[Path(command.path).parent.name].append(command)
        if not found:
            raise Unsupported(f"no image has a template in {TEMPLATES}; use --client, or `seatrial up -- COMMAND`")
        chosen = self._driver.settings.template or self.rng.choice(sorted(found))
        if chosen not in found:
            raise Unsupported(unknown_name_message("test template", chosen, found))
        return found[chosen]

    async def wait_for_setup(self) -> None:
        async def check() -> None:
            files = filter(Path.exists, self._cluster.assertion_files)
            if not any(b'"antithesis_setup"' in file.read_bytes() for file in files):
                raise NoAnswer("no service has written `antithesis_setup` to $ANTITHESIS_OUTPUT_DIR/sdk.jsonl")

        await self._cluster.unless_exited(self._cluster.until_passes("the test template", check))

    async def run(self, command: Command) -> Completion:
        """Run a command in its container. Cancellation kills it. If the container ends, its outcome is unknown."""
        node = self._driver.named_nodes[command.service]
        if (container := self._cluster.started_container(node)) is None:
            return Completion(type=OpType.FAIL, error=f"the container of {command.service} is not running")
        directory = self._cluster.data_directory(node)
        output = self._cluster.new_assertion_file(directory.parent)
        process = spawn_tree(
            self._processes,
            command.name,
            join_command(directory, [command.path]),
            environment=clean_environment(assertion_files.variables(output)),
            logs=directory.with_name("commands") / command.name,
            inherited=(),
            namespace=(),
        )
        try:
            status = await process.wait()
        finally:
            if process.alive:
                process.end(signal.SIGKILL)
        assertion_files.discard_if_empty(output)
        tail = process.log_tail()
        if status == NOT_STARTED and "the container" in tail:
            return Completion(type=OpType.FAIL, error=tail)
        if status and await _has_ended(container, status):
            return Completion(type=OpType.INFO, error=f"the container of {command.service} was stopped")
        output_end = {"output": tail.rpartition("\n")[2][:200]} if status else {}
        return Completion(type=OpType.OK, value=[{"command": command.name, "status": status, **output_end}])


async def _has_ended(container: NodeTree, command_status: int) -> bool:
    if command_status == -signal.SIGKILL:
        with suppress(TimeoutError):
            await asyncio.wait_for(container.wait(), CONTAINER_EXIT_S)
    return container.end_requested or not container.alive
