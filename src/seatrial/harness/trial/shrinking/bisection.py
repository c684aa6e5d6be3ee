"""Shrinks a cohort whose problem names no object, such as a crash. Each run then tests only one guess."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from msgspec import structs

from seatrial.checkers.answers.log import Faulted, Sent
from seatrial.checkers.answers.sequences import Step
from seatrial.checkers.operations import OperationsRecord
from seatrial.checkers.problems import Signature
from seatrial.harness.operations.declaration import Operation
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt, Limits, Steps
from seatrial.harness.trial.shrinking.sequence_edits import Draft, simpler_drafts
from seatrial.harness.trial.shrinking.sequences import changes_of, trial_with


def bisect_cohort(trial: Trial, record: OperationsRecord, signature: Signature, limits: Limits) -> Steps[list[Attempt]]:
    """Return ever smaller runs with the signature: first with half of the objects, and then with fewer changes."""
    if trial.is_hasty:
        trial = structs.replace(trial, is_hasty=None, convergence_timeout_s=None)
    operations, drafts = changes_of(trial), _drafts_in(record)
    guesses = _guesses(drafts, operations)
    tried: list[Trial] = []
    failed = []
    while limits.has_time() and (guess := next(guesses, None)):
        smaller = trial_with(trial, guess)
        if smaller in tried:
            continue
        tried.append(smaller)
        (run,) = yield [smaller]
        if signature in run.signatures:
            guesses = _guesses(guess, operations)
            failed.append(run)
    return failed


def _drafts_in(record: OperationsRecord) -> list[Draft]:
    """Return the sequence of each object, in the order of their last changes."""
    steps: dict[str, list[Step]] = {}
    episodes = 0
    for entry in record.log:
        if isinstance(entry, Sent):
            steps[entry.key] = steps.pop(entry.key, [])
            steps[entry.key].append(entry.step)
        elif isinstance(entry, Faulted):
            episodes = entry.episodes
    return [Draft(dict(enumerate(of_object)), episodes) for of_object in steps.values()]


def _guesses(drafts: Sequence[Draft], operations: Mapping[str, Operation]) -> Iterator[Sequence[Draft]]:
    if len(drafts) == 1:
        simpler = simpler_drafts(drafts[0], operations)
        yield from ([draft] for draft in simpler if draft.is_valid and draft.complexity < drafts[0].complexity)
    elif drafts:
        middle = len(drafts) // 2
        yield from (drafts[middle:], drafts[:middle])
