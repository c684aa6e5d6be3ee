"""The driver of a Compose project. Its replicas are the nodes, and `services` runs the rest.

Invariant: no container can write to the user's files. A writable mount is a volume in the run directory.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any, Final
from urllib.parse import quote

import msgspec

from seatrial.harness.cluster.driver import Container, Driver, NoAnswer, NotReady, accepts
from seatrial.harness.compose import project
from seatrial.harness.compose.project import Mount
from seatrial.harness.containers import images
from seatrial.harness.containers.container import incarnation_of, join_command, volume_of
from seatrial.harness.node import Node
from seatrial.harness.packages.installer import announce
from seatrial.harness.systems.toml_driver import output_of
from seatrial.inputs.durations import seconds
from seatrial.inputs.structs import parse_struct

UNUSED_PORT: Final = 64999  # The harness requires a port `peer`, but faults reach every port of a network namespace.
CHECK_PAUSE_S: Final = 0.25


class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    replicas: str = ""
    images: str = ""
    template: str = ""
    http: Annotated[int, msgspec.Meta(ge=0, le=65535)] = 0
    kafka: Annotated[int, msgspec.Meta(ge=0, le=65535)] = 0
    failover_time: str | float = 0
    start_timeout: str | float = 120


class ComposeDriver(Driver):
    """A Compose project; options: replicas, images, template, http, kafka, failover_time, start_timeout."""

    links = "per_destination"

    def __init__(self, file: Path, options: Mapping[str, Any] | None = None) -> None:
        super().__init__(None, options)
        self.settings = settings = parse_struct(self.options, Options)
        self._here = file.resolve().parent
        self.name = self._here.name or file.stem
        self.services = project.load(file)
        self.replicas = project.choose_replicas(self.services, settings.replicas)
        self.needed_first = project.needed_first(self.services, self.replicas)
        self.node_count = len(self.replicas)
        self.container = Container(image=self.image_of(self.replicas[0]))
        self.start_timeout = seconds(str(settings.start_timeout))
        self.failover_time = seconds(str(settings.failover_time)) or None
        named = {name: port for name, port in (("http", settings.http), ("kafka", settings.kafka)) if port}
        numbers = {port for name in self.replicas for port in self.services[name].tcp_ports()} - {*named.values()}
        # The harness listens on the same ports on the host, where only root may use the low ones.
        named |= {str(port): port for port in sorted(numbers) if port >= 1024 or os.geteuid() == 0}
        self.ports, self.client_ports = {"peer": UNUSED_PORT, **named}, tuple(named)
        self.default_workloads = ("log",) if "kafka" in named else ("kv",) if "http" in named else ("template",)
        self._hooked: set[tuple[Path, str]] = set()

    def image_of(self, name: str) -> str:
        return images.source_of(self.settings.images + self.services[name].image, self._here)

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
        return not self._writers(mount, self.services)

    def _writers(self, mount: Mount, among: Iterable[str]) -> list[tuple[str, str]]:
        mounts = ((name, one) for name in among for one in self.services[name].volumes)
        return [(name, one.target) for name, one in mounts if one.source == mount.source and not one.read_only]

    def _owner(self, mount: Mount) -> tuple[str, str] | None:
        """Return the only replica that writes to a volume, with its mount point. That node's disk faults affect it."""
        writers = self._writers(mount, self.replicas)
        return writers[0] if len({name for name, _ in writers}) == 1 else None

    def start(self, node: Node) -> Sequence[object]:
        return self.services[self.replicas[node.id - 1]].command or ()

    def environment(self, node: Node) -> Mapping[str, str]:
        return self.services[self.replicas[node.id - 1]].variables()

    async def ready(self, node: Node) -> None:
        service = self.services[name := self.replicas[node.id - 1]]
        await self.check(name, node.directory, health=True)
        ports = [] if service.health_command() else service.tcp_ports() or [self.settings.http, self.settings.kafka]
        for address in [address for port in ports for address in node.ports.values() if address.port == port][:1]:
            await accepts(address)

    async def check(self, name: str, directory: Path, *, health: bool) -> None:
        """Run a service's `post_start` commands once for each start, and then its health check. Raises NoAnswer."""
        if (incarnation := incarnation_of(directory)) is None:
            raise NoAnswer("the container has not started")
        if (directory, incarnation) not in self._hooked:
            for hook in self.services[name].post_start:
                await output_of(join_command(directory, hook["command"]), {})
            self._hooked.add((directory, incarnation))
        if health and (command := self.services[name].health_command()):
            try:
                await output_of(join_command(directory, command), {})
            except NoAnswer as error:
                await asyncio.sleep(CHECK_PAUSE_S)  # The caller retries at once, and each check starts a process.
                raise NotReady(f"the health check of {name} failed: {str(error).partition(' ')[2]}") from error
