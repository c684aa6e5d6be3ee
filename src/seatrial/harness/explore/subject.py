"""The system under exploration, as data that can be sent to a worker process or stored with a finding."""

from __future__ import annotations

import functools
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers import registry as systems
from seatrial.harness.explore.embedded import ClassStore, ProgramStore
from seatrial.harness.explore.programs import Commands, ShellCommands
from seatrial.harness.explore.registers import CONCURRENT, Abilities, Registers
from seatrial.harness.trial.settings.resolver import default_workloads
from seatrial.harness.workloads import program as programs
from seatrial.harness.workloads import registry as workloads
from seatrial.harness.workloads.base import Workload
from seatrial.harness.workloads.user_client import Client
from seatrial.harness.workloads.user_workload import require_methods
from seatrial.inputs import plugins
from seatrial.inputs.system_names import shown_name

OPERATIONS = 60
EXEC = "exec:"


class Subject(msgspec.Struct, frozen=True, kw_only=True):
    """The system to explore, with its options and workload.

    The fields `abilities`, `failover`, `random_names`, `home_copies` and `scratch` are learned from the first runs.
    """

    system: str = "own"
    version: str | None = None
    options: tuple[tuple[str, str], ...] = ()
    workload: str | None = None
    client: str | None = None
    operations: int = OPERATIONS
    seed: int = 0
    nodes: int = 1
    program: Commands | None = None  # If set, the subject is an ordinary program, and has no workload.
    abilities: Abilities = Abilities()
    failover: bool = True  # Whether a cluster serves while its leader is down.
    random_names: tuple[str, ...] = ()  # The patterns of temporary files (see `random_names`).
    home_copies: tuple[str, ...] = ()  # The entries of the user's home that the system changes (see `private_home`).
    scratch: tuple[str, ...] = ()  # The directories elsewhere in which a command needs to create names.

    def driver(self) -> Driver:
        """Return a shared driver for looking up its properties. Raises ValueError."""
        return _shared_driver(self)[0]

    def new_driver(self) -> Driver:
        """Return a driver for one cluster. A driver may keep state about its nodes."""
        return _with_defaults(self)[0]

    def effective_options(self) -> dict[str, Any]:
        """Return the options that the driver receives, including its own defaults for exploration."""
        return _shared_driver(self)[1]

    def workload_name(self) -> str:
        """Return the chosen workload, or else `kv` if the system has it, or else the first default of a trial."""
        if self.workload is not None or self.program is not None:
            return self.workload or "command"
        defaults = default_workloads(self.driver(), has_client=self.client is not None)
        return "kv" if self.client or "kv" in (*defaults, *self.driver().clients) else defaults[0]

    def uses_registers(self) -> bool:
        return self.workload_name() in ("kv", CONCURRENT)

    def register_client(self) -> type[Client] | None:
        """Return the user's client for registers, or None if the built-in HTTP clients apply."""
        kind = workloads.Settings(client=self.client, clients=self.driver().clients).client_of("kv")
        if kind is not None:
            require_methods("kv", kind, ("read", "write"))
        return kind

    def new_workload(self) -> Workload:
        """Return the workload in its initial state. Raises ValueError."""
        name = self.workload_name()
        if self.nodes > 1 and isinstance(self.driver(), ProgramStore):
            raise ValueError(f"--nodes {self.nodes}: an embedded store runs as one node; omit --nodes")
        if self.uses_registers():
            return Registers(self.register_client(), self.abilities, self.seed, concurrent=name == CONCURRENT)
        first, *others = workloads.by_names(name, use="explore", client=self.client, clients=self.driver().clients)
        if others:
            raise ValueError(f"--workload {name}: an exploration runs one workload")
        return first

    def with_files(self, move: Callable[[Path], Path | None]) -> Subject:
        """Return a copy in which each of the user's files is replaced by `move(file)`, unless that is None."""

        def moved(name: str) -> str:
            if name.startswith(EXEC):
                words = programs.split_command(name)
                news = [
                    move(Path(word)) if _may_be_file(word, is_program=not n) else None for n, word in enumerate(words)
                ]
                return EXEC + shlex.join(str(new or word) for new, word in zip(news, words, strict=True))
            file = plugins.file_of(name)
            new = None if file is None else move(file)
            return name if new is None else str(new) + (name[name.index(".py:") + 3 :] if new.suffix == ".py" else "")

        named = {field: getattr(self, field) for field in ("system", "workload", "client")}
        changes = {field: moved(name) for field, name in named.items() if name}
        return msgspec.structs.replace(self, program=self.program and self.program.with_files(move), **changes)

    def files(self) -> list[Path]:
        """Return the paths that `with_files` would replace. Those from a command may not be files."""
        found: list[Path] = []
        self.with_files(found.append)
        return found

    def with_absolute_paths(self) -> Subject:
        """Return a copy that names the same files in any working directory."""
        return self.with_files(lambda file: file.expanduser().absolute() if file.expanduser().is_file() else None)

    def command(self) -> str:
        """Return the shell command that explores this subject."""
        if self.program is not None:
            setup = ["--setup", self.program.setup] if self.program.setup else []
            options = shlex.join([*setup, "--check", self.program.check])
            return f"seatrial explore {options} -- {self.program.command}"
        words = ["seatrial", "explore", "--system", shown_name(self.system)]
        for flag, value in (("system-version", self.version), ("workload", self.workload), ("client", self.client)):
            words += [] if value is None else [f"--{flag}", value]
        for key, value in self.options:
            words += ["--option", f"{key}={value}"]
        words += [] if self.nodes == 1 else ["--nodes", str(self.nodes)]
        words += [] if self.operations == OPERATIONS else ["--operations", str(self.operations)]
        return shlex.join([*words, "--seed", str(self.seed)])


def _may_be_file(word: str, *, is_program: bool) -> bool:
    """Return whether a word of a command looks like a path. A program without a slash is looked up in PATH."""
    return "{" not in word and not word.startswith("-") and ("/" in word or ("." in word and not is_program))


def _with_defaults(subject: Subject) -> tuple[Driver, dict[str, Any]]:
    system, version, options = subject.system, subject.version, subject.options
    if subject.program is not None:
        return ShellCommands(subject.with_absolute_paths().program or subject.program, version), {}
    if system.startswith(EXEC):
        if options:
            raise ValueError("--option does not apply to --system exec:COMMAND; put the options into the command")
        return ProgramStore(programs.split_command(subject.with_absolute_paths().system), version), {}
    if plugins.is_reference(system):
        found = plugins.find(system)
        if isinstance(found, type) and not issubclass(found, Driver):
            if version is not None:
                raise ValueError(f"the embedded store {found.__name__} has no version to choose; omit --system-version")
            return ClassStore(found, dict(options), threads=subject.workload == CONCURRENT), dict(options)
    merged = {**systems.by_name(system, version, dict(options)).explore_options, **dict(options)}
    return systems.by_name(system, version, merged), merged


_shared_driver = functools.cache(_with_defaults)
