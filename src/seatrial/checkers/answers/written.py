"""Finds the fields of the reads that return what the client wrote. No habit can explain a difference in those.

Generated text identifies itself. A small number may equal a counter by chance, so it takes several objects. Until
then, a field is ruled out by several values that the client did not write, because it has only a few defaults.
"""

from __future__ import annotations

import json
import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from itertools import chain
from typing import Final, NamedTuple, TypeAlias
from urllib.parse import parse_qsl

from seatrial.checkers.answers.fields import BLANK, Answer, Fields, for_any_id
from seatrial.checkers.answers.log import TEXT_PREFIX, Change, Declaration, Question
from seatrial.history import Json

DISTINCT_MIN: Final = 4  # values that a field must have returned, to rule out chance
MANY_MATCHES: Final = 8  # With so many, a third of the objects is enough, because a read may garble half of them.
WORDS_MAX: Final = 64  # of a command
_DECIMAL: Final = re.compile(r"[+-]?\d{1,30}(\.\d*)?([eE][+-]?\d{1,2})?")
_FLOAT: Final = re.compile(r"-?\d+[.e][-+\de]+")  # the text of a field with a finite one
Argument: TypeAlias = tuple[str, str, str]  # the names of a read, of a change, and of an argument of that change


class _Observation(NamedTuple):
    """The arguments of an object's last change, and each path at which a read returned one of them, with its value."""

    arguments: list[Argument]
    matches: list[tuple[Argument, str, str]]


class Written:
    """The values that the clients wrote, and the paths at which the reads returned them."""

    def __init__(self, declared: Iterable[Declaration] = ()) -> None:
        self._constants = {one.name: one.constants for one in declared if not one.reads}
        self._fixed: defaultdict[str, set[float]] = defaultdict(set)  # by the name of their field
        for path, text in chain.from_iterable(self._constants.values()):
            if _FLOAT.fullmatch(text):
                self._fixed[last_name(path)].add(float(text))
        self._values: defaultdict[str, set[str]] = defaultdict(set)  # by key
        self._last_values: dict[str, set[str]] = {}
        self._named: defaultdict[str, set[tuple[str, str]]] = defaultdict(set)  # by key, with their fields' names
        self._last: dict[str, Change] = {}
        self._texts: set[str] = set()
        self._text_paths: set[tuple[str, str]] = set()
        self._echoing: set[tuple[str, str]] = set()  # by read and path
        self._unwritten: defaultdict[tuple[str, str], set[str]] = defaultdict(set)  # by read and path
        self._latest: dict[Question, tuple[Change, _Observation]] = {}
        self._observed: Counter[Argument] = Counter()
        self._matched: defaultdict[tuple[str, str], defaultdict[Argument, Counter[str]]] = defaultdict(
            lambda: defaultdict(Counter)
        )

    def add_change(self, change: Change) -> None:
        """Remember the texts, arguments and body fields that a change has sent to its object."""
        self._last[change.key] = change
        self._texts.update(texts := [f'"{text}' for text in change.texts])
        self._last_values[change.key] = {*texts, *_arguments_of(change).values()}
        self._values[change.key] |= self._last_values[change.key]
        self._named[change.key] |= _body_fields(change, self._constants.get(change.operation, ()))

    def add_answer(self, question: Question, answer: Answer) -> None:
        """Count an answer about an object that has met no fault since its last change. It replaces earlier ones."""
        change, read = self._last.get(question.key), question.read
        if change is None:
            return
        if (latest := self._latest.get(question)) and latest[0] is change:
            self._count(latest[1], -1)
        arguments = {(read, change.operation, name): text for name, text in _arguments_of(change).items()}
        observation = _Observation(list(arguments), [])
        columns: defaultdict[str, set[str]] = defaultdict(set)  # Rows may be in a table by their ids.
        for path, texts in answer.fields.items():
            columns[for_any_id(path)].update(texts)
        for path, values in columns.items():
            observation.matches.extend((one, path, text) for one, text in arguments.items() if text in values)
            if self._texts and not self._texts.isdisjoint(map(start_of, values)):
                self._text_paths.add((read, path))
            if self._named[question.key] and self.has_named(question.key, path, values):
                self._echoing.add((read, path))
            if len(unwritten := self._unwritten[read, path]) < DISTINCT_MIN:
                unwritten.update(values - self._values[question.key])
        self._latest[question] = change, observation
        self._count(observation, 1)

    def _count(self, observation: _Observation, step: int) -> None:
        for argument in observation.arguments:
            self._observed[argument] += step
        for argument, path, text in observation.matches:
            self._matched[argument[0], path][argument][text] += step

    def is_likely(self, read: str, path: str) -> bool:
        """Return whether a field returned some argument for most objects so far, and few values of its own."""
        path = for_any_id(path)
        if len(self._unwritten.get((read, path), ())) >= DISTINCT_MIN:
            return self.is_certain(read, path)
        return (read, path) in self._text_paths or any(self._returned(read, path))

    def is_echoed(self, read: str, path: str) -> bool:
        """Return whether a field has returned a value that a request's body had in a field of the same name."""
        return (read, for_any_id(path)) in self._echoing

    def is_certain(self, read: str, path: str) -> bool:
        """Return whether a field returns what the client wrote, beyond chance."""
        path = for_any_id(path)
        return (read, path) in self._text_paths or any(len(one) >= DISTINCT_MIN for one in self._returned(read, path))

    def _returned(self, read: str, path: str) -> Iterator[Counter[str]]:
        for argument, values in self._matched.get((read, path), {}).items():
            matches, observed = values.total(), self._observed[argument]
            if observed < (3 if matches >= MANY_MATCHES else 2) * matches:
                yield +values

    def differ_in_fixed_float(self, path: str, one: Answer, other: Answer) -> bool:
        """Return whether two answers differ in a float that is a constant of some request's body.

        With the body {"price": 0.3}, `items.*.price` must keep exactly 0.3. The names must match, because a computed
        `total` may be 0.3 by chance, and may then be rounded differently.
        """
        constants = self._fixed.get(last_name(path), ())
        ours, theirs = one.numbers(path), other.numbers(path)
        return any(ours.count(constant) != theirs.count(constant) for constant in constants)

    def has_any(self, key: str, values: Iterable[str]) -> bool:
        """Return whether the client wrote one of these values to an object."""
        return _has_any(self._values.get(key, ()), values)

    def has_in_last_change(self, key: str, values: Iterable[str]) -> bool:
        return _has_any(self._last_values.get(key, ()), values)

    def has_named(self, key: str, path: str, values: Iterable[str]) -> bool:
        """Return whether the body of one of an object's changes had one of these values, in a field of this name."""
        return any((last_name(path), value) in self._named.get(key, ()) for value in values)


def _body_fields(change: Change, constants: Iterable[tuple[str, str]]) -> set[tuple[str, str]]:
    """Return the name and the text of each constant of a change's body, and of each field of its JSON arguments."""
    arguments = change.value.values() if isinstance(change.value, dict) else ()
    return {(last_name(path), text) for path, text in chain(constants, *map(constants_in, arguments))}


def constants_in(body: Json) -> tuple[tuple[str, str], ...]:
    """Return the path and the text of each value in a request's body, if that is JSON text."""
    return tuple((path, text) for path, texts in _fields_of(body).items() for text in dict.fromkeys(texts))


def strings_sent_by(change: Change) -> set[str]:
    """Return the JSON text of each string in a change, also inside a body, a query, a form or a header's list."""
    fields = Answer(change.value, change.key).fields
    strings = [json.loads(text) for text in chain(*fields.values()) if text.startswith('"')]
    parameters = [value for string in strings for _, value in parse_qsl(string.rpartition("?")[2])]
    elements = [element.strip() for string in strings for element in string.split(",")]
    in_bodies = (text for string in strings for _, text in constants_in(string) if text.startswith('"'))
    return {*map(json.dumps, (*strings, *parameters, *elements)), *in_bodies} - BLANK


def _has_any(written: Collection[str], values: Iterable[str]) -> bool:
    return any(value in written or start_of(value) in written for value in values)


def last_name(path: str) -> str:
    return path.rstrip(".*").rpartition(".")[2]


def start_of(value: str) -> str:
    return value[: 1 + TEXT_PREFIX]  # with its quote


def _arguments_of(change: Change) -> dict[str, str]:
    """Return the JSON text of each argument that is a constant, or of the last element of a list of those."""
    arguments: dict[str, Json] = change.value if isinstance(change.value, dict) else {"": change.value}
    last = {name: value[-1] if isinstance(value, list) and value else value for name, value in arguments.items()}
    texts = {name: json.dumps(value) for name, value in last.items() if isinstance(value, str | int | float)}
    return texts | {f"{name}.{path}": text for name, value in last.items() for path, text in _floats_in(value)}


def _floats_in(value: Json) -> Iterator[tuple[str, str]]:
    """Yield the floats of an argument that is JSON text or a command, such as a recorded one, with their places."""
    words = value.split(" ", WORDS_MAX) if isinstance(value, str) else []
    yield from ((str(at), repr(float(word))) for at, word in enumerate(words) if _DECIMAL.fullmatch(word))
    for path, (*_, text) in _fields_of(value).items():
        if _FLOAT.fullmatch(text):
            yield path, text


def _fields_of(value: Json) -> Fields:
    """Return the fields of a value that is JSON text."""
    if isinstance(value, str) and value.startswith(("{", "[")):
        with suppress(ValueError, RecursionError):
            return Answer(json.loads(value), "{key}").fields
    return {}
