"""Opens benches, and runs experiments on them. A failure of the harness becomes `ExperimentResult.error`."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace

from seatrial.checkers.assertions import verdict_of
from seatrial.checkers.base import Validity, Verdict
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.explore.bench import Bench, WorkloadFailed
from seatrial.harness.explore.cluster_bench import ClusterBench
from seatrial.harness.explore.conversation import Undecided
from seatrial.harness.explore.node_bench import NodeBench
from seatrial.harness.explore.program_bench import ProgramBench
from seatrial.harness.explore.records import (
    CORRUPTIONS,
    OUTAGES,
    Experiment,
    ExperimentResult,
    Injection,
    RecoverySymptom,
)
from seatrial.harness.explore.subject import Subject
from seatrial.inputs import plugins
from seatrial.lifetimes import cancellation

# The kinds of fault by which a driver excuses an assertion under each mode. All other modes are power failures.
KINDS = {
    "kill": ("kill",),
    "ENOSPC": ("disk-full",),
    "EMFILE": ("open-files",),
    "EIO": ("disk-error",),
    "short": ("disk-error", "disk-full"),
    "EIO+power": ("disk-error", "power-failure"),
    "flip": ("bit-flip",),
    "cut": ("truncate",),
}


@asynccontextmanager
async def open_bench(subject: Subject) -> AsyncIterator[Bench]:
    """Create a bench with its own addresses and temporary directory. Its nodes are not started."""
    spec = ClusterSpec(
        system=subject.system, nodes=subject.nodes, version=subject.version, seed=subject.seed, links=False
    )
    kind: type[Bench] = NodeBench if subject.nodes == 1 else ClusterBench
    with ExitStack() as afterwards:
        async with spawn_cluster(spec, boot=False, driver=subject.new_driver()) as cluster:
            bench = ProgramBench(subject, cluster) if subject.program else kind(subject, cluster)
            afterwards.callback(bench.fork_server.close)
            if subject.program:
                afterwards.enter_context(bench.fork_server.in_use())
            yield bench


async def run_experiment(bench: Bench, experiment: Experiment, timeout: float) -> ExperimentResult:
    """Run one experiment and return its outcome. `timeout` limits each wait for a node."""
    began = time.monotonic()
    try:
        outcome = await bench.run(experiment, timeout)
    except (ClusterError, WorkloadFailed, Undecided, plugins.BadExtension, OSError) as error:
        outcome = ExperimentResult(error=str(error) or type(error).__name__)
    # A node may refuse to use a corrupted file.
    symptoms = [one for one in outcome.symptoms if experiment.mode not in CORRUPTIONS or one.kind not in OUTAGES]
    if verdict := take_verdict(bench, experiment.trail):
        outcome = replace(outcome, assertions=verdict.stats)
        if verdict.validity is Validity.INVALID and outcome.state is not None:
            facts = frozenset[tuple[object, ...]](("assertion", name) for name in verdict.stats["failed"])
            symptoms.append(
                RecoverySymptom(verdict.anomalies[0].name, tuple(one.message for one in verdict.anomalies), facts)
            )
        elif verdict.validity is not Validity.VALID:
            outcome = replace(outcome, error=outcome.error or verdict.reason)
    launch = bench.launch(outcome.node) if symptoms else None
    seconds = time.monotonic() - began
    return replace(outcome, symptoms=symptoms, launch=launch, observed=bench.take_observed(), seconds=seconds)


def take_verdict(bench: Bench, trail: Sequence[Injection] = ()) -> Verdict | None:
    """Judge and discard the assertions in the system's own code since the last call, if there are any."""
    assertions = bench.cluster.assertions()
    while bench.cluster.assertion_files:
        bench.cluster.assertion_files.pop().unlink(missing_ok=True)
    kinds = {kind for fault in trail for kind in KINDS.get(fault.mode, ("power-failure",))}
    return verdict_of(assertions, dict.fromkeys(bench.cluster.nodes, kinds)) if assertions else None


def run_batch(subject: Subject, timeout: float, experiments: Sequence[Experiment]) -> list[ExperimentResult]:
    """Run the experiments one after another on a new cluster. A Dask worker calls this function."""

    async def run() -> list[ExperimentResult]:
        async with open_bench(subject) as bench:
            with bench.fork_server.in_use():
                return [await run_experiment(bench, experiment, timeout) for experiment in experiments]

    return cancellation.run(run())
