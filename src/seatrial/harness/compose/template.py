"""The workload `template`, which runs the commands of an Antithesis test template. Each command is one operation.

Invariant: a command that outlasts the faults keeps running, and the operation `finish` records its exit status.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

from seatrial.checkers.base import Anomaly, Checker, Evidence, Validity, Verdict
from seatrial.env import Rng
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.node import Node
from seatrial.harness.workloads.base import Completion, Request, SetupFailed, Unsupported
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.history import Json, OpType
from seatrial.inputs.cancellation import cancel_and_wait

NAME: Final = "template"
FIRST, ANYTIME, EVENTUALLY, FINALLY = "first_", "anytime_", "eventually_", "finally_"
PARALLEL, SERIAL, SINGLETON = "parallel_driver_", "serial_driver_", "singleton_driver_"
FIRST_S: Final = 300.0
ANOMALIES_MAX: Final = 20


class Command(NamedTuple):
    """An executable in the container of a service."""

    service: str
    path: str

    @property
    def name(self) -> str:
        return self.path.rpartition("/")[2]

    @property
    def key(self) -> str:
        return f"{NAME}.{self.service}.{self.name}"


class Result(NamedTuple):
    """The exit status of a command, or None if it could not be started, and the end of its output."""

    status: int | None
    output: str


class Runner(Protocol):
    """The running services of a Compose project."""

    rng: Rng

    def commands(self) -> list[Command]:
        """Return the commands of one template. Raises Unsupported if there is none."""

    async def wait_for_setup(self) -> None:
        """Wait until a service reports that the system is set up. Raises ClusterError."""

    async def run(self, command: Command) -> Result:
        """Run a command in its container. Cancellation kills it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TemplateNode(Node):
    """A node of a Compose project, through which the workload finds the project's containers."""

    runner: Runner | None = field(default=None, compare=False, repr=False)


class TemplateWorkload:
    """The workload, which is also its own generator and client, because all clients share the running commands."""

    name = NAME
    _runner: Runner
    _rng: Rng

    def __init__(self, clients: int = 4, rate: float = 4.0) -> None:
        self.clients, self.rate = clients, rate
        self._commands: dict[str, Command] = {}
        self._drivers: list[Command] = []  # Those that may be started again.
        self._next: Command | None = None
        self._active: list[str] = []  # The keys of the requests in flight.
        self._unrecorded: dict[asyncio.Task[Result], Command] = {}
        self._final: dict[str, asyncio.Task[Result]] = {}
        self._finishing, self._is_finished = asyncio.Lock(), False

    def _named(self, *prefixes: str) -> list[Command]:
        return [command for command in self._commands.values() if command.name.startswith(prefixes)]

    async def setup(self, endpoints: Sequence[Node], *, timeout: float) -> None:
        if not isinstance(endpoints[0], TemplateNode) or endpoints[0].runner is None:
            raise Unsupported("the workload template requires a Compose project: use --compose FILE")
        self._runner = runner = endpoints[0].runner
        self._commands = {command.key: command for command in runner.commands()}
        if not (drivers := self._named(PARALLEL, SERIAL, SINGLETON)):
            raise Unsupported(
                f"the test template has no command whose name starts with {PARALLEL}, {SERIAL} or {SINGLETON}"
            )
        chosen = runner.rng.choice(drivers)
        self._drivers = [chosen] if chosen.name.startswith(SINGLETON) else self._named(PARALLEL, SERIAL)
        try:
            await runner.wait_for_setup()
        except ClusterError as error:
            raise SetupFailed(str(error)) from error
        for first in [runner.rng.choice(firsts)] if (firsts := self._named(FIRST)) else ():
            try:
                status, output = await asyncio.wait_for(runner.run(first), FIRST_S)
            except TimeoutError:
                raise SetupFailed(f"{first.name} did not end within {FIRST_S:g} s") from None
            if status != 0:
                raise SetupFailed(f"{first.name} failed before any fault, with exit status {status}: {output}")

    def generator(self, rng: Rng) -> TemplateWorkload:
        self._rng = rng
        return self

    def next(self, client: int) -> Request | None:
        drivers = [key for key in self._active if not self._commands[key].name.startswith(ANYTIME)]
        anytime = self._named(ANYTIME)
        if anytime and client == self.clients - 1 and (client or self._rng.choice((True, False))):
            return self._request(self._rng.choice(anytime))
        if not self._drivers:
            return None
        command = self._next = self._next or self._rng.choice(self._drivers)
        if drivers and not all(
            one.name.startswith(PARALLEL) for one in (command, *map(self._commands.__getitem__, drivers))
        ):
            return None
        self._next, self._drivers = None, [] if command.name.startswith(SINGLETON) else self._drivers
        return self._request(command)

    def _request(self, command: Command) -> Request:
        self._active.append(command.key)
        return Request("run-command", command.key)

    def completed(self, request: Request, completion: Completion) -> None:
        self._active.remove(request.key or "")

    def client(self, endpoints: Sequence[Node], number: int, rng: Rng) -> TemplateWorkload:
        return self

    def final(self, endpoints: Sequence[Node]) -> Sequence[Request]:
        return [Request("finish", f"{NAME}."), *(Request("check", one.key) for one in self._named(FINALLY, EVENTUALLY))]

    async def perform(self, request: Request) -> Completion:
        if request.f == "finish":
            async with self._finishing:
                return await self._finish()
        command = self._commands[key := request.key or ""]
        if request.f == "check":
            async with self._finishing:  # The final commands run one at a time, and once.
                if not self._is_finished:
                    return Completion(type=OpType.FAIL, error="other commands are still running")
                self._final[key] = self._final.get(key) or asyncio.ensure_future(self._runner.run(command))
                result = await asyncio.shield(self._final[key])
        else:
            self._unrecorded[task := asyncio.ensure_future(self._runner.run(command))] = command
            result = await asyncio.shield(task)
            del self._unrecorded[task]
        if result.status is None:
            return Completion(type=OpType.FAIL, error=result.output)
        return Completion(type=OpType.OK, value=[_recorded(command, result)])

    async def _finish(self) -> Completion:
        """Wait for the commands that are still running. Kill them instead if only `eventually_` commands follow."""
        if self._named(EVENTUALLY) and not self._named(FINALLY):
            await cancel_and_wait(list(self._unrecorded))
        elif self._unrecorded:
            await asyncio.wait(self._unrecorded)
        self._is_finished = True
        ended = [(command, task.result()) for task, command in self._unrecorded.items() if not task.cancelled()]
        return Completion(type=OpType.OK, value=[_recorded(*pair) for pair in ended if pair[1].status is not None])

    async def reconnect(self) -> None:
        pass

    async def close(self) -> None:
        pass

    def checkers(self) -> Sequence[Checker]:
        return [ScopedChecker(CommandsSucceed(), NAME, f"{NAME}.", has_final_reads=False)]


def _recorded(command: Command, result: Result) -> Json:
    return {"command": command.name, "status": result.status, **({"output": result.output} if result.status else {})}


class CommandsSucceed:
    """The checker that every command of a test template exited with status 0."""

    name = "commands"

    def check(self, evidence: Evidence) -> Verdict:
        results = [(op, result) for op in evidence.history if op.type is OpType.OK for result in op.value]
        anomalies = [
            Anomaly(
                name="command-failed",
                message=f"{result['command']} exited with status {result['status']}: "
                + (result.get("output") or "no output").rpartition("\n")[2][:200],
                ops=(op.index,),
                detail=result,
            )
            for op, result in results
            if result["status"]
        ]
        return Verdict(
            checker=self.name,
            validity=Validity.INVALID if anomalies else Validity.VALID,
            anomalies=tuple(anomalies[:ANOMALIES_MAX]),
            stats={"anomalies": {"command-failed": len(anomalies)}} if anomalies else {},
            examined=len(results),
        )
