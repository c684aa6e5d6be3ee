"""Chooses the settings of a search's trials so that even a few trials cover the pairs of their values.

Independent draws would be lopsided, if a search has time for only a few trials.

Invariant: after any number of trials, each value and each pair of values has occurred about as often as its share says.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import combinations_with_replacement, count
from typing import Any, Final, NamedTuple

from seatrial.env import Rng

Factor = Mapping[Any, float]  # the values of one setting, with their weights
PASSES: Final = 2


class _Pair(NamedTuple):
    """The values of two factors, which are given by their indexes. A factor paired with itself stands for one value."""

    first: int
    first_value: Hashable
    second: int
    second_value: Hashable


class _Tally:
    """How often each pair of values has occurred, and how often it should."""

    def __init__(self, factors: Sequence[Factor]) -> None:
        self._shares = [_shares_of(factor) for factor in factors]
        self._index_pairs = list(combinations_with_replacement(range(len(factors)), 2))
        self._seen: Counter[_Pair] = Counter()

    def add(self, values: Sequence[Hashable]) -> None:
        """Count the pairs in a trial's settings."""
        for first, second in self._index_pairs:
            self._seen[_Pair(first, values[first], second, values[second])] += 1

    def untried(self, index: int) -> list[Hashable]:
        """Return the values of a factor that have not occurred."""
        return [value for value in self._shares[index] if not self._seen[_Pair(index, value, index, value)]]

    def deficit(self, values: Sequence[Hashable], index: int, trials: int) -> float:
        """Return how far the pairs that include `values[index]` lag behind their shares of so many trials."""
        total = 0.0
        for first, second in self._index_pairs:
            if index in (first, second):
                total += self._lag(_Pair(first, values[first], second, values[second]), trials)
        return total

    def _lag(self, pair: _Pair, trials: int) -> float:
        """Return how many more times a pair of values should have occurred in this number of trials."""
        first_share = self._shares[pair.first][pair.first_value]
        is_single_value = pair.first == pair.second  # A factor that is paired with itself stands for one value.
        if is_single_value:
            # The lag is scaled up, so that it weighs about as much as all the pairs with that value together.
            factor_count = len(self._shares)
            return (first_share * trials - self._seen[pair]) * factor_count
        second_share = self._shares[pair.second][pair.second_value]
        return first_share * second_share * trials - self._seen[pair]


def _shares_of(factor: Factor) -> dict[Any, float]:
    """Scale a factor's weights so that they add up to 1."""
    total = sum(factor.values())
    return {value: weight / total for value, weight in factor.items()}


def covering(factors: Sequence[Factor], rng: Rng) -> Iterator[list[Any]]:
    """Yield the settings of each trial, without end: a list with one value of each factor.

    Each trial greedily takes the values, and pairs of values, that have occurred least in relation to their weights.
    The first trial therefore has the values with the largest weights. No value of a factor occurs again until
    each has occurred, so that even a short search has the rare ones.
    """
    tally = _Tally(factors)
    for trials in count(1):
        allowed = [tally.untried(index) or list(factor) for index, factor in enumerate(factors)]
        values = [rng.choice(of_factor) for of_factor in allowed]
        for index in list(range(len(factors))) * PASSES:  # Improve the random start, one factor at a time.
            candidates = [[*values[:index], value, *values[index + 1 :]] for value in allowed[index]]
            rng.shuffle(candidates)
            deficits = [tally.deficit(candidate, index, trials) for candidate in candidates]
            values = candidates[deficits.index(max(deficits))]
        tally.add(values)
        yield values
