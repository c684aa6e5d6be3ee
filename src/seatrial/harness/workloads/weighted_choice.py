"""Chooses a random item in proportion to its weight."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import TypeVar

from seatrial.env import Rng

T = TypeVar("T")


def weighted_choice(items: Sequence[T], weights: Iterable[float], rng: Rng) -> T:
    """Released seeds depend on this arithmetic. Storms and the simulator round differently, so they keep their own."""
    ends = list(accumulate(weights))
    return items[bisect_left(ends, rng.uniform(0, ends[-1]))]
