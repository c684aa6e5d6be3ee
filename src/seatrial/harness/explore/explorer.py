"""Runs an exploration: records the workload, runs the planned experiments, and confirms the findings."""

from __future__ import annotations

import asyncio
import itertools
import math
import time
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TypeVar

from seatrial.harness.explore.bench import Bench
from seatrial.harness.explore.cluster_bench import LAGGING
from seatrial.harness.explore.experiments import open_bench, run_batch, run_experiment
from seatrial.harness.explore.findings import Failure, Finding, group
from seatrial.harness.explore.logs import routine_patterns
from seatrial.harness.explore.plan import ClusterPlan, Entry, NodePlan, Plan
from seatrial.harness.explore.records import (
    CATCH_UP,
    MODES,
    OUTAGES,
    RESTART,
    Experiment,
    Incarnation,
    Outcome,
)
from seatrial.harness.explore.subject import Subject
from seatrial.harness.local.persistence import NAMES
from seatrial.harness.trial.dask_runner import on_workers

T = TypeVar("T")
TIMEOUT_MIN_S = 2.0
TIMEOUT_FACTOR = 4  # An experiment may take this many times as long as the baseline recovery.
# The timeout is multiplied by this when a failure is confirmed, so that a slow start is not reported as a bug.
CONFIRMATION_FACTOR = 5
CONFIRMATION_GRACE_S = 60.0
BATCH = 8  # Experiments per Dask task.


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The fault modes to explore, and the resources to use."""

    modes: Collection[str] = tuple(MODES)
    budget_s: float = math.inf
    jobs: int = 1
    on: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Confirmation:
    """The result of reproducing a failure."""

    how: str
    outcome: Outcome
    file_systems: str


@dataclass(slots=True, kw_only=True)
class Exploration:
    """The result of an exploration."""

    subject: Subject
    recorded: Sequence[Incarnation]  # The run without faults, for each node.
    plan: Plan
    version: str | None
    commands: Mapping[int, Sequence[str]]  # Each node's command line, with $DATA in place of its directory.
    findings: list[Finding] = field(default_factory=list)
    confirmations: dict[tuple[Entry, str], Confirmation] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    routine: frozenset[str] = frozenset()  # The patterns of error lines that a healthy node also logs.
    seconds: float = 0.0

    def confirmation(self, finding: Finding) -> Confirmation | None:
        return self.confirmations.get((finding.first.entry, finding.first.symptom.kind))


async def explore(subject: Subject, limits: Limits, progress: Callable[[str, Sequence[Entry]], None]) -> Exploration:
    """Explore a subject. Raises WorkloadFailed or ClusterError if the workload cannot be recorded."""
    began = time.monotonic()
    async with AsyncExitStack() as stack:
        progress("recording", ())
        home = await stack.enter_async_context(open_bench(subject))
        home.subject = await home.probe()
        recorded = await home.record()
        plan = NodePlan(recorded[0], limits.modes) if subject.nodes == 1 else ClusterPlan(recorded, limits.modes)
        version, commands = home.cluster.driver.version, {node: home.command_line(node) for node in home.cluster.nodes}
        result = Exploration(subject=home.subject, recorded=recorded, plan=plan, version=version, commands=commands)
        result.notes += _notes(home.subject, recorded)
        others = limits.jobs - 1 or (limits.on is not None)
        benches = [home, *[await stack.enter_async_context(open_bench(home.subject)) for _ in range(others)]]
        explorer = _Explorer(result, benches, began + limits.budget_s, progress)
        portable = await explorer.run_baseline()
        if limits.on is not None and portable:
            await explorer.run_on_workers(limits.on)
        else:
            await explorer.run_queue(benches[: limits.jobs] if portable else [home])
        await explorer.confirm_findings(benches[: limits.jobs] if portable else [home])
    if abstained := sum(entry.outcome is not None and entry.outcome.abstained for entry in plan.entries):
        result.notes.append(
            f"In {abstained} of the experiments, the faulty node did not form a majority with the lagging nodes. "
            "These experiments checked only that the whole cluster heals it."
        )
    result.seconds = time.monotonic() - began
    return result


async def replay(subject: Subject, experiment: Experiment) -> Outcome:
    """Run the workload again and inject the faults of a finding."""
    async with open_bench(subject) as bench:
        return await run_experiment(bench, experiment.from_scratch(), min(bench.full_timeout, 10.0))


def _notes(subject: Subject, recorded: Sequence[Incarnation]) -> list[str]:
    """Return notes for the user about gaps in coverage, such as a recorded workload without a leader change."""
    notes = [problem for run in recorded for problem in run.problems]
    if not subject.failover:
        notes.append(
            "The cluster did not serve without its leader, so there was no leader change and no test of votes."
        )
    changes = [one for run in recorded for one in run.operations if one.kind in NAMES]
    catching_up = {one.label for one in changes if one.phase == f"{CATCH_UP}, {LAGGING}"}
    if subject.nodes > 1 and catching_up <= {one.label for one in changes if one.phase.startswith(RESTART)}:
        notes.append(
            "The lagging follower caught up without creating a new kind of file, so it probably installed no snapshot. "
            "More --operations or a lower snapshot threshold may force one."
        )
    return notes


class _Explorer:
    def __init__(
        self,
        result: Exploration,
        benches: Sequence[Bench],
        deadline: float,
        progress: Callable[[str, Sequence[Entry]], None],
    ) -> None:
        self._result = result
        self._plan = result.plan
        self._benches = benches
        self._deadline = deadline
        self._progress = progress
        self._timeout = self._long_timeout = benches[0].full_timeout

    async def run_baseline(self) -> bool:
        """Run the first experiment, a simple kill, and derive the timeouts from the time that its recovery takes.

        Return whether experiments can run in parallel. They cannot if the node's files work only at their original path
        and address.
        """
        baseline = self._plan.baseline
        outcome = await run_experiment(self._benches[0], baseline.experiment, self._timeout)
        self._result.routine = routine_patterns("\n".join(run.log for run in self._result.recorded))
        if not _kinds(outcome).intersection(OUTAGES):
            self._result.routine |= routine_patterns("\n".join(log for _, log in outcome.logs))
        if outcome.recovery_s:
            self._timeout = min(self._timeout, max(TIMEOUT_MIN_S, TIMEOUT_FACTOR * outcome.recovery_s))
        self._long_timeout = min(self._long_timeout, CONFIRMATION_FACTOR * self._timeout)
        self._plan.complete(baseline, outcome)
        if len(self._benches) == 1 or baseline.experiment.state is None:
            return True
        home = self._benches[0]
        # Remove the original directory, so that absolute paths in the node's files cannot lead back to it.
        home.lay_out(1, None)
        moved = await run_experiment(self._benches[1], baseline.experiment, self._timeout)
        portable = not moved.error and _kinds(moved) <= _kinds(outcome) and not home.cluster.data_directory(1).exists()
        if not portable:
            self._result.notes.append(
                "The node's files depend on its address or path, so one experiment ran at a time."
            )
        return portable

    def _next(self) -> Entry | None:
        return self._plan.pop() if time.monotonic() < self._deadline else None

    def _complete(self, entry: Entry, outcome: Outcome) -> None:
        self._plan.complete(entry, outcome)
        self._progress("exploring", self._plan.entries)

    async def run_queue(self, benches: Sequence[Bench]) -> None:
        async def run(bench: Bench, entry: Entry) -> None:
            outcome = await run_experiment(bench, entry.experiment, self._timeout)
            # An overloaded host can cause an error or a missed trigger, so retry once with a longer timeout.
            if outcome.error or not outcome.reached:
                outcome = await run_experiment(bench, entry.experiment, self._long_timeout)
            self._complete(entry, outcome)

        await _share(benches, self._next, run)

    async def run_on_workers(self, scheduler: str) -> None:
        try:
            await asyncio.to_thread(self._feed_workers, scheduler)
        except asyncio.CancelledError:
            self._deadline = 0  # Stop submitting batches. The thread exits when the running ones have finished.
            raise

    def _feed_workers(self, scheduler: str) -> None:
        """Run the queued experiments on Dask workers.

        Results can queue more experiments, so repeat until none is left.
        """
        function = partial(run_batch, self._result.subject.with_absolute_paths(), self._long_timeout)
        waiting: dict[int, Entry] = {}

        def batches() -> Iterator[list[Experiment]]:
            while batch := list(itertools.islice(iter(self._next, None), BATCH)):
                waiting.update((id(entry.experiment), entry) for entry in batch)
                yield [entry.experiment for entry in batch]

        while first := next(remaining := batches(), None):
            for experiments, outcomes in on_workers(scheduler, function, itertools.chain([first], remaining), ahead=1):
                for experiment, outcome in zip(experiments, outcomes, strict=True):
                    self._complete(waiting.pop(id(experiment)), outcome)

    async def confirm_findings(self, benches: Sequence[Bench]) -> None:
        """Confirm each finding, which is a group of similar failures, by reproducing its first failure.

        If that failure does not recur, the remaining failures are grouped again and the next one is tried.
        """
        result = self._result
        deadline = max(self._deadline, time.monotonic()) + CONFIRMATION_GRACE_S
        while True:
            self._progress("confirming", self._plan.entries)
            result.findings = group(self._plan.entries, result.routine)
            todo = [one.first for one in result.findings if not one.first.is_remark and not result.confirmation(one)]
            if not todo or time.monotonic() > deadline:
                return
            await _share(benches, partial(next, iter(todo), None), self._confirm)

    async def _confirm(self, bench: Bench, failure: Failure) -> None:
        entry, kind = failure.entry, failure.symptom.kind
        experiment = entry.experiment
        live = all(MODES[fault.mode].certainty == "certain" for fault in experiment.trail)
        how = "on a live process and its real directory" if live else "in a new recording, with the persistence model"
        clustered = self._result.subject.nodes > 1
        if clustered:
            how = "in a second live trial" + ("" if live else ", with the persistence model")
        outcome = await run_experiment(bench, experiment.from_scratch(), self._long_timeout)
        if kind not in _kinds(outcome):
            how = how if clustered else "by repeating the experiment; a new run from the first boot did not show it"
            outcome = await run_experiment(bench, experiment, self._long_timeout)
        else:
            experiment = experiment.from_scratch()
        if kind in _kinds(outcome):
            file_systems = await self._file_systems(bench, experiment, kind)
            self._result.confirmations[entry, kind] = Confirmation(how=how, outcome=outcome, file_systems=file_systems)
            return
        assert entry.outcome is not None
        # An anomaly in the history proves a bug, even if a live run cannot reproduce the timing.
        if clustered and kind not in OUTAGES:
            how, systems = "in one of three live trials", MODES[experiment.mode].file_systems
            self._result.confirmations[entry, kind] = Confirmation(how=how, outcome=entry.outcome, file_systems=systems)
            return
        others = [symptom for symptom in entry.outcome.symptoms if symptom.kind != kind]
        if failure.symptom.timed_out and outcome.reached and not outcome.error:  # The node was only slow.
            entry.outcome = outcome
        else:
            error = f"{kind} was observed once and did not recur: {failure.symptom.details[0]}"
            entry.outcome = replace(entry.outcome, symptoms=others, error=error)

    async def _file_systems(self, bench: Bench, experiment: Experiment, kind: str) -> str:
        strongest = max((fault.mode for fault in experiment.trail), key=list(MODES).index)
        if strongest in ("power", "rollback"):
            protected = replace(experiment.from_scratch(), auto_da_alloc=True)
            outcome = await run_experiment(bench, protected, self._long_timeout)
            if outcome.reached and not outcome.error and kind not in _kinds(outcome) and experiment.state is None:
                return "ext4 with noauto_da_alloc, and others that do not flush a file when it replaces another"
        return MODES[strongest].file_systems


def _kinds(outcome: Outcome) -> set[str]:
    return {symptom.kind for symptom in outcome.symptoms}


async def _share(
    benches: Sequence[Bench], take: Callable[[], T | None], run: Callable[[Bench, T], Awaitable[None]]
) -> None:
    """Process items concurrently, with one item at a time on each of the clusters in `benches`.

    `take()` returns the next item, or None if none is queued. `run(bench, item)` processes an item and may queue more.
    This returns when no item is queued or running.
    """
    idle = list(benches)
    running: dict[asyncio.Future[None], Bench] = {}
    try:
        while True:
            while idle and (item := take()) is not None:
                bench = idle.pop(0)
                running[asyncio.ensure_future(run(bench, item))] = bench
            if not running:
                return
            for task in (await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED))[0]:
                idle.append(running.pop(task))
                task.result()
    finally:
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
