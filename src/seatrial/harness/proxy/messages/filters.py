"""The filters that are attached to a cluster's links, and their decision on each message.

Invariant: a filter counts and draws separately for each link, so the traffic of one link does not affect another.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Final, Literal, TypeAlias

import msgspec

from seatrial.env import Rng

Link: TypeAlias = tuple[int, int]
Action: TypeAlias = Literal["drop", "hold", "delay", "reorder", "duplicate", "count"]

TYPES_MAX: Final = 100  # in a report; paths may contain keys
TYPE_LENGTH_MAX: Final = 200
COUNTERS: Final = {
    "drop": "dropped",
    "hold": "held",
    "delay": "delayed",
    "reorder": "delayed",
    "duplicate": "duplicated",
}


class FilterRule(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An action on the messages of some types. On each link, the first `after` of them pass.

    With a `limit`, it selects at most that many messages on each link.
    """

    action: Action
    links: frozenset[Link] = frozenset()
    types: tuple[str, ...] = ()  # empty means all
    after: int = 0
    limit: int | None = None
    probability: float = 1.0
    delay_s: float = 0.0
    seed: int = 0


class FilterReport(msgspec.Struct):
    """The observations of one filter.

    Attributes:
        counters: The number of messages that were "matched", and that were "dropped", "held" and so on.
        types: The number of all messages on its links, by type.
        error: The reason why some traffic on its links could not be read.
        by_pattern: The number of matches of each entry of the rule's `types`.
    """

    counters: dict[str, int]
    types: dict[str, int]
    error: str
    by_pattern: dict[str, int]


def matches(message_type: str, patterns: Iterable[str]) -> bool:
    """Return whether a pattern matches the type, or its end after a slash. In a pattern, * stands for any text."""
    for pattern in patterns:
        escaped = pattern.replace("[", "[[]").replace("?", "[?]")
        if fnmatchcase(f"/{message_type}", f"*/{escaped}"):
            return True
    return False


@dataclass(slots=True)
class Fate:
    """The decision on one message. Each of `waits` keeps it until a time, or until that filter ends."""

    copies: int = 1
    waits: list[tuple[Filter, float]] = field(default_factory=list)

    @property
    def due(self) -> float:
        return max((until for keeper, until in self.waits if keeper.is_active), default=-math.inf)


class Filter:
    """A rule that is attached, with its counters."""

    def __init__(self, rule: FilterRule) -> None:
        self.rule = rule
        self.is_active = True
        self.error = ""
        self._matched: Counter[Link] = Counter()
        self._selected: Counter[Link] = Counter()
        self._affected: Counter[str] = Counter()
        self._types: Counter[str] = Counter()
        self._by_pattern = Counter(dict.fromkeys(rule.types, 0))
        self._rngs = {link: Rng(rule.seed).child(f"{link[0]}-{link[1]}") for link in rule.links}

    def report(self) -> FilterReport:
        counters = {"matched": self._matched.total(), **self._affected}
        return FilterReport(counters, dict(self._types), self.error, dict(self._by_pattern))

    def selects(self, link: Link, message_type: str) -> bool:
        """Count a message, and return whether the action applies to it."""
        shown = message_type[:TYPE_LENGTH_MAX].encode(errors="replace").decode()
        if shown in self._types or len(self._types) < TYPES_MAX:
            self._types[shown] += 1
        patterns = [pattern for pattern in self.rule.types if matches(message_type, [pattern])]
        if self.rule.types and not patterns:
            return False
        self._by_pattern.update(patterns)
        self._matched[link] += 1
        is_in_range = self._matched[link] > self.rule.after and self._selected[link] != self.rule.limit
        is_selected = is_in_range and self._rngs[link].chance(self.rule.probability)
        self._selected[link] += is_selected
        return is_selected

    def act(self, fate: Fate, link: Link, now: float, *, may_duplicate: bool) -> None:
        match self.rule.action:
            case "drop":
                fate.copies = 0
            case "hold":
                fate.waits.append((self, math.inf))
            case "delay":
                fate.waits.append((self, now + self.rule.delay_s))
            case "reorder":
                fate.waits.append((self, now + self._rngs[link].uniform(0, self.rule.delay_s)))
            case "duplicate" if may_duplicate:
                fate.copies += 1
            case _:
                return
        self._affected[COUNTERS[self.rule.action]] += 1


class Filters:
    """The filters of one cluster by their ids, in the order in which they were attached."""

    def __init__(self) -> None:
        self.by_id: dict[int, Filter] = {}

    def on(self, links: Collection[Link]) -> list[Filter]:
        """Return the active filters on any of these links."""
        return [one for one in self.by_id.values() if one.is_active and not one.rule.links.isdisjoint(links)]

    def fate_of(self, link: Link, message_type: str, now: float, *, may_duplicate: bool) -> Fate:
        """Decide on a message. Every filter counts it, but none acts on a message that is already dropped."""
        fate = Fate()
        for one in self.on([link]):
            if one.selects(link, message_type) and fate.copies:
                one.act(fate, link, now, may_duplicate=may_duplicate)
        return fate

    def note_unreadable(self, links: Collection[Link], reason: str) -> None:
        for one in self.on(links):
            first, second = min(links)
            one.error = one.error or f"cannot read the messages between nodes {first} and {second}: {reason}"

    def remove(self, number: int) -> Filter:
        removed = self.by_id.pop(number)
        removed.is_active = False
        return removed

    def end_all(self) -> None:
        """End every filter, and keep its counters until it is removed."""
        for one in self.by_id.values():
            one.is_active = False
