"""Compares objects that have met a fault with twins: new objects that got the same changes without one.

An object's own earlier answer says nothing once it has been changed again. A table gets two rows, its node is killed,
and it gets a third row with the id 1. No read has changed across the kill, but a twin gives that row the id 3, so the
recovery has lost a counter. Twins also show which answers are possible if the fault has left a change in doubt: a
*partial* twin omits that change.

Two objects also differ for harmless reasons, such as random ids. Further twins show those, and so does the twin of a
*reference*: an older object, as it was before it met any fault.

Invariant: a difference counts only if all twins show it, and if they equalled the original before the fault.
Whatever differs between twins, or between a twin and a reference, is listed by `omissions`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache
from typing import Final

from seatrial.checkers.answers import twin_rules
from seatrial.checkers.answers.fields import IsExcused, field_of
from seatrial.checkers.answers.habits import EXISTENCE, Habits, listed, not_compared
from seatrial.checkers.answers.log import ChangeOutcome, Question, Reading, Responded, Retried, Twinned
from seatrial.checkers.answers.originals import Original, original_of
from seatrial.checkers.answers.pairs import Pairs
from seatrial.checkers.answers.rules import ANSWER_CHANGED, FIELDS_MAX, Mismatch, Replies, TwinEvidence
from seatrial.checkers.answers.sequences import Timing
from seatrial.checkers.answers.timelines import MISSING, UNREADABLE, State, Timeline, without_key
from seatrial.checkers.answers.twin_rules import ACCEPTANCE, FieldOfTwin, IsIgnored, RetriedRefusal, TwinDifference
from seatrial.checkers.problems import Omission, OmissionKind, Signature

TWINS_MIN: Final = 12  # for a new signature. With fewer, a change with a random result could look like damage.


class Twins:
    """The timelines of a cohort's objects, and the current experiment.

    Attributes:
        originals: The objects of that experiment, by key.
        compared: The objects that have been compared with a twin, each with the number of episodes by then.
        established: The signatures that have had the whole experiment.
    """

    def __init__(self, pairs: Pairs, is_excused: IsExcused) -> None:
        self._settings = pairs.settings
        self._declared = pairs.settings.declared
        self._objects = pairs.objects
        self._is_excused = is_excused
        self._varying: defaultdict[str, set[str]] = defaultdict(set)  # the paths that differ anyway, by operation
        self._skipping: set[str] = set()
        self._undecided: dict[Signature, str] = {}  # with a key
        self._was_cut_short = False
        self.reads = {name: one for name, one in pairs.habits.items() if one.declared.has_key}
        self.timelines: dict[str, Timeline] = {}
        self.originals: dict[str, Original] = {}
        self._disputed: defaultdict[Question, set[str]] = defaultdict(set)
        self.compared: set[tuple[str, int]] = set()
        self.established: set[Signature] = set()

    def timeline(self, key: str) -> Timeline:
        if key not in self.timelines:
            self.timelines[key] = Timeline(key, self._objects.episodes)
        return self.timelines[key]

    def add_response(self, entry: Responded) -> None:
        self.timeline(entry.key).responses.append(entry)

    def exclude(self, mismatch: Mismatch) -> None:
        """Leave the fields of this object to the check that has seen them differ."""
        self._disputed[mismatch.question].update(mismatch.differences or [EXISTENCE])

    def as_original(self, key: str) -> Original | None:
        """Return an object that has been read before the last fault and since, if a twin can imitate it."""
        timeline, objects = self.timeline(key), self._objects
        baseline, state = timeline.state_before(objects.episodes), timeline.current_state(objects.episodes)
        is_reported_as_lost = any(EXISTENCE in self._disputed.get(Question(read, key), ()) for read in self.reads)
        if baseline is None or state is None or is_reported_as_lost or not self._can_repeat_changes(timeline):
            return None
        original = original_of(timeline, baseline, state, self._declared, has_crashed=objects.has_met_crash(key))
        if original and objects.are_links_merely_slow:
            original.was_delayed = [one.step.timing for one in original.later_responses] == [Timing.DURING]
        return original

    def _can_repeat_changes(self, timeline: Timeline) -> bool:
        """Return whether an object has got only its own logged changes, and no fault has met one in a queue."""
        if self._objects.keyless_changes(timeline.key) or not timeline.is_complete:
            return False
        is_queued = any(one.is_queued for one in self._objects.changes(timeline.key))
        return not is_queued or all(one.step.timing is Timing.BEFORE for one in timeline.responses)

    def as_reference(self, key: str) -> Original | None:
        """Return an object of an earlier episode as it was when it was first read, before it met any fault."""
        timeline = self.timelines[key]
        if not timeline.states or not timeline.first_state.episodes == timeline.episodes < self._objects.episodes:
            return None
        reference = original_of(timeline, timeline.first_state, timeline.first_state, self._declared, has_crashed=False)
        return None if reference is None or reference.uncertain else reference

    def add_twin(self, entry: Twinned) -> None:
        """Attach a new twin to its original, which thereby joins the experiment."""
        find = self.as_reference if entry.is_reference else self.as_original
        original = self.originals.get(entry.original) or find(entry.original)
        if original is None:  # A check has reported the object as lost, which the run's own rules had excused.
            assert self._settings.may_lack_evidence
            return
        self.originals[original.key] = original
        (original.partial_twins if entry.omitted else original.twins).append(self.timeline(entry.key))

    def add_retry(self, entry: Retried) -> None:
        """Note a further attempt. If it has succeeded, the refusals before it leave the object's state uncertain."""
        if (original := self.originals.get(entry.key)) is None:
            return
        original.timeline.retried = entry
        refused = (one for one in original.later_responses if one.outcome is not ChangeOutcome.ACCEPTED)
        if not entry.error and any(self._excuses_refusal(original, one) for one in refused):
            original.treat_refusals_as_uncertain()

    def _excuses_refusal(self, original: Original, refused: Responded) -> bool:
        """Return whether a further attempt has excused a change that only the original refused."""
        if (retried := original.timeline.retried) is None:
            return False
        observed = {ACCEPTANCE: f"{ChangeOutcome.ACCEPTED} and {refused.outcome}"}
        return self._is_excused(RetriedRefusal(refused.step.operation, observed, refused.error, retried.error))

    def learn(self) -> None:
        """Note the fields that differ although no fault lies between the objects' changes."""
        for original in self.originals.values():
            original.drop_doubtful_twins()
            first, *others = original.twins
            found = list(self.differences_before_fault(original)) if original.is_reference else []
            for other in others:
                found += self._between(original, first, other, other.first_state, first.first_state)
                found += self._between(original, first, other, other.last_state, first.last_state)
            for difference in found:
                self._varying[difference.operation].update(set(difference.general_paths()) - {EXISTENCE})

    def conclude(self) -> list[Mismatch]:
        """End the experiment, and return the mismatches that count."""
        suspects = {one: self.mismatches(one) for one in self.originals.values() if not one.is_reference}
        credible = [one for one in suspects if self.is_credible(one) and not self._lacks_further_twins(one)]
        for original in credible:
            self._note_excuses(original)
            if self._lacks_answer(original):
                self._was_cut_short = True
            else:
                self.compared.add((original.key, original.state.episodes))
            if len(original.twins) >= TWINS_MIN:
                self.established.update(one.signature for one in suspects[original])
        found = []
        for original, mismatches in suspects.items():
            for mismatch in mismatches:
                if original in credible and mismatch.signature in self.established:
                    found.append(mismatch)
                else:
                    self._undecided[mismatch.signature] = original.key
        for mismatch in found:
            self.exclude(mismatch)
        self.originals = {}
        return found

    def abandon(self) -> None:
        self._was_cut_short = True
        self.originals = {}

    def omissions(self) -> Iterator[Omission]:
        """Yield the fields and the objects that the experiments have left out or undecided."""
        if self._was_cut_short:
            text = "not decided: a comparison with copies that got no fault ran out of time"
            yield Omission(text, OmissionKind.CHECK, "twins")
        for operation in self._declared:
            if paths := self._varying[operation]:
                text = f"{listed(paths)} of {operation} with that of a copy, because it differed without a fault"
                yield not_compared(text, f"{operation}: varying between twins")
        for operation in sorted(self._skipping):
            text = f"an object with its copy after {operation} had skipped some numbers, as it may after a fault"
            yield not_compared(text, f"{operation}: skipping")
        for signature, key in self.undecided().items():
            text = f"not decided: {key} differs from a copy that got no fault ({signature.error})"
            text += ", perhaps not because of a fault"
            yield Omission(text, OmissionKind.CHECK, f"twins for {signature.error}")

    def undecided(self) -> dict[Signature, str]:
        """Return an object for each kind of difference from twins that no experiment has established."""
        return {signature: key for signature, key in self._undecided.items() if signature not in self.established}

    # -- one original

    def is_credible(self, original: Original) -> bool:
        """Return whether its twins were like it until the fault. A full store, for example, rejects their changes."""
        accepted = self._accepted_only_by(original)
        if accepted and not original.is_open_to_others(accepted):
            return False
        has_equal_length = len(original.twins[-1].key) == len(original.key)  # A size may include that of the key.
        return has_equal_length and not any(self.differences_before_fault(original))

    def missing_partial_twins(self, original: Original) -> list[tuple[int, ...]]:
        """Return the changes to omit from each partial twin that it still needs."""
        if original.partial_twins:
            return []
        accepted = self._accepted_only_by(original)
        return original.omissions_around(accepted) if accepted else original.omissions()

    def _accepted_only_by(self, original: Original) -> Responded | None:
        for difference in self.differences(original):
            if ACCEPTANCE in difference.paths and not difference.is_refusal:
                return difference.response
        return None

    def lacks_retry(self, original: Original) -> bool:
        return original.timeline.retried is None and any(one.is_refusal for one in self.differences(original))

    def _lacks_further_twins(self, original: Original) -> bool:
        if not self.differences(original):
            return False
        return bool(self.missing_partial_twins(original)) or self.lacks_retry(original)

    def _lacks_answer(self, original: Original) -> bool:
        """Return whether the last read of an object or of one of its twins got no response, and so hides any damage."""
        states = original.state, *(twin.last_state for twin in original.twins)
        return any(state.answer(habits) is None for state in states for habits in self.reads.values())

    def differences_before_fault(self, original: Original) -> Iterator[TwinDifference]:
        for twin in original.twins:
            yield from self._between(original, twin, original.timeline, original.baseline, twin.first_state)

    def differences(self, original: Original) -> list[TwinDifference]:
        """Return the differences since the fault that nothing explains so far."""
        if self._excuses_response_in_fault(original):
            return []
        if original.uncertain:
            return [one for one in self._impossible_answers(original) if one.paths]
        first, *others = (self._since_fault(original, twin) for twin in original.twins)
        for of_other in others:
            paths = {one.operation: one.paths for one in of_other}
            first = [one.only(paths.get(one.operation, ())) for one in first]
        return [one for one in first if one.paths]

    def mismatches(self, original: Original) -> list[Mismatch]:
        return [one for difference in self.differences(original) for one in _mismatches(original, difference)]

    def _excuses_response_in_fault(self, original: Original) -> bool:
        """Return whether a change during the fault had another result than for the twin, and has an excuse."""
        for index, response in enumerate(original.later_responses, original.baseline.changes):
            if index in original.uncertain or response.step.timing is Timing.BEFORE:
                continue
            paths = self._of_responses(original, original.twins[0].responses[index], response).paths
            difference = twin_rules.ResponseInFault(response.step.operation, paths, original.was_delayed)
            if paths and self._is_excused(difference):
                return True
        return False

    def _since_fault(self, original: Original, twin: Timeline) -> list[TwinDifference]:
        """Return the first difference in a response, which may cause all others, or else those in the answers."""
        for index, response in enumerate(original.later_responses, original.baseline.changes):
            difference = self._of_responses(original, twin.responses[index], response)
            if difference.paths and self._may_have_expired(original):
                return []
            if ACCEPTANCE in difference.paths:
                return [difference] if self._is_wrong_outcome(original, response, twin.responses[index]) else []
            if response.outcome is ChangeOutcome.ERROR:  # The effects on the two objects are unknown.
                return []
            if not difference.paths:
                continue
            if self._excuses_response(original, twin, index, difference):
                self._skipping.add(difference.operation)
                return []
            return [difference]
        return list(self._of_states(original, twin.last_state, original.state))

    def _may_have_expired(self, original: Original) -> bool:
        """Return whether it is gone, and objects with its changes expire. Its twins are too young to show that."""
        operations = self._objects.operations(original.key)
        is_gone = not any(_shows_object(original.state, habits) for habits in self.reads.values())
        return is_gone and any(habits.may_expire(operations) for habits in self.reads.values())

    def _excuses_response(self, original: Original, twin: Timeline, index: int, found: TwinDifference) -> bool:
        earlier = [without_key(one.value, one.key) for one in twin.accepted(index)]
        of_reads = list(self._of_states(original, twin.last_state, original.state))
        evidence = found, original.was_delayed, earlier, of_reads
        return self._is_excused(twin_rules.ResponseAfterFault(found.operation, found.paths, *evidence))

    def _is_wrong_outcome(self, original: Original, response: Responded, of_twin: Responded) -> bool:
        """Return whether it counts that only one of the two objects has accepted a change."""
        if self._ignoring(original, response.step.operation)(ACCEPTANCE) or self._has_known_damage(original):
            return False
        if response.outcome is ChangeOutcome.ACCEPTED:
            return of_twin.outcome is ChangeOutcome.REJECTED
        return of_twin.outcome is ChangeOutcome.ACCEPTED and not self._excuses_refusal(original, response)

    def _has_known_damage(self, original: Original) -> bool:
        """Return whether a fault has altered what the client wrote to an object, which explains any other outcome."""
        disputed = {read: self._disputed.get(Question(read, original.key), ()) for read in self.reads}
        return any(self.reads[read].is_written(path) for read, paths in disputed.items() for path in paths)

    def _impossible_answers(self, original: Original) -> Iterator[TwinDifference]:
        """Yield the differences from a twin that no outcome of the original's uncertain changes excuses."""
        twins = [*original.twins, *original.partial_twins]
        is_exact = original.was_delayed and len(original.uncertain) == 1
        for difference in self._of_states(original, twins[0].last_state, original.state):
            read = difference.operation
            outcomes = [twin.last_state.answer(self.reads[read]) or MISSING for twin in twins]
            evidence = difference.actual, outcomes, original.are_all_outcomes_known, is_exact
            paths = difference.paths.items()
            fields = (twin_rules.FieldAfterUncertainChanges(read, {at: text}, at, *evidence) for at, text in paths)
            yield difference.only([one.path for one in fields if not self._is_excused(one)])

    def _between(
        self, original: Original, twin: Timeline, other: Timeline, state: State, state_of_twin: State
    ) -> Iterator[TwinDifference]:
        """Yield the differences until these states, or until only one of the two objects accepts a change."""
        for index, response in enumerate(other.responses[: state.changes]):
            if other is original.timeline and index in original.uncertain:
                continue
            difference = self._of_responses(original, twin.responses[index], response)
            if difference.paths:
                yield difference
            if ACCEPTANCE in difference.paths:
                return
        yield from self._of_states(original, state_of_twin, state)

    def _of_responses(self, original: Original, expected: Responded, actual: Responded) -> TwinDifference:
        return twin_rules.between_responses(expected, actual, self._ignoring(original, actual.step.operation))

    def _of_states(self, original: Original, of_twin: State, state: State) -> Iterator[TwinDifference]:
        """Yield the differences between the answers of a twin and those of another object, for each read."""
        operations = self._objects.operations(original.key)
        for read, habits in self.reads.items():
            expected, actual = of_twin.answer(habits), state.answer(habits)
            if expected is actual or habits.may_expire(operations):
                continue
            if expected and actual:
                difference = twin_rules.between_answers(read, expected, actual, self._ignoring(original, read))
                yield from [difference] if difference.paths else []

    def _ignoring(self, original: Original, operation: str) -> IsIgnored:
        """Return a test for the paths that are not compared. A response may have the fields of any read."""
        reads: Sequence[str] = [operation] if operation in self.reads else list(self.reads)

        @cache
        def is_ignored(path: str) -> bool:
            if self._excuses_field(original, operation, path, {}):
                return True
            if any(path in self._disputed.get(Question(read, original.key), ()) for read in reads):
                return True
            return any(self.reads[read].is_ignored_over_time(path) for read in reads)

        return is_ignored

    def _note_excuses(self, original: Original) -> None:
        """Let the excuses note the fields in which an object has differed from its twin since the fault."""
        twin, since = original.twins[0], original.baseline.changes
        responses = zip(twin.responses[since:], original.later_responses, strict=False)
        found = [twin_rules.between_responses(*pair, lambda path: False) for pair in responses]
        for read, habits in self.reads.items():
            if (expected := twin.last_state.answer(habits)) and (actual := original.state.answer(habits)):
                found.append(twin_rules.between_answers(read, expected, actual, lambda path: False))
        for operation, paths, *_ in found:
            for path, text in paths.items():
                self._excuses_field(original, operation, path, {path: text})

    def _excuses_field(self, original: Original, operation: str, path: str, observed: Mapping[str, str]) -> bool:
        kind = FieldOfTwin if operation in self.reads else twin_rules.FieldOfResponse
        return self._is_excused(kind(operation, observed, path, original.ignore, self._varying[operation]))


def _shows_object(state: State, habits: Habits) -> bool:
    answer = state.answer(habits)
    return answer is not None and answer not in (MISSING, UNREADABLE) and habits.exists(answer)


def _mismatches(original: Original, difference: TwinDifference) -> Iterator[Mismatch]:
    """Yield a mismatch for each field. Any fault that the object has met may have caused it."""
    by_error: defaultdict[str, dict[str, str]] = defaultdict(dict)
    has_many_fields = len(set(map(field_of, difference.paths))) > FIELDS_MAX
    for path, text in difference.paths.items():
        by_error[_error_of(original, difference, "*" if has_many_fields else path)][path] = text
    for error, paths in by_error.items():
        yield Mismatch(
            signature=Signature(ANSWER_CHANGED, error),
            replies=Replies(Reading(Question(difference.operation, original.key), original.read_ns, ()), 0),
            expected=replace(difference.expected, time_ns=original.responses[0].time_ns),
            actual=difference.actual,
            differences=paths,
            may_be_lag=False,
            twins=TwinEvidence(len(original.twins), len(original.uncertain)),
        )


def _error_of(original: Original, difference: TwinDifference, path: str) -> str:
    """Return the error of a signature. Damage that a read shows at once has the same one as without a twin."""
    if path == ACCEPTANCE:
        return "a change is refused" if difference.is_refusal else "a change is no longer refused"
    if difference.response:
        return f"the response to {difference.operation}: {field_of(path)}"
    error = f"{difference.operation}: {field_of(path)}"
    if difference.actual is MISSING:
        error = f"{difference.operation} is gone"
    elif difference.actual is UNREADABLE:
        error = f"{difference.operation} fails"
    was_intact = {one.step.timing for one in original.later_responses} == {Timing.BEFORE}
    return f"{error} after a further change" if was_intact else error
