"""Runs one experiment on a bench: inject the pending faults, restart the node, and check it."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import replace

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.explore.bench import Bench, WorkloadFailed, open_bench
from seatrial.harness.explore.conversation import Undecided
from seatrial.harness.explore.records import (
    NOT_SITES,
    PARTIAL,
    SYNC_THEN_POWER,
    UNAVAILABLE,
    Experiment,
    Fault,
    Incarnation,
    Outcome,
    State,
)
from seatrial.harness.explore.target import Target
from seatrial.harness.local.linux.disk_faults import Trigger
from seatrial.history import OpType
from seatrial.inputs import cancellation, plugins

# Recovery may skip damage without removing it. The writes that follow are then lost at the next start.
RESTARTED_TWICE = ("torn", "hole")


async def run_experiment(bench: Bench, experiment: Experiment, timeout: float) -> Outcome:
    """Return the outcome. `timeout` limits each wait for the node."""
    began = time.monotonic()
    try:
        outcome = await _run(bench, experiment, timeout)
    except (ClusterError, WorkloadFailed, Undecided, plugins.BadExtension, OSError) as error:
        outcome = Outcome(error=str(error) or type(error).__name__)
    return replace(outcome, seconds=time.monotonic() - began)


def run_batch(target: Target, timeout: float, experiments: Sequence[Experiment]) -> list[Outcome]:
    """Run experiments on a new bench. A Dask worker calls this function."""

    async def run() -> list[Outcome]:
        async with open_bench(target) as bench:
            return [await run_experiment(bench, experiment, timeout) for experiment in experiments]

    return cancellation.run(run())


async def _run(bench: Bench, experiment: Experiment, timeout: float) -> Outcome:
    state, logs, remarks = experiment.state, [], []
    if state is not None:
        bench.lay_out(state)
    for fault in experiment.pending:
        reads = fault.at.label.split()[0] in NOT_SITES
        if state is None:
            faulty = await bench.run_workload(_trigger(fault), timeout, reads=reads)
        else:
            faulty = await bench.recover(state, _trigger(fault), timeout, reads=reads)
        state = _state_after(faulty, fault, auto_da_alloc=experiment.auto_da_alloc)
        if state is None:
            return Outcome(reached=False)
        if not state.unsynced_remain:  # After a kill, the node restarts on the real directory and not on a model.
            bench.lay_out(state)
        logs.append((f"the run with {fault.describe()}", faulty.log))
        remarks = [one for one in faulty.symptoms if fault.is_error and one.facts - experiment.inherited]
    assert state is not None
    recovery = last = await bench.recover(state, None, timeout, reads=experiment.records_reads)
    logs.append(("the next start, without faults", recovery.log))
    if not recovery.symptoms and experiment.mode in RESTARTED_TWICE:
        again = recovery.crash(len(recovery.operations), "kill")
        assert again is not None
        last = await bench.recover(again, None, timeout, reads=False)
        logs.append(("a second start, after new writes and a kill", last.log))
    symptoms = [one for one in last.symptoms if one.kind in UNAVAILABLE or one.facts - experiment.inherited]
    if remarks and not symptoms:
        symptoms = [remarks[0]._replace(kind=PARTIAL)]
    return Outcome(symptoms=symptoms, state=state, recovery=recovery, logs=logs)


def _trigger(fault: Fault) -> Trigger | None:
    if fault.is_error:
        action, point = "EIO" if fault.mode == SYNC_THEN_POWER else fault.mode, fault.at
    elif fault.mode == "kill" and fault.following is not None:
        action, point = "stop", fault.following
    else:
        return None
    return Trigger(action=action, label=point.label, phase=point.phase, nth=point.nth)


def _state_after(run: Incarnation, fault: Fault, *, auto_da_alloc: bool) -> State | None:
    """Return the state that the fault leaves, or None if the run did not reach the fault."""
    end = len(run.operations)
    if _trigger(fault) is not None and not run.fired:
        return None
    if fault.mode == SYNC_THEN_POWER:
        # The model lets a later sync save the data, so the power fails at the first acknowledgement after the error.
        failed = next(index for index in range(run.first, end) if run.operations[index].error)
        answers = (step.answered for step in run.steps if step.completion.type is OpType.OK and step.answered > failed)
        return run.crash(next(answers, end), "power", auto_da_alloc=auto_da_alloc)
    if fault.is_error or fault.mode == "kill":
        return run.crash(end, "kill")
    # Background threads can shift the count between runs, so the nearest occurrence is used.
    same = [
        (abs(point.nth - fault.at.nth), index) for index, point in run.points().items() if point[:2] == fault.at[:2]
    ]
    states = (run.crash(index + 1, fault.mode, auto_da_alloc=auto_da_alloc) for _, index in sorted(same))
    return next((state for state in states if state is not None), None)
