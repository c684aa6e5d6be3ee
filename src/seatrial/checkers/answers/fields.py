"""Compares two answers to one request, field by field, in time that is proportional to their size.

A field is named by its path, in which `*` stands for every element of a list. Those elements are compared whole.
A list's order has a path of its own, which can be ignored like any other.
"""

from __future__ import annotations

import json
import math
import re
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, cached_property, lru_cache
from itertools import pairwise
from json.encoder import encode_basestring_ascii
from typing import Final, TypeAlias

from seatrial.history import Json
from seatrial.text.wording import excerpts, shared_length

Fields: TypeAlias = Mapping[str, list[str]]  # path -> the JSON text of each value, in the order of the answer
WHOLE: Final = "."
ELEMENTS: Final = "[]"  # After a list's path, this names the way in which its values are grouped into elements.
ORDER: Final = "[order]"  # After a list's path, this names the order of its elements.
BLANK: Final = frozenset({"null", '""', "[]", "{}", "0", '"0"', '"[]"'})
FLOAT_TOLERANCE: Final = 1e-12
SHOWN_FIELDS_MAX: Final = 4
SHARED_CHARACTERS_MAX: Final = 30
VALUES_WIDTH: Final = 80
ANSWER_WIDTH: Final = 200
_JSON_NUMBER: Final = re.compile(r"-?\d{1,300}(\.\d+)?(e[+-]?\d+)?")
_NUMBER: Final = re.compile(r'"?-?[\d.]+"?')
_NUMBERED_STEP: Final = re.compile(r"(?<![^.])[^.\d]*\d[^.]*")
_ID_STEP: Final = re.compile(r"(?<=\.)(\d+|[^.]*(\d{4}|\bn\d+|\{key\}\d)[^.]*)(?=\.|$)")


@dataclass
class Answer:
    """A node's answer about the object `key`. In a path, that key is written as {key}."""

    value: Json
    key: str
    node: int | None = None
    time_ns: int = 0

    @cached_property
    def fields(self) -> Fields:
        fields: dict[str, list[str]] = {}
        self._add_fields(self.value, "", fields)
        return fields

    @property
    def text(self) -> str:
        return json.dumps(self.value)[:ANSWER_WIDTH]

    def texts_with(self, other: Answer) -> tuple[str, str]:
        """Return the part of each answer in which they begin to differ."""
        return excerpts(json.dumps(self.value), json.dumps(other.value), ANSWER_WIDTH)

    def of_node(self, node: int | None) -> Answer:
        """Return the same answer from another node. The two share their fields."""
        answer = Answer(self.value, self.key, node, self.time_ns)
        answer.fields = self.fields
        return answer

    def equals(self, other: Answer) -> bool:
        """Compare the fields too, because Python takes true for 1."""
        return self.value is other.value or (self.value == other.value and self.fields == other.fields)

    def without_key(self, path: str) -> list[str]:
        """Return the values at a path in a form that can be compared with those of another object."""
        return sorted(text.replace(self.key, "{key}") for text in self.fields.get(path, ()))

    def count(self, path: str) -> int:
        return len(self.fields.get(path, ()))

    def filled(self, path: str) -> int:
        """Return the number of values at a path that are not blank."""
        return sum(value not in BLANK for value in self.fields.get(path, ()))

    def counter(self, path: str) -> int | None:
        """Return the largest integer at a path, or None if it has none. JSON may quote large integers."""
        texts = (text.strip('"') for text in self.fields.get(path, ()))
        return max((int(text) for text in texts if text.removeprefix("-").isdecimal()), default=None)

    def numbers(self, path: str) -> list[float]:
        return [float(text) for text in self.fields.get(path, ()) if _JSON_NUMBER.fullmatch(text)]

    def elements(self, is_ignored: Callable[[str], bool], stand_ins: Mapping[str, Mapping[str, str]]) -> Fields:
        """Return the text of each element of each list, and of their order, without the fields that are ignored.

        For some paths, `stand_ins` has the text that takes the place of each value.
        """
        elements: dict[str, list[str]] = {}

        def text_of(value: Json, path: str) -> str:
            if path and is_ignored(path):
                return ""
            if isinstance(value, dict) and value:
                texts = {name: text_of(inner, self._below(path, name)) for name, inner in sorted(value.items())}
                members = ", ".join(f"{_text_of(name)}: {text}" for name, text in texts.items() if text)
                return members and f"{{{members}}}"
            if isinstance(value, list) and value:
                if is_ignored(path + ELEMENTS):
                    return ""
                items = list(filter(None, (text_of(inner, self._below(path, "*")) for inner in value)))
                if len(items) > 1 and not is_ignored(path + ORDER):
                    elements.setdefault(path + ORDER, []).append(f"[{', '.join(items)}]")
                items.sort()
                elements.setdefault(path + ELEMENTS, []).extend(items)
                return f"[{', '.join(items)}]" if items else ""
            return stand_ins[path][_text_of(value)] if path in stand_ins else _text_of(value)

        text_of(self.value, "")
        return elements

    def _below(self, path: str, name: str) -> str:
        step = name.replace(self.key, "{key}")
        return f"{path}.{step}" if path else step

    def _add_fields(self, value: Json, path: str, fields: dict[str, list[str]]) -> None:
        """Add the text of each plain value, empty list and empty table within a value to `fields`, by its path."""
        if isinstance(value, dict) and value:
            for name, inner in value.items():
                self._add_fields(inner, self._below(path, name), fields)
        elif isinstance(value, list) and value:
            for inner in value:
                self._add_fields(inner, self._below(path, "*"), fields)
        else:
            fields.setdefault(path or WHOLE, []).append(_text_of(value))


@dataclass(slots=True)
class Difference:
    """A difference that may have an excuse. Each subclass adds the evidence that some rows of `excuses` need.

    Attributes:
        observed: Text such as "4 and 1" for each path. It is empty if the caller only asks whether a field is compared.
    """

    operation: str
    observed: Mapping[str, str]


IsExcused: TypeAlias = Callable[[Difference], bool]


def _text_of(value: Json) -> str:
    """Return the JSON text. For a number or a string, `json.dumps` would take several times as long."""
    if type(value) is str:
        return encode_basestring_ascii(value)
    return repr(value) if type(value) in (int, float) else json.dumps(value)


def is_within(path: str, paths: Collection[str]) -> bool:
    """Return whether a path is one of `paths`, or lies below one of them."""
    while path and path not in paths:
        path = path.rpartition(".")[0]
    return bool(path)


def without_ids(path: str) -> str:
    """Replace each step that has a digit by `*`. It is usually an id, which another run would not repeat."""
    return _NUMBERED_STEP.sub("*", path)


@lru_cache(maxsize=4096)
def for_any_id(path: str) -> str:
    """Replace only the steps that are definitely ids by `*`, as an exception for this path would."""
    return _ID_STEP.sub("*", path)


def without_suffix(path: str) -> str:
    """Return the path of a list in place of that of its elements or its order."""
    return path.removesuffix(ELEMENTS).removesuffix(ORDER)


def is_of_whole_list(path: str) -> bool:
    return path.endswith((ELEMENTS, ORDER))


@lru_cache(maxsize=4096)
def field_of(path: str) -> str:
    """Return the part of a path that identifies a bug: all of it up to the first list or id."""
    return without_ids(without_suffix(path)).partition(".*")[0] or "*"


def differences(
    one: Answer,
    other: Answer,
    is_ignored: Callable[[str], bool],
    is_exact: Callable[[str], bool] = lambda path: False,
) -> dict[str, str]:
    """Return the paths at which two answers differ, each with text such as "4 and 1".

    Floats may differ by their rounding, except at the paths that are exact. The order of a list counts only if nothing
    else in that list differs.
    """
    unequal = _differences(one.fields, other.fields, is_ignored)
    found = {
        path: text
        for path, text in unequal.items()
        if not are_rounded(one.fields.get(path, ()), other.fields.get(path, ())) or is_exact(path)
    }
    in_lists = (values == other.fields.get(path) for path, values in one.fields.items() if "*" in path)
    if _lists_in(one.value) == _lists_in(other.value) and all(in_lists):  # Python takes true for 1.
        return found

    @cache
    def is_accounted_for(path: str) -> bool:
        return path in found or is_ignored(path)

    stand_ins = {path: _stand_ins([*one.fields[path], *other.fields[path]]) for path in unequal if path not in found}
    ours, theirs = (side.elements(is_accounted_for, stand_ins) for side in (one, other))
    found |= _differences(ours, theirs, is_ignored)
    altered = {field_of(path) for path in found if not path.endswith(ORDER)}
    return {path: text for path, text in found.items() if not (path.endswith(ORDER) and field_of(path) in altered)}


def all_differences(one: Answer, other: Answer) -> dict[str, str]:
    """Return the differences as they are before any excuse."""
    return {} if one.equals(other) else differences(one, other, lambda path: False, lambda path: True)


def has_risen(path: str, earlier: Answer, later: Answer) -> bool:
    """Return whether the highest number at a path has grown."""
    before, after = earlier.numbers(path), later.numbers(path)
    return bool(before and after) and max(after) > max(before)


def are_rounded(ours: Sequence[str], theirs: Sequence[str]) -> bool:
    """Return whether the values differ only as two computations of the same floats can."""
    if len(ours) != len(theirs) or not all(map(_JSON_NUMBER.fullmatch, (*ours, *theirs))):
        return False
    return all(map(_is_close, sorted(ours, key=float), sorted(theirs, key=float)))


def _stand_ins(numbers: Collection[str]) -> dict[str, str]:
    """Map each number to the smallest of those from which only rounding separates it."""
    ordered = sorted(numbers, key=float)
    stand_ins = {ordered[0]: ordered[0]}
    for lower, higher in pairwise(ordered):
        is_close = math.isclose(float(lower), float(higher), rel_tol=FLOAT_TOLERANCE, abs_tol=FLOAT_TOLERANCE)
        stand_ins[higher] = stand_ins[lower] if is_close else higher
    return stand_ins


def _is_close(one: str, other: str) -> bool:
    """A float with a whole value may be written as an integer. A sum that should be 0 may have a tiny remainder."""
    integers = sum(text.removeprefix("-").isdecimal() for text in (one, other))
    if integers == 2:
        return one == other
    if integers and round(json.loads(one)) != round(json.loads(other)):
        return False
    return math.isclose(float(one), float(other), rel_tol=FLOAT_TOLERANCE, abs_tol=FLOAT_TOLERANCE)


def _lists_in(value: Json) -> Json:
    """Return only the lists in a value, at their places."""
    if isinstance(value, dict):
        return {name: lists for name, inner in value.items() if (lists := _lists_in(inner))}
    return value if isinstance(value, list) else None


def _differences(one: Fields, other: Fields, is_ignored: Callable[[str], bool]) -> dict[str, str]:
    """Return the paths whose values differ in more than their order, each with both values as text."""
    found = {}
    for path in {**one, **other}:
        ours, theirs = one.get(path, []), other.get(path, [])
        if ours == theirs or is_ignored(path) or sorted(ours) == sorted(theirs):
            continue
        if path.endswith(ELEMENTS):
            ours, theirs = list(Counter(ours) - Counter(theirs)), list(Counter(theirs) - Counter(ours))
        if path.endswith(ORDER):
            ours, theirs = _from_first_difference(ours, theirs)
        found[path] = " and ".join(excerpts(_shown(ours), _shown(theirs), VALUES_WIDTH))
    return found


def _from_first_difference(ours: Sequence[str], theirs: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return two orders of a list, without a long beginning that they share."""
    one, other = (min(Counter(some) - Counter(rest), default="") for some, rest in ((ours, theirs), (theirs, ours)))
    shared = one[: shared_length(one, other)]
    if len(shared) < SHARED_CHARACTERS_MAX:
        return [one], [other]
    start = shared.rfind(", {" if "{" in shared else ", ")
    return ([f"[…{one[start:]}"], [f"[…{other[start:]}"]) if start > 0 else ([one], [other])


def _shown(values: Sequence[str]) -> str:
    if not values:
        return "absent"
    return values[0] if len(values) == 1 else f"[{', '.join(values)}]"


def is_rearrangement(one: Answer, other: Answer, name: str, is_ignored: Callable[[str], bool]) -> bool:
    """Return whether only roles or row numbers have moved between the elements of the list in the field `name`.

    A lone number beside a position is taken for the value at that position, and not for a row.
    """
    columns = {path: values for path, values in one.fields.items() if field_of(path) == name and not is_ignored(path)}
    roles = {path for path, values in columns.items() if _are_roles(values)}
    positions = {path for path in columns if all(are_positions(side.fields.get(path, [])) for side in (one, other))}
    rest = [values for path, values in columns.items() if path not in positions]
    is_lone_number = len(rest) == 1 and all(map(_NUMBER.fullmatch, rest[0]))
    movable = roles if is_lone_number else roles | positions
    remaining = differences(one, other, lambda path: path in movable or path.endswith(ORDER) or is_ignored(path))
    return name not in map(field_of, remaining)


def _are_roles(values: list[str]) -> bool:
    """Return whether these are flags, or words of which several elements share one, such as "follower"."""
    are_words = all(value.strip('"').isalpha() for value in values)
    return set(values) <= {"true", "false"} or (are_words and len(set(values)) < len(values))


def are_positions(values: list[str]) -> bool:
    return any(values == list(map(str, range(first, first + len(values)))) for first in (0, 1))


def describe_differences(found: Mapping[str, str]) -> str:
    """Return text such as "next_id differs (4 and 1)"."""
    shown = list(found.items())[:SHOWN_FIELDS_MAX]
    return "; ".join(f"{name_of(path)} differs ({values})" for path, values in shown)


def name_of(path: str) -> str:
    name = path.removesuffix(ORDER)
    name = "the answer" if name in ("", WHOLE) else name
    return f"the order of {name}" if path.endswith(ORDER) else name
