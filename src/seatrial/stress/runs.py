"""Runs one case under one schedule, and reads the outcome."""

from __future__ import annotations

import copy
import math
import re
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import UNSET, structs

from seatrial.engine.command import Command, Ending, Outcome, run, run_natively
from seatrial.engine.command_templates import CommandTemplates
from seatrial.engine.explanation import Explanation
from seatrial.engine.schedules import Schedule
from seatrial.inputs.durations import format_ms
from seatrial.stress.failures import Failure, Identity, as_failure_of, distinct
from seatrial.stress.go_output import of_running_test
from seatrial.stress.reading import Reading, Sanitizer, plain, read
from seatrial.stress.result import Place, Symptom
from seatrial.stress.sanitizers import has_sanitizer, is_sanitized
from seatrial.stress.suites.model import Case, Invocation, Listing
from seatrial.text.preparations import preparations

DEADLINE_WORK_S: Final = 300  # No schedule may work for longer.
LISTING_TIMEOUT_S: Final = 300
COVERAGE_TIMEOUT_S: Final = 3600


class Cancelled(Exception):
    """The end of a run by the time limit or by Ctrl-C, after `virtual_s` seconds."""

    def __init__(self, virtual_s: float = 0) -> None:
        super().__init__()
        self.virtual_s = virtual_s


class TooCostly(Exception):
    """The end of a run at its bound on the work that the engine counts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """The signs of a failure besides an exit status: a pattern in the output, and a virtual time."""

    fail_on: str | None = None
    timeout_s: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """A finished run. Its schedule has only the holds that took place.

    Attributes:
        limit_s: The time at which it was to be stopped, which is real for a native run and otherwise virtual.
        compared: The run of another seed, if this one's duration was judged by it.
    """

    schedule: Schedule
    outcome: Outcome
    reading: Reading
    wall_s: float = 0
    limit_s: float = math.inf
    compared: Run | None = None

    @property
    def virtual_s(self) -> float:
        return self.outcome.elapsed_ns / 1e9

    @property
    def met_limit(self) -> bool:
        return self.outcome.ending is Ending.LIMIT

    @property
    def is_delayed(self) -> bool:
        return self.schedule.delay_ns > 0

    def failure_of(self, identity: Identity) -> Failure | None:
        return next((failure for failure in self.reading.failures if failure.identity == identity), None)


class Runner:
    """Runs one case. Its methods may be called from several threads, and raise Cancelled once `cancel` is set.

    Attributes:
        has_users_timeout: Whether the user has chosen the command's limit, so that no shorter one may decide.
    """

    def __init__(
        self,
        case: Case,
        rules: Rules,
        cancel: threading.Event,
        *,
        limit_s: float,
        templates: CommandTemplates | None = None,
    ) -> None:
        self.command = command_of(case.invocation, limit_s=limit_s)
        if templates:
            self.command = structs.replace(self.command, date_ns=templates.date_ns)
        self._templates = templates
        self.rules = rules
        self.has_users_timeout = rules.timeout_s is not None
        self._reader = Reader(self.command, rules.fail_on, test=case.name if case.is_one_test else "")
        self._cancel = cancel
        self._keep: Sequence[str] = ()
        self._work_s_max: float = DEADLINE_WORK_S

    def bounded(self, work_s_max: float, keep: Sequence[str] = ()) -> Runner:
        """Return a runner that raises TooCostly after this much work, and copies the files `keep` to the host."""
        bounded = copy.copy(self)
        bounded._work_s_max, bounded._keep = min(work_s_max, DEADLINE_WORK_S), keep
        return bounded

    def with_arguments(self, arguments: Sequence[str]) -> Runner:
        changed = copy.copy(self)
        changed.command = structs.replace(self.command, arguments=tuple(arguments))
        return changed

    def command_until(self, limit_s: float) -> Command:
        return structs.replace(self.command, limit_s=min(limit_s, self.command.limit_s))

    def allow_writes(self, directories: Sequence[str]) -> None:
        self.command = structs.replace(self.command, writable=(*self.command.writable, *directories))

    def run(self, schedule: Schedule, limit_s: float = math.inf) -> Run:
        if self._cancel.is_set():
            raise Cancelled
        command, began_s = self.command_until(limit_s), preparations.clock_s()
        outcome = run(
            command,
            schedule,
            keep=self._keep,
            cancel=self._cancel,
            work_s_max=self._work_s_max,
            templates=self._templates,
        )
        wall_s = max(0, preparations.clock_s() - began_s - outcome.execution.waited_s)
        return replace(self.read(schedule, outcome), wall_s=wall_s, limit_s=command.limit_s)

    def run_natively(self, timeout_s: float, *, ends_at_deadlock: bool) -> Run:
        outcome = run_natively(
            self.command, timeout_s=timeout_s, ends_at_deadlock=ends_at_deadlock, cancel=self._cancel
        )
        return replace(self.read(Schedule(seed=0), outcome), limit_s=timeout_s)

    def read(self, schedule: Schedule, outcome: Outcome) -> Run:
        if outcome.ending is Ending.CANCELLED:
            raise Cancelled(outcome.elapsed_ns / 1e9)
        if outcome.ending is Ending.COSTLY:
            raise TooCostly
        taken = Schedule(seed=schedule.seed, holds=outcome.holds)
        return Run(schedule=taken, outcome=outcome, reading=self._reader.read(outcome))


class Reader:
    """Reads the outcomes of one command.

    Args:
        test: The name of the only test that the command runs, or "" if it may run several.
        find_file: A function that returns the file which the runs have seen at a path.
    """

    def __init__(
        self, command: Command, fail_on: str | None, *, test: str, find_file: Callable[[str], Path | None] = Path
    ) -> None:
        self._command = command
        self._pattern = None if fail_on is None else re.compile(fail_on, re.MULTILINE)
        self._test = test
        self._find_file = find_file
        self._seen_sanitizers: set[Sanitizer] = set()

    def read(self, outcome: Outcome) -> Reading:
        status = outcome.status if outcome.ending is Ending.EXITED else 0
        output = outcome.output.decode(errors="replace")
        reading = read(output, status, self._command.directory, self._pattern, partial(self._has_sanitizer, outcome))
        failures = [self._with_place_of_crash(failure, outcome) for failure in reading.failures]
        if outcome.ending in (Ending.DEADLOCK, Ending.TIMEOUT):
            hang = _hang_in(outcome)
            failures.append(
                replace(hang, test=reading.running) if reading.running else of_running_test(hang, plain(output))
            )
        if self._test:
            failures = distinct(as_failure_of(self._test, failure) for failure in failures)
            if not failures and reading.ran != 0:  # The exit status decides, whatever the test has printed.
                reading = replace(reading, passed=(reading.passed or frozenset()) | {self._test})
        is_unread = outcome.execution.omits_output and not failures and self._may_fail_by_output(outcome)
        return replace(reading, failures=tuple(failures), is_incomplete=is_unread)

    def _may_fail_by_output(self, outcome: Outcome) -> bool:
        return self._pattern is not None or self._has_sanitizer(outcome, Sanitizer.UNDEFINED_BEHAVIOR)

    def _has_sanitizer(self, outcome: Outcome, sanitizer: Sanitizer) -> bool:
        """A native run does not report its programs. Its own program and the engine's earlier runs then decide."""
        if has_sanitizer(sanitizer, outcome, self._find_file):
            self._seen_sanitizers.add(sanitizer)
        program = self._find_file(self._command.program() or "")
        return sanitizer in self._seen_sanitizers or (program is not None and is_sanitized(sanitizer, program))

    def _with_place_of_crash(self, failure: Failure, outcome: Outcome) -> Failure:
        if failure.symptom is not Symptom.CRASH or failure.location.line:
            return failure
        frame = Explanation(outcome, self._find_file).crash
        return replace(failure, location=Place(frame.file, int(frame.line or 0), frame.function)) if frame else failure


def _hang_in(outcome: Outcome) -> Failure:
    if outcome.ending is Ending.DEADLOCK:
        return Failure(symptom=Symptom.DEADLOCK, message="deadlock: every thread waits without a timeout")
    message = f"it had not ended after {format_ms(round(outcome.elapsed_ns / 1e6))} of virtual time"
    return Failure(symptom=Symptom.TIMEOUT, message=message)


def command_of(invocation: Invocation, *, limit_s: float, writable: Sequence[str] = ()) -> Command:
    return Command(
        arguments=invocation.arguments,
        directory=invocation.directory,
        environment=dict(invocation.environment),
        date_ns=time.time_ns(),
        limit_s=limit_s,
        writable=tuple(writable),
        selection=invocation.selection or UNSET,
    )


def list_natively(listing: Invocation) -> Listing:
    """Let a program print its tests. Its writes are discarded, because it also runs its set-up."""
    outcome = run_natively(command_of(listing, limit_s=LISTING_TIMEOUT_S), timeout_s=LISTING_TIMEOUT_S)
    if outcome.ending is Ending.EXITED:
        problem = f"exit status {outcome.status}" if outcome.status else ""
    else:
        problem = outcome.limit or "it did not end"
    return Listing(outcome.stdout.decode(errors="replace"), outcome.stderr.decode(errors="replace"), problem)


def run_for_coverage(program: Case, keep: Sequence[str]) -> bytes:
    """Run a program's tests together and without holds, keep its coverage files, and return its output."""
    writable = [path for path in keep if path.startswith("/")]
    command = command_of(program.invocation, limit_s=COVERAGE_TIMEOUT_S, writable=writable)
    return run(command, Schedule(seed=0), keep=keep).output
