"""Finds the habits of a system's declared reads, so that the user can declare them.

The experiment is an ordinary cohort, except that its first objects are watched for a long time before any fault.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import closing
from typing import Final

from msgspec.structs import replace

from seatrial.checkers.answers import proposals
from seatrial.checkers.answers.comparison import Comparison
from seatrial.checkers.answers.experiments import SWEEP_S
from seatrial.harness.environments.registry import real_environment_for
from seatrial.harness.faults.episodes import Episode, beyond_budget, plan_of
from seatrial.harness.faults.generators.rebuilds import DOWN_US
from seatrial.harness.faults.plan import Load, PlannedFault
from seatrial.harness.faults.targets import Target
from seatrial.harness.operations.operations_workload import NAME, OperationsWorkload
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.dispatch import run_in_environment
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.settings.prepared import Prepared

OBJECTS: Final = 40  # for each restart
RESTARTS: Final = ("terminate", "kill")


def watch_s_for(prepared: Prepared) -> float:
    """Return for how long the experiment watches a system, or 0 if it has none to offer."""
    workload = next((one for one in prepared.workloads if isinstance(one, OperationsWorkload)), None)
    return SWEEP_S if workload and workload.requests.reads else 0


def find_habits(prepared: Prepared, run: RunDirectory, watch_s: float) -> Comparison:
    """Run the experiment on real processes. Raises CouldNotRun or BadTrial."""
    prepared = Prepared.of(_experiment(prepared))
    (workload,) = prepared.workloads
    assert isinstance(workload, OperationsWorkload)
    workload.requests.watch_s = watch_s
    with closing(Console(sys.stderr, quiet=True)) as console:
        run_in_environment(prepared, run, console, quiet=True, keep_going=True)
    return workload.log.comparison


def _experiment(prepared: Prepared) -> Trial:
    trial, driver = prepared.trial, prepared.driver
    trial = replace(trial, workloads=(NAME,), objects=OBJECTS, load_shape="bursts", deletions="never")
    trial = replace(trial, checkers=(), consistency=None, value_size=None, clients=None, unavailability_max_s=None)
    if trial.runs_in.has_engine:
        trial = replace(trial, environment=real_environment_for(driver))
    kinds = RESTARTS if "kill" in driver.survives_on_all_nodes else ()
    faults = (beyond_budget(PlannedFault(at_us=0, duration_us=DOWN_US, kind=kind, target=Target.ALL)) for kind in kinds)
    episodes = [Episode(faults=[fault], load=Load.COHORT) for fault in faults]
    return with_plan(trial, plan_of(episodes)) if episodes else trial


def format_lines(lines: Sequence[proposals.Line]) -> str:
    """Return the lines of each operation under its name, each after its evidence."""
    text, operation = [], None
    for line in lines:
        if line.operation != operation:
            text.append(f"# in the operation {(operation := line.operation)}")
        text += [*(f"#   {evidence}" for evidence in line.evidence), f"{line.word} = {line.value}"]
    return "\n".join(text)
