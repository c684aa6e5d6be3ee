"""A Compose project as nodes: each service has a node number, and those that clients use come first."""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec

from seatrial.harness.cluster.driver import Container
from seatrial.harness.cluster.node import Node
from seatrial.harness.drivers.compose import project
from seatrial.harness.drivers.compose.addresses import Addresses
from seatrial.harness.drivers.compose.databases import Database, database_of, found_databases, named_databases
from seatrial.harness.drivers.compose.groups import SETUP_WORD, groups_of, jobs_of, named_services
from seatrial.harness.drivers.compose.service import Service, exposed_ports
from seatrial.harness.drivers.packages.installer import announce
from seatrial.harness.environments.containers import images
from seatrial.harness.environments.containers.container import ServiceContainer
from seatrial.harness.environments.containers.layers import BadImage
from seatrial.harness.environments.local.projects import ProjectDriver
from seatrial.harness.workloads.template import Command
from seatrial.inputs.structs import parse_struct

TEMPLATES: Final = "/opt/antithesis/test/v1"
UNUSED_PORT: Final = 64999  # The harness requires a port `peer`, but faults reach every port of a network namespace.
LOW_PORTS, LOW_PORTS_OFFSET = 1024, 62000


class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    replicas: str = ""
    clients: str = ""
    databases: str = ""
    override: str = ""
    images: str = ""
    template: str = ""
    http: Annotated[int, msgspec.Meta(ge=0, le=65535)] = 0
    kafka: Annotated[int, msgspec.Meta(ge=0, le=65535)] = 0


class ComposeLayout(ProjectDriver):
    """The part of a Compose project's driver that needs no running cluster.

    Attributes:
        groups: The groups of services that generated faults cover. Clients use the first.
        replicas: The services of all those groups.
    """

    links = "per_destination"
    start_timeout = 120.0

    def __init__(self, file: Path, options: Mapping[str, Any] | None = None) -> None:
        super().__init__(None, options)
        self.settings = settings = parse_struct(self.options, Options)
        self._here = file.resolve().parent
        self.name = self._here.name or file.stem
        overrides = [self._here / name.strip() for name in settings.override.split(",") if name.strip()]
        self.project = project.load(file, overrides)
        self.services = self.project.services
        self.addresses = Addresses(self.project)
        self.jobs = jobs_of(self.services)
        self.named_ports = {name: port for name, port in (("http", settings.http), ("kafka", settings.kafka)) if port}
        self.groups = self._groups()
        self.replicas = [name for group in self.groups for name in group]
        self._names = list(dict.fromkeys([*self.replicas, *self.services]))
        self.named_nodes = {name: node for node, name in enumerate(self._names, 1)}
        self.node_count = len(self.groups[0])
        self.container = Container(image=self.image_of(self.replicas[0]))
        self.default_workloads = ("log",) if settings.kafka else ("kv",) if settings.http else ("template",)
        self.databases = self._databases()
        self._exposed = {name: [database.port] for name, database in self.databases.items()}
        self._set_ports()

    def _groups(self) -> list[list[str]]:
        if chosen := named_services(self.services, self.settings.replicas):
            return [chosen]
        groups = groups_of(self.services, self.named_ports.values())
        if chosen := named_services(self.services, self.settings.clients):
            rest = [[name for name in group if name not in chosen] for group in groups]
            return [chosen, *filter(None, rest)]
        return groups

    def _databases(self) -> dict[str, Database]:
        """Return the databases that the user has named, or else those that are recognized among the services."""
        if self.settings.databases:
            return named_databases(self.services, self.settings.databases)
        # A job is a service that runs to completion, such as a migration.
        lasting = {name: service for name, service in self.services.items() if name not in self.jobs}
        return found_databases(lasting, named_services(self.services, self.settings.replicas))

    def _set_ports(self) -> None:
        ports = {label: self.on_host(port) for label, port in self.ports_of(self.replicas[0]).items()}
        self.ports = {"peer": UNUSED_PORT, **ports}
        self.client_ports = tuple(ports)

    def ports_of(self, name: str) -> dict[str, int]:
        """Return a service's ports in its container, by name. The services that clients use all have the same."""
        for_clients = name in self.groups[0]
        named = self.named_ports if for_clients else {}
        numbers: set[int] = set()
        for member in self.groups[0] if for_clients else [name]:
            numbers.update(self.services[member].tcp_ports(), self._exposed.get(member, ()))
        return named | {str(port): port for port in sorted(numbers.difference(named.values()))}

    @staticmethod
    def on_host(port: int) -> int:
        """Return the number that a container's port has on the host, where only root may use the low ones."""
        return port + LOW_PORTS_OFFSET if port < LOW_PORTS and os.geteuid() else port

    def name_of(self, node: int) -> str:
        return self._names[node - 1]

    def image_of(self, name: str) -> str:
        """Return skopeo's name for a service's image. One that Compose builds is taken from Docker."""
        image = self.services[name].image
        source = images.source_of(self.settings.images + image, self._here)
        is_built = any(other.image == image and other.build is not None for other in self.services.values())
        if is_built and source == f"docker://{image}":
            source = f"docker-daemon:{image}"
        if source == f"docker-daemon:{image}" and ":" not in image.rpartition("/")[2]:
            return f"{source}:latest"
        return source

    def fetch(self, name: str) -> images.Image:
        """Return a service's image. Raises BadImage."""
        try:
            return images.fetch(self.image_of(name))
        except BadImage as error:
            if self.services[name].build is None:
                raise
            raise BadImage(f"{error}; build it with `docker compose build`, or set --option images=PREFIX") from error

    def commands_of(self, name: str) -> list[Command]:
        return _commands_in(name, self.services[name], self.fetch(name))

    @cached_property
    def workload_services(self) -> list[str]:
        """The services that run the test template and are not replicas. This fetches images. Raises BadImage."""
        replicated = [name for group in self.groups if len(group) > 1 for name in group if not SETUP_WORD.search(name)]
        excluded = {*self.groups[0], *replicated, *self.jobs}
        return [name for name in self.services if name not in excluded and self.commands_of(name)]

    def service_groups(self) -> list[dict[int, str]]:
        try:
            spared = self.workload_services
        except BadImage:  # `prepare_host` reports it.
            spared = []
        groups = [{self.named_nodes[name]: name for name in group if name not in spared} for group in self.groups[1:]]
        return list(filter(None, groups))

    def prepare_host(self) -> None:
        if self.project.ignored:
            announce(f"warning: these Compose keys have no effect: {', '.join(self.project.ignored)}")
        self.image_digests = {self.image_of(name): self.fetch(name).digest for name in self.services}
        for name in self.services:
            self._exposed.setdefault(name, []).extend(exposed_ports(self.fetch(name).configuration.exposed_ports or ()))
        self._set_ports()
        targets = [name for name in self.replicas if name not in self.workload_services]
        nodes = ", ".join(f"{name} (node {self.named_nodes[name]})" for name in targets)
        others = ", ".join(name for name in self.services if name not in targets) or "none"
        announce(f"replicas: {nodes}; other services: {others}; clients use {', '.join(self.groups[0])}")
        if omitted := [name for name in targets if name not in self.databases and database_of(self.services[name])]:
            announce(f"commit faults do not reach {', '.join(omitted)}; to change that, set --option databases=NAME")

    def container_of(self, node: Node) -> ServiceContainer:
        """Return a service's container without its mounts, which belong to a run."""
        name = self.name_of(node.id)
        service = self.services[name]
        return ServiceContainer(
            image=self.image_of(name),
            entrypoint=service.entrypoint,
            user=service.user or self.fetch(name).configuration.user or "0",
            groups=tuple(map(str, service.group_add)),
            hostname=service.hostname or name,
            working_dir=service.working_dir,
            stop_signal=service.stop_signal,
            has_init=service.init,
            has_input=service.stdin_open or service.tty,
            is_read_only=service.read_only,
            limits=service.limits(),
            sysctls=service.sysctls,
        )

    def start(self, node: Node) -> Sequence[object]:
        return self.services[self.name_of(node.id)].command or ()

    def environment(self, node: Node) -> Mapping[str, str]:
        return self.services[self.name_of(node.id)].variables()


def _commands_in(name: str, service: Service, image: images.Image) -> list[Command]:
    """Return the commands of all templates in a service's image and bind mounts."""
    binds = {Path(mount.target): Path(mount.source) for mount in service.volumes if mount.type == "bind"}

    def on_host(path: Path) -> Path:
        target = next((target for target in (path, *path.parents) if target in binds), None)
        return image.file(str(path)) if target is None else binds[target] / path.relative_to(target)

    def listed(path: Path) -> list[Path]:
        names = {child.name for child in on_host(path).iterdir()} if on_host(path).is_dir() else set()
        names |= {target.relative_to(path).parts[0] for target in binds if path in target.parents}
        return [path / child for child in sorted(names) if not child.startswith("helper_")]

    paths = [path for template in listed(Path(TEMPLATES)) for path in listed(template)]
    return [Command(name, path.name, str(path)) for path in paths if shutil.which(on_host(path))]
