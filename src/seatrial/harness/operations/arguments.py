"""Parses the arguments that an operation declares. System files and Python use the same notation.

argument    = ["optional"] ["list" RANGE "of"] ALTERNATIVE {"|" ALTERNATIVE}
alternative = RANGE | "text" RANGE | "{operation.path}" | a constant
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from seatrial.env import Rng
from seatrial.harness.operations.argument_domains import (
    Alternatives,
    Constant,
    Domain,
    Field,
    Integers,
    Lists,
    Positions,
    Reference,
    Texts,
)
from seatrial.history import Json
from seatrial.inputs.suggestions import unknown_name_message

# Each request draws one of these chances for all its optional arguments, so that both none and several are common.
PRESENT_CHANCES: Final = (0.1, 0.3, 0.6)
TEXT_MAX: Final = 16 << 20  # characters in one argument
LIST_MAX: Final = 1000
INTEGERS: Final = Integers(-(1 << 63), (1 << 63) - 1)  # A script is TOML, which has no others.
EXAMPLES: Final = '"1..1000", "old|new", "text 0..4096", "{create.id}", "list 1..9 of 0..99" or "optional 1..8"'
_FIELD: Final = r"\{[^{}.\s][^{}]*\}"
_INTEGER: Final = r"-?\d+(?:_\d+)*"
_RANGE: Final = re.compile(rf"({_INTEGER}|{_FIELD})\s*\.\.\s*({_INTEGER}|{_FIELD})")
_JSON_CONSTANT: Final = re.compile(r"true|false|-?(0|[1-9]\d*)(\.\d+)?")


@dataclass(frozen=True, slots=True)
class Argument:
    domain: Domain
    is_optional: bool
    notation: object


class Arguments:
    """The arguments of one operation. Their drawn values are a dict, which omits the absent ones."""

    def __init__(self, declared: Mapping[str, object]) -> None:
        """Raises ValueError, with the name of the argument."""
        if not isinstance(declared, Mapping):
            raise ValueError(f'arguments must be a dict, such as {{"size": "1..1000"}}, not {declared!r:.80}')
        self.by_name: dict[str, Argument] = {}
        for name, notation in declared.items():
            if not str(name).isidentifier() or name == "key":
                raise ValueError(f"an argument cannot be named {name!r}; use letters, digits and _, and not 'key'")
            try:
                self.by_name[name] = _argument(notation)
            except ValueError as error:
                raise ValueError(f"argument {name}: {error}") from None
        self.required = {name: one for name, one in self.by_name.items() if not one.is_optional}

    def draw(self, rng: Rng) -> dict[str, Json]:
        chance = rng.choice(PRESENT_CHANCES)
        present = [name for name in self.by_name if name in self.required or rng.chance(chance)]
        return {name: self.by_name[name].domain.draw(rng) for name in present}

    def simpler(self, drawn: dict[str, Json]) -> list[Json]:
        """Return distinct candidates. The first simplifies all arguments, and most others only one."""
        by_text = {json.dumps(one, sort_keys=True): one for one in self._candidates(drawn)}
        by_text.pop(json.dumps(drawn, sort_keys=True), None)
        return list(by_text.values())

    def _candidates(self, drawn: dict[str, Json]) -> Iterator[dict[str, Json]]:
        yield {name: one.domain.simplest() for name, one in self.required.items()}
        required = {name: drawn[name] for name in self.required}
        optional = [name for name in drawn if name not in required]
        yield required
        yield from (required | {name: drawn[name]} for name in optional)
        for omitted in optional:
            yield {name: value for name, value in drawn.items() if name != omitted}
        for name, value in drawn.items():
            yield from (drawn | {name: one} for one in self.by_name[name].domain.simpler(value))

    def check(self, drawn: Json) -> None:
        """Raise ValueError unless these values could have been drawn."""
        if not isinstance(drawn, dict):
            raise ValueError(f"the arguments must be a table, not {drawn!r:.80}")
        for name, value in drawn.items():
            if name not in self.by_name:
                raise ValueError(unknown_name_message("argument", name, self.by_name))
            if not self.by_name[name].domain.contains(value):
                raise ValueError(f"argument {name} must be {self.by_name[name].notation!r}, not {value!r:.80}")
        if missing := [name for name in self.required if name not in drawn]:
            raise ValueError(f"argument {missing[0]} is missing")

    def fields(self) -> list[Field]:
        return [field for one in self.by_name.values() for field in one.domain.fields()]

    def required_fields(self) -> list[Field]:
        return [field for one in self.required.values() for field in one.domain.required_fields()]


def _argument(notation: object) -> Argument:
    if isinstance(notation, list | tuple) and notation:
        return Argument(Alternatives(tuple(map(_constant, notation))), False, notation)
    if not isinstance(notation, str):
        raise ValueError(f"{notation!r:.80} must be a list of constants, or text such as {EXAMPLES}")
    text = " ".join(notation.split())
    is_optional = text.startswith("optional ")
    domain = _domain(text.removeprefix("optional "))
    # One word is more likely a mistake, such as "int" or "1-100", than an argument that never varies.
    is_word = isinstance(domain, Constant) and isinstance(domain.value, str)
    if is_word and not is_optional:
        raise _not_understood(text)
    if _characters_max(domain) > TEXT_MAX:
        raise ValueError(f"{text!r} can exceed the limit of {TEXT_MAX:,} characters")
    return Argument(domain, is_optional, notation)


def _domain(text: str) -> Domain:
    if not (found := re.fullmatch(r"list (.+?) of (.+)", text)):
        return _alternatives(text)
    length = _length(found[1])
    if not isinstance(length, Integers) or length.high > LIST_MAX:
        raise ValueError(f"the length of a list must be within 0..{LIST_MAX}, not {found[1]}")
    return Lists(length, _alternatives(found[2]))


def _alternatives(text: str) -> Domain:
    options = tuple(_alternative(part.strip()) for part in text.split("|"))
    return options[0] if len(options) == 1 else Alternatives(options)


def _alternative(text: str) -> Domain:
    if text.startswith("text "):
        return Texts(_length(text.removeprefix("text ")))
    if re.fullmatch(_FIELD, text):
        return Reference(text[1:-1])
    if ".." in text:
        return _range(text)
    if not re.fullmatch(r"[^\s{}]+", text):
        raise _not_understood(text)
    return _constant(json.loads(text) if _JSON_CONSTANT.fullmatch(text) else text)


def _constant(value: object) -> Constant:
    is_finite = isinstance(value, float) and math.isfinite(value)
    is_number = is_finite or INTEGERS.contains(value)
    if isinstance(value, str | bool) or (is_number and isinstance(value, int | float)):
        return Constant(value)
    raise ValueError(f"a constant must be text, true, false or a 64-bit number, not {value!r:.80}")


def _length(text: str) -> Integers | Positions:
    length = _range(f"{text}..{text}" if text.isdecimal() else text)
    if isinstance(length.low, int) and length.low < 0:
        raise ValueError(f"the length {text} can be negative")
    return length


def _range(text: str) -> Integers | Positions:
    if not (found := _RANGE.fullmatch(text)):
        raise _not_understood(text)
    low, high = map(_end, found.groups())
    if isinstance(low, str) or isinstance(high, str):
        return Positions(low, high)
    if low > high:
        raise ValueError(f"the range {text} is empty; write {high}..{low}")
    return Integers(low, high)


def _end(text: str) -> int | str:
    if text.startswith("{"):
        return text[1:-1]
    if not INTEGERS.contains(int(text)):
        raise ValueError(f"{text:.80} does not fit in a signed 64-bit integer")
    return int(text)


def _characters_max(domain: Domain) -> int:
    match domain:
        case Texts(Integers(_, high)):
            return high
        case Lists(length, element):
            return length.high * _characters_max(element)
        case Alternatives(options):
            return max(map(_characters_max, options))
    return 0


def _not_understood(text: str) -> ValueError:
    return ValueError(f"cannot parse {text!r:.80}; write, for example, {EXAMPLES}")
