"""Decides when a search repeats a trial of the engine on real processes, and when it moves there for good."""

from __future__ import annotations

from typing import Final

from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.findings import may_be_due_to_engine
from seatrial.harness.search.trials import Space
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.settings.model import Trial

PROBATION_TRIALS: Final = (
    12  # A later trial that is slow more probably has a node that loops, which the engine reports.
)
REAL_TRIES: Final = 2  # for a failure to recur


class EngineTrust:
    """The experience of one search with the engine."""

    def __init__(self, space: Space) -> None:
        self._space = space
        self._completed = 0
        self._has_tried_to_start = False

    def _may_leave(self, trial: Trial) -> bool:
        """The user's choice of the environment holds, and so does that of a fault that needs the engine."""
        space = self._space
        if not trial.runs_in.has_engine or "environment" in space.fixed:
            return False
        real = space.without_engine
        return real is not space and ("faults" not in space.fixed or real.kinds == space.kinds)

    def watches_pace_of(self, trial: Trial) -> bool:
        return self._completed < PROBATION_TRIALS and self._may_leave(trial)

    def real_tries_after(self, trial: Trial, run: Finished) -> int:
        """Take a trial's result, and return how often to repeat it on real processes at most."""
        summary = run.summary
        if run.lost or not self._may_leave(trial):
            return 0
        self._completed += summary.was_checked
        if may_be_due_to_engine(summary):
            return REAL_TRIES if summary.was_checked else 1
        if self._completed or self._has_tried_to_start or trial.nodes != self._space.base.nodes:
            return 0
        self._has_tried_to_start = True  # If its description is wrong, each real start waits for a timeout.
        return 1


def reason_to_leave(doubted: RunSummary, real: RunSummary) -> str:
    """Compare the two runs of a trial. An engine whose failures recur on real processes is still useful."""
    if not real.was_checked:
        return ""
    if not doubted.was_checked:
        return doubted.reason
    return "" if real.problems else f"a failure did not recur on real processes: {doubted.reason}"
