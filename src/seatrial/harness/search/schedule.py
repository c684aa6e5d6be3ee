"""Chooses the next trial of a search: that of the next seed, without what the earlier trials have ruled out."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from seatrial.checkers.answers.sequences import ChangeSequence
from seatrial.env import Rng
from seatrial.harness.search.draw.cohorts import cohort_trial
from seatrial.harness.search.draw.rounds import trial_of_rounds
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.findings.finding_set import Finding
from seatrial.harness.search.record.campaign import Campaign
from seatrial.harness.search.record.memory import Memory
from seatrial.harness.search.record.rounds_tally import avoided_by_rounds
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.sequences import changes_of

COHORT_SHARE: Final = 0.5  # of the CPU time of all trials
UNRESTRICTED_PERIOD: Final = 10  # One in so many cohorts avoids nothing, because other bugs may need the same changes.


def is_cohort_due(campaign: Campaign, running: Sequence[Trial]) -> bool:
    """Return whether the cohorts have had less than their share, counting running trials at the usual cost."""
    totals = campaign.totals
    cohorts = sum(trial.has_cohort for trial in running)
    of_cohorts = _projected(totals.cohorts_cpu_s, totals.cohorts, cohorts)
    of_others = _projected(
        totals.trials_cpu_s - totals.cohorts_cpu_s, totals.trials - totals.cohorts, len(running) - cohorts
    )
    return of_cohorts < COHORT_SHARE * (of_cohorts + of_others)


def _projected(cpu_s: float, ended: int, running: int) -> float:
    """A trial counts as a second at least, because a worker may be unable to measure it."""
    return max(1, cpu_s / max(1, ended)) * (ended + running)


def next_cohort(space: Space, campaign: Campaign, memory: Memory, *, is_large: bool = False) -> Trial | None:
    """Draw the next cohort and count it in `memory`, or return None if the search can have none."""
    trial = _next_cohort(space, campaign, memory, is_large=is_large)
    return replace(trial, skips_late_data=True) if trial and campaign.totals.cohorts else trial


def _next_cohort(space: Space, campaign: Campaign, memory: Memory, *, is_large: bool) -> Trial | None:
    number = memory.cohorts or 0
    trial = cohort_trial(space, number, campaign.facts.unusable_nodes, is_large=is_large)
    if trial is None:
        return None
    memory.cohorts = number + 1
    if number % UNRESTRICTED_PERIOD == UNRESTRICTED_PERIOD - 1:
        return trial
    fatal = list(filter(_is_fatal_sequence, campaign.findings))
    avoidable = [finding for finding in fatal if not _is_of_any_object(finding)]
    # Avoiding either the changes or the fault of a crash hides some other bugs, so the cohorts take turns.
    by_fault = [finding for finding in fatal if finding.failure.faults]
    if number % 2:
        by_fault = [finding for finding in by_fault if finding not in avoidable]
    kinds = {finding.failure.faults[-1].fault for finding in by_fault}
    if kinds and (
        without_faults := cohort_trial(space, number, campaign.facts.unusable_nodes, kinds, is_large=is_large)
    ):
        trial, avoidable = without_faults, [finding for finding in avoidable if finding not in by_fault]
    return replace(trial, avoided_sequences=tuple(map(_sequence_of, avoidable)) or None)


def _is_fatal_sequence(finding: Finding) -> bool:
    """Return whether one sequence harms a whole node, and so costs all other objects their episodes."""
    return finding.example.trial.only_sequence is not None and not finding.failure.problem.objects


def _sequence_of(finding: Finding) -> ChangeSequence:
    sequence = finding.example.trial.only_sequence
    assert sequence is not None
    return sequence


def _is_of_any_object(finding: Finding) -> bool:
    """Return whether its sequence only creates the simplest object. A cohort that avoided it would be empty."""
    first, *others = _sequence_of(finding).changes
    return not others and not changes_of(finding.example.trial)[first.operation].simpler(first.arguments)


def next_trial(space: Space, campaign: Campaign, memory: Memory) -> Trial:
    """Draw the next trial, and count it in `memory`.

    It has no size or large values that have proved unusable, and usually avoids the causes of frequent findings.
    """
    seed = space.base.seed + memory.drawn
    memory.drawn += 1
    of_seed = space.for_seed(seed, is_interpreted=bool(campaign.totals.coverage.interpreters))
    trial = of_seed.trial(seed, campaign.facts, campaign.avoided())
    return _without_suspected_tunables(space, campaign, trial)


def next_trial_of_rounds(space: Space, campaign: Campaign, memory: Memory) -> Trial:
    """Draw the next trial of rounds, and count it in `memory`. The rounds avoid only accepted findings' faults."""
    number = memory.trials_of_rounds or 0
    memory.trials_of_rounds = number + 1
    avoided = avoided_by_rounds(campaign.findings.stored)
    trial = trial_of_rounds(space, campaign.facts, number, avoided, campaign.faults_of_findings())
    return _without_suspected_tunables(space, campaign, trial)


def _without_suspected_tunables(space: Space, campaign: Campaign, trial: Trial) -> Trial:
    rng = Rng(trial.seed).child("avoid")
    return space.without(campaign.avoided_tunables(rng), trial, rng)
