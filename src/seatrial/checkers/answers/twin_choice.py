"""Chooses the objects that get a twin. A twin costs as much as another object, so most get none."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from seatrial.checkers.answers.fields import BLANK, Answer, field_of
from seatrial.checkers.answers.habits import EXISTENCE
from seatrial.checkers.answers.log import ChangeOutcome
from seatrial.checkers.answers.objects import Objects
from seatrial.checkers.answers.originals import Original
from seatrial.checkers.answers.timelines import without_key
from seatrial.checkers.answers.twin_rules import ACCEPTANCE, TwinDifference, between_answers, is_possible, size_at
from seatrial.checkers.answers.twins import Twins
from seatrial.env import Rng

SUSPECTS_MAX: Final = 3
SAMPLED: Final = 2
SAMPLED_CHANGES_MAX: Final = 24
REFERENCES_MAX: Final = 6


def candidates(twins: Twins, keys: Iterable[str]) -> Iterator[Original]:
    """Yield the objects for which the comparison with their own earlier answers decides nothing."""
    return (one for one in map(twins.as_original, keys) if one and _needs_twin(twins, one))


def _needs_twin(twins: Twins, original: Original) -> bool:
    was_accepted = any(one.outcome is ChangeOutcome.ACCEPTED for one in original.later_responses)
    if was_accepted or original.was_changed_after_recovery:
        return True
    return bool(original.uncertain) and any(_changed_answers(twins, original))


class _Symptom(NamedTuple):
    """The signs of damage in an object. Each of them can also be the right result of a change."""

    strength: int
    fields: frozenset[str] = frozenset()  # that have been wiped or have shrunk


def sample(twins: Twins, originals: Sequence[Original], rng: Rng) -> list[Original]:
    """Return the objects that were changed over slow links, the most suspicious ones, and a few of the others."""
    delayed = [one for one in originals if one.was_delayed]
    originals = [one for one in originals if not one.was_delayed]
    symptoms = {one: _symptom_of(twins, one) for one in rng.sample(originals, len(originals))}
    suspects = _suspects_among(symptoms)
    others = [one for one in symptoms if one not in suspects and _is_short(one)]
    return [*delayed, *suspects, *others[:SAMPLED]]


def _suspects_among(symptoms: Mapping[Original, _Symptom]) -> list[Original]:
    """Let the symptoms take turns, so that a frequent and harmless one does not hide the others."""
    frequency = Counter(symptoms.values())
    turns: Counter[_Symptom] = Counter()
    ranks = {}
    for original in sorted(symptoms, key=_is_short, reverse=True):
        symptom = symptoms[original]
        if symptom.strength:
            ranks[original] = not _is_short(original), turns[symptom], -symptom.strength, frequency[symptom]
            turns[symptom] += 1
    return sorted(ranks, key=ranks.__getitem__)[:SUSPECTS_MAX]


def _is_short(original: Original) -> bool:
    return len(original.responses) <= SAMPLED_CHANGES_MAX


def _symptom_of(twins: Twins, original: Original) -> _Symptom:
    """Rate how damaged an object looks: it has lost fields, repeats an old response, or refuses every change."""
    if original.was_changed_after_recovery and not _is_short(original):
        return _Symptom(0)
    changed = [(path, one.expected, one.actual) for one in _changed_answers(twins, original) for path in one.paths]
    wiped = {path for path, before, after in changed if not is_possible(path, after, [before], is_atomic=False)}
    shrunk = {path for path, before, after in changed if size_at(path, after) < size_at(path, before)}
    fields = frozenset(map(field_of, wiped | shrunk))
    if not original.was_changed_after_recovery:
        return _Symptom(2 * bool(wiped) + bool(shrunk), fields)
    earlier = [one.value for one in original.timeline.accepted(original.baseline.changes) if one.value]
    repeats_response = any(one.value in earlier for one in original.later_responses)
    refuses_all = all(one.outcome is not ChangeOutcome.ACCEPTED for one in original.later_responses)
    return _Symptom(bool(fields) + repeats_response + refuses_all, fields)


def _changed_answers(twins: Twins, original: Original) -> Iterator[TwinDifference]:
    """Yield the differences between an object's own answers before and after the fault."""
    for read, habits in twins.reads.items():
        before, after = original.baseline.answer(habits), original.state.answer(habits)
        if before and after:
            difference = between_answers(read, before, after, habits.is_ignored_over_time)
            yield from [difference] if difference.paths else []


def first_uses(objects: Objects, keys: Iterable[str]) -> list[tuple[str, int]]:
    """Return for each operation the object that accepted it soonest, and the number of its changes by then."""
    soonest: dict[str, tuple[str, int]] = {}
    for key in keys:
        for count, change in enumerate(objects.changes(key), 1):
            known = soonest.get(change.operation)
            if change.is_acknowledged and (known is None or count < known[1]):
                soonest[change.operation] = key, count
    return list(soonest.values())


def references(twins: Twins, suspects: Iterable[Original]) -> list[Original]:
    """Return the oldest objects that had the suspects' differing fields before any fault.

    Their twins show the fields that depend on the hour, on the server's term, or on other objects.
    """
    wanted = set()
    for suspect in suspects:
        for difference in (*twins.differences(suspect), *twins.differences_before_fault(suspect)):
            wanted |= {(difference.operation, path) for path in difference.paths if path != EXISTENCE}
    chosen: list[Original] = []
    unused = [key for key in twins.timelines if key not in twins.originals]
    for reference in filter(_is_short, filter(None, map(twins.as_reference, unused))):
        if not wanted or len(chosen) == REFERENCES_MAX:
            break
        if covered := wanted.intersection(_fields_of(twins, reference)):
            wanted -= covered
            chosen.append(reference)
    return chosen


def _fields_of(twins: Twins, reference: Original) -> Iterator[tuple[str, str]]:
    """Yield the operation and the path of each value that is not blank."""
    answers: list[tuple[str, Answer | None]] = [
        (read, reference.state.answer(one)) for read, one in twins.reads.items()
    ]
    for response in reference.timeline.accepted(reference.state.changes):
        yield response.step.operation, ACCEPTANCE
        answers.append((response.step.operation, without_key(response.value, response.key)))
    for operation, answer in answers:
        fields = answer.fields if answer else {}
        yield from ((operation, path) for path, values in fields.items() if not BLANK.issuperset(values))
