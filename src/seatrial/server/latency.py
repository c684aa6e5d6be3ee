"""Latency histograms that take about a microsecond per observation.

The bucket bounds are fixed, so that the histograms of different nodes can be added.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping
from typing import Final

BOUNDS_S: Final = (
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0
)  # fmt: skip


class Histogram:
    """A latency histogram with one count per bucket of BOUNDS_S, an overflow bucket, and the sum of all values."""

    __slots__ = ("counts", "sum_s")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_S) + 1)
        self.sum_s = 0.0

    def observe(self, seconds: float) -> None:
        self.counts[bisect_left(BOUNDS_S, seconds)] += 1
        self.sum_s += seconds


class LatencyTable:
    """One histogram per key, created on first use. After 256 distinct keys, further ones share the key -1."""

    __slots__ = ("_histograms",)

    def __init__(self) -> None:
        self._histograms: dict[int, Histogram] = {}

    def observe(self, key: int, seconds: float) -> None:
        histogram = self._histograms.get(key)
        if histogram is None:
            key = key if len(self._histograms) < 256 else -1
            histogram = self._histograms.setdefault(key, Histogram())
        histogram.observe(seconds)

    @property
    def by_key(self) -> Mapping[int, Histogram]:
        return self._histograms
