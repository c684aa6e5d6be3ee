"""The pass-rate table that `--flake-hunt` prints.

Tests are sorted by failure rate. Each rate has a 95 % confidence interval, computed as the Wilson score interval (E. B.
Wilson, 1927), which remains valid for few runs and for rates near 0 or 1.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from math import sqrt
from typing import Final

Z_95: Final = 1.959964
SEEDS_SHOWN: Final = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class Hunted:
    """The results of repeating one test with different seeds. `failing` lists the seeds that failed, in run order."""

    test: str
    runs: int
    failing: tuple[int, ...]

    @property
    def passed(self) -> int:
        return self.runs - len(self.failing)


def wilson(passed: int, runs: int) -> tuple[float, float]:
    """Return the 95 % confidence interval of the pass rate, as fractions between 0 and 1."""
    rate, square = passed / runs, Z_95 * Z_95
    middle = (rate + square / (2 * runs)) / (1 + square / runs)
    half = Z_95 * sqrt(rate * (1 - rate) / runs + square / (4 * runs * runs)) / (1 + square / runs)
    return max(0.0, middle - half), min(1.0, middle + half)


def table(hunted: Iterable[Hunted]) -> list[str]:
    """Format the table, with the most often failing tests first and their failing seeds."""
    rows = sorted(hunted, key=lambda one: (one.passed / one.runs, one.test))
    width = max((len(one.test) for one in rows), default=0)
    lines = [f"{'test':<{width}}  {'passed':>11}  {'rate':>7}  {'95 % interval':>17}  failing seeds"]
    for one in rows:
        low, high = wilson(one.passed, one.runs)
        seeds = " ".join(map(str, one.failing[:SEEDS_SHOWN]))
        more = f" and {len(one.failing) - SEEDS_SHOWN} more" if len(one.failing) > SEEDS_SHOWN else ""
        counted = f"{one.passed} of {one.runs}"
        interval = f"{low:.1%} to {high:.1%}"
        lines.append(
            f"{one.test:<{width}}  {counted:>11}  {one.passed / one.runs:>7.1%}  {interval:>17}  {seeds}{more}".rstrip()
        )
    return lines


def hunted_in(test: str, properties: Iterable[tuple[str, object]]) -> Hunted | None:
    """Read a repeated test's number of runs and its failing seeds from the properties of its pytest report.

    Return None if the test was not repeated.
    """
    by_name = dict(properties)
    if "runs" not in by_name:
        return None
    failing = tuple(int(seed) for seed in str(by_name["failing_seeds"]).split())
    return Hunted(test=test, runs=int(str(by_name["runs"])), failing=failing)
