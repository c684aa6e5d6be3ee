"""Run single cases, for replaying a failure with a trace or for shrinking it.

A core-level case runs in this process. A full-level case runs in a child of a fork server (`sim.zygote`), exactly as it
does in a search, so that it produces the same trace digest.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from typing import TextIO

from seatrial.sim.case import Case, Level, Outcome, Violation
from seatrial.sim.zygote import Died, Zygote, crashed
from seatrial.simtest.search.campaign import CASE_SECONDS_MAX, run_case_of, run_quietly, run_to_first_violation


@dataclass(frozen=True)
class Runner:
    """Runs cases of one level, in children of `zygote` if there is one."""

    zygote: Zygote | None = None

    def run(self, case: Case, *, trace_to: TextIO | None = None) -> Outcome:
        """Run a case and return its outcome. The trace is written to `trace_to`, which is stdout or stderr."""
        if trace_to is None:
            return self._outcomes(run_quietly, [case])[0]
        trace_to.flush()  # another process may write to the same file
        return self._outcomes(_run_on_stdout if trace_to is sys.stdout else _run_on_stderr, [case])[0]

    def first_violation(self, case: Case) -> Violation | None:
        return self.first_violations([case])[0]

    def first_violations(self, cases: Sequence[Case]) -> list[Violation | None]:
        """Return the first violation of each case. Full cases run concurrently."""
        return [next(iter(outcome.violations), None) for outcome in self._outcomes(run_to_first_violation, cases)]

    def _outcomes(self, run: Callable[[Case], Outcome], cases: Sequence[Case]) -> list[Outcome]:
        if self.zygote is None:
            return [run(case) for case in cases]
        jobs = [self.zygote.start(run, case, timeout_s=CASE_SECONDS_MAX) for case in cases]
        found: dict[int, Outcome] = {}
        while running := [job for job in jobs if job.pid not in found]:
            for job, outcome in self.zygote.finished(running):
                found[job.pid] = crashed(outcome) if isinstance(outcome, Died) else outcome
        return [found[job.pid] for job in jobs]


@contextmanager
def single_runner(level: Level) -> Iterator[Runner]:
    """Provide a runner for cases of this level. Raises OSError or ZygoteFailed."""
    warm = (run_quietly, run_to_first_violation, run_case_of(level))
    with nullcontext() if level == "core" else Zygote(*warm) as zygote:
        yield Runner(zygote)


def _run_on_stdout(case: Case) -> Outcome:
    return _run_printing(case, sys.stdout)


def _run_on_stderr(case: Case) -> Outcome:
    return _run_printing(case, sys.stderr)


def _run_printing(case: Case, stream: TextIO) -> Outcome:
    def write(text: str) -> None:  # one line, or a block of complete lines
        stream.write(text if text.endswith("\n") else text + "\n")

    try:
        return run_case_of(case.level)(case, trace=write)
    finally:
        stream.flush()
