"""The sets of values from which the arguments of declared operations are drawn.

A drawn value is plain data, in the form that `checkers.answers.drawn` describes. Hypothesis's strategies are not used,
because their values for one seed depend on the modules that are imported, and each takes over a millisecond.

Invariant: each candidate of `simpler` belongs to the domain, and no chain of candidates is endless.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from seatrial.checkers.answers.drawn import FIRST, LAST
from seatrial.env import Rng
from seatrial.history import Json

LIMIT_CHANCE: Final = 0.04
POWER_OF_TWO_CHANCE: Final = 0.15  # Buffers and encodings usually change at such a number, or next to it.
SHRUNK_ELEMENTS_MAX: Final = 8  # A longer list is first shortened.
MIDDLE: Final = (FIRST + LAST) // 2


class Field(NamedTuple):
    """A path in the current answer to a read, or in the earlier responses to a change."""

    operation: str
    path: str

    @classmethod
    def parse(cls, text: str) -> Field:
        operation, _, path = text.partition(".")
        return cls(operation, path)


class Domain(ABC):
    """The values that one argument can have."""

    @abstractmethod
    def draw(self, rng: Rng) -> Json: ...

    @abstractmethod
    def contains(self, value: Json) -> bool: ...

    @abstractmethod
    def simplest(self) -> Json: ...

    def simpler(self, value: Json) -> Iterator[Json]:
        """Yield candidates to replace a value of this domain, the simplest first."""
        yield from ()

    def fields(self) -> list[Field]:
        """Return the fields to which a value may refer."""
        return []

    def required_fields(self) -> list[Field]:
        """Return the fields to which every value refers."""
        return self.fields()


@dataclass(frozen=True)
class Constant(Domain):
    value: str | float | bool

    def draw(self, rng: Rng) -> Json:
        return self.value

    def contains(self, value: Json) -> bool:
        return type(value) is type(self.value) and value == self.value

    def simplest(self) -> Json:
        return self.value


@dataclass(frozen=True)
class Integers(Domain):
    """A range in which each order of magnitude is about equally likely."""

    low: int
    high: int

    def draw(self, rng: Rng) -> int:
        is_negative = self.high <= 0 or (self.low < 0 and rng.chance(0.5))
        if is_negative:
            return -_magnitude(max(0, -self.high), -self.low, rng)
        return _magnitude(max(0, self.low), self.high, rng)

    def contains(self, value: Json) -> bool:
        return type(value) is int and self.low <= value <= self.high

    def simplest(self) -> int:
        return min(max(0, self.low), self.high)

    def simpler(self, value: int) -> Iterator[int]:
        """Yield round numbers, and every neighbor below 100. Finer steps would cost many rounds and explain little."""
        sign, size, least = (-1 if value < 0 else 1), abs(value), abs(self.simplest())
        sizes = {least, _rounded(size // 10, 1), _rounded(size // 2, 1), _rounded(size * 3 // 4, 2)}
        sizes |= {_rounded(size - 1, 1), _rounded(size - 1, 2)}
        yield from (sign * one for one in sorted(sizes) if least <= one < size)


def _magnitude(low: int, high: int, rng: Rng) -> int:
    if rng.chance(LIMIT_CHANCE):
        return rng.choice((low, high))
    number = int((low + 1) * ((high + 2) / (low + 1)) ** rng.random()) - 1
    if rng.chance(POWER_OF_TWO_CHANCE):
        number = (1 << number.bit_length() >> 1) + rng.integer(-1, 1)
    return min(max(low, number), high)


def _rounded(number: int, digits: int) -> int:
    """Round down to so many significant digits."""
    unit: int = 10 ** max(0, len(str(abs(number))) - digits)
    return number - number % unit


class _Relative(Domain):
    """A choice in percent among values that are known only when the request is sent. It favors both ends."""

    @abstractmethod
    def at(self, percent: int) -> Json: ...

    def draw(self, rng: Rng) -> Json:
        return self.at(rng.choice((FIRST, LAST)) if rng.chance(0.5) else rng.integer(FIRST, LAST))

    def contains(self, value: Json) -> bool:
        percent = value.get("at", "") if isinstance(value, dict) else ""
        return Integers(FIRST, LAST).contains(percent) and value == self.at(int(percent))

    def simplest(self) -> Json:
        return self.at(FIRST)

    def simpler(self, value: Json) -> Iterator[Json]:
        for percent in (FIRST, LAST, MIDDLE):
            if percent == value["at"]:
                return
            yield self.at(percent)


@dataclass(frozen=True)
class Positions(_Relative):
    """A range of which at least one end is a field."""

    low: int | str
    high: int | str

    def at(self, percent: int) -> Json:
        return {"between": [self.low, self.high], "at": percent}

    def fields(self) -> list[Field]:
        return [Field.parse(end) for end in (self.low, self.high) if isinstance(end, str)]


@dataclass(frozen=True)
class Reference(_Relative):
    field: str

    def at(self, percent: int) -> Json:
        return {"from": self.field, "at": percent}

    def fields(self) -> list[Field]:
        return [Field.parse(self.field)]


@dataclass(frozen=True)
class Texts(Domain):
    length: Integers | Positions

    def draw(self, rng: Rng) -> Json:
        return {"text": self.length.draw(rng)}

    def contains(self, value: Json) -> bool:
        is_text = isinstance(value, dict) and value.keys() == {"text"}
        return is_text and self.length.contains(value["text"])

    def simplest(self) -> Json:
        return {"text": self.length.simplest()}

    def simpler(self, value: Json) -> Iterator[Json]:
        return ({"text": length} for length in self.length.simpler(value["text"]))

    def fields(self) -> list[Field]:
        return self.length.fields()


@dataclass(frozen=True)
class Alternatives(Domain):
    """Equally likely domains, of which an earlier one is simpler."""

    options: tuple[Domain, ...]

    def draw(self, rng: Rng) -> Json:
        return rng.choice(self.options).draw(rng)

    def contains(self, value: Json) -> bool:
        return any(option.contains(value) for option in self.options)

    def simplest(self) -> Json:
        return self.options[0].simplest()

    def simpler(self, value: Json) -> Iterator[Json]:
        for option in self.options:
            if option.contains(value):
                yield from option.simpler(value)
                return
            yield option.simplest()

    def fields(self) -> list[Field]:
        return [field for option in self.options for field in option.fields()]

    def required_fields(self) -> list[Field]:
        return [field for field in self.fields() if all(field in option.fields() for option in self.options)]


@dataclass(frozen=True)
class Lists(Domain):
    length: Integers
    element: Domain

    def draw(self, rng: Rng) -> Json:
        return [self.element.draw(rng) for _ in range(self.length.draw(rng))]

    def contains(self, value: Json) -> bool:
        has_length = isinstance(value, list) and self.length.contains(len(value))
        return has_length and all(map(self.element.contains, value))

    def simplest(self) -> Json:
        return [self.element.simplest()] * self.length.low

    def simpler(self, value: Json) -> Iterator[Json]:
        for length in self.length.simpler(len(value)):
            yield value[:length]
            yield value[len(value) - length :]
        if (plain := [self.element.simplest()] * len(value)) != value:
            yield plain
        if len(value) > SHRUNK_ELEMENTS_MAX:
            return
        for index, element in enumerate(value):
            before, after = value[:index], value[index + 1 :]
            if len(value) > self.length.low:
                yield before + after
            yield from ([*before, one, *after] for one in self.element.simpler(element))

    def fields(self) -> list[Field]:
        return self.element.fields()

    def required_fields(self) -> list[Field]:
        return self.element.required_fields()
