"""The system under exploration, as data that can be sent to a worker process or stored with a finding."""

from __future__ import annotations

import functools
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.explore.embedded import EmbeddedClient, EmbeddedDriver
from seatrial.harness.explore.registers import Abilities, Registers
from seatrial.harness.systems import registry as systems
from seatrial.harness.trial.resolver import default_workloads
from seatrial.harness.workloads import registry as workloads
from seatrial.harness.workloads.base import Workload
from seatrial.harness.workloads.user_client import Client
from seatrial.harness.workloads.user_workload import require_methods
from seatrial.inputs import plugins

OPERATIONS = 60


class Subject(msgspec.Struct, frozen=True, kw_only=True):
    """The system to explore, with its options and workload.

    The fields `abilities`, `failover` and `random_names` are filled in by observing the system's first runs.
    """

    system: str = "own"
    version: str | None = None
    options: tuple[tuple[str, str], ...] = ()
    workload: str | None = None
    client: str | None = None
    operations: int = OPERATIONS
    seed: int = 0
    nodes: int = 1
    abilities: Abilities = Abilities()
    failover: bool = True  # Whether a cluster serves while its leader is down.
    random_names: tuple[str, ...] = ()  # The patterns of temporary files (see `random_names`).

    def driver(self) -> Driver:
        """Return a shared driver for looking up its properties. Raises ValueError."""
        return _shared_driver(self.system, self.version, self.options)[0]

    def new_driver(self) -> Driver:
        """Return a driver for one cluster. A driver may keep state about its nodes."""
        return _with_defaults(self.system, self.version, self.options)[0]

    def effective_options(self) -> dict[str, Any]:
        """Return the options that the driver receives, including its own defaults for exploration."""
        return _shared_driver(self.system, self.version, self.options)[1]

    def workload_name(self) -> str:
        """Return the chosen workload, or else `kv` if the system has it, or else the first default of a trial."""
        if self.workload is not None:
            return self.workload
        defaults = default_workloads(self.system, self.driver(), has_client=self.client is not None)
        return "kv" if self.client or "kv" in (*defaults, *self.driver().clients) else defaults[0]

    def register_client(self) -> type[Client] | None:
        """Return the user's client for registers, or None if the built-in HTTP clients apply."""
        kind = workloads.Settings(client=self.client, clients=self.driver().clients).client_of("kv")
        if kind is not None:
            require_methods("kv", kind, ("read", "write"))
        return kind

    def new_workload(self) -> Workload:
        """Return the workload in its initial state. Raises ValueError."""
        name = self.workload_name()
        if self.nodes > 1 and self.driver().clients.get("kv") is EmbeddedClient:
            raise ValueError(f"--nodes {self.nodes}: an embedded store runs as one node; omit --nodes")
        if name == "kv":
            return Registers(self.register_client(), self.abilities, self.seed)
        first, *others = workloads.by_names(name, use="explore", client=self.client, clients=self.driver().clients)
        if others:
            raise ValueError(f"--workload {name}: an exploration runs one workload")
        return first

    def with_files(self, move: Callable[[Path], Path | None]) -> Subject:
        """Return a copy in which each of the user's files is replaced by `move(file)`, unless that is None."""

        def moved(name: str) -> str:
            file = plugins.file_of(name)
            new = None if file is None else move(file)
            return (
                name if new is None else str(new) + ("" if name.endswith(".toml") else name[name.index(".py:") + 3 :])
            )

        named = {field: getattr(self, field) for field in ("system", "workload", "client")}
        return msgspec.structs.replace(self, **{field: moved(name) for field, name in named.items() if name})

    def files(self) -> list[Path]:
        """Return the user's files that this subject names."""
        found: list[Path] = []
        self.with_files(found.append)
        return found

    def with_absolute_paths(self) -> Subject:
        """Return a copy that names the same files in any working directory."""
        return self.with_files(lambda file: file.expanduser().absolute() if file.expanduser().is_file() else None)

    def command(self) -> str:
        """Return the shell command that explores this subject."""
        words = ["seatrial", "explore", "--system", self.system]
        for flag, value in (("system-version", self.version), ("workload", self.workload), ("client", self.client)):
            words += [] if value is None else [f"--{flag}", value]
        for key, value in self.options:
            words += ["--option", f"{key}={value}"]
        words += [] if self.nodes == 1 else ["--nodes", str(self.nodes)]
        words += [] if self.operations == OPERATIONS else ["--operations", str(self.operations)]
        return shlex.join([*words, "--seed", str(self.seed)])


def _with_defaults(
    system: str, version: str | None, options: tuple[tuple[str, str], ...]
) -> tuple[Driver, dict[str, Any]]:
    if plugins.is_reference(system):
        found = plugins.find(system)
        if isinstance(found, type) and not issubclass(found, Driver):
            if version is not None:
                raise ValueError(f"the embedded store {found.__name__} has no version to choose; omit --system-version")
            return EmbeddedDriver(found, dict(options)), dict(options)
    merged = {**systems.by_name(system, version, dict(options)).explore_options, **dict(options)}
    return systems.by_name(system, version, merged), merged


_shared_driver = functools.cache(_with_defaults)
