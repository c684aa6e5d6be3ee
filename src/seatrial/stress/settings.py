"""The options of one session of `seatrial stress`."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, Protocol

from seatrial.engine.schedules import Planner
from seatrial.inputs.shards import Shard
from seatrial.stress.delays import ThreadPlanner
from seatrial.stress.entries import Entry
from seatrial.stress.failures import Failure
from seatrial.stress.reading import Reading
from seatrial.stress.result import Phase
from seatrial.stress.runs import Rules

FURTHER_WORK_SHARE: Final = 0.9  # The rest of a time limit is left for the last failures' follow-up.


class Sought(Protocol):
    """The one failure for which `verify` looks."""

    def matches(self, failure: Failure) -> bool: ...

    def count(self, reading: Reading) -> bool:
        """Take note of a drawn schedule, and return whether the test has run and passed in it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The options of `seatrial stress`.

    Attributes:
        time_limit_s: The time at which everything ends.
        usual_s: The time after which only the first round goes on.
        runs: The number of drawn schedules of each case.
        slow: Whether every schedule after a case's first has delays.
        delays_loopback: Whether a schedule may delay each message on loopback, so that the delays add up without bound.
        keeps_output: Whether to keep one run's output for each case.
        sought: If set, only this failure ends a session that `fails_fast`, only the schedules in which its test has
            passed count as `runs`, and no program runs whole for its own sake.
        entries: Those of `--findings`.
    """

    seed: int
    jobs: int
    time_limit_s: float = math.inf
    usual_s: float = math.inf
    runs: int | None = None
    max_delay_ns: int = 0
    fails_fast: bool = False
    slow: bool = False
    delays_loopback: bool = False
    together: bool = False
    keeps_output: bool = False
    keeps_coverage: bool = True
    rules: Rules = field(default_factory=Rules)
    sought: Sought | None = None
    entries: Sequence[Entry] = ()
    shard: Shard | None = None

    def planner(self, seed: int) -> Planner:
        return Planner(seed) if self.delays_loopback else ThreadPlanner(seed)

    @property
    def main_phase(self) -> Phase:
        """The phase of the first round."""
        return Phase.DELAYS if self.slow else Phase.ORDER

    @property
    def further_work_ends_s(self) -> float:
        return min(self.usual_s, FURTHER_WORK_SHARE * self.time_limit_s)
