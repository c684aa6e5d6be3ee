"""Runs experiments on an ordinary program that updates files. A check command decides whether the result is acceptable.

The setup, the program and the check each run as the node, in its data directory, so no process of theirs survives.
"""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
import signal
import stat
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.cluster.logs import LINE_MAX, last_words
from seatrial.harness.environments.local.free_space import lack_of_space
from seatrial.harness.environments.local.interruptions import BY_FILTER, EINTR_TEXT
from seatrial.harness.explore import random_names
from seatrial.harness.explore.bench import NODE, WorkloadFailed
from seatrial.harness.explore.node_bench import NodeBench, triggers_of
from seatrial.harness.explore.programs import ShellCommands
from seatrial.harness.explore.records import (
    NOT_SITES,
    Experiment,
    ExperimentResult,
    Harm,
    Incarnation,
    Injection,
    Phase,
    RecoverySymptom,
    State,
    Step,
)
from seatrial.harness.workloads.base import Completion, Request
from seatrial.history import OpType

POLL_S: Final = 0.005
VERSION_S: Final = 5.0
EMPTY_CHECK_S: Final = 5.0
SLOWDOWN_MAX: Final = 4  # A command that takes this many times as long after an error is suspected to hang.
ACCEPTS_NOTHING: Final = "The check also accepts an empty directory, so it may not notice a loss of data."
KILLED: Final = 137  # The status that a shell reports for a process that got SIGKILL.


def status_in(state: State) -> int:
    """Return the exit status of the program as the user saw it before the crash."""
    return next((step.completion.value for step in state.steps if step.completion.value is not None), KILLED)


class ProgramBench(NodeBench):
    """A reusable directory for experiments on an ordinary program."""

    _last_run_s = 0.0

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
        self.command_s = self._last_run_s
        if not random_names.have_same_names(runs[0].operations, runs[1].operations):
            runs.append(await self._inject(None, None, self.full_timeout))
        self.other_runs = [run.operations for run in runs[:-1]]
        recorded = self.accept(runs[-1:])
        for symptom in (await self._run_check(0, self.full_timeout))[0]:
            raise WorkloadFailed(f"without any fault, {symptom.details[0]}")
        self.lay_out(NODE, None)
        if not (await self._run_check(KILLED, min(EMPTY_CHECK_S, self.full_timeout)))[0] and _has_input(recorded[0]):
            recorded[0].problems = [*recorded[0].problems, ACCEPTS_NOTHING]
        return recorded

    async def _check(
        self, experiment: Experiment, state: State, outcome: ExperimentResult, timeout: float
    ) -> ExperimentResult:
        began = time.monotonic()
        symptoms, log = await self._run_check(status_in(state), timeout)
        logs = [*outcome.logs, ("the check", log)]
        return replace(outcome, symptoms=symptoms, logs=logs, recovery_s=time.monotonic() - began)

    def unexpected_exit(self) -> NodeExited | None:
        """Return the exit of the last command, unless it reports an error that the harness or the host caused.

        Every command exits, and a shell's calls are often interrupted by SIGCHLD, so these alone prove nothing.
        """
        exited = next(iter(self.cluster.unexpected_exits), None)
        if exited is None or not exited.cause:
            return exited
        if exited.cause.endswith(BY_FILTER) and not EINTR_TEXT.search(exited.log_tail):
            return exited
        if lack_of_space(self.cluster.run.root) and not _reports_lack_of_space(exited):
            return exited
        return super().unexpected_exit()

    @property
    def _commands(self) -> ShellCommands:
        assert isinstance(self.cluster.driver, ShellCommands)
        return self.cluster.driver

    async def _version(self) -> str | None:
        self.lay_out(NODE, None)
        await self.confine(NODE)
        status = await self._execute(self._commands.version_query(), VERSION_S)
        await self.cluster.disk_calls().release(NODE)
        line = self._take_log(NODE).strip().partition("\n")[0]
        return line[:LINE_MAX] if line and status == 0 else None

    async def _set_up(self) -> None:
        self.lay_out(NODE, None)
        status, log = await self._run_helper(self._commands.commands.setup, self.full_timeout)
        if status != 0:
            raise WorkloadFailed(_failure("--setup", status, log))
        _separate_from_outside(self.cluster.data_directory(NODE))

    async def _run_helper(self, command: str, timeout: float) -> tuple[int | None, str]:
        """Run the setup or the check, and return its exit status and its output."""
        await self.confine(NODE, only_home=True)
        try:
            return await self._execute(command, timeout), self._take_log(NODE)
        finally:
            await self.release(NODE)

    async def _run_check(self, status: int, timeout: float) -> tuple[list[RecoverySymptom], str]:
        self._commands.command_status = status
        result, log = await self._run_helper(self._commands.commands.check, timeout)
        symptom = RecoverySymptom(Harm.CHECK_FAILS, (_failure("the check", result, log),), timed_out=result is None)
        return [] if result == 0 else [symptom], log

    async def _inject(self, state: State | None, fault: Injection | None, timeout: float) -> Incarnation:
        """Run the setup and then the program, with an optional fault, and return the recording of the program."""
        await self._set_up()
        await self.begin(NODE, triggers_of(fault), phase=Phase.COMMAND, reads=not fault or fault.at.kind in NOT_SITES)
        is_error = fault is not None and fault.is_error
        after_fault_s = self._patience(timeout) if is_error else 0.0  # Any other trigger freezes the command.
        began = time.monotonic()
        try:
            status = await self._execute(self._commands.commands.command, self.full_timeout, after_fault_s)
            self._last_run_s = time.monotonic() - began
        finally:
            run = await self.finish(NODE, Incarnation(configuration={}, set_up_at=0))
        if is_error and status is None:
            run.hung_s = self._last_run_s
        if status != 0 and not run.fired:
            raise WorkloadFailed(f"without any fault, {_failure('the command', status, run.log)}")
        end = max((index + 1 for index, one in enumerate(run.operations) if one.kind not in NOT_SITES), default=0)
        completion = Completion(type=OpType.OK if status == 0 else OpType.INFO, value=status)
        run.steps.append(Step(Request("run", None), completion, 0, end))
        return run

    def _patience(self, timeout: float) -> float:
        return self.full_timeout if self.command_s is None else timeout + SLOWDOWN_MAX * self.command_s

    async def _execute(self, command: str, timeout: float, after_fault_s: float = 0) -> int | None:
        """Run a shell command and return its exit status, or None if it was killed at one of the two time limits."""
        self.cluster.unexpected_exits.clear()
        self._commands.current, deadline = command, time.monotonic() + timeout
        try:
            with suppress(NodeExited):
                await self.start(NODE, timeout)
            while self.cluster.running() and time.monotonic() < deadline and not await self.victim():
                await asyncio.sleep(POLL_S)
            deadline = min(deadline, time.monotonic() + after_fault_s)
            while self.cluster.running() and time.monotonic() < deadline:
                await asyncio.sleep(POLL_S)
        finally:
            self._commands.current = self._commands.commands.command
            if self.cluster.running():
                await self.cluster.kill(NODE)
        exited = self.unexpected_exit()
        return None if exited is None else exited.exit_status if exited.exit_status >= 0 else 128 - exited.exit_status


def _reports_lack_of_space(exited: NodeExited) -> bool:
    """Return whether a process ended because of a full disk, a quota or a limit on the size of files."""
    if exited.exit_status in (-signal.SIGXFSZ, 128 + signal.SIGXFSZ):  # A shell reports signal N as 128 + N.
        return True
    return any(os.strerror(number) in exited.log_tail for number in (errno.ENOSPC, errno.EFBIG, errno.EDQUOT))


def _has_input(run: Incarnation) -> bool:
    """Return whether the setup left any file. Otherwise the check has to accept an empty directory."""
    # The files of the setup are recorded as external operations, which are not the command's own.
    return any(operation.external and operation.kind == "create" for operation in run.operations)


def _separate_from_outside(directory: Path) -> None:
    """Replace each file that also has a name outside the directory with a copy, since writes would reach both."""
    names: dict[int, list[Path]] = {}
    for path in directory.rglob("*"):
        status = path.lstat()
        if stat.S_ISREG(status.st_mode) and status.st_nlink > 1:
            names.setdefault(status.st_ino, []).append(path)
    for paths in names.values():
        if paths[0].stat().st_nlink == len(paths):  # All of its hard links are inside the directory.
            continue
        # The names inside stay hard links to each other, but now to the copy. Its temporary name is then removed.
        shutil.copy2(paths[0], copy := directory.with_name("separate"))
        for path in paths:
            path.unlink()
            path.hardlink_to(copy)
        copy.unlink()


def _failure(name: str, status: int | None, log: str) -> str:
    ending = "did not finish in time" if status is None else f"exited with status {status}"
    return f"{name} {ending}{last_words(log, ': ')}"
