"""A finished run as the shrinker sees it, and the steps in which it asks for runs."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import NamedTuple, TypeVar

import msgspec

from seatrial.checkers.answers.sequences import Severity
from seatrial.checkers.problems import DoubtKind, Problem, Signature
from seatrial.fault_traits import Trait
from seatrial.harness.faults.rounds import Rounds
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import ENCLOSING, FaultEvent
from seatrial.text.wording import plural

T = TypeVar("T")


def is_unfinished(run: RunSummary) -> bool:
    """Return whether a run lacks a verdict for another reason than its problems, or than having tested too little."""
    kinds = {doubt.kind for doubt in run.doubts if doubt.caused_by is None}
    return bool(kinds - {DoubtKind.CONDITION, DoubtKind.FAULT_WITHOUT_EFFECT})


class Size(NamedTuple):
    """The number of faults that a run injected. Among equals, the plainer trial is the smaller."""

    faults: int
    random_storms: int
    unused: int  # the planned faults after the last one that began
    power_failures: int
    triggers: int
    workloads: int
    rounds: int = 0
    writes_of_rounds: int = 0
    severity: Severity = Severity.MILD  # of the faults that its only sequence met
    changes: float = 0  # of a cohort
    is_in_real_time: bool = False  # Only a run under the engine can be traced and debugged.


@dataclass(frozen=True, slots=True)
class Attempt:
    """A trial with an explicit plan, its result, and the events of its faults if it had a problem."""

    trial: Trial
    summary: RunSummary
    events: Sequence[FaultEvent] = ()

    @property
    def directory(self) -> Path:
        return Path(self.summary.run_directory)

    @property
    def problems(self) -> list[Problem]:
        unproven = self.summary.unproven_outages
        return [problem for problem in self.summary.problems if not problem.documented and problem not in unproven]

    @property
    def signatures(self) -> set[Signature]:
        return {problem.signature for problem in self.problems}

    def problem(self, signature: Signature) -> Problem:
        return next(problem for problem in self.summary.problems if problem.signature == signature)

    @property
    def faults(self) -> int:
        """The number of injected faults. Storms and rounds count as the faults that they injected."""
        return sum(count for kind, count in self.summary.faults.injected.items() if kind not in ENCLOSING)

    @property
    def size(self) -> Size:
        injections = [event for event in self.events if event.type == "inject"]
        planned = [event.id for event in injections if event.id < len(self.trial.plan)]
        return Size(
            faults=self.faults,
            random_storms=sum(bool(fault.get("settings", {}).get("reactions")) for fault in self.trial.plan),
            unused=len(self.trial.plan) - 1 - max(planned, default=-1),
            power_failures=sum(event.has(Trait.LOSES_UNSYNCED_DATA) for event in injections),
            triggers=sum("when" in fault for fault in self.trial.plan),
            workloads=len(self.trial.workloads),
            rounds=sum(len(one.rounds) for one in self._rounds),
            writes_of_rounds=sum(one.writes_max for one in self._rounds),
            severity=self._severity,
            changes=self._changes,
            is_in_real_time=not self.trial.runs_in.is_deterministic,
        )

    def describe_size(self) -> str:
        """Return text such as "3 faults", or "2 steps and 40 writes"."""
        size = self.size
        if size.rounds:
            return f"{plural(size.rounds, 'step')} and {plural(size.writes_of_rounds, 'write')}"
        return plural(size.faults, "fault")

    @property
    def _rounds(self) -> list[Rounds]:
        planned = [fault for fault in self.trial.plan if fault["kind"] == Rounds.name]
        return [msgspec.convert(fault["settings"], Rounds) for fault in planned]

    @property
    def _severity(self) -> Severity:
        if not self.trial.only_sequence:
            return Severity.MILD
        severities = [one.severity for problem in self.problems for one in problem.objects]
        return max(severities, default=Severity.MILD)

    @property
    def _changes(self) -> float:
        if self.trial.objects:
            return math.inf
        return sum(len(sequence.changes) for sequence in self.trial.sequences or ())


# Work that needs runs. It yields trials that can run at once, and is sent their attempts in the same order. Its caller
# can therefore do other work between any two batches, or stop there.
Steps = Generator[Sequence[Trial], Sequence[Attempt], T]


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The limits within which steps ask for runs.

    Attributes:
        width: Returns the number of trials that can run at once.
        has_time: Returns whether more may be started.
    """

    width: Callable[[], int] = lambda: 1
    has_time: Callable[[], bool] = lambda: True

    def batches(
        self, trials: Iterable[Trial], needed: Callable[[], int] = lambda: sys.maxsize
    ) -> Iterator[list[Trial]]:
        """Yield the trials in batches while there is time.

        `needed` returns how many more the caller expects to use. A batch is no larger than that.
        """
        remaining = iter(trials)
        while self.has_time() and (batch := list(islice(remaining, min(self.width(), max(1, needed()))))):
            yield batch


@dataclass(frozen=True, slots=True, kw_only=True)
class Bench(Limits):
    """The means to take steps without other work between them. `run` returns the attempts of a batch in its order."""

    run: Callable[[Sequence[Trial]], Sequence[Attempt]]

    def take(self, steps: Steps[T]) -> T:
        """Run all trials that the steps ask for, and return their result."""
        try:
            batch = next(steps)
            while True:
                batch = steps.send(self.run(batch))
        except StopIteration as end:
            result: T = end.value
            return result
