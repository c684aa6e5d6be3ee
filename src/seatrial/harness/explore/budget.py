"""Divides the time of an exploration between its experiments, the confirmation of findings, and their scripts."""

from __future__ import annotations

import math
import time
from typing import Final

from seatrial.harness.explore.records import ExperimentResult, Injection

# These are shares of the budget.
REQUIRED_FROM: Final = 0.6  # From here on, the experiments that VALID requires come first.
RESERVE_MAX: Final = 0.5
SHRINKING: Final = 0.05  # For each finding.
CANCEL_AT: Final = 1.1
SCRIPTS_UNTIL: Final = 1.15
CONFIRMATION_RUNS: Final = 8  # A confirmation takes about as long as this many experiments.


class Budget:
    """The clock of an exploration. If it `may_overrun`, only the optional experiments end with it."""

    def __init__(self, seconds: float, *, may_overrun: bool) -> None:
        self.seconds = seconds
        self.may_overrun = may_overrun
        self._began = time.monotonic()
        self._reserved_s = 0.0
        self._failures: set[tuple[str, ...]] = set()

    @property
    def spent_s(self) -> float:
        return time.monotonic() - self._began

    def left_s(self, share: float) -> float:
        """Return the time until this share of a strict budget is spent."""
        return math.inf if self.may_overrun else share * self.seconds - self.spent_s

    def allows_experiment(self) -> bool:
        return self.spent_s + min(self._reserved_s, RESERVE_MAX * self.seconds) < self.seconds

    def reserve(self, fault: Injection, outcome: ExperimentResult, recording_s: float) -> None:
        """Set time aside to confirm a failure, unless a similar one has been seen."""
        for kind in outcome.kinds:
            if (failure := (kind, fault.mode, fault.at.phase)) not in self._failures:
                self._failures.add(failure)
                self._reserved_s += CONFIRMATION_RUNS * (outcome.seconds + recording_s)

    def release(self) -> None:
        """Return the unused part of the reserved time to the experiments."""
        self._reserved_s = 0.0
