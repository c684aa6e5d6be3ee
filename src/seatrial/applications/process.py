"""Runs the programs of an application under test, restarts them, and applies `kill` and `pause` to them.

Invariant: a program runs unless a fault holds it down. No process of it survives its block.
"""

from __future__ import annotations

import asyncio
import os
import re
import signal
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Final

from seatrial.applications.requests.feed import is_listening, until_listening
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.environments.local.node_tree import NodeTree, spawn_tree
from seatrial.harness.environments.local.process import Processes
from seatrial.harness.faults.base import Injection
from seatrial.harness.scripted.faults import FaultLog
from seatrial.harness.scripted.waiting import eventually
from seatrial.lifetimes.cancellation import cancel_and_wait, run_shielded

FAULTS: Final = ("kill", "pause")
RESTART_PAUSE_S: Final = 0.2
SIGNAL_TIMEOUT_S: Final = 30.0
FAILED_STARTS_MAX: Final = 3
FAILED_STARTS_AMONG_SEVERAL_MAX: Final = 20  # A worker may keep exiting until another program has created the tables.


def default_name(position: int) -> str:
    """Return the name of the application that is started as number `position`, counted from 1."""
    return "app" if position == 1 else f"app{position}"


class Application:
    """A program that `cluster.application` runs. It is a target of the faults `kill` and `pause`.

    Attributes:
        name: Its name as a target and in reports.
        logs: The directory with its stdout.log and stderr.log.
        exits: A description of each exit that no fault caused.
    """

    def __init__(
        self,
        name: str,
        command: str | Sequence[str],
        *,
        port: int | None,
        variables: Mapping[str, str],
        directory: Path,
        faults: FaultLog,
    ) -> None:
        if not re.fullmatch(r"[A-Za-z][\w.-]*", name):
            raise ValueError(f"an application's name must be one word that starts with a letter, not {name!r}")
        if not "".join(map(str, command)).strip():
            raise ValueError("the application's command is empty")
        if port is not None and not 0 < port < 65536:
            raise ValueError(f"`port` must be between 1 and 65535, not {port}")
        self.name = name
        self.logs = directory.absolute() / name
        self.exits: list[str] = []
        words = ["sh", "-c", command] if isinstance(command, str) else [*map(str, command)]
        self._argv = ["sh", "-c", 'cd "$0" && exec "$@"', str(Path.cwd()), *words]
        self._environment = {**os.environ, **({"PORT": str(port)} if port else {}), **variables}
        self._port = port
        self._faults = faults
        self._active_fault = ""

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the program during the block. Raises ClusterError if it does not start."""
        if self._port:
            await require_free("localhost", self._port)
        self._processes = Processes(lambda process: None)
        supervisors = []
        try:
            self._tree = self._spawn()
            supervisors.append(asyncio.create_task(self._supervise()))
            await self._until_ready()
            yield
        finally:
            await cancel_and_wait(supervisors)
            await run_shielded(self._processes.close())

    def _spawn(self) -> NodeTree:
        return spawn_tree(
            self._processes,
            self.name,
            self._argv,
            environment=self._environment,
            logs=self.logs,
            inherited=(),
            namespace=(),
        )

    async def _supervise(self) -> None:
        while True:
            tree = self._tree
            await tree.wait()
            if not tree.end_requested:
                self.exits.append(f"{self.name} {tree.how_it_ended()}: {tree.log_tail()}".removesuffix(": "))
            await asyncio.sleep(RESTART_PAUSE_S)
            if self._active_fault != "kill":
                self._start_if_down()

    def _start_if_down(self) -> None:
        if not self._tree.alive:
            self._tree = self._spawn()

    async def _until_ready(self) -> None:
        if self._port:
            await until_serving([self], f"http://localhost:{self._port}")

    def inject(self, fault: str) -> AbstractAsyncContextManager[Injection]:
        """Kill or pause the program during a block. Raises ValueError for any other fault."""
        if fault not in FAULTS:
            raise ValueError(f"an application is a target only of {' and '.join(FAULTS)}, not of {fault}")
        return self._faults.recorded(fault, self.stopped_by(fault))

    @asynccontextmanager
    async def stopped_by(self, fault: str) -> AsyncIterator[Injection]:
        """Apply a fault without recording it."""
        if self._active_fault:
            raise ClusterError(f"{self._active_fault} is already active on {self.name}")
        self._active_fault = fault
        self._start_if_down()
        tree = self._tree
        injection = Injection(description=f"{fault} {self.name}", targets=())
        injection.evidence = {"application": self.name, "processes": len(tree.members())}
        try:
            if fault == "kill":
                tree.end(signal.SIGKILL)
                await asyncio.wait_for(tree.wait(), SIGNAL_TIMEOUT_S)
                injection.bit = tree.end_requested
            else:
                await eventually(lambda: not tree.alive or tree.stop_next(), SIGNAL_TIMEOUT_S)
                injection.bit = tree.alive
            yield injection
        finally:
            self._active_fault = ""
            tree.resume()
            self._start_if_down()
        await self._until_ready()


async def require_free(host: str, port: int) -> None:
    """Raise ClusterError if the port is taken, because the requests would then reach another program."""
    if await is_listening(host, port):
        raise ClusterError(f"another program already listens on port {port}; stop it, or use another port")


async def until_serving(programs: Sequence[Application], url: str) -> None:
    """Wait until the URL accepts connections. Raises ClusterError, at once if a program keeps exiting."""
    earlier = {program: len(program.exits) for program in programs}
    limit = FAILED_STARTS_MAX if len(programs) == 1 else FAILED_STARTS_AMONG_SEVERAL_MAX

    def check() -> None:
        for program, exits in earlier.items():
            if len(program.exits) - exits >= limit:
                raise ClusterError(f"the application does not start: {program.exits[-1]}")

    await until_listening(url, check)
