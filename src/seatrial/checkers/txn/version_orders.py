"""Searches a history for an order of its writes (a version order) that satisfies each isolation level.

This module chooses the levels and the subsets of transactions to pass to the exact search in `search`. It also explains
the result if no such order exists.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from seatrial.checkers.txn import levels
from seatrial.checkers.txn.graph import PROCESS, REALTIME, RW, WR, WW
from seatrial.checkers.txn.ops import Identity, Transaction, shown_identity
from seatrial.checkers.txn.search import Case, Isolation, Link, Polygraph, Rules, SearchTooLong
from seatrial.checkers.txn.writes import NOBODY, UNORDERED, Footprint

WHOLE_MAX: Final = 150  # Up to this many transactions are searched as one set.
WINDOW: Final = 48  # A larger set is searched in windows of this many consecutive transactions.
OVERLAP: Final = 16
SEARCHED_MAX: Final = 10_000  # Only this many transactions of a history are searched.

# The levels that depend on the version order, weakest first, each with the anomaly that a refutation shows.
_LEVELS: Final[Mapping[str, tuple[Rules, str]]] = {
    "monotonic-atomic-view": (Rules(Isolation.VIEW), "non-monotonic-view"),
    "read-atomic": (Rules(Isolation.ATOMIC), "fractured-read"),
    "cursor-stability": (Rules(Isolation.CURSOR), "lost-update"),
    "snapshot-isolation": (Rules(Isolation.SNAPSHOT), "G-single"),
    "repeatable-read": (Rules(Isolation.SERIAL), "G2-item"),
    "strong-session-snapshot-isolation": (Rules(Isolation.SNAPSHOT, PROCESS), "G-single-process"),
    "strong-session-serializable": (Rules(Isolation.SERIAL, PROCESS), "G2-item-process"),
    "strong-snapshot-isolation": (Rules(Isolation.SNAPSHOT, REALTIME), "G-single-realtime"),
    levels.STRONGEST: (Rules(Isolation.SERIAL, REALTIME), "G2-item-realtime"),
}


class Refutation(NamedTuple):
    """A proof that no version order satisfies a level."""

    name: str
    cases: list[Case]

    @property
    def members(self) -> list[int]:
        return sorted({end for case in self.cases for link in (*case.assumed, *case.cycle) for end in link[:2]})


@dataclass(slots=True)
class VersionOrders:
    """The search for an order of writes that satisfies each isolation level, over one history.

    `unproven` collects the levels for which the search was incomplete.
    """

    transactions: Sequence[Transaction]
    footprint: Callable[[int], Footprint | None]
    unproven: set[str] = field(default_factory=set)

    def refutations(self, wanted: Collection[str], anomalies: Collection[str]) -> Iterator[Refutation]:
        """Yield a proof of violation for each isolation level in `wanted` that no order of the writes satisfies.

        A level is skipped if one of the known `anomalies`, or an earlier proof, already violates it.
        """
        found = [*anomalies]

        def undecided() -> list[str]:
            return [one for one in _LEVELS if one in wanted and not any(levels.forbids(one, name) for name in found)]

        open_levels = undecided()
        for members in self._subsets(open_levels) if open_levels else ():
            holding: set[str] = set()
            failing = []
            for level in reversed(open_levels):
                if level not in holding:
                    try:
                        if Polygraph(members, self.transactions, _LEVELS[level][0]).has_order():
                            holding |= levels.implied(level)
                        else:
                            failing.append(level)
                    except SearchTooLong:
                        self.unproven.add(level)
            for level in reversed(failing):
                if level in open_levels:
                    rules, name = _LEVELS[level]
                    cases = Polygraph(members, self.transactions, rules).refute()
                    if any(sum(link.kind == RW for link in case.cycle) > 1 for case in cases):
                        name = name.replace("G-single", "G-nonadjacent")
                    yield Refutation(name, cases)
                    found.append(name)
                    open_levels = undecided()

    def _subsets(self, open_levels: Collection[str]) -> Iterator[dict[int, Footprint]]:
        """Yield the sets of transactions to search.

        A small history is one set. A larger one is split into groups that share no key, and a large group is split into
        overlapping windows. Levels in `open_levels` that these sets cannot prove are added to `unproven`.
        """
        count = len(self.transactions)
        known = {number: one for number in range(min(count, SEARCHED_MAX)) if (one := self.footprint(number))}
        if count > SEARCHED_MAX:
            self.unproven.update(open_levels)
        components = [[*known]] if len(known) <= WHOLE_MAX else _components(known)
        # Session order, and real time under snapshot isolation, can form a cycle across components, so these levels
        # stay unproven.
        if len(components) > 1:
            self.unproven.update(one for one in open_levels if one.startswith("strong-"))
        for component in components:
            if len(component) <= WHOLE_MAX:
                yield {number: known[number] for number in component}
                continue
            self.unproven.update(open_levels)
            for first in range(0, len(component) - OVERLAP, WINDOW - OVERLAP):
                window = component[first : first + WINDOW]
                sources = {read.writer for number in window for read in known[number].reads} & known.keys()
                members = {number: known[number] for number in sorted({*window, *sources})}
                if any(UNORDERED in one.writes.values() for one in members.values()):
                    yield members

    def explain(self, link: Link, names: Mapping[int, str]) -> str:
        """Return a sentence that explains one dependency in a cycle.

        `names` maps transaction numbers to their names.
        """
        source, target = names[link.source], names[link.target]
        if link.key is None:
            return explain_order(link.kind, self.transactions[link.source], source, target)
        key = shown_identity(link.key)
        if link.kind == WW:
            return f"{target} wrote {key} after {source}"
        if link.kind == WR:
            return f"{target} read the version of {key} that {source} wrote"
        footprint = self.footprint(link.source)
        assert footprint is not None
        is_initial = any(read.key == link.key and read.writer == NOBODY for read in footprint.reads)
        return f"{source} read {'the initial' if is_initial else 'a'} version of {key}, which {target} overwrote"


def explain_order(kind: int, first: Transaction, source: str, target: str) -> str:
    """Return the reason for an edge of session order or real-time order."""
    if kind == PROCESS:
        return f"client {first.client} ran one after the other"
    return f"{source} had ended when {target} began"


def _components(footprints: Mapping[int, Footprint]) -> list[list[int]]:
    """Group the transactions that are connected by the keys they use."""
    keys = {number: {*one.writes, *(read.key for read in one.reads)} for number, one in footprints.items()}
    users: dict[Identity, list[int]] = defaultdict(list)
    for number, used in keys.items():
        for key in used:
            users[key].append(number)
    seen: set[int] = set()
    found = []
    for root in footprints:
        if root in seen:
            continue
        seen.add(root)
        component = [root]
        for number in component:  # The list grows during the loop.
            new = {other for key in keys[number] for other in users.pop(key, ())} - seen
            seen |= new
            component += new
        found.append(sorted(component))
    return found
