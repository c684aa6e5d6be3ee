"""Decides which objects a twin can imitate, and which of their changes have an uncertain effect.

If two changes overlapped, if faults left more than three in doubt, or if one of those is marked `atomic = false`, the
object is only checked for not having been wiped out.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import combinations
from typing import Final

from seatrial.checkers.answers.log import ChangeOutcome, Declaration, Responded
from seatrial.checkers.answers.sequences import Timing
from seatrial.checkers.answers.timelines import State, Timeline

UNCERTAIN_MAX: Final = 3  # For more changes than this, not every combination of outcomes is tried.
SHORT_PREFIXES: Final = (0, 1, 2, 4)


@dataclass(slots=True, eq=False)
class Original:
    """An object, and the twins with which it is compared.

    Attributes:
        baseline: Its last state before the fault.
        state: Its state after all `responses`. For a reference, which shows what differs anyway, that is the baseline.
        uncertain: The indexes of the changes that may have had no effect, or may have been undone.
        is_atomic: Whether the twins can show every outcome of those.
        was_delayed: Whether its only change since the baseline merely met slow links, which excuse no other result.
        ignore: The fields that its changes do not determine, as they declare.
        twins: Those that got all of its changes.
        partial_twins: Those that lack some of the uncertain changes, or the cause of a rejection.
    """

    timeline: Timeline
    baseline: State
    state: State
    uncertain: tuple[int, ...] = ()
    is_atomic: bool = True
    was_delayed: bool = False
    ignore: frozenset[str] = frozenset()
    twins: list[Timeline] = field(default_factory=list)
    partial_twins: list[Timeline] = field(default_factory=list)

    @property
    def key(self) -> str:
        return self.timeline.key

    @property
    def responses(self) -> list[Responded]:
        return self.timeline.responses[: self.state.changes]

    @property
    def later_responses(self) -> list[Responded]:
        return self.responses[self.baseline.changes :]

    @property
    def read_ns(self) -> int:
        return max(replies.time_ns for replies in self.state.replies.values())

    @property
    def age_ns(self) -> int:
        return self.read_ns - self.responses[0].time_ns

    @property
    def is_reference(self) -> bool:
        return self.state is self.baseline

    @property
    def was_changed_after_recovery(self) -> bool:
        return any(one.step.timing is Timing.BEFORE for one in self.later_responses)

    @property
    def are_all_outcomes_known(self) -> bool:
        """A twin may reject an uncertain change only because it took effect in the original, as with a unique name."""
        possible = [index for index in self.uncertain if self.responses[index].outcome.may_have_effect]
        outcomes = {self.twins[0].responses[index].outcome for index in possible}
        return self.is_atomic and outcomes <= {ChangeOutcome.ACCEPTED}

    def drop_doubtful_twins(self) -> None:
        """Forget the twins in which a change that it accepted has an unknown effect, unless none would be left."""

        def is_certain(twin: Timeline) -> bool:
            pairs = zip(self.responses, twin.responses, strict=False)
            repeated = (theirs for ours, theirs in pairs if ours.outcome is ChangeOutcome.ACCEPTED)
            return not any(one.outcome.is_in_doubt for one in repeated)

        self.twins = list(filter(is_certain, self.twins)) or self.twins

    def treat_refusals_as_uncertain(self) -> None:
        """Treat the changes that it refused after the fault as uncertain. They must still not have wiped it."""
        later = enumerate(self.later_responses, self.baseline.changes)
        refused = {index: one.outcome for index, one in later if one.outcome is not ChangeOutcome.ACCEPTED}
        has_few_outcomes = len(refused) <= UNCERTAIN_MAX or ChangeOutcome.ERROR not in refused.values()
        was_readable = all(replies.answers for replies in self.state.replies.values())
        if has_few_outcomes and was_readable:
            self.uncertain, self.is_atomic, self.partial_twins = tuple(refused), False, []

    def omissions_around(self, response: Responded) -> list[tuple[int, ...]]:
        """Return the omissions for pairs of partial twins that get this change after fewer others."""
        index, count = self.responses.index(response), len(self.responses)
        lengths = [length for length in range(index) if length in (*SHORT_PREFIXES, index - 1)]
        return 2 * [(*range(length, index), *range(index + 1, count)) for length in lengths]

    def is_open_to_others(self, response: Responded) -> bool:
        """Return whether such a pair has accepted a change. Only one object can take a unique name or a last place."""
        asked = [twin.responses for twin in self.partial_twins if twin.responses[-1].step == response.step]
        accepting = Counter(len(responses) for responses in asked if responses[-1].outcome is ChangeOutcome.ACCEPTED)
        return any(count > 1 for count in accepting.values())

    def omissions(self) -> list[tuple[int, ...]]:
        """Return the changes that each partial twin lacks."""
        sizes = range(1, len(self.uncertain) + 1)
        if len(self.uncertain) > UNCERTAIN_MAX:
            return [self.uncertain[-size:] for size in sizes]
        return [omitted for size in sizes for omitted in combinations(self.uncertain, size)]


def original_of(
    timeline: Timeline, baseline: State, state: State, declared: Mapping[str, Declaration], *, has_crashed: bool
) -> Original | None:
    """Return an object as an original, or None if no twin could show what its state should be."""
    original = Original(timeline, baseline, state)
    responses = original.responses
    changes = [declared[one.step.operation] for one in responses]
    are_repeatable = all(change.has_key and not (change.expires or change.volatile) for change in changes)
    if not (changes and are_repeatable):
        return None
    original.ignore = frozenset(path for change in changes for path in change.ignore)
    uncertain = []
    for index, (response, change) in enumerate(zip(responses, changes, strict=True)):
        is_later = index >= baseline.changes
        is_after_recovery = is_later and response.step.timing is Timing.BEFORE
        may_be_undone = change.deferred and has_crashed and not is_after_recovery
        may_be_undone &= response.outcome.may_have_effect
        if may_be_undone or _is_uncertain(response, change, is_later=is_later):
            uncertain.append(index)
    if any(changes[index].resets and not changes[index].atomic for index in uncertain):
        return None
    original.uncertain = tuple(uncertain)
    are_atomic = all(changes[index].atomic and not responses[index].is_concurrent for index in uncertain)
    original.is_atomic = are_atomic and len(uncertain) <= UNCERTAIN_MAX
    return None if uncertain and original.was_changed_after_recovery else original


def _is_uncertain(response: Responded, change: Declaration, *, is_later: bool) -> bool:
    """Return whether a twin may not repeat a change's effect. It `is_later` if it came after the baseline."""
    if response.is_concurrent or response.outcome is ChangeOutcome.UNKNOWN:
        return True
    if response.step.timing is not Timing.BEFORE:  # The fault may have caused the rejection of all or a part of it.
        return response.outcome is not ChangeOutcome.ACCEPTED or not change.atomic
    return response.outcome is ChangeOutcome.ERROR and not is_later
