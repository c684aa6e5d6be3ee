"""Runs crash and I/O error experiments on benches, which are clusters that are reused between experiments.

If the harness itself fails during an experiment, the error is stored in `Outcome.error`.
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.explore.assertions import take_verdict, with_assertions
from seatrial.harness.explore.bench import Bench, WorkloadFailed
from seatrial.harness.explore.cluster_bench import ClusterBench
from seatrial.harness.explore.conversation import Undecided
from seatrial.harness.explore.node_bench import NodeBench
from seatrial.harness.explore.program_bench import ProgramBench
from seatrial.harness.explore.records import Experiment, Outcome
from seatrial.harness.explore.subject import Subject
from seatrial.harness.local.spawn import spawn_cluster
from seatrial.inputs import cancellation, plugins


@asynccontextmanager
async def open_bench(subject: Subject) -> AsyncIterator[Bench]:
    """Create a reusable cluster for experiments, with its own addresses and temporary directory.

    Its nodes are not started.
    """
    spec = ClusterSpec(
        system=subject.system, nodes=subject.nodes, version=subject.version, seed=subject.seed, links=False
    )
    async with spawn_cluster(spec, boot=False, driver=subject.new_driver()) as cluster:
        yield (ProgramBench if subject.program else NodeBench if subject.nodes == 1 else ClusterBench)(subject, cluster)


async def run_experiment(bench: Bench, experiment: Experiment, timeout: float) -> Outcome:
    """Run one experiment and return its outcome. `timeout` limits each wait for a node."""
    began = time.monotonic()
    try:
        outcome = await bench.run(experiment, timeout)
    except (ClusterError, WorkloadFailed, Undecided, plugins.BadExtension, OSError) as error:
        outcome = Outcome(error=str(error) or type(error).__name__)
    outcome = with_assertions(outcome, take_verdict(bench.cluster, experiment.trail))
    return replace(outcome, seconds=time.monotonic() - began)


def run_batch(subject: Subject, timeout: float, experiments: Sequence[Experiment]) -> list[Outcome]:
    """Run the experiments one after another on a new cluster. A Dask worker calls this function."""

    async def run() -> list[Outcome]:
        async with open_bench(subject) as bench:
            return [await run_experiment(bench, experiment, timeout) for experiment in experiments]

    return cancellation.run(run())
