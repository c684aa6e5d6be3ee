"""`seatrial run --env exact`: runs a trial's processes under the engine, and checks the records outside it.

Invariant: a stored trial is repeated with the stored launch, and the two executions are compared. If they differ, the
verdict says so and is never VALID.
"""

from __future__ import annotations

import os
import tomllib
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

import msgspec

from seatrial.checkers.base import Validity, Verdict
from seatrial.env import RealClock
from seatrial.harness import registry as systems
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.exact.build import short_digest
from seatrial.harness.exact.execution import WORK_DIRECTORY, Execution, Settings
from seatrial.harness.exact.launcher import Launcher
from seatrial.harness.exact.recording import Recording
from seatrial.harness.report.console import Console
from seatrial.harness.rundir import RunDirectory, writing
from seatrial.harness.trial import exact_inside
from seatrial.harness.trial.crash_watch import load_crashes
from seatrial.harness.trial.exact_inside import MARK, OUTCOME, Message, Order, Outcome
from seatrial.harness.trial.model import RECORDING, BadTrial, Trial
from seatrial.harness.trial.phases import Collected, CouldNotRun
from seatrial.harness.trial.prepared import Prepared
from seatrial.harness.trial.run import begin, conclude
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import Json
from seatrial.inputs.plugins import file_of, local_imports

# The virtual time for start-up, late faults, recovery and final reads. Each also has a shorter limit of its own.
SPARE_S: Final = 1800
SPARE_DURATIONS: Final = 5
OUTPUT_LINES_KEPT: Final = 10


def identity_of(trial: Path) -> str:
    """Return a digest of the settings in a trial file. A default that was stored as 9 is read back as 9.0."""
    settings = tomllib.loads(trial.read_text(), parse_float=lambda x: int(x[:-2]) if x.endswith(".0") else float(x))
    return short_digest(repr(settings).encode())


class ExactRun:
    """One execution of a trial in a new run directory. `recorded` is the execution that it should repeat, if any."""

    def __init__(self, prepared: Prepared, run: RunDirectory, console: Console, *, must_replay: bool = False) -> None:
        trial = prepared.trial
        source = None if trial.recording is None else Path(trial.recording)
        self.trial, self.run, self._console = msgspec.structs.replace(trial, recording=None), run, console
        self._prepared = replace(prepared, trial=self.trial)
        self._driver = prepared.driver
        self._output: list[str] = []
        try:
            recorded = source and Recording.load(source)
            self._started = begin(self._prepared, run)
            self._identity = identity_of(run.trial)
            self.recorded = recorded if recorded and recorded.subject == self._identity else None
            if must_replay and not self.recorded:
                raise BadTrial("the settings differ from the recorded ones, so the run cannot be replayed")
            if recorded and not self.recorded:
                console.notice("the settings differ from the recorded ones, so this is a new run and not a replay")
            order = self._choose_order()
            self.launcher = Launcher(
                self._driver,
                msgspec.json.encode(order).decode(),
                modules=[exact_inside.__name__],
                texts=[order.directory, *map(str, _users_files(order.trial)), *_users_texts(order.trial)],
                recorded=self.recorded,
            )
        except CannotRunHere as error:
            raise CouldNotRun(f"--env exact: {error}") from error
        except ValueError as error:
            raise BadTrial(str(error)) from error

    def _choose_order(self) -> Order:
        """Return the recorded order if the user's files are still where it says, because paths affect an execution."""
        trial = self.trial.renamed(_absolute)
        if self.recorded is not None:
            stored = msgspec.json.decode(self.recorded.launch.order, type=Order)
            is_there = stored.directory == str(WORK_DIRECTORY) or Path(stored.directory).is_dir()
            if is_there and _users_texts(stored.trial) == _users_texts(trial):
                return stored
        has_relative_paths = trial.system not in systems.BUILT_IN or trial.client or trial.options
        return Order(trial=trial, directory=str(Path.cwd() if has_relative_paths else WORK_DIRECTORY))

    def execute(self, **changes: Any) -> Execution:
        """Run the trial, with these changes to the engine's settings. Raises CouldNotRun if the engine fails."""
        until_ns = int((SPARE_S + SPARE_DURATIONS * self.trial.duration_s) * 1e9)
        settings = Settings(seed=self.trial.seed, files_out=self.run.root, until_ns=until_ns)
        arguments = ["-c", f"import {exact_inside.__name__} as inside; inside.main()"]
        execution = self.launcher.execute(arguments, replace(settings, **changes), self._show)
        if execution.ending == "failed":
            raise CouldNotRun(f"--env exact: {execution.failure}")
        return execution

    def _show(self, line: bytes) -> None:
        printed, _, encoded = line.partition(MARK)
        if text := printed.decode(errors="replace").rstrip():
            self._output = [*self._output[1 - OUTPUT_LINES_KEPT :], text]
            self._console.notice(text)
        with suppress(msgspec.DecodeError):  # The line has no message, or a user's code has printed the mark.
            method, argument = msgspec.json.decode(encoded, type=Message)
            getattr(self._console, method)(argument)

    def _outcome(self, execution: Execution) -> Outcome:
        path = self.run.root / OUTCOME
        if execution.ending == "until":
            raise CouldNotRun(f"the trial had not finished after {execution.elapsed_ns / 1e9:.0f} virtual seconds")
        if not path.exists():
            raise CouldNotRun("\n".join([f"the harness ended with status {execution.status}", *self._output]))
        outcome = msgspec.json.decode(path.read_bytes(), type=Outcome)
        path.unlink()
        if outcome.problem:
            raise CouldNotRun("; ".join(filter(None, [outcome.problem, self.launcher.divergence(execution)])))
        return outcome

    def conclude(self, execution: Execution) -> dict[str, Json]:
        """Store the recording, check the run, and return the JSON object of verdict.json."""
        outcome = self._outcome(execution)
        recording = self.launcher.record(execution, subject=self._identity, origin_ns=outcome.origin_ns)
        with writing(self.run.root / RECORDING):
            recording.save(self.run.root / RECORDING)
        more = []
        if self.recorded is not None:
            reason = self.launcher.divergence(execution)
            self._console.notice(
                reason or f"replayed exactly: {execution.calls:,} system calls, digest {execution.digest}"
            )
            validity = Validity.UNKNOWN if reason else Validity.VALID
            more.append(Verdict(checker="replay", validity=validity, reason=reason))
        self._console.phase("checking")
        recorder = Recorder(RealClock(), keep=False)
        recorder.events = outcome.events
        collected = Collected(
            recorder=recorder,
            faults=self.run.load_faults(),
            unfinished=outcome.unfinished,
            crashes=load_crashes(self.run),
            observed=outcome.observed,
            in_files=True,
            faults_ns=outcome.faults_ns,
        )
        tested = SimpleNamespace(driver=self._driver, nodes=outcome.nodes, assertions=outcome.assertions.copy)
        return conclude(self._prepared, self.run, collected, tested, self._started, more=more)


def run_exact(prepared: Prepared, run: RunDirectory, console: Console) -> dict[str, Json]:
    """Run or replay the trial, and return the JSON object of verdict.json. Raises CouldNotRun or BadTrial."""
    exact = ExactRun(prepared, run, console)
    return exact.conclude(exact.execute())


def _absolute(name: str) -> str:
    file = file_of(name)
    return name.replace(str(file), os.path.abspath(file), 1) if file else name  # noqa: PTH100


def _users_files(trial: Trial) -> list[Path]:
    files: list[Path] = []

    def note(name: str) -> str:
        if (file := file_of(name)) is not None and file.is_file():
            files.extend([file, *(local_imports(file) if file.suffix == ".py" else ())])
        return name

    msgspec.structs.replace(trial, generated=None).renamed(note)
    return files


def _users_texts(trial: Trial) -> list[str]:
    return [file.read_text(errors="replace") for file in _users_files(trial)]
