"""Searches a history for an order of its writes (a version order) that satisfies each isolation level.

This module chooses the levels to pass to the exact search in `search`, and falls back to windows of the history if that
search reaches its limit. It also reduces a proof that no such order exists to the transactions that it needs.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final, NamedTuple

from seatrial.checkers.txn import levels
from seatrial.checkers.txn.graph import PROCESS, REALTIME, RW, WR, WW
from seatrial.checkers.txn.ops import Transaction, shown_identity
from seatrial.checkers.txn.polygraph import BY_OBSERVATION, Isolation, Link, Polygraph, Rules
from seatrial.checkers.txn.search import Case, Proof, SearchTooLong, refute
from seatrial.checkers.txn.writes import NOBODY, Footprint

STEPS_MAX: Final = 12_000_000  # for the level that is checked; each other level gets a tenth of its steps
STEPS_EACH: Final = 1_000  # in addition, for each transaction
WINDOW: Final = 200  # After that, windows of this many consecutive transactions are searched, with half as many steps.
OBSERVED_MAX: Final = 20_000  # the window for the levels whose memory grows with the square of the transactions
CASES_MAX: Final = 32  # the cases of a proof that are listed
_MINIMIZING_STEPS: Final = 2_000_000

# The levels that depend on the version order, weakest first, each with the anomaly that a refutation shows.
_LEVELS: Final[Mapping[str, tuple[Rules, str]]] = {
    "monotonic-atomic-view": (Rules(Isolation.VIEW), "non-monotonic-view"),
    "read-atomic": (Rules(Isolation.ATOMIC), "fractured-read"),
    "monotonic-view": (Rules(Isolation.MONOTONIC), "G-monotonic"),
    "causal-cerone": (Rules(Isolation.CAUSAL), "causality-violation"),
    "prefix": (Rules(Isolation.PREFIX), "non-prefix-read"),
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
    cases: list[Case]  # the first CASES_MAX
    members: list[int]


@dataclass(slots=True)
class VersionOrders:
    """The search for an order of writes that satisfies each isolation level, over one history.

    `level` is the level that is checked. `unproven` collects the levels for which the search was incomplete, each with
    the size of the windows that were searched instead and the number of transactions in those that were decided.
    """

    transactions: Sequence[Transaction]
    footprint: Callable[[int], Footprint | None]
    level: str
    has_real_time: bool = True
    unproven: dict[str, dict[str, int]] = field(default_factory=dict)
    _known: dict[int, Footprint] = field(default_factory=dict)
    _hints: Sequence[float] = ()

    def refutations(
        self, wanted: Collection[str], anomalies: Collection[str], among: Collection[int]
    ) -> Iterator[Refutation]:
        """Yield a proof of violation for each level in `wanted` that no order of the writes of `among` satisfies.

        A level is skipped if one of the known `anomalies`, or an earlier proof, already violates it.
        """
        found = [*anomalies]

        def is_open(level: str) -> bool:
            return level in wanted and not any(levels.forbids(level, name) for name in found)

        if not any(map(is_open, _LEVELS)):
            return
        self._known = {number: one for number in among if (one := self.footprint(number))}
        sources = {read.writer for one in self._known.values() for read in one.reads} - {NOBODY, *self._known}
        self._known |= {number: one for number in sources if (one := self.footprint(number))}
        self._hints = _by_time(self.transactions) if self.has_real_time else _by_session(self.transactions)
        holding: set[str] = set()
        proofs: dict[str, Proof] = {}
        for level in filter(is_open, reversed([*_LEVELS])):
            if level in holding or levels.proved_by(level) in holding:
                continue
            if proof := self._search(level):
                proofs[level] = proof
            elif level not in self.unproven:
                holding |= levels.implied("serializable" if level == "repeatable-read" else level)
        for level in filter(is_open, reversed(proofs)):
            rules, name = _LEVELS[level]
            proof = self._minimized(proofs[level], rules)
            cases = [*islice(proof.cases(), CASES_MAX)]
            if any(sum(link.kind == RW for link in case.cycle) > 1 for case in cases):
                name = name.replace("G-single", "G-nonadjacent")
            yield Refutation(
                name, cases, proof.graph.numbers if len(proof.graph.numbers) <= WINDOW else sorted(proof.members())
            )
            found.append(name)

    def _graph(self, numbers: Collection[int], rules: Rules) -> Polygraph:
        members = {number: self._known[number] for number in sorted(numbers)}
        return Polygraph(members, self.transactions, rules, self._hints)

    def _search(self, level: str) -> Proof | None:
        """Search the whole history if possible, and otherwise in overlapping windows, which `unproven` records."""
        rules, numbers = _LEVELS[level][0], sorted(self._known, key=self._hints.__getitem__)
        is_checked = level == ("repeatable-read" if self.level == "serializable" else self.level)
        steps = (STEPS_MAX + STEPS_EACH * len(numbers)) // (1 if is_checked else 10)
        size = OBSERVED_MAX
        if rules.isolation not in BY_OBSERVATION or len(numbers) <= OBSERVED_MAX:
            with contextlib.suppress(SearchTooLong):
                return refute(self._graph(numbers, rules), steps)
            size = WINDOW
        decided: set[int] = set()
        firsts = range(0, max(len(numbers) - size // 2, 1), size // 2)
        for first in firsts:
            window = numbers[first : first + size]
            sources = {read.writer for number in window for read in self._known[number].reads} & self._known.keys()
            with contextlib.suppress(SearchTooLong):
                if proof := refute(self._graph({*window, *sources}, rules), steps // 2 // len(firsts)):
                    return proof
                decided.update(window)
        self.unproven[level] = {"window": size, "searched": len(decided), "of": len(numbers)}
        return None

    def _minimized(self, proof: Proof, rules: Rules) -> Proof:
        """Return a proof with as few transactions as a limited number of steps can find."""
        steps = _MINIMIZING_STEPS

        def without(numbers: Collection[int]) -> Proof:
            nonlocal steps
            graph, smaller = self._graph({*proof.graph.numbers}.difference(numbers), rules), None
            with contextlib.suppress(SearchTooLong):
                smaller = refute(graph, steps)
            steps -= graph.order.steps + 10 * len(graph.numbers)
            return smaller or proof

        proof = without({*proof.graph.numbers} - proof.members())
        size = len(proof.graph.numbers)
        while size > 1:
            size, numbers = (size + 1) // 2, proof.graph.numbers[::-1]
            for first in range(0, len(numbers), size):
                proof = without(numbers[first : first + size]) if steps > 0 else proof
        return proof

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


def _by_time(transactions: Sequence[Transaction]) -> list[float]:
    """Estimate when each transaction took effect."""
    return [(one.begin + (one.completion or one.begin)) / 2 for one in transactions]


def _by_session(transactions: Sequence[Transaction]) -> list[float]:
    """Estimate the order of transactions without times, by assuming that all sessions ran side by side."""
    lengths, done = Counter(one.client for one in transactions), Counter[int]()
    hints = []
    for one in transactions:
        done[one.client] += 1
        hints.append(done[one.client] / lengths[one.client])
    return hints
