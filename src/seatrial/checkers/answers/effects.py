"""Describes how two answers about one object differ, in terms that also apply to another object.

Two objects have other keys and ids, so their answers cannot be compared directly. But both can lose two values at the
path `rows.*`. `late_effects` uses this to compare what a fault did to an object with what a queued change does.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from enum import Enum, auto
from itertools import pairwise
from typing import Final, NamedTuple

from seatrial.checkers.answers.fields import Answer, field_of, without_ids
from seatrial.checkers.answers.habits import EXISTENCE, Habits
from seatrial.checkers.answers.rules import Mismatch

_EMPTY_CONTAINERS: Final = frozenset({"[]", "{}"})  # These give way to the first element, and so are no values.


class EffectKind(Enum):
    """The ways in which a change can alter an answer. Replacing a value both removes and adds one."""

    ADDS = auto()
    REMOVES = auto()
    ALTERS_FIELD = auto()  # in any way, which may also reorder or regroup its elements


class Effect(NamedTuple):
    """One way in which an answer has changed at one path."""

    kind: EffectKind
    path: str


CREATES: Final = Effect(EffectKind.ADDS, EXISTENCE)
DELETES: Final = Effect(EffectKind.REMOVES, EXISTENCE)


def count_at(path: str, answer: Answer | None, habits: Habits) -> int:
    """Return the number of values at a path. At `EXISTENCE`, an existing object has one."""
    if answer is None or not habits.exists(answer):
        return 0
    return 1 if path == EXISTENCE else values_in(answer)[path].total()


def shrunk_paths(mismatch: Mismatch) -> list[str]:
    """Return the paths of a mismatch at which the later answer has fewer values."""
    old, new = values_in(mismatch.expected), values_in(mismatch.actual or Answer(None, mismatch.question.key))
    return [path for path in map(without_ids, mismatch.differences) if new[path].total() < old[path].total()]


def is_loss(mismatch: Mismatch, habits: Habits) -> bool:
    """Return whether the object is gone, or has fewer values at some path."""
    effects = effects_of(mismatch, habits)
    return effects == {DELETES} or (effects != {CREATES} and bool(shrunk_paths(mismatch)))


def values_in(answer: Answer) -> defaultdict[str, Counter[str]]:
    """Return the values at each path, in a form that can be compared with those of another object."""
    values: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for path in answer.fields:
        values[without_ids(path)].update(one for one in answer.without_key(path) if one not in _EMPTY_CONTAINERS)
    return values


def _effects_at(paths: Iterable[str], before: Answer, after: Answer) -> set[Effect]:
    """Return the ways in which two answers about an existing object differ at the paths at which they do."""
    old, new = values_in(before), values_in(after)
    effects = set()
    for path in set(map(without_ids, paths)):
        effects.add(Effect(EffectKind.ALTERS_FIELD, field_of(path)))
        if old[path] - new[path]:
            effects.add(Effect(EffectKind.REMOVES, path))
        if new[path] - old[path]:
            effects.add(Effect(EffectKind.ADDS, path))
    return effects


def all_effects(before: Answer, after: Answer, habits: Habits) -> set[Effect]:
    """Return all that some changes have done to an object."""
    if not habits.exists(after):
        return {DELETES} if habits.exists(before) else set()
    if not habits.exists(before):
        return {CREATES, *_effects_at(after.fields, Answer({}, after.key), after)}
    return _effects_at(habits.compare(before, after), before, after)


def effects_of(mismatch: Mismatch, habits: Habits) -> set[Effect]:
    """Return what must have been done to an object to cause a mismatch. A read may fail for a missing object."""
    if mismatch.actual is None:
        return {DELETES}
    if EXISTENCE in mismatch.differences:
        return {DELETES if habits.exists(mismatch.expected) else CREATES}
    return _effects_at(mismatch.differences, mismatch.expected, mismatch.actual)


def is_like_twin(mismatch: Mismatch, twin: Sequence[Answer], habits: Habits) -> bool:
    """Return whether a twin that has given these answers has changed as an existing object has, at every path."""
    assert mismatch.actual is not None
    altered = {field_of(path) for earlier, later in pairwise(twin) for path in habits.compare(earlier, later)}
    old, new, series = values_in(mismatch.expected), values_in(mismatch.actual), list(map(values_in, twin))
    for path in mismatch.differences:
        place = without_ids(path)
        if old[place] != new[place]:
            is_alike = _have_moved_alike(old[place], new[place], [values[place] for values in series])
        else:  # Only the order or the grouping of values differs, or a list has become empty.
            is_alike = field_of(path) in altered or path not in habits.compare(mismatch.actual, twin[-1])
        if not is_alike:
            return False
    return True


def _have_moved_alike(old: Counter[str], new: Counter[str], twin: Sequence[Counter[str]]) -> bool:
    """Return whether the values of a twin at one path allow those of an object to have changed from `old` to `new`."""
    may_lag = all(values.total() < old.total() for values in twin)
    if may_lag or new == twin[-1]:
        return True
    removed = sum((earlier - later for earlier, later in pairwise(twin)), Counter[str]())
    has_added = any(later - earlier for earlier, later in pairwise(twin))
    if new - old and not has_added:
        return False
    has_same_values = old in twin  # Those that the server chooses differ, and so can only be counted.
    return old - new <= removed if has_same_values else (old - new).total() <= removed.total()
