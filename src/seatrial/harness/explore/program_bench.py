"""Runs experiments on an ordinary program that updates files. A check command decides whether the result is acceptable.

The setup, the program and the check each run as the node, in its data directory, so no process of theirs survives.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.explore.bench import Bench, WorkloadFailed
from seatrial.harness.explore.logs import complaint_in
from seatrial.harness.explore.node_bench import NODE, call_fault_of, state_after
from seatrial.harness.explore.programs import ShellCommands
from seatrial.harness.explore.records import (
    CHECK_FAILS,
    COMMAND,
    NOT_SITES,
    Experiment,
    Incarnation,
    Injection,
    Outcome,
    State,
    Step,
    Symptom,
)
from seatrial.harness.explore.subject import Subject
from seatrial.harness.workloads.base import Completion, Request
from seatrial.history import OpType

POLL_S: Final = 0.005
KILLED: Final = 137  # The status that a shell reports for a process that got SIGKILL.


def status_in(state: State) -> int:
    """Return the exit status of the program as the user saw it before the crash."""
    return next((step.completion.value for step in state.steps if step.completion.value is not None), KILLED)


class ProgramBench(Bench):
    """A reusable directory for experiments on an ordinary program."""

    async def probe(self) -> Subject:
        await self._set_up()
        if symptoms := (await self._check(KILLED, self.full_timeout))[0]:
            raise WorkloadFailed(
                "--check must also accept the directory that --setup leaves, because a crash may come before the "
                f"command changes anything: {symptoms[0].details[0]}"
            )
        return self.subject

    async def record(self) -> Sequence[Incarnation]:
        run = await self._incarnate(None, reads=True)
        recorded = self.accept([run])
        if symptoms := (await self._check(0, self.full_timeout))[0]:
            raise WorkloadFailed(f"without any fault, {symptoms[0].details[0]}")
        return recorded

    async def run(self, experiment: Experiment, timeout: float) -> Outcome:
        state, logs = experiment.state, []
        for fault in experiment.pending:
            faulty = await self._incarnate(fault, reads=fault.at.label.split()[0] in NOT_SITES)
            state = state_after(faulty, fault, auto_da_alloc=experiment.auto_da_alloc)
            logs.append((f"the command with {fault.describe()}", faulty.log))
        if state is None:
            return Outcome(reached=False)
        if not (experiment.pending and experiment.pending[-1].is_live):
            self.lay_out(NODE, state)
        began = time.monotonic()
        symptoms, log = await self._check(status_in(state), timeout)
        seconds = time.monotonic() - began
        return Outcome(symptoms=symptoms, state=state, logs=[*logs, ("the check", log)], recovery_s=seconds)

    @property
    def _commands(self) -> ShellCommands:
        assert isinstance(self.cluster.driver, ShellCommands)
        return self.cluster.driver

    async def _set_up(self) -> None:
        self.lay_out(NODE, None)
        status, log = await self._execute(self._commands.commands.setup, self.full_timeout), self._take_log(NODE)
        if status != 0:
            raise WorkloadFailed(_failure("--setup", status, log))

    async def _check(self, status: int, timeout: float) -> tuple[list[Symptom], str]:
        self._commands.command_status = status
        result, log = await self._execute(self._commands.commands.check, timeout), self._take_log(NODE)
        symptom = Symptom(CHECK_FAILS, (_failure("the check", result, log),), timed_out=result is None)
        return [] if result == 0 else [symptom], log

    async def _incarnate(self, fault: Injection | None, *, reads: bool) -> Incarnation:
        """Run the setup and then the program, with an optional fault, and return the recording of the program."""
        await self._set_up()
        run = Incarnation(configuration={}, set_up_at=0)
        recording = await self.cluster.record_files(NODE, phase=COMMAND, reads=reads)
        call_fault = None if fault is None else call_fault_of(fault)
        armed = None if call_fault is None else await self.arm(recording, call_fault)

        async def is_stopped() -> bool:
            return armed is not None and fault is not None and not fault.is_error and await recording.fired(armed)

        try:
            status = await self._execute(self._commands.commands.command, self.full_timeout, is_stopped)
            run.fired = armed is not None and await recording.fired(armed)
        finally:
            await self.finish(NODE, recording, run)
        if status != 0 and not run.fired:
            raise WorkloadFailed(f"without any fault, {_failure('the command', status, run.log)}")
        end = max((index + 1 for index, one in enumerate(run.operations) if one.kind not in NOT_SITES), default=0)
        completion = Completion(type=OpType.OK if status == 0 else OpType.INFO, value=status)
        run.steps.append(Step(Request("run", None), completion, 0, end))
        return run

    async def _execute(
        self, command: str, timeout: float, is_stopped: Callable[[], Awaitable[bool]] | None = None
    ) -> int | None:
        """Run a shell command and return its exit status, or None if it had to be killed."""
        self.cluster.unexpected_exits.clear()
        self._commands.current, deadline = command, time.monotonic() + timeout
        try:
            with suppress(NodeExited):
                await self.cluster.start(NODE, timeout)
            while self.cluster.running() and time.monotonic() < deadline and not (is_stopped and await is_stopped()):
                await asyncio.sleep(POLL_S)
        finally:
            self._commands.current = self._commands.commands.command
            if self.cluster.running():
                await self.cluster.kill(NODE)
        exited = self.unexpected_exit()
        return None if exited is None else exited.exit_status if exited.exit_status >= 0 else 128 - exited.exit_status


def _failure(name: str, status: int | None, log: str) -> str:
    line = complaint_in(log) or log.strip().rpartition("\n")[2][:400]
    return f"{name} {'did not finish in time' if status is None else f'exited with status {status}'}" + (
        line and f": {line}"
    )
