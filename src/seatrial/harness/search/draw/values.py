"""Chooses the value of one setting, such as the number of nodes, for each trial of a search."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TypeVar

from seatrial.env import Rng, weighted_choice

T = TypeVar("T")


def values_in_turn(weights: Mapping[T, float], rng: Rng) -> Iterator[T]:
    """Yield each value once, the heaviest first, and then random ones in proportion to their weights.

    The first trial therefore has the usual settings, and even a short search has the rare ones.
    """
    shuffled = rng.sample(list(weights), len(weights))
    yield from sorted(shuffled, key=weights.__getitem__, reverse=True)
    while True:
        yield weighted_choice(shuffled, (weights[value] for value in shuffled), rng)
