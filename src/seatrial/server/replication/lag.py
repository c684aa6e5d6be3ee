"""Estimate a follower's lag in offsets and seconds from the leader's recent history.

The leader periodically samples (index, offset, time) and looks up a follower's match index in those samples, so the hot
path pays nothing.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Final, NamedTuple

SAMPLES_MAX: Final = 240


class Sample(NamedTuple):
    """One sample of a leader's commit index (`at`) and of the next record offset at that index (`offset`).

    These values were first observed at `since_us` and last observed at `until_us`.
    """

    at: int  # Raft index
    offset: int
    since_us: int
    until_us: int


class Lag(NamedTuple):
    """A follower's lag in records and seconds. Both are lower bounds if the history is too short."""

    offsets: int
    seconds: float


class LagMemory:
    """The recent samples of one partition, newest last."""

    __slots__ = ("_samples",)

    def __init__(self) -> None:
        self._samples: list[Sample] = []

    def __len__(self) -> int:
        return len(self._samples)

    def remember(self, index: int, offset: int, now_us: int) -> None:
        """Take a sample. Call this periodically, and before the first append that may leave a follower behind."""
        samples = self._samples
        if samples and samples[-1].at == index:
            samples[-1] = samples[-1]._replace(until_us=now_us)
            return
        samples.append(Sample(index, offset, now_us, now_us))
        if len(samples) > SAMPLES_MAX:
            del samples[0]

    def forget(self) -> None:
        """Discard all samples, because another leader may commit from now on."""
        self._samples.clear()

    def of(self, match_index: int, commit_index: int, high_watermark: int, now_us: int) -> Lag:
        """Estimate the lag of a follower whose log matches the leader's up to `match_index`.

        `commit_index` and `high_watermark` are the leader's current values.
        """
        if match_index >= commit_index:
            return Lag(0, 0.0)
        now = Sample(commit_index, high_watermark, now_us, now_us)
        after = bisect_right(self._samples, match_index, key=lambda sample: sample.at)
        if after == 0:
            oldest = self._samples[0] if self._samples else now
            return Lag(high_watermark - min(oldest.offset, high_watermark), (now_us - oldest.since_us) / 1e6)
        before = self._samples[after - 1]
        later = self._samples[after] if after < len(self._samples) else now
        share = (match_index - before.at) / max(later.at - before.at, 1)
        offset = before.offset + round((later.offset - before.offset) * share)
        # The first missing entry was committed between `before` and `later`, so interpolate its time.
        lacking_us = before.until_us + (later.since_us - before.until_us) * share
        return Lag(high_watermark - offset, (now_us - lacking_us) / 1e6)
