"""Draws changes from the grammar that a server describes, and builds the reads of a whole value.

The values come from small pools, and those of accepted changes are preferred. An object mostly reuses the strings that
it has accepted, so that its changes meet in the same field, member or group.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import cycle
from typing import Final

from seatrial.env import Rng
from seatrial.harness.operations.resp.commands import Argument, Description
from seatrial.harness.operations.resp.words import KEYS, Word, line_of
from seatrial.harness.operations.sources import Call, Supply

NAMES: Final = ("a", "a", "b")
STRINGS: Final = ("a", "b", "c", "", "0", "1", "2", "3", "-1", "1.5", "x" * 200, *"$>-+*")
# A size or an offset is either small, or too large for the server to allocate.
INTEGERS: Final = (0, 1, 1, 2, 3, -1, -2, 7, 100, 10_000, 2**63 - 1)
DOUBLES: Final = (0, 1, -1, 1.5, 0.1, 1e-9, 1e300, "inf")
# A deadline has passed, passes between two faults, or outlasts the run. None is likely to pass between two changes.
DURATIONS_S: Final = (0, 1, 100_000, 200_000)
SHORT_S: Final = 1
TIMES_S: Final = (1, 4_000_000_000, 4_000_000_007)
OPTION_CHANCE: Final = 0.25
REPEATS: Final = (1, 1, 2, 3)
ACCEPTED_CHANCE: Final = 0.6
OWN_CHANCE: Final = 0.75
CREATIONS: Final = 2
LENGTHS: Final = (4, 8, 12, 12, 20)
COMMANDS_PER_OBJECT: Final = (2, 7)
GENERIC: Final = "generic"  # the group of the commands for keys of any type
GENERIC_CHANCE: Final = 0.4
TIMED_CHANCE: Final = 0.5  # for an object, if one of its commands takes a time to live
TIMED_LENGTHS: Final = (2, 3, 4, 6)  # of the changes before that time is over
WORD: Final = "{word}"  # In a read, this stands for a field or a member of the value.

Place = tuple[str, str]  # a command, and the name of one of its arguments
Vocabulary = defaultdict[str, list[bytes]]  # the strings that one object has accepted, by the name of their argument


class _Expansion(ABC):
    """One way through a grammar."""

    def words(self, grammar: Sequence[Argument]) -> Iterator[Word]:
        count = 0  # An integer such as `numkeys` counts the repetitions of the argument after it.
        for argument in grammar:
            if "optional" in argument.flags and not self.includes(argument):
                continue
            token = [argument.token] if argument.token else []
            if argument.type == "integer" and argument.name.startswith("num"):
                count = self.repeats()
                yield from (*token, b"%d" % count)
                continue
            for number in range((count or self.repeats()) if "multiple" in argument.flags else 1):
                yield from token if number == 0 or "multiple_token" in argument.flags else ()
                if argument.parts:
                    parts = argument.parts
                    yield from self.words([self.alternative(parts)] if argument.type == "oneof" else parts)
                elif argument.type != "pure-token":
                    yield self.value(argument)

    @abstractmethod
    def includes(self, option: Argument) -> bool: ...

    @abstractmethod
    def repeats(self) -> int: ...

    @abstractmethod
    def alternative(self, parts: Sequence[Argument]) -> Argument: ...

    @abstractmethod
    def value(self, argument: Argument) -> Word: ...


class _RandomChange(_Expansion):
    """A random way, whose values are learned if the server accepts it."""

    def __init__(self, command: str, accepted: defaultdict[Place, list[bytes]], own: Vocabulary, rng: Rng) -> None:
        self._command, self._accepted, self._own, self._rng = command, accepted, own, rng
        self._picks: list[tuple[Argument, bytes]] = []

    def learn(self) -> None:
        for argument, value in self._picks:
            self._accepted[self._command, argument.name].append(value)
            if argument.type == "string":
                self._own[argument.name].append(value)

    def includes(self, option: Argument) -> bool:
        return self._rng.chance(OPTION_CHANCE)

    def repeats(self) -> int:
        return self._rng.choice(REPEATS)

    def alternative(self, parts: Sequence[Argument]) -> Argument:
        return self._rng.choice(parts)

    def seconds(self, argument: Argument) -> int:
        return self._rng.choice(DURATIONS_S if argument.is_duration else TIMES_S)

    def value(self, argument: Argument) -> Word:
        rng, place = self._rng, (self._command, argument.name)
        if argument.type == "key":
            return rng.choice((KEYS[0], KEYS[0], KEYS[0], KEYS[0], KEYS[1]))
        if argument.is_duration or argument.type == "unix-time":
            return b"%d" % (self.seconds(argument) * (1000 if "milli" in argument.name else 1))
        if self._own[argument.name] and argument.type == "string" and rng.chance(OWN_CHANCE):
            value = rng.choice(self._own[argument.name])
        elif self._accepted[place] and rng.chance(ACCEPTED_CHANCE):
            value = rng.choice(self._accepted[place])
        else:
            pools: dict[str, Sequence[object]] = {"integer": INTEGERS, "double": DOUBLES}
            value = str(rng.choice(pools.get(argument.type) or rng.choice((NAMES, NAMES, STRINGS)))).encode()
        self._picks.append((argument, value))
        return value


class _TimedChange(_RandomChange):
    """A way that gives a short time to live, and has no other option."""

    def includes(self, option: Argument) -> bool:
        return option.has_time_to_live

    def alternative(self, parts: Sequence[Argument]) -> Argument:
        return super().alternative([part for part in parts if part.has_time_to_live] or parts)

    def seconds(self, argument: Argument) -> int:
        return SHORT_S


class _WholeRead(_Expansion):
    """The way that reads as much as possible: the whole range, and optionally with every flag."""

    def __init__(self, *, has_flags: bool) -> None:
        self._has_flags = has_flags
        self._range = cycle((b"0", b"-1"))

    def includes(self, option: Argument) -> bool:
        """A flag may also be a block whose values are all optional, as in FULL [COUNT count]."""
        parts = option.parts if option.type == "block" else [option]
        return self._has_flags and all(
            one.type == "pure-token" or (one is not option and "optional" in one.flags) for one in parts
        )

    def repeats(self) -> int:
        return 1

    def alternative(self, parts: Sequence[Argument]) -> Argument:
        return parts[0]

    def value(self, argument: Argument) -> Word:
        return {"key": KEYS[0], "string": WORD}.get(argument.type) or next(self._range)


def reads_of(command: Description) -> list[tuple[Word, ...]]:
    """Return the arguments with which a read is sent."""
    variants = (tuple(_WholeRead(has_flags=has_flags).words(command.grammar)) for has_flags in (False, True))
    return list(dict.fromkeys(variants))


class Grammar:
    """The drawn changes of one run."""

    def __init__(self, changes: Iterable[Description]) -> None:
        self.changes = {one.name: one for one in changes}
        self._groups: defaultdict[str, list[str]] = defaultdict(list)
        for one in self.changes.values():
            self._groups[one.group].append(one.name)
        self._typed = [one for one in self.changes.values() if one.group != GENERIC] or list(self.changes.values())
        self._accepted: defaultdict[Place, list[bytes]] = defaultdict(list)
        self._creators: set[str] = set()
        self._unanswered: dict[Call, _RandomChange] = {}

    def supply(self, rng: Rng) -> Supply:
        """Return changes with a few commands for one type of value. A type with more commands is more likely.

        Some objects get a deadline and then a few changes, which a restart replays only after that deadline.
        """
        group = self._groups[rng.choice(self._typed).group]
        generic = self._groups.get(GENERIC, []) if rng.chance(GENERIC_CHANCE) else []
        timers = [name for name in (*group, *generic) if self._has_time_to_live(name)]
        if timers and rng.chance(TIMED_CHANCE):
            timer = rng.choice(timers)
            names = self._groups[self.changes[timer].group]
            return Supply(CREATIONS + 1 + rng.choice(TIMED_LENGTHS), self._calls(group, names, rng, timer))
        names = rng.sample(group, min(len(group), rng.integer(*COMMANDS_PER_OBJECT)))
        return Supply(
            rng.choice(LENGTHS), self._calls(group, [*names, *rng.sample(generic, min(1, len(generic)))], rng)
        )

    def _has_time_to_live(self, name: str) -> bool:
        return any(argument.has_time_to_live for argument in self.changes[name].grammar)

    def _calls(self, group: Sequence[str], names: Sequence[str], rng: Rng, timer: str = "") -> Iterator[Call]:
        """Most commands do nothing to a missing key, so begin with some that are known to create one."""
        own: Vocabulary = defaultdict(list)
        for _ in range(CREATIONS):
            yield self.draw(rng.choice([name for name in group if name in self._creators] or group), rng, own)
        if timer:
            yield self._call(timer, _TimedChange(timer, self._accepted, own, rng))
        while True:
            yield self.draw(rng.choice(names), rng, own)

    def add_creator(self, command: Description) -> None:
        self._creators.add(command.name)

    def draw(self, name: str, rng: Rng, own: Vocabulary | None = None) -> Call:
        return self._call(name, _RandomChange(name, self._accepted, defaultdict(list) if own is None else own, rng))

    def _call(self, name: str, expansion: _RandomChange) -> Call:
        call = Call(name, line_of(expansion.words(self.changes[name].grammar)))
        self._unanswered[call] = expansion
        return call

    def learn(self, call: Call, *, is_accepted: bool) -> None:
        if (change := self._unanswered.pop(call, None)) and is_accepted:
            change.learn()
