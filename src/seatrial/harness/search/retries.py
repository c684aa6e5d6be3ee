"""Runs the scripts of the findings that earlier searches have stored, until each recurs or is shown to be fixed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from msgspec import structs

from seatrial.checkers.problems import Problem, Signature
from seatrial.harness.search.draw.trials import similar_trials
from seatrial.harness.search.findings.stored_findings import StoredFinding
from seatrial.harness.search.state import SearchState
from seatrial.harness.search.work.accounts import RETRY_S
from seatrial.harness.search.work.purposes import Retry
from seatrial.harness.search.work.tasks import Effort, Inquiry, Phase, Task
from seatrial.harness.trial.runners.benches import Budget
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Limits, Steps
from seatrial.harness.trial.shrinking.verification import Verification
from seatrial.harness.trial.shrinking.verifying import verifying

MEASURED: Final = Budget(RETRY_S, runs_min=5)
HALF_DONE: Final = Budget(2 * RETRY_S)  # The runs so far would prove nothing without the others.
UNMEASURED: Final = Budget(RETRY_S, runs_min=3, runs_max=5)  # No number of passes shows that such an entry is fixed.
NO_BASELINE: Final = (
    "the entry does not record what its failing runs established, so run `seatrial verify` on the directory of "
    "the search that found it"
)


class Retries:
    """The retries of one search. `width` returns the number of runs that one of them can have at once."""

    def __init__(self, state: SearchState, width: Callable[[], int]) -> None:
        self._state = state
        self._width = width
        self._inquiries = list(map(self._inquiry_of, state.campaign.findings.stored))

    @property
    def is_finished(self) -> bool:
        return all(inquiry.is_finished for inquiry in self._inquiries)

    def next_task(self) -> Task | None:
        return next(filter(None, (inquiry.next_task() for inquiry in self._inquiries)), None)

    def _inquiry_of(self, entry: StoredFinding) -> Inquiry:
        effort = Effort()
        return Inquiry(self._retry(entry, effort), Retry(), Phase.DECIDING, effort)

    def _retry(self, entry: StoredFinding, effort: Effort) -> Steps[None]:
        state = self._state
        state.note(f"trying the stored finding: {entry.title}")
        base = structs.replace(state.first_space.base, workloads=state.space.base.workloads)
        trial = entry.trial_for(structs.replace(base, deletions=state.campaign.facts.deletions))
        for difference in entry.differences_in(trial.system):
            state.note(difference)
        budget = MEASURED if entry.reproduction.failed else UNMEASURED

        def note_progress(so_far: Verification) -> None:
            nonlocal budget
            missing = so_far.missing.scripts + so_far.missing.variations
            is_half_done = so_far.needs_only_time and missing <= so_far.passes + so_far.variations
            if is_half_done and trial.runs_in.has_engine:
                budget = HALF_DONE

        def has_time() -> bool:
            """Under the engine, CPU time counts, so that a busy host gives the same verdict as an idle one."""
            spent_s = min(effort.seconds, effort.cpu_s) if trial.runs_in.has_engine else effort.seconds
            return budget.allows(effort.runs, spent_s) and effort.seconds < state.accounts.retry_s_max

        def counts(problem: Problem) -> bool:
            return entry.describes(problem) or recurs_as(state.campaign.findings.stored, entry.signature, problem)

        verification = yield from verifying(
            trial,
            entry.reproduction.without(lambda signature: not counts(Problem(signature=signature, message=""))),
            Limits(width=self._width, has_time=has_time),
            counts=counts,
            anomalies=[signature.anomaly for signature in (entry.signature, *entry.also)],
            draw=similar_trials(trial, entry.cause.faults),
            on_progress=note_progress,
        )
        verification.obstacle = verification.obstacle or _why_no_fix_is_shown(entry, trial, verification)
        state.campaign.add_verification(entry, verification)


def recurs_as(stored: Sequence[StoredFinding], signature: Signature, other: Problem) -> bool:
    """Return whether a problem counts as a recurrence. An accepted one does not."""
    is_accepted = any(entry.accepted and entry.describes(other) for entry in stored)
    return other.signature == signature or (other.signature.resembles(signature) and not is_accepted)


def _why_no_fix_is_shown(entry: StoredFinding, trial: Trial, verification: Verification) -> str:
    """Return why the passes of an entry's script prove nothing, however many they are, or ""."""
    if new := entry.new_among(verification.of_script):
        return f"its script now gives {new[0].describe()}, which may be the same bug under another signature"
    if differences := entry.differences_in(trial.system):
        return "; ".join(differences)
    if entry.reproduction.failed and not entry.reproduction.has_baseline:
        return NO_BASELINE
    if entry.measured_in not in ("", trial.environment):
        return f"it failed with --env {entry.measured_in}, but ran with --env {trial.environment}"
    return ""
