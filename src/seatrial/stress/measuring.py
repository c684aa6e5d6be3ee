"""Runs the stored program of a failure under new schedules, to measure how often it fails today."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Generator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import closing
from dataclasses import replace
from typing import Final

from msgspec import structs

from seatrial.engine.command import Outcome
from seatrial.engine.command_templates import CommandTemplates
from seatrial.engine.schedules import Schedule
from seatrial.engine.stored import Stored
from seatrial.errors import CannotRunHere
from seatrial.stress import rates
from seatrial.stress.delays import delayed_schedule
from seatrial.stress.failures import Identity
from seatrial.stress.recognizing import failure_of
from seatrial.stress.result import Rate
from seatrial.stress.session import POLL_S
from seatrial.stress.settings import Settings
from seatrial.stress.storing import StoredFailure
from seatrial.text.display import Display
from seatrial.text.preparations import preparations

# The stored program has its own files, which today's values of these variables would not lead to.
PATH_VARIABLES: Final = frozenset({"PATH", "LD_LIBRARY_PATH", "HOME", "TMPDIR", "PWD"})
SHELL_VARIABLES: Final = frozenset({"_", "OLDPWD", "SHLVL"})


def changed_variables(failure: StoredFailure, today: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of today's command that it lacked when it failed, or that had other values."""
    before, ignored = failure.build_environment(), PATH_VARIABLES | SHELL_VARIABLES
    return {name: value for name, value in today.items() if name not in ignored and before.get(name) != value}


class NoStoredProgram(Exception):
    """The reason why the stored program of a failure cannot be run."""


class Measurement:
    """One use of the workers on a stored program. It ends at the time limit of its settings."""

    def __init__(
        self,
        failure: StoredFailure,
        variables: Mapping[str, str],
        settings: Settings,
        progress: Display,
        *,
        allow_code: bool,
    ) -> None:
        """`variables` replace the stored ones in the new schedules. Raises NoStoredProgram."""
        try:
            self._stored = Stored.open(failure.directory)
        except ValueError as error:
            raise NoStoredProgram("the stored program is missing") from error
        if not allow_code and not self._stored.is_own:
            raise NoStoredProgram("you have not stored its program on this host, and --allow-code was not given")
        command = self._stored.command
        self._today = replace(
            self._stored, command=structs.replace(command, environment={**command.environment, **variables})
        )
        self._failure = failure
        self._settings = settings
        self._progress = progress
        self._reader = failure.reader_for(self._stored)
        self._cancel = threading.Event()
        self._templates = CommandTemplates()
        self._end_s = preparations.clock_s() + settings.time_limit_s

    def run(self, passes_max: float) -> Rate:
        """Return the rate of the stored failure, or give up if `passes_max` schedules pass. Raises NoStoredProgram."""
        with closing(self._templates), ThreadPoolExecutor(self._settings.jobs) as pool:
            try:
                replayed = self._await(pool.submit(self._stored.replay, self._cancel))
                if replayed is None:
                    return Rate()
                identity = self._identity_in(replayed)
                with closing(self._new_schedules(pool, identity)) as has_failed:
                    return rates.measure(has_failed, passes_max)
            except (CannotRunHere, ValueError) as error:
                raise NoStoredProgram(f"the stored program cannot run ({error})") from error
            finally:
                self._cancel.set()

    def _identity_in(self, replayed: Outcome) -> Identity:
        failures = self._reader.read(replayed).failures
        finding, recipe = self._failure.finding, self._failure.recipe
        for failure in failures:
            if (failure.test or recipe.case) == finding.test or len(failures) == 1:
                return failure.identity
        is_named = recipe.is_one_test or finding.test != recipe.case
        return replace(failure_of(finding), test=finding.test if is_named else "").identity

    def _new_schedules(self, pool: ThreadPoolExecutor, identity: Identity) -> Generator[bool, None, None]:
        """Draw schedules as a session does, and yield in that order whether each has failed alike."""
        planner = self._settings.planner(self._settings.seed)
        running = deque([self._start(pool, planner.next())])
        schedules = failed = 0
        while outcome := self._await(running.popleft()):
            planner.learn(outcome)
            has_failed = any(failure.identity == identity for failure in self._reader.read(outcome).failures)
            yield has_failed
            schedules, failed = schedules + 1, failed + has_failed
            if self._progress.is_due():
                self._progress.show(f"the stored program has failed in {failed} of {schedules:,} new schedules")
            while len(running) <= self._settings.jobs:
                turn, max_delay_ns = schedules + len(running), self._settings.max_delay_ns
                delayed = delayed_schedule(planner.next_delayed, turn, max_delay_ns) if max_delay_ns else None
                running.append(self._start(pool, delayed or planner.next()))

    def _start(self, pool: ThreadPoolExecutor, schedule: Schedule) -> Future[Outcome]:
        return pool.submit(self._today.run, schedule, cancel=self._cancel, templates=self._templates)

    def _await(self, future: Future[Outcome]) -> Outcome | None:
        """Return the outcome of a run, or None if the time has ended first."""
        while preparations.clock_s() < self._end_s:
            if wait([future], POLL_S).done:
                return future.result()
        return None
