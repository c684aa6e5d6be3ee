"""The driver of a Compose project. Its replicas are the nodes, and `services` runs the rest.

Invariant: no container can write to the user's files. A writable mount is a volume in the run directory.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import fields
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from seatrial.harness.cluster.driver import Container, Driver, NoAnswer, NotReady, accepts
from seatrial.harness.compose import project
from seatrial.harness.compose.project import Mount
from seatrial.harness.compose.template import Runner, TemplateNode
from seatrial.harness.containers import images
from seatrial.harness.containers.container import incarnation_of, join_command, volume_of
from seatrial.harness.node import Node
from seatrial.harness.systems.installer import announce
from seatrial.harness.systems.toml_driver import output_of
from seatrial.inputs.durations import seconds
from seatrial.inputs.suggestions import unknown_name_message

OPTIONS: Final = ("replicas", "images", "template", "http", "kafka", "failover_time", "start_timeout")
UNUSED_PORT: Final = 64999  # The harness requires a port `peer`, but faults reach every port of a network namespace.
START_S: Final = 120.0
CHECK_PAUSE_S: Final = 0.25


class ComposeDriver(Driver):
    """A Compose project; options: replicas, images, template, http, kafka, failover_time, start_timeout."""

    links = "per_destination"

    def __init__(self, file: Path, options: Mapping[str, Any] | None = None) -> None:
        super().__init__(None, options)
        for name in (name for name in self.options if name not in OPTIONS):
            raise ValueError(f"{file}: {unknown_name_message('option', name, OPTIONS)}")
        self._here = file.resolve().parent
        self.name = self._here.name or file.stem
        self.services = project.load(file)
        self.replicas = project.choose_replicas(self.services, str(self.options.get("replicas", "")))
        self.needed_first = project.needed_first(self.services, self.replicas)
        self.node_count = len(self.replicas)
        self.container = Container(image=self.image_of(self.replicas[0]))
        self.start_timeout = seconds(str(self.options.get("start_timeout", START_S)))
        self.failover_time = seconds(str(self.options.get("failover_time", 0))) or None
        named: dict[str, int] = {
            name: _port(name, value) for name, value in self.options.items() if name in ("http", "kafka")
        }
        numbers = {port for name in self.replicas for port in self.services[name].tcp_ports()} - {*named.values()}
        # The harness listens on the same ports on the host, where only root may use the low ones.
        named |= {str(port): port for port in sorted(numbers) if port >= 1024 or os.geteuid() == 0}
        self.ports, self.client_ports = {"peer": UNUSED_PORT, **named}, tuple(named)
        self.default_workloads = ("log",) if "kafka" in named else ("kv",) if "http" in named else ("template",)
        self.runner: Runner | None = None  # It is set while the project runs.
        self._hooked: set[tuple[Path, str]] = set()

    def image_of(self, name: str) -> str:
        return images.source_of(f"{self.options.get('images', '')}{self.services[name].image}", self._here)

    def prepare_host(self) -> None:
        nodes = ", ".join(f"{name} (node {node})" for node, name in enumerate(self.replicas, 1))
        others = ", ".join(name for name in self.services if name not in self.replicas) or "none"
        announce(f"replicas: {nodes}; other services: {others}; to choose, use --option replicas=A,B,C")
        self.image_digests = {image: images.fetch(image).digest for image in map(self.image_of, self.services)}

    def container_of(self, node: Node) -> Container:
        return self.container_for(self.replicas[node.id - 1], node.directory.parents[2])

    def container_for(self, name: str, run: Path) -> Container:
        """Return the container of a service in the run directory `run`."""
        service = self.services[name]
        data, read_only, shared = [], {}, dict[str, str]()
        for mount in service.volumes:
            if self._is_input(mount):
                read_only[mount.target] = mount.source
            elif not mount.source or (owner := self._owner(mount)) == (name, mount.target):
                data.append(mount.target)
            else:
                path = run / "volumes" / quote(mount.source, safe="")
                if owner is not None:
                    path = volume_of(run / "nodes" / str(self.replicas.index(owner[0]) + 1) / "data", owner[1])
                (read_only if mount.read_only else shared)[mount.target] = str(path)
        return Container(
            image=self.image_of(name),
            entrypoint=service.entrypoint,
            user=service.user,
            data=tuple(data),
            read_only=read_only,
            shared=shared,
            hostname=service.hostname or name,
            aliases=(name, *service.names()),
            working_dir=service.working_dir,
            stop_signal=service.stop_signal,
        )

    def _is_input(self, mount: Mount) -> bool:
        """Return whether a mount gives the container existing files of the host, instead of a place for its data."""
        source = Path(mount.source)
        if mount.type != "bind" or not source.exists():
            return False
        if not source.is_dir() or (source.resolve().is_relative_to(self._here) and any(source.iterdir())):
            return True
        return all(
            one.read_only for each in self.services.values() for one in each.volumes if one.source == mount.source
        )

    def _owner(self, mount: Mount) -> tuple[str, str] | None:
        """Return the only replica that writes to a volume, with its mount point. That node's disk faults affect it."""
        writers = [
            (name, one.target)
            for name in self.replicas
            for one in self.services[name].volumes
            if one.source == mount.source and not one.read_only
        ]
        return writers[0] if len({name for name, _ in writers}) == 1 else None

    def start(self, node: Node) -> Sequence[object]:
        return self.services[self.replicas[node.id - 1]].command or ()

    def environment(self, node: Node) -> Mapping[str, str]:
        return self.environment_for(self.replicas[node.id - 1])

    def environment_for(self, name: str) -> dict[str, str]:
        return {key: value for key, value in self.services[name].environment.items() if value is not None}

    def client_view(self, node: Node) -> Node:
        view = super().client_view(node)
        return TemplateNode(**{field.name: getattr(view, field.name) for field in fields(Node)}, runner=self.runner)

    async def ready(self, node: Node) -> None:
        name = self.replicas[node.id - 1]
        await self.started(name, node.directory)
        if self.services[name].health_command():
            await self.healthy(name, node.directory)
            return
        ports = self.services[name].tcp_ports() or [
            self.ports[port] for port in ("http", "kafka") if port in self.ports
        ]
        for address in [address for port in ports for address in node.ports.values() if address.port == port][:1]:
            await accepts(address)

    async def started(self, name: str, directory: Path) -> None:
        """Check that a service's container exists, and run its `post_start` commands once. Raises NoAnswer."""
        if (incarnation := incarnation_of(directory)) is None:
            raise NoAnswer("the container has not started")
        if (directory, incarnation) not in self._hooked:
            for hook in self.services[name].post_start:
                await output_of(join_command(directory, hook["command"]), {})
            self._hooked.add((directory, incarnation))

    async def healthy(self, name: str, directory: Path) -> None:
        """Run a service's health check. Raises NotReady."""
        try:
            await output_of(join_command(directory, self.services[name].health_command()), {})
        except NoAnswer as error:
            await asyncio.sleep(CHECK_PAUSE_S)  # The caller retries at once, and each check starts a process.
            raise NotReady(f"the health check of {name} failed: {str(error).partition(' ')[2]}") from error


def _port(name: str, value: object) -> int:
    if not (re.fullmatch(r"\d{1,5}", str(value)) and 0 < int(str(value)) < 65536):
        raise ValueError(f"{name}={value} is not valid; give the number of a port in the container")
    return int(str(value))
