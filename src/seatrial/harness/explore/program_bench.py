"""Runs experiments on an ordinary program that updates files. A check command decides whether the result is acceptable.

The setup, the program and the check each run as the node, in its data directory, so no process of theirs survives.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.cluster.logs import LINE_MAX, last_words
from seatrial.harness.explore import random_names
from seatrial.harness.explore.bench import NODE, WorkloadFailed
from seatrial.harness.explore.node_bench import NodeBench, triggers_of
from seatrial.harness.explore.programs import ShellCommands
from seatrial.harness.explore.records import (
    NOT_SITES,
    Experiment,
    Harm,
    Incarnation,
    Injection,
    Outcome,
    Phase,
    State,
    Step,
    Symptom,
)
from seatrial.harness.workloads.base import Completion, Request
from seatrial.history import OpType

POLL_S: Final = 0.005
VERSION_S: Final = 5.0
KILLED: Final = 137  # The status that a shell reports for a process that got SIGKILL.


def status_in(state: State) -> int:
    """Return the exit status of the program as the user saw it before the crash."""
    return next((step.completion.value for step in state.steps if step.completion.value is not None), KILLED)


class ProgramBench(NodeBench):
    """A reusable directory for experiments on an ordinary program."""

    async def probe(self) -> None:
        await self._set_up()
        for symptom in (await self._run_check(KILLED, self.full_timeout))[0]:
            raise WorkloadFailed(
                "--check must also accept the directory that --setup leaves, because a crash may come before the "
                f"command changes anything: {symptom.details[0]}"
            )

    async def record(self) -> Sequence[Incarnation]:
        self._commands.version = self._commands.version or await self._version()
        runs = [await self._inject(None, None, self.full_timeout) for _ in range(2)]
        if not random_names.have_same_names(runs[0].operations, runs[1].operations):
            runs.append(await self._inject(None, None, self.full_timeout))
        self.other_runs = [run.operations for run in runs[:-1]]
        recorded = self.accept(runs[-1:])
        for symptom in (await self._run_check(0, self.full_timeout))[0]:
            raise WorkloadFailed(f"without any fault, {symptom.details[0]}")
        return recorded

    async def _check(self, experiment: Experiment, state: State, outcome: Outcome, timeout: float) -> Outcome:
        began = time.monotonic()
        symptoms, log = await self._run_check(status_in(state), timeout)
        logs = [*outcome.logs, ("the check", log)]
        return replace(outcome, symptoms=symptoms, logs=logs, recovery_s=time.monotonic() - began)

    @property
    def _commands(self) -> ShellCommands:
        assert isinstance(self.cluster.driver, ShellCommands)
        return self.cluster.driver

    async def _version(self) -> str | None:
        self.cluster.data_directory(NODE).mkdir(exist_ok=True)
        status = await self._execute(self._commands.version_query(), VERSION_S)
        line = self._take_log(NODE).strip().partition("\n")[0]
        return line[:LINE_MAX] if line and status == 0 else None

    async def _set_up(self) -> None:
        self.lay_out(NODE, None)
        status, log = await self._execute(self._commands.commands.setup, self.full_timeout), self._take_log(NODE)
        if status != 0:
            raise WorkloadFailed(_failure("--setup", status, log))

    async def _run_check(self, status: int, timeout: float) -> tuple[list[Symptom], str]:
        self._commands.command_status = status
        result, log = await self._execute(self._commands.commands.check, timeout), self._take_log(NODE)
        symptom = Symptom(Harm.CHECK_FAILS, (_failure("the check", result, log),), timed_out=result is None)
        return [] if result == 0 else [symptom], log

    async def _inject(self, state: State | None, fault: Injection | None, timeout: float) -> Incarnation:
        """Run the setup and then the program, with an optional fault, and return the recording of the program."""
        await self._set_up()
        await self.begin(NODE, triggers_of(fault), phase=Phase.COMMAND, reads=not fault or fault.at.kind in NOT_SITES)
        try:
            stops = fault is not None and not fault.is_error
            status = await self._execute(self._commands.commands.command, self.full_timeout, stops=stops)
        finally:
            run = await self.finish(NODE, Incarnation(configuration={}, set_up_at=0))
        if status != 0 and not run.fired:
            raise WorkloadFailed(f"without any fault, {_failure('the command', status, run.log)}")
        end = max((index + 1 for index, one in enumerate(run.operations) if one.kind not in NOT_SITES), default=0)
        completion = Completion(type=OpType.OK if status == 0 else OpType.INFO, value=status)
        run.steps.append(Step(Request("run", None), completion, 0, end))
        return run

    async def _execute(self, command: str, timeout: float, *, stops: bool = False) -> int | None:
        """Run a shell command and return its exit status, or None if it was killed. `stops` if the fault freezes it."""
        self.cluster.unexpected_exits.clear()
        self._commands.current, deadline = command, time.monotonic() + timeout
        try:
            with suppress(NodeExited):
                await self.cluster.start(NODE, timeout)
            while self.cluster.running() and time.monotonic() < deadline and not (stops and await self.victim()):
                await asyncio.sleep(POLL_S)
        finally:
            self._commands.current = self._commands.commands.command
            if self.cluster.running():
                await self.cluster.kill(NODE)
        exited = self.unexpected_exit()
        return None if exited is None else exited.exit_status if exited.exit_status >= 0 else 128 - exited.exit_status


def _failure(name: str, status: int | None, log: str) -> str:
    ending = "did not finish in time" if status is None else f"exited with status {status}"
    return f"{name} {ending}{last_words(log, ': ')}"
