"""Draws the costly tests that fit the budget of the main queue.

Invariant: the draw depends only on its arguments, so a run can be repeated or resumed.
"""

import hashlib
from collections.abc import Iterable, Iterator, Mapping, Sequence


def is_among(test: str, places: Iterable[str]) -> bool:
    """Return whether a test is one of these, or is in one of these directories, files or functions."""
    return any(test == place or test.startswith((f"{place}/", f"{place}::", f"{place}[")) for place in places)


def shuffled(tests: Iterable[str], seed: int) -> list[str]:
    """Return the tests in the seed's order, which a further test does not change."""
    return sorted(tests, key=lambda test: hashlib.sha256(f"{seed} {test}".encode()).digest())


def in_turns(groups: Sequence[Sequence[str]], cpu_s: Mapping[str, float]) -> Iterator[str]:
    """Yield the tests of all groups, so that each group has had about the same CPU time at any point."""
    timed = []
    for group in groups:
        spent_s = 0.0
        for test in group:
            timed.append((spent_s, test))
            spent_s += cpu_s[test]
    return (test for _, test in sorted(timed, key=lambda pair: pair[0]))


def within_budget(tests: Iterable[str], budget_s: float, cpu_s: Mapping[str, float]) -> list[str]:
    """Return each test that fits what those before it have left."""
    drawn, left_s = [], budget_s
    for test in dict.fromkeys(tests):
        if cpu_s[test] <= left_s:
            drawn.append(test)
            left_s -= cpu_s[test]
    return drawn
