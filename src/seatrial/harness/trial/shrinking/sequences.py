"""Shrinks the sequences of the objects that failed in a cohort. In each round, all candidates share one cluster.

Invariant: a result is a run that had only that sequence, and showed a difference in the same field as its object did.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import Final, NamedTuple

from msgspec import structs

from seatrial.checkers.answers.rules import ANSWER_CHANGED, DIFFERENT_ANSWERS
from seatrial.checkers.answers.sequences import ChangeSequence, Severity
from seatrial.checkers.problems import Problem, Signature
from seatrial.fault_traits import Trait
from seatrial.harness.faults.episodes import FAILOVERS, Episode, episodes_of, is_crash, plan_of
from seatrial.harness.faults.operations import Maintenance
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.faults.targets import Target
from seatrial.harness.operations.declaration import Operation
from seatrial.harness.operations.operation_requests import key_of
from seatrial.harness.operations.operations_workload import OperationsWorkload
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench, Limits, Steps
from seatrial.harness.trial.shrinking.sequence_edits import SHORT, Draft, Edit, simpler_drafts

ROUNDS_MAX: Final = 10
ROUNDS_FOR_VALUES: Final = 2  # So many rounds in a row may pass without a shorter sequence.
# The limits of one round for each sequence.
CANDIDATES: Final = (10, 22)
CHANGES_MAX: Final = 600
HASTY_S_MIN: Final = 3.0  # for the nodes to agree in a round. Only the run of the result waits for the usual time.
PAST_DEADLINE_US: Final = 1_200_000  # The shortest deadline of many systems is one second.
COPIES: Final = 12  # of a sequence that did not fail alone, because it may need luck


class Case(NamedTuple):
    """The sequence of an object, and the problem that it showed."""

    signature: Signature
    sequence: ChangeSequence
    has_lost: bool | None = False  # None if it is unclear, or if a stored entry does not say
    severity: Severity = Severity.MILD

    @property
    def is_slow(self) -> bool:
        """Whether its problem counts only after the nodes have had time to catch up."""
        return self.signature.anomaly != ANSWER_CHANGED or self.sequence.ends_in_race


def cases_of(problem: Problem) -> list[Case]:
    return [Case(problem.signature, one.sequence, one.has_lost, one.severity) for one in problem.objects]


@dataclass(slots=True, eq=False)
class _Lineage:
    """The simplest failing version of a case, and the combinations of edits that the next round tries first."""

    case: Case
    best: Draft
    combinations: list[Draft] = field(default_factory=list)
    refuted: list[frozenset[Edit]] = field(default_factory=list)  # Each of these made it pass.
    has_recurred: bool = False
    idle_rounds: int = 0

    @property
    def best_case(self) -> Case:
        return self.case._replace(sequence=self.best.sequence)

    def candidates(self, operations: Mapping[str, Operation]) -> list[Draft]:
        """Return the versions for the next round, or none if it is done. Each object has a cost, so they are few."""
        if self.idle_rounds >= ROUNDS_FOR_VALUES:
            return []
        fewest, most = CANDIDATES
        drafts, changes = [] if self.has_recurred else [self.best], 0
        for draft in chain(self.combinations, simpler_drafts(self.best, operations)):
            if len(drafts) >= (fewest if changes > CHANGES_MAX else most):
                break
            if self._is_promising(draft) and all(draft.sequence != other.sequence for other in drafts):
                drafts.append(draft)
                changes += len(draft.steps)
        return drafts

    def _is_promising(self, draft: Draft) -> bool:
        edits = draft.edits_since(self.best)
        return bool(edits) and draft.is_valid and not any(refuted <= edits for refuted in self.refuted)

    def advance(self, tried: Sequence[Draft], failed: Sequence[Draft]) -> None:
        base = self.best
        self.has_recurred |= bool(failed)
        simpler = sorted((draft for draft in failed if draft != base), key=lambda draft: draft.complexity)
        self.best = simpler[0] if simpler else base
        deletions = [draft for draft in simpler if len(draft.steps) < len(base.steps)]
        others = [draft for draft in simpler if len(draft.steps) == len(base.steps)]
        # Either of two deletions is often possible, but not both. So the arguments are also combined without them.
        with_arguments = [*self._combined(others, base)]
        with_both = [*self._combined([*others, *deletions], base)][len(with_arguments) :]
        with_deletions = [*self._combined(deletions, base)]
        self.combinations = [*with_both[-2:], *with_both[:1], *with_arguments[-1:], *with_deletions[-1:]]
        is_shorter = self.best.complexity[:-1] < base.complexity[:-1]
        self.idle_rounds = 0 if is_shorter else self.idle_rounds + 1
        if not is_shorter and len(base.steps) <= SHORT:
            # Try the earlier deletions again. A change may have been needed only because of one that is now gone.
            self.refuted = [edits for edits in self.refuted if not all(edit.is_deletion for edit in edits)]
        if self.has_recurred:
            self.refuted += [draft.edits_since(base) for draft in tried if draft not in failed and draft != base]

    def _combined(self, edited: Iterable[Draft], base: Draft) -> Iterator[Draft]:
        """Yield the best version with more and more of the other edits."""
        draft = self.best
        for other in edited:
            merged = draft.merged(other, base)
            if merged.is_valid and merged != draft:
                yield (draft := merged)


def shrink_sequences(
    trial: Trial, cases: Sequence[Case], bench: Bench, environment: str, known: Sequence[Case] = ()
) -> list[Attempt]:
    return bench.take(shrinking_sequences(trial, cases, bench, environment, known))


def shrinking_sequences(
    trial: Trial, cases: Sequence[Case], limits: Limits, environment: str, known: Sequence[Case] = ()
) -> Steps[list[Attempt]]:
    """Return a run for each distinct sequence that the cases of a trial shrink to, apart from the `known` ones.

    Those runs are made in `environment` if they fail there, and even if there is no more time.
    """
    operations = changes_of(trial)
    lineages = [
        _Lineage(case, Draft(dict(enumerate(case.sequence.changes)), case.sequence.episodes or 0)) for case in cases
    ]
    for _ in range(ROUNDS_MAX):
        candidates = {lineage: drafts for lineage in lineages if (drafts := lineage.candidates(operations))}
        if not (candidates and limits.has_time()):
            break
        yield from _run_round(trial, candidates, operations)
        lineages = _distinct(lineages)
    runs, known = [], list(known)
    for lineage in lineages:
        if not lineage.has_recurred or is_explained(lineage.best_case, known):
            continue
        if run := (yield from _run_alone(trial, lineage, operations, environment)):
            runs.append(run)
            known += [case for problem in run.problems for case in cases_of(problem)]
    return runs


def changes_of(trial: Trial) -> Mapping[str, Operation]:
    workload = next(one for one in Prepared.of(trial).workloads if isinstance(one, OperationsWorkload))
    return workload.requests.changes_by_name


def is_explained(case: Case, known: Iterable[Case]) -> bool:
    """Return whether a sequence contains one that is known to do the same to that field, without a harsher fault."""
    of_field = (one for one in known if one.signature.error == case.signature.error)
    alike = (one for one in of_field if _has_same_direction(one, case) and one.severity <= case.severity)
    return any(case.sequence.contains(one.sequence) for one in alike)


def _has_same_direction(known: Case, case: Case) -> bool:
    """A difference between nodes is neither a loss nor a gain."""
    return case.signature.anomaly == DIFFERENT_ANSWERS or {known.has_lost, case.has_lost} != {True, False}


def _run_round(
    trial: Trial, candidates: Mapping[_Lineage, Sequence[Draft]], operations: Mapping[str, Operation]
) -> Steps[None]:
    failover_s = trial.fault_duration_s[1] / FAILOVERS if trial.fault_duration_s and trial.nodes > 1 else 0
    trial = structs.replace(trial, is_hasty=True, convergence_timeout_s=max(HASTY_S_MIN, failover_s))
    (run,) = yield [_past_deadlines(trial_with(trial, [*chain(*candidates.values())]), operations)]
    lost_keys = {key for problem in run.problems for key in problem.lost_keys}
    first = 0
    for lineage, drafts in candidates.items():
        keys = _failed_keys(run, lineage.case.signature)
        if lineage.case.has_lost:  # A loss must not turn into another bug, nor other damage into a loss.
            keys &= lost_keys
        elif lineage.case.has_lost is False and lineage.case.signature.anomaly == ANSWER_CHANGED:
            keys -= lost_keys
        lineage.advance(drafts, [draft for number, draft in enumerate(drafts, first) if key_of(number) in keys])
        first += len(drafts)


def _failed_keys(run: Attempt, signature: Signature) -> set[str]:
    """Match only the field. The anomaly's name also depends on what the run saw before its first fault."""
    return {key for problem in run.problems if problem.signature.error == signature.error for key in problem.keys}


def _distinct(lineages: Iterable[_Lineage]) -> list[_Lineage]:
    """Return those that no simpler one explains, beginning with the mildest faults."""
    distinct: list[_Lineage] = []
    for lineage in sorted(lineages, key=lambda lineage: (lineage.case.severity, lineage.best.complexity)):
        if not is_explained(lineage.best_case, (one.best_case for one in distinct if one.has_recurred)):
            distinct.append(lineage)
    return distinct


def _run_alone(
    trial: Trial, lineage: _Lineage, operations: Mapping[str, Operation], environment: str
) -> Steps[Attempt | None]:
    best = lineage.best
    keyless = {number for number, step in best.steps.items() if not operations[step.operation].has_key}
    drafts = [best.without(keyless), best] if keyless else [best]
    trials = [trial_with(trial, [draft]) for draft in drafts]
    plan = FaultPlan.from_data(trials[0].plan)
    plainer = FaultPlan(tuple(fault for fault in plan.faults if fault.kind != Maintenance.name))
    if plainer != plan:
        trials.insert(0, with_plan(trials[0], plainer))
    if environment != trial.environment:
        trials = [*(structs.replace(one, environment=environment) for one in trials), *trials]
    if lineage.case.severity > Severity.MILD and (gentler := _at_graceful_restart(drafts[0], trial)):
        trials.insert(0, structs.replace(trial_with(trial, [gentler]), environment=environment))
    for one in (*trials, trial_with(trial, [best] * COPIES)):
        (run,) = yield [_past_deadlines(one, operations)]
        if _failed_keys(run, lineage.case.signature):
            return run
    return None


def _past_deadlines(trial: Trial, operations: Mapping[str, Operation]) -> Trial:
    """Keep the nodes down until short deadlines have passed. In a cohort, the other objects took that long."""
    if not any(operations[step.operation].expires for one in trial.sequences or () for step in one.changes):
        return trial
    episodes = []
    for episode in episodes_of(FaultPlan.from_data(trial.plan)):
        *earlier, last = episode.faults
        if is_crash(last):
            last = replace(last, duration_us=max(last.duration_us, PAST_DEADLINE_US))
        episodes.append(replace(episode, faults=[*earlier, last]))
    return with_plan(trial, plan_of(episodes))


def _at_graceful_restart(draft: Draft, trial: Trial) -> Draft | None:
    """Move a sequence to a graceful restart of the trial. If it fails there too, it also explains harsher faults."""
    if len(draft.span) != 1 or draft.complexity.races:
        return None
    for number, episode in enumerate(episodes_of(FaultPlan.from_data(trial.plan))):
        if all(fault.has(Trait.GRACEFUL) and fault.target is Target.ALL for fault in episode.faults):
            return _moved(draft, number)
    return None


def _moved(draft: Draft, first_episode: int) -> Draft:
    distance = first_episode - draft.span[0]
    steps = {number: structs.replace(step, episode=step.episode + distance) for number, step in draft.steps.items()}
    return Draft(steps, draft.episodes + distance)


def _at_first_equal_episode(draft: Draft, episodes: Sequence[Episode]) -> Draft:
    """Move a sequence that meets one episode to the first with the same faults, so that more sequences share it."""
    if len(draft.span) != 1 or any(episode.is_upgrade for episode in episodes):
        return draft
    faults = [[(one.kind, one.target, one.settings, one.duration_us) for one in episode.faults] for episode in episodes]
    return _moved(draft, faults.index(faults[draft.span[0]]))


def trial_with(trial: Trial, drafts: Sequence[Draft]) -> Trial:
    """Return a trial with only these sequences, and the episodes that they meet. The effect of an upgrade lasts."""
    episodes = episodes_of(FaultPlan.from_data(trial.plan))[: max(draft.episodes for draft in drafts)]
    drafts = [_at_first_equal_episode(draft, episodes) for draft in drafts]
    met = {number for draft in drafts for number in draft.span}
    kept = [number for number, episode in enumerate(episodes) if number in met or episode.is_upgrade]
    sequences = []
    for draft in drafts:
        steps = (structs.replace(step, episode=bisect_left(kept, step.episode)) for step in draft.steps.values())
        end = bisect_left(kept, draft.episodes)
        sequences.append(ChangeSequence(tuple(steps), end if end < len(kept) else None))
    plan = plan_of([episodes[number] for number in kept])
    trial = structs.replace(trial, objects=None, avoided_sequences=None, skips_late_data=None)
    return with_plan(structs.replace(trial, sequences=tuple(sequences)), plan)
