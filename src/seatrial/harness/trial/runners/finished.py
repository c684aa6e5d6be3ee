"""The value that a worker returns for one run."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from seatrial.harness.environments.local.footprint import Footprint
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.runners.workers import Lost


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """The cost of a run on real processes. `busy_share` is the load of the cores meanwhile, from any program."""

    cpu_s: float
    wall_s: float
    busy_share: float
    footprint: Footprint


@dataclass(frozen=True, slots=True)
class Finished:
    """A run's result, its CPU time with all its processes, and the return value of its job's `examine`, if it ran."""

    summary: RunSummary
    cpu_s: float = 0.0
    examination: Any = None
    lost: Lost | None = None  # why its worker gave no result
    usage: Usage | None = None
    is_suspect: bool = False  # whether the clusters beside it may have caused its failure
    preparing_s: float = 0.0  # the part of its time in which it compiled or disassembled something
