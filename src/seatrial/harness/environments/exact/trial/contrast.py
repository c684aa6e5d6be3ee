"""Compares the code that ran in failing and in passing runs. Shrinking makes many that differ only slightly."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Collection
from typing import Final

from seatrial.checkers.problems import Signature
from seatrial.harness.environments.exact.coverage import Block, Coverage

PASSED: Final[frozenset[Signature]] = frozenset()


class Contrast:
    """The number of runs that reached each block, by the signatures that those runs had."""

    def __init__(self) -> None:
        self._runs: Counter[frozenset[Signature]] = Counter()
        self._reached: defaultdict[frozenset[Signature], Counter[Block]] = defaultdict(Counter)

    def add(self, signatures: Collection[Signature], coverage: Coverage) -> None:
        if coverage.programs:
            self._runs[frozenset(signatures)] += 1
            self._reached[frozenset(signatures)].update(coverage.first_visits().keys())

    def scores(self, signature: Signature) -> dict[Block, float]:
        """Return Ochiai's coefficient of each block that the runs with such a failure reach more often than others."""
        alike = [outcome for outcome in self._runs if any(map(signature.resembles, outcome))]
        failures, passes = sum(self._runs[outcome] for outcome in alike), self._runs[PASSED]
        failing = sum((self._reached[outcome] for outcome in alike), Counter[Block]())
        passing = self._reached[PASSED]
        return {
            block: count / math.sqrt(failures * (count + passing[block]))
            for block, count in failing.items()
            if count * passes > passing[block] * failures
        }
