"""Runs one case under one schedule, and reads the outcome."""

from __future__ import annotations

import math
import re
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from msgspec import structs

from seatrial.engine.command import Command, Ending, Outcome, run, run_natively
from seatrial.engine.schedules import Schedule
from seatrial.inputs.durations import format_ms
from seatrial.stress.reading import Failure, Reading, read
from seatrial.stress.result import Symptom
from seatrial.stress.suites.model import CannotStress, Case, Invocation
from seatrial.text.preparations import preparations

TEST_TIMEOUT_S: Final = 600  # as in `go test`
PROGRAM_TIMEOUT_S: Final = 3600
OWN_TIMEOUT_MARGIN_S: Final = 60
LISTING_TIMEOUT_S: Final = 300


class Cancelled(Exception):
    """The end of a run by the time limit or by Ctrl-C, after `virtual_s` seconds."""

    def __init__(self, virtual_s: float = 0) -> None:
        super().__init__()
        self.virtual_s = virtual_s


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """The signs of a failure besides an exit status: a pattern in the output, and a virtual time."""

    fail_on: str | None = None
    timeout_s: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """A finished run. Its schedule has only the holds that took place.

    Attributes:
        limit_s: The virtual time at which it was to be stopped.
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
    def has_timed_out(self) -> bool:
        """Whether the engine or the test's own framework has ended it for its duration."""
        return any(failure.symptom is Symptom.TIMEOUT for failure in self.reading.failures)

    @property
    def failed_tests(self) -> frozenset[str]:
        return frozenset(failure.test for failure in self.reading.failures)

    def failure_like(self, failure: Failure) -> Failure | None:
        return next(filter(failure.is_like, self.reading.failures), None)


class Runner:
    """Runs one case. Its methods may be called from several threads, and raise Cancelled once `cancel` is set.

    Attributes:
        has_users_timeout: Whether the user has chosen the command's limit, so that no shorter one may decide.
    """

    def __init__(self, case: Case, rules: Rules, cancel: threading.Event) -> None:
        own_s = case.own_timeout_s and case.own_timeout_s + OWN_TIMEOUT_MARGIN_S
        limit_s = rules.timeout_s or own_s or (TEST_TIMEOUT_S if case.is_one_test else PROGRAM_TIMEOUT_S)
        self.command = command_of(case.invocation, limit_s=limit_s)
        self.has_users_timeout = rules.timeout_s is not None
        self._reader = Reader(self.command, rules.fail_on, is_one_test=case.is_one_test)
        self._cancel = cancel

    def command_until(self, limit_s: float) -> Command:
        return structs.replace(self.command, limit_s=min(limit_s, self.command.limit_s))

    def allow_writes(self, directories: Sequence[str]) -> None:
        self.command = structs.replace(self.command, writable=(*self.command.writable, *directories))

    def run(self, schedule: Schedule, limit_s: float = math.inf, keep: Sequence[str] = ()) -> Run:
        if self._cancel.is_set():
            raise Cancelled
        command, began_s = self.command_until(limit_s), preparations.clock_s()
        outcome = run(command, schedule, keep=keep, cancel=self._cancel)
        return replace(self.read(schedule, outcome), wall_s=preparations.clock_s() - began_s, limit_s=command.limit_s)

    def run_natively(self, timeout_s: float, *, ends_at_deadlock: bool) -> Run:
        outcome = run_natively(
            self.command, timeout_s=timeout_s, ends_at_deadlock=ends_at_deadlock, cancel=self._cancel
        )
        return self.read(Schedule(seed=0), outcome)

    def read(self, schedule: Schedule, outcome: Outcome) -> Run:
        if outcome.ending is Ending.CANCELLED:
            raise Cancelled(outcome.elapsed_ns / 1e9)
        taken = Schedule(seed=schedule.seed, holds=outcome.holds)
        return Run(schedule=taken, outcome=outcome, reading=self._reader.read(outcome))


class Reader:
    """Reads the outcomes of one command."""

    def __init__(self, command: Command, fail_on: str | None, *, is_one_test: bool) -> None:
        self._command = command
        self._pattern = None if fail_on is None else re.compile(fail_on, re.MULTILINE)
        self._is_one_test = is_one_test

    def read(self, outcome: Outcome) -> Reading:
        status = outcome.status if outcome.ending is Ending.EXITED else 0
        reading = read(outcome.output.decode(errors="replace"), status, self._command.directory, self._pattern)
        failures = reading.failures
        if outcome.ending is Ending.DEADLOCK:
            failures += (Failure(symptom=Symptom.DEADLOCK, message="deadlock: every thread waits without a timeout"),)
        elif outcome.ending is Ending.TIMEOUT:
            message = f"it had not ended after {format_ms(round(outcome.elapsed_ns / 1e6))} of virtual time"
            failures += (Failure(symptom=Symptom.TIMEOUT, message=message),)
        if self._is_one_test:
            failures = tuple(replace(failure, test="") for failure in failures[:1])
        return replace(reading, failures=failures)


def command_of(invocation: Invocation, *, limit_s: float = PROGRAM_TIMEOUT_S, writable: Sequence[str] = ()) -> Command:
    return Command(
        arguments=invocation.arguments,
        directory=invocation.directory,
        environment=dict(invocation.environment),
        date_ns=time.time_ns(),
        limit_s=limit_s,
        writable=tuple(writable),
    )


def list_natively(listing: Invocation) -> str:
    """Return the list of tests that a program prints. Its writes are discarded, because it also runs its set-up."""
    outcome = run_natively(command_of(listing), timeout_s=LISTING_TIMEOUT_S)
    if outcome.ending is not Ending.EXITED or outcome.status:
        name = listing.arguments[0].rpartition("/")[2]
        how = f"exit status {outcome.status}" if outcome.ending is Ending.EXITED else outcome.limit or "it did not end"
        reason = f"{name} could not list its tests ({how}); --together runs them without a list"
        raise CannotStress(reason, outcome.output.decode(errors="replace"))
    return outcome.stdout.decode(errors="replace")


def run_for_coverage(program: Case, keep: Sequence[str]) -> bytes:
    """Run a program's tests together and without holds, keep its coverage files, and return its output."""
    command = command_of(program.invocation, writable=[path for path in keep if path.startswith("/")])
    return run(command, Schedule(seed=0), keep=keep).output
