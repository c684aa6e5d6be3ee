"""Recognizes the objects in the answer to a read without a key, if the server assigns their ids.

A small number may be the id of anything. A list therefore counts as a list of objects only once it has agreed with a
survey of their own reads: it had the newest object, no missing one, and no id that the server had never returned.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Final

from seatrial.checkers.answers.fields import Answer, are_positions
from seatrial.checkers.answers.habits import Habits
from seatrial.checkers.answers.log import ChangeOutcome, Declaration, Question, Responded
from seatrial.checkers.answers.rules import Replies
from seatrial.history import Json
from seatrial.inputs.json_paths import values_at

EXISTING_MIN: Final = 2  # A list with a single number agrees with an id too easily.


class ServerIds:
    """The ids of one run's objects."""

    def __init__(self, habits: Mapping[str, Habits], declared: Mapping[str, Declaration]) -> None:
        self._habits = habits
        self._declared = declared
        self._id_names = tuple(path.rpartition(".")[2].lower() for one in declared.values() for path in one.ids)
        self._returned: dict[str, int] = {}  # the time at which a response last had each id
        self._keys: dict[str, str] = {}  # by id, until the server may give that to another object
        self._ids: dict[str, list[str]] = {}  # by key
        self._lost_ids = 0  # because the change that returns one had an unknown outcome
        self._preexisting: dict[tuple[str, str], set[str]] = {}  # by read and path
        self._lists: set[tuple[str, str]] = set()  # the read and the path of each list of objects

    def add_response(self, response: Responded) -> None:
        """Note a new id, or forget one that the server may now give to another object."""
        declared, key = self._declared[response.step.operation], response.key
        if declared.resets and response.outcome.may_have_effect:
            for id in self._ids.pop(key, ()):
                self._keys.pop(id, None)
        self._lost_ids += bool(declared.ids) and response.outcome.is_in_doubt
        if declared.ids and response.outcome is ChangeOutcome.ACCEPTED:
            self._ids[key] = [str(id) for path in declared.ids for id in values_at(response.value, path)]
            self._returned |= dict.fromkeys(self._ids[key], response.time_ns)
            self._keys |= dict.fromkeys(self._ids[key], key)

    def add_survey(self, survey: Mapping[Question, Replies]) -> None:
        """Compare each list of a survey with the objects that the same survey has found by their own reads."""
        if not self._id_names:
            return
        existing: set[str] = set()
        asked: set[str] = set()
        for (read, key), replies in survey.items():
            asked.update(ids := self._ids.get(key, ()))
            if any(map(self._habits[read].exists, replies.answers)):
                existing.update(ids)
        for (read, _), replies in survey.items():
            if replies.answers and not self._declared[read].has_key:
                self._add_listing(read, replies.answers[0], existing, asked)

    def _add_listing(self, read: str, answer: Answer, existing: set[str], asked: set[str]) -> None:
        """Note each of its lists that agrees with a survey which has found most of the listed objects."""
        by_path = defaultdict(set)
        for path, id in _possible_ids(answer.value, ""):
            by_path[path].add(id)
        newest = max(sorted(existing), key=self._returned.__getitem__, default=None)
        for path, ids in by_path.items():
            if not self._returned:
                self._preexisting[read, path] = ids
            listed = ids.difference(self._preexisting.get((read, path), ()))
            if newest not in listed or self._may_be_positions(path, ids):
                continue
            agrees = listed & asked <= existing and len(listed - self._returned.keys()) <= self._lost_ids
            if agrees and len(listed & existing) >= max(EXISTING_MIN, len(listed) / 2):
                self._lists.add((read, path))

    def _may_be_positions(self, path: str, values: set[str]) -> bool:
        """Until an object is deleted, its id may equal its position."""
        has_no_gap = are_positions(sorted(values, key=lambda text: (len(text), text)))
        return has_no_gap and not path.lower().endswith(("*", *self._id_names))

    def name_of(self, key: str) -> str:
        """Return an object's id, or else its key."""
        return next(iter(self._ids.get(key, ())), key)

    def names_in(self, answer: Answer, read: str) -> Iterator[tuple[str, str]]:
        """Yield the path and the object's key for each id in a known list of objects. An unknown id is its own key."""
        if not self._lists:
            return
        for path, id in _possible_ids(answer.value, ""):
            if (read, path) in self._lists:
                yield path, self._keys.get(id, id)


def _possible_ids(value: Json, prefix: str) -> Iterator[tuple[str, str]]:
    """Yield the keys of each table, and the values within each list, each with its path."""
    if isinstance(value, dict):
        for name, inner in value.items():
            yield f"{prefix}*", name
            yield from _possible_ids(inner, f"{prefix}{name}.")
    elif isinstance(value, list):
        for element in value:
            yield from _values_in(element, f"{prefix}*")


def _values_in(value: Json, path: str) -> Iterator[tuple[str, str]]:
    """An inner list is omitted, because its elements are parts of an object."""
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from _values_in(inner, f"{path}.{name}")
    elif isinstance(value, str | int):
        yield path, str(value)
