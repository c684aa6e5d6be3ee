"""Chooses the settings of a search's trials so that even a few trials cover the pairs of their values.

Independent draws would be lopsided, because a search has time for only some dozens of trials.

Invariant: after any number of trials, each value and each pair of values has occurred about as often as its share says.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import combinations_with_replacement, count
from typing import Any, Final

from seatrial.env import Rng

Factor = Mapping[Any, float]  # the values of one setting, with their weights
PASSES: Final = 2


def covering(factors: Sequence[Factor], rng: Rng, opening: Sequence[Mapping[int, Any]] = ()) -> Iterator[list[Any]]:
    """Yield the settings of each trial, without end: a list with one value of each factor.

    Each trial greedily takes the values, and pairs of values, that have occurred least in relation to their weights.
    The first trial therefore has the values with the largest weights. `opening` prescribes values for the first trials,
    by the indexes (places) of their factors.
    """
    shares = [{value: weight / sum(factor.values()) for value, weight in factor.items()} for factor in factors]
    pairs = list(combinations_with_replacement(range(len(factors)), 2))
    seen: Counter[tuple[int, Hashable, int, Hashable]] = Counter()

    def deficit(values: Sequence[Hashable], place: int, trials: int) -> float:
        """Return how far the pairs with the value at this place lag behind their shares."""
        total = 0.0
        for first, second in (pair for pair in pairs if place in pair):
            is_single = first == second  # A factor paired with itself stands for the value alone.
            share = shares[first][values[first]] * (1 if is_single else shares[second][values[second]])
            lag = share * trials - seen[first, values[first], second, values[second]]
            # A single value counts about as much as all its pairs together.
            total += lag * len(factors) if is_single else lag
        return total

    for trials in count(1):
        given = opening[trials - 1] if trials <= len(opening) else {}
        values = [given.get(place, rng.choice(list(factor))) for place, factor in enumerate(factors)]
        free_places = [place for place in range(len(factors)) if place not in given]
        for place in free_places * PASSES:  # Improve the random start, one factor at a time.
            candidates = [[*values[:place], value, *values[place + 1 :]] for value in factors[place]]
            rng.shuffle(candidates)
            deficits = [deficit(candidate, place, trials) for candidate in candidates]
            values = candidates[deficits.index(max(deficits))]
        seen.update((first, values[first], second, values[second]) for first, second in pairs)
        yield values
