"""Chooses the value of one setting, such as the number of nodes, for each trial of a search."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from itertools import accumulate
from typing import TypeVar

from seatrial.env import Rng

T = TypeVar("T")


def values_in_turn(weights: Mapping[T, float], rng: Rng) -> Iterator[T]:
    """Yield each value once, the heaviest first, and then random ones in proportion to their weights.

    The first trial therefore has the usual settings, and even a short search has the rare ones.
    """
    shuffled = rng.sample(list(weights), len(weights))
    yield from sorted(shuffled, key=weights.__getitem__, reverse=True)
    ends = list(accumulate(weights[value] for value in shuffled))
    while True:
        yield shuffled[bisect_left(ends, rng.uniform(0, ends[-1]))]
