"""Decides which of the runs that were cut off are failures, and which others prevent VALID.

Invariant: damage that such a run has recorded is never discarded, and no such run is a pass.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import structs

from seatrial.checkers.problems import Harm, Problem
from seatrial.harness.faults.generators.plain import has_many_writes
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.findings.examination import counted_problems
from seatrial.harness.search.findings.identity import Cause, Fit, explains
from seatrial.harness.search.findings.stored_findings import StoredFinding
from seatrial.harness.search.work.purposes import Comparison, Control, NewTrial
from seatrial.harness.search.work.tasks import Task
from seatrial.harness.search.work.time_limit import OutOfTime, TimeLimit
from seatrial.harness.trial.judge.seen_damage import seen_damage
from seatrial.harness.trial.judge.stored_run import check_run
from seatrial.harness.trial.judge.verdict import write
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.runners.repeat import Job, abandoned, directory_of, examined
from seatrial.harness.trial.settings.model import Trial

# A trial that the time limit ends may hang if it has run this long, and this many times as long as any other.
STUCK_S: Final = 30.0
STUCK_FACTOR: Final = 3
CHECKING_S: Final = 5.0  # beyond the limit, because the verdict depends on it


def is_trial(task: Task) -> bool:
    """Return whether the verdict would have rested on a task's result."""
    return isinstance(task.purpose, NewTrial | Comparison)


def _new_problems(trial: Trial, run: RunSummary, stored: Sequence[StoredFinding]) -> list[Problem]:
    """Return the failures that no accepted entry can explain. The faults are assumed to have had every effect."""
    kinds = tuple(run.faults.injected)
    cause = partial(Cause, faults=kinds, nodes=trial.nodes, has_deposed_leader=True, majority_stops=kinds)

    def may_be_accepted(problem: Problem) -> bool:
        seen = cause(signature=problem.signature)
        return any(entry.accepted and explains(entry.known, seen) is not Fit.NO for entry in stored)

    return [problem for problem in counted_problems(trial, run) if not may_be_accepted(problem)]


def unconfirmed_failure(task: Task, stored: Sequence[StoredFinding]) -> str:
    """Describe the failure that a control was about to confirm, or return ""."""
    for stand_in in task.stand_ins:
        doubted = stand_in.doubted
        if stand_in.control is Control.ON_REAL_PROCESSES and doubted.was_checked:
            return "a trial failed under the engine, and --time-limit left no time to repeat it on real processes"
        if stand_in.control is Control.WITH_FULL_WAIT:
            return "a trial ended early at a new outage, and --time-limit left no time to repeat it with the full wait"
        if stand_in.control is Control.ALONE and (new := _new_problems(task.trial, doubted, stored)):
            return (
                f"the run in {doubted.run_directory} failed beside other clusters, and --time-limit left no time to "
                f"repeat it alone: {new[0].describe():.200}"
            )
    return ""


def seeming_hang(task: Task, seconds: float, longest_s: float) -> str:
    """Describe a trial that has run for too long, or return ""."""
    if seconds <= max(STUCK_S, STUCK_FACTOR * longest_s) or has_many_writes(FaultPlan.from_data(task.trial.plan)):
        return ""
    return f"the trial was still running after {seconds:.0f} s, when --time-limit ended it"


def result_if_damaged(job: Job, root: Path, stored: Sequence[StoredFinding], limit: TimeLimit) -> Finished | None:
    """Return the result of a run that was cut off, or None if its records show no damage.

    It is a failure if they prove harm that waiting could not undo. A difference that awaits its confirmation leaves the
    run without a verdict.
    """
    run = directory_of(job, root)
    if not (run.trial.exists() and run.history.exists()):
        return None
    accepted = [signature for entry in stored if entry.accepted for signature in (entry.signature, *entry.also)]
    try:
        with limit.enforced(CHECKING_S):
            verdict = check_run(run, allow_code=True)
            summary = RunSummary.of(verdict)
            if harm := [one for one in _new_problems(job.trial, summary, stored) if _is_lasting(one)]:
                write(run, verdict)
                return examined(job, root, _ended_by(harm[0], summary))
            damage = seen_damage(run, accepted)
    except (OutOfTime, OSError, ValueError) as error:
        return abandoned(job, root, f"--time-limit ended a trial, and its records could not be checked: {error}")
    return abandoned(job, root, f"--time-limit ended a trial that had seen damage: {damage:.200}") if damage else None


def _is_lasting(problem: Problem) -> bool:
    return problem.signature.harm is not Harm.OUTAGE


def _ended_by(problem: Problem, run: RunSummary) -> RunSummary:
    """Return the run as if a problem had ended it, so that it does not also count as a trial without a verdict."""
    return structs.replace(run, doubts=tuple(structs.replace(one, caused_by=problem.signature) for one in run.doubts))
