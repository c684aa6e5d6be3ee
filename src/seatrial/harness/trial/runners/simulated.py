"""`seatrial run --env sim`: runs a trial in one process in virtual time, exactly reproducible from its seed.

The simulation and its checks run in a fresh process that `sim.launch` sets up to be deterministic. The same trial
therefore produces a byte-identical history.jsonl, regardless of what ran before and of whether progress is shown. Files
are opened in advance, because simulated code may not open any.

Invariant: as on real processes, the records so far are always in the run directory, and nothing is left running. An
incomplete run is UNKNOWN, never VALID.
"""

from __future__ import annotations

import sys
import traceback
from pathlib import Path
from typing import Any

import msgspec

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.checkers.stops import StopKind
from seatrial.exit_status import explain
from seatrial.harness.environments.registry import SIMULATED
from seatrial.harness.environments.simulated.cluster import SimulatedCluster
from seatrial.harness.environments.simulated.hosts import TrialHosts
from seatrial.harness.environments.simulated.preload import warm
from seatrial.harness.output.report import html  # noqa: F401 (A simulation must not import it late.)
from seatrial.harness.output.report.console import Console, Progress
from seatrial.harness.output.rundir import CannotRecord, RunDirectory, client_log_of
from seatrial.harness.trial.judge.run_record import EnvironmentRecord
from seatrial.harness.trial.live.phases import Audience, Collected, CouldNotRun, Sinks, carry_out, files_of, prepare
from seatrial.harness.trial.runners.run import begin, conclude
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.history import Json
from seatrial.sim.net.network import run as run_world
from seatrial.sim.sandbox import SimEscape
from seatrial.sim.world import EventStorm
from seatrial.sim.zygote import Died, run_forked

SLICE_US = 500_000  # virtual time between two progress updates
REAL_S_MAX = 24 * 3600.0
# The virtual time allowed for set-up, healing and final reads together. Each also has a shorter limit of its own.
VIRTUAL_S_BESIDE_FAULTS = 600.0


class SimulationOrder(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments that are sent to the child process that runs the simulation. `root` is the run directory."""

    trial: Trial
    root: str
    quiet: bool


def run_simulated(prepared: Prepared, run: RunDirectory, *, quiet: bool) -> dict[str, Json]:
    """Run the trial in the simulator and return the JSON object of verdict.json. Raises CouldNotRun or BadTrial."""
    begin(prepared, run)
    result = run_forked(
        in_replayable_process,
        SimulationOrder(trial=prepared.trial, root=str(run.root), quiet=quiet),
        timeout_s=REAL_S_MAX,
    )
    if isinstance(result, Died):
        raise CouldNotRun(f"the simulation ended without a verdict: {result.reason}")
    if "could_not_run" in result:
        raise CouldNotRun(result["could_not_run"])
    return result


def in_replayable_process(order: SimulationOrder) -> dict[str, Json]:
    """Simulate and check the trial. This is the entry point of the simulation process."""
    warm()
    run = RunDirectory(Path(order.root))
    console = Console(sys.stderr, quiet=order.quiet)
    try:
        return _simulate(order.trial, run, console)
    except (CouldNotRun, CannotRecord) as error:
        return {"could_not_run": str(error) if isinstance(error, CouldNotRun) else explain(error)}
    finally:
        console.close()


def _simulate(trial: Trial, run: RunDirectory, console: Console) -> dict[str, Json]:
    prepared = Prepared.of(trial)
    started = begin(prepared, run)
    cluster = SIMULATED.start(seed=trial.seed, nodes=trial.nodes, options=trial.options, duration_s=trial.duration_s)
    hosts = cluster.hosts
    progress_log = ProgressLog()
    console.phase("simulating")
    with client_log_of(run), files_of(run) as sinks:
        task = hosts.harness.spawn(_run_trial(prepared, cluster, sinks, progress_log), name="trial")
        failures = _run_to_the_end(hosts, task, trial, progress_log, console)
    if task.done() and isinstance(error := task.exception(), (CouldNotRun, CannotRecord)):
        raise error
    collected = task.result() if task.done() and task.exception() is None else progress_log.collected
    if collected is None:
        raise CouldNotRun("; ".join(failures) or _unfinished(task))
    if not task.done() or task.exception() is not None:
        collected.add_stop(StopKind.HARNESS_FAILED, _unfinished(task))
    for failure in failures:
        collected.add_stop(StopKind.HARNESS_FAILED, failure)
    console.phase("checking")
    return conclude(prepared, run, collected, cluster, started, EnvironmentRecord(verdicts=[_verdict_of(hosts)]))


class ProgressLog:
    """Buffers the trial's progress, which is displayed between time slices and never from simulated code."""

    def __init__(self) -> None:
        self.phases: list[str] = []
        self.latest: Progress | None = None
        self.collected: Collected | None = None

    def phase(self, name: str) -> None:
        self.phases.append(name)

    def progress(self, progress: Progress) -> None:
        self.latest = progress

    def begun(self, collected: Collected) -> None:
        """Keep a reference to the run's growing records, so that they can be checked even if the run never finishes."""
        self.collected = collected

    def show(self, console: Console) -> None:
        for name in self.phases:
            console.phase(name)
        self.phases.clear()
        if self.latest is not None:
            console.progress(self.latest)


async def _run_trial(
    prepared: Prepared,
    cluster: SimulatedCluster,
    sinks: Sinks,
    progress_log: ProgressLog,
) -> Collected:
    """Start the cluster, run the trial, and return its records. This coroutine runs inside the simulation."""
    await cluster.start_all()
    audience: Audience = progress_log
    endpoints = await prepare(cluster, prepared.workloads, audience)
    return await carry_out(
        prepared,
        cluster,
        endpoints,
        clock=cluster.clock,
        sinks=sinks,
        audience=audience,
        begun=progress_log.begun,
    )


def _run_to_the_end(
    hosts: TrialHosts, task: Any, trial: Trial, progress_log: ProgressLog, console: Console
) -> list[str]:
    """Run the simulation until `task` is done or the limit on virtual time is reached.

    Returns a list with an error message if the simulation itself failed, and otherwise an empty list.
    """
    world = hosts.world
    until_us = int((trial.duration_s + VIRTUAL_S_BESIDE_FAULTS) * 1_000_000)
    try:
        while not task.done() and world.now_us < until_us:
            run_world(world, min(until_us, world.now_us + SLICE_US), until=task)
            progress_log.show(console)
    except EventStorm as storm:
        return [f"the simulation did not finish: {storm}"]
    except SimEscape as escaped:
        return [f"internal error in Seatrial: code escaped the simulation: {escaped}"]
    return []


def _unfinished(task: Any) -> str:
    if not task.done():
        return f"the trial had not finished {VIRTUAL_S_BESIDE_FAULTS:g} virtual seconds after its last fault"
    return "internal error in Seatrial; please report it:\n" + "".join(traceback.format_exception(task.exception()))


def _verdict_of(hosts: TrialHosts) -> Verdict:
    """Return a verdict with the invariant violations that the simulator found in the nodes' internal state."""
    anomalies = tuple(
        Anomaly(name=found.name, message=found.message, detail={"at_us": found.at_us, **found.detail})
        for found in hosts.observer.violations.values()
    )
    validity = Validity.INVALID if anomalies else Validity.VALID
    return Verdict(checker="every step", validity=validity, anomalies=anomalies)
