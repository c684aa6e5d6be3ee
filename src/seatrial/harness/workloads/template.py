"""The workload `template`, which runs the commands of an Antithesis test template. Each command is one operation.

Invariant: a command that outlasts the faults keeps running, and the operation `finish` records its exit status.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple, Protocol, runtime_checkable

from seatrial.checkers.base import Checker, Evidence, Verdict
from seatrial.checkers.findings import Findings
from seatrial.env import Rng
from seatrial.harness.cluster.node import Node
from seatrial.harness.workloads.base import Completion, Request, SetupFailed, Unsupported
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.history import Json, OpType
from seatrial.lifetimes.cancellation import cancel_and_wait

NAME: Final = "template"
FIRST, ANYTIME, EVENTUALLY, FINALLY = "first_", "anytime_", "eventually_", "finally_"
PARALLEL, SERIAL, SINGLETON = "parallel_driver_", "serial_driver_", "singleton_driver_"
FIRST_S: Final = 300.0


class Command(NamedTuple):
    """An executable in the container of a service."""

    service: str
    name: str
    path: str

    @property
    def key(self) -> str:
        return f"{NAME}.{self.service}.{self.name}"


class Project(Protocol):
    """The running containers in which the commands are found and run."""

    rng: Rng

    def commands(self) -> list[Command]: ...

    async def wait_for_setup(self) -> None: ...

    async def run(self, command: Command) -> Completion: ...


@runtime_checkable
class HasProject(Protocol):
    """A driver whose cluster can run test templates."""

    def running_project(self) -> Project: ...


class TemplateWorkload:
    """The workload, which is also its own generator and client, because all clients share the running commands."""

    name = NAME
    _project: Project
    _rng: Rng

    def __init__(self, clients: int = 4, rate: float = 4.0, driver: object = None) -> None:
        self.clients = clients
        self.rate = rate
        self._driver = driver
        self._commands: dict[str | None, Command] = {}
        self._drivers: list[Command] = []  # Those that may be started again.
        self._next: Command | None = None
        self._active: list[Command] = []  # Those of the requests in flight.
        self._unrecorded: list[asyncio.Task[Completion]] = []
        self._final: dict[str | None, asyncio.Task[Completion]] = {}
        self._finishing = asyncio.Lock()

    def _named(self, *prefixes: str) -> list[Command]:
        return [command for command in self._commands.values() if command.name.startswith(prefixes)]

    async def setup(self, endpoints: Sequence[Node], *, timeout: float) -> None:
        if not isinstance(self._driver, HasProject):
            raise Unsupported("the workload template requires a Compose project: use --compose FILE")
        project = self._project = self._driver.running_project()
        self._commands = {command.key: command for command in project.commands()}
        if drivers := self._named(PARALLEL, SERIAL, SINGLETON):
            chosen = project.rng.choice(drivers)
            self._drivers = [chosen] if chosen.name.startswith(SINGLETON) else self._named(PARALLEL, SERIAL)
        elif not self._named(ANYTIME):
            prefixes = f"{PARALLEL}, {SERIAL}, {SINGLETON} or {ANYTIME}"
            raise Unsupported(f"no command of the test template starts with {prefixes}")
        await project.wait_for_setup()
        if firsts := self._named(FIRST):
            first = project.rng.choice(firsts)
            try:
                ended = await asyncio.wait_for(project.run(first), FIRST_S)
            except TimeoutError:
                raise SetupFailed(f"{first.name} did not end within {FIRST_S:g} s") from None
            if ended.error or ended.value[0]["status"]:
                raise SetupFailed(f"before any fault, {ended.error or _failure(ended.value[0])}")

    def generator(self, rng: Rng) -> TemplateWorkload:
        self._rng = rng
        return self

    def next(self, client: int) -> Request | None:
        anytime = self._named(ANYTIME)
        is_its_turn = client == self.clients - 1 and (client or self._rng.choice((True, False)))
        if anytime and is_its_turn:
            return self._request(self._rng.choice(anytime))
        if not self._drivers:
            return None
        command = self._next = self._next or self._rng.choice(self._drivers)
        drivers = [one for one in self._active if one not in anytime]
        if drivers and not all(one.name.startswith(PARALLEL) for one in (command, *drivers)):
            return None
        self._next, self._drivers = None, [] if command.name.startswith(SINGLETON) else self._drivers
        return self._request(command)

    def _request(self, command: Command) -> Request:
        self._active.append(command)
        return Request("run-command", command.key)

    def completed(self, request: Request, completion: Completion) -> None:
        self._active.remove(self._commands[request.key])

    def client(self, endpoints: Sequence[Node], number: int, rng: Rng) -> TemplateWorkload:
        return self

    def final(self, endpoints: Sequence[Node]) -> Sequence[Request]:
        return [Request("finish", f"{NAME}."), *(Request("check", one.key) for one in self._named(FINALLY, EVENTUALLY))]

    async def perform(self, request: Request) -> Completion:
        if request.f != "run-command":  # A final request is retried after a timeout, but runs only once.
            if request.key not in self._final:
                self._final[request.key] = asyncio.create_task(self._after_the_drivers(request))
            return await asyncio.shield(self._final[request.key])
        self._unrecorded.append(task := asyncio.create_task(self._project.run(self._commands[request.key])))
        completion = await asyncio.shield(task)
        self._unrecorded.remove(task)
        return completion

    async def _after_the_drivers(self, request: Request) -> Completion:
        """Wait for the commands that are still running. Kill them instead if only `eventually_` commands follow."""
        async with self._finishing:
            if self._named(EVENTUALLY) and not self._named(FINALLY):
                await cancel_and_wait(self._unrecorded)
            elif self._unrecorded:
                await asyncio.wait(self._unrecorded)
            if request.f == "check":
                return await self._project.run(self._commands[request.key])
        ended = [task.result() for task in self._unrecorded if not task.cancelled()]
        return Completion(type=OpType.OK, value=[result for one in ended for result in one.value or ()])

    async def close(self) -> None:
        """A client has no connection."""

    reconnect = close

    def checkers(self) -> Sequence[Checker]:
        return [ScopedChecker(CommandsSucceed(), NAME, f"{NAME}.", has_final_reads=False)]


def _failure(result: Json) -> str:
    return f"{result['command']} exited with status {result['status']}: {result.get('output') or 'no output'}"


class CommandsSucceed:
    """The checker that every command of a test template exited with status 0."""

    name = "commands"

    def check(self, evidence: Evidence) -> Verdict:
        found = Findings(self.name)
        results = [(op, result) for op in evidence.history if op.type is OpType.OK for result in op.value]
        for op, result in results:
            if result["status"]:
                found.add("command-failed", _failure(result), op)
        return replace(found.verdict({}), examined=len(results))
