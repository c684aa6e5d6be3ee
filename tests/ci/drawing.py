"""Draws the costly tests that fit the budget of the main queue.

Invariant: the draw depends only on its arguments, so a run can be repeated or resumed.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator, Sequence

from tests.ci.costs import Cost


def is_among(test: str, places: Iterable[str]) -> bool:
    """Return whether a test is one of these, or is in one of these directories, files or functions."""
    return any(test == place or test.startswith((f"{place}/", f"{place}::", f"{place}[")) for place in places)


def shuffled(tests: Iterable[str], seed: int) -> list[str]:
    """Return the tests in the seed's order, which a further test does not change."""
    return sorted(tests, key=lambda test: hashlib.sha256(f"{seed} {test}".encode()).digest())


def in_turns(groups: Sequence[Sequence[str]], cost_of: Callable[[str], Cost]) -> Iterator[str]:
    """Yield the tests of all groups, so that each group has had about the same CPU time at any point."""
    timed = []
    for group in groups:
        spent_s = 0.0
        for test in group:
            timed.append((spent_s, test))
            spent_s += cost_of(test).cpu_s
    return (test for _, test in sorted(timed, key=lambda pair: pair[0]))


def within_budget(tests: Iterable[str], budget: Cost, cost_of: Callable[[str], Cost]) -> list[str]:
    """Return each test that fits what those before it have left."""
    drawn, left = [], budget
    for test in dict.fromkeys(tests):
        cost = cost_of(test)
        if cost.cpu_s <= left.cpu_s and cost.wall_s <= left.wall_s:
            drawn.append(test)
            left = Cost(left.cpu_s - cost.cpu_s, left.wall_s - cost.wall_s)
    return drawn
