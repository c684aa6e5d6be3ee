"""Runs an exploration: records the workload, runs the planned experiments, and confirms the findings."""

from __future__ import annotations

import asyncio
import itertools
import math
import time
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TypeVar

import msgspec

from seatrial.checkers.base import Verdict
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.logs import routine_patterns
from seatrial.harness.environments.local.linux.seccomp_confinement import Observation, Seen
from seatrial.harness.environments.local.persistence import NAMES
from seatrial.harness.explore import builds, ledger
from seatrial.harness.explore.bench import Bench, WorkloadFailed
from seatrial.harness.explore.budget import CANCEL_AT, REQUIRED_FROM, SHRINKING, Budget
from seatrial.harness.explore.cluster_bench import LAGGING
from seatrial.harness.explore.cluster_plan import ClusterPlan
from seatrial.harness.explore.confirmation import LIVE, SHRINK_TIMEOUTS, Confirmation, Confirmer, Contradicted
from seatrial.harness.explore.experiments import open_bench, run_batch, run_experiment, take_verdict
from seatrial.harness.explore.findings import Failure, Finding, group
from seatrial.harness.explore.omissions import Omissions
from seatrial.harness.explore.plan import NodePlan, Plan, PlannedExperiment, unsynced_acknowledgement
from seatrial.harness.explore.records import (
    MODE_GROUPS,
    OUTAGES,
    Experiment,
    ExperimentResult,
    Harm,
    Incarnation,
    Injection,
    Phase,
)
from seatrial.harness.explore.subject import Subject
from seatrial.harness.trial.runners.dask_runner import on_workers
from seatrial.lifetimes import cancellation

T = TypeVar("T")
TIMEOUT_MIN_S = 2.0
TIMEOUT_FACTOR = 4  # An experiment may take this many times as long as the baseline recovery.
# The timeout is multiplied by this when a failure is confirmed, so that a slow start is not reported as a bug.
CONFIRMATION_FACTOR = 5
DEADLINE_POLL_S = 0.1
CHECKPOINT_EVERY_S = 30.0
WORKLOAD_SHARE = 0.05
OPERATIONS_MIN = 12
RECORDINGS_MAX = 8  # Each recording can reveal further files that the program changes outside its directory.
LARGE_FILES_BYTES = 32 << 20
BATCH = 8  # Experiments per Dask task.


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The fault modes to explore, and the resources to use."""

    modes: Collection[str] = MODE_GROUPS["all"]
    budget_s: float = math.inf
    jobs: int = 1
    on: str | None = None
    may_shorten: bool = False  # Whether a slow store may get fewer operations.
    may_overrun: bool = False  # Whether the exploration outlasts the budget until it has crashed every site.
    phases: Collection[str] = ()  # If there are any, only these phases get faults.
    stops_at_failure: bool = False

    def operations(self, wanted: int, write_s: float) -> int:
        """Return the length of a workload that leaves most of the budget to the experiments, which may repeat it."""
        affordable = WORKLOAD_SHARE * self.budget_s / write_s if self.may_shorten and write_s else wanted
        return int(min(wanted, max(OPERATIONS_MIN, affordable)))


class Checkpoint(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of an exploration, from which it can be resumed."""

    subject: Subject
    modes: tuple[str, ...]
    settled: dict[str, bool] = {}  # The argument `earlier` of `Plan`.
    findings: list[tuple[Injection, ...]] = []  # The faults of each finding so far.
    observed: frozenset[Observation] = frozenset()  # These two are the ledger of the experiments that have passed.
    unchecked: tuple[ledger.Untested, ...] = ()
    build: dict[str, str] = {}  # See `builds.Build`. If it is empty, the build cannot be compared.


Progress = Callable[
    [str, Sequence[PlannedExperiment]], None
]  # It receives the name of the current activity, and the plan.
Save = Callable[["Exploration"], None]


@dataclass(slots=True, kw_only=True)
class Exploration:
    """The result of an exploration."""

    subject: Subject
    recorded: Sequence[Incarnation]  # The run without faults, for each node.
    plan: Plan
    version: str | None
    build: dict[str, str] = field(default_factory=dict)
    findings: list[Finding] = field(default_factory=list)
    confirmations: dict[tuple[PlannedExperiment, str], Confirmation] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    assertions: Verdict | None = None  # On those in the system's own code, during the recording.
    routine: frozenset[str] = frozenset()  # The patterns of error lines that a healthy node also logs.
    budget: Budget
    recording_s: float = 0.0
    jobs: int = 1  # The number of experiments that ran at a time.
    timeout: float  # The limit of each wait for a node.
    earlier_findings: Sequence[tuple[Injection, ...]] = ()  # Those of a resumed run that have not run again yet.
    observed: set[Observation] = field(default_factory=set)
    faultless: frozenset[Observation] = frozenset()  # Those of `observed` that the recording made.
    unchecked: dict[str, ledger.Untested] = field(default_factory=dict)  # The damaged files of the user, by kind.

    def untested(self) -> list[ledger.Untested]:
        """Return the gaps in the test: hung commands, unchecked files, and actions that were diverted or refused."""
        hangs = ledger.of_hangs((entry.experiment.trail[-1], outcome) for entry, outcome in self.plan.outcomes())
        return [*hangs, *self.unchecked.values(), *ledger.of_observations(self.observed, self.faultless, self.subject)]

    def checkpoint(self) -> Checkpoint:
        firsts = (one.first for one in group(self.plan.entries, self.routine) if not one.first.is_remark)
        return Checkpoint(
            subject=self.subject.with_absolute_paths(),
            modes=tuple(self.plan.modes),
            settled=self.plan.settled(),
            findings=list(dict.fromkeys((*self.earlier_findings, *(one.entry.experiment.trail for one in firsts)))),
            observed=frozenset(self.observed),
            unchecked=tuple(self.unchecked.values()),
            build=self.build,
        )

    def confirmation(self, finding: Finding) -> Confirmation | None:
        return self.confirmations.get((finding.first.entry, finding.first.symptom.kind))

    def regroup(self) -> None:
        unsynced = {entry: one.cause(kind).unsynced for (entry, kind), one in self.confirmations.items()}
        self.findings = group(self.plan.entries, self.routine, unsynced)

    def fall_back_on_confirmed(self) -> None:
        """Represent each finding by a confirmed failure, in case there was no time to confirm a milder one."""
        for finding in self.findings:
            finding.failures.sort(key=lambda one: (one.entry, one.symptom.kind) not in self.confirmations)


async def explore(
    subject: Subject, limits: Limits, progress: Progress, save: Save, resumed: Checkpoint | None
) -> Exploration:
    """Explore a subject. Raises WorkloadFailed or ClusterError if the workload cannot be recorded.

    `save` is called now and then, and also if the exploration is interrupted. Raises BadTrial if `resumed` is the
    progress of another build.
    """
    async with AsyncExitStack() as stack:
        progress("recording", ())
        home = await stack.enter_async_context(open_bench(subject))
        build, earlier_build = builds.identify(home), resumed.build if resumed else {}
        continued_build, not_compared = build.continuing(earlier_build)
        budget = Budget(limits.budget_s, may_overrun=limits.may_overrun)  # The installation does not count.
        recorded = await _record(home, limits, probes=resumed is None)
        recording_s, faultless = budget.spent_s, home.take_observed()
        earlier = resumed.settled if resumed else {}
        plan: Plan
        if subject.nodes == 1:
            plan = NodePlan(recorded[0], limits.modes, earlier, subject.seed, limits.phases)
        else:
            plan = ClusterPlan(recorded, limits.modes, earlier, limits.phases)
        result = Exploration(
            subject=home.subject,
            recorded=recorded,
            plan=plan,
            version=home.cluster.driver.program_version or home.cluster.driver.version,
            build=continued_build or build.to_store(faultless),
            timeout=home.full_timeout,
            budget=budget,
            recording_s=recording_s,
            notes=[*_notes(home.subject, recorded), *not_compared],
            assertions=take_verdict(home),
            faultless=faultless,
            observed={*faultless, *(resumed.observed if resumed else ())},
            unchecked={one.kind: one for one in (resumed.unchecked if resumed else ())},
        )
        if (count := home.subject.operations) < subject.operations:
            result.notes.append(f"Writes are slow for this budget, so the workload has only {count} operations.")
        if earlier and not earlier_build:
            result.notes.append(builds.NOT_COMPARED)
        result.earlier_findings = resumed.findings if resumed else ()
        stack.callback(save, result)
        others = limits.jobs - 1 or (limits.on is not None)
        benches = [home, *[await stack.enter_async_context(open_bench(home.subject)) for _ in range(others)]]
        explorer = _Explorer(result, benches, progress, save, stops_at_failure=limits.stops_at_failure)
        portable = await explorer.run_baseline()
        usable = benches[: limits.jobs] if portable else [home]
        result.jobs = len(usable)
        await explorer.run(usable, limits.on if portable else None)
    result.regroup()
    result.fall_back_on_confirmed()
    if abstained := sum(one.abstained for _, one in plan.outcomes()):
        result.notes.append(
            f"In {abstained} of the experiments, the faulty node did not form a majority with the lagging nodes. "
            "These experiments checked only that the whole cluster heals it."
        )
    return result


async def _record(bench: Bench, limits: Limits, *, probes: bool) -> Sequence[Incarnation]:
    """Record the workload without faults. Raises WorkloadFailed.

    If the program lacked something outside its directory, such as a private copy of a file in the user's home, it gets
    that and is recorded again. With `probes`, a probe first decides how many operations to record.
    """
    wanted_operations = bench.subject.operations
    attempts = itertools.count(1)
    while True:
        may_repeat = next(attempts) < RECORDINGS_MAX
        try:
            if probes:
                await bench.probe()
                bench.learn(operations=limits.operations(wanted_operations, bench.write_s))
            recorded = await bench.record()
        except (WorkloadFailed, ClusterError, MemoryError) as error:
            if may_repeat and bench.provide_more(has_failed=True):
                continue
            if hint := _likely_cause(bench):
                raise WorkloadFailed(f"{str(error) or 'out of memory'}; {hint}") from error
            raise
        if not (may_repeat and bench.provide_more(has_failed=False)):
            return recorded


def _likely_cause(bench: Bench) -> str:
    """Return a hint if a recording probably failed because of a restriction that Seatrial imposes, or else ""."""
    if paths := ledger.outside_paths(bench.observed):
        return f"the program may not change {paths}, so keep such files in its directory, HOME or TMPDIR"
    size = sum(map(bench.bytes_stored, bench.cluster.nodes))
    if size < LARGE_FILES_BYTES:
        return ""
    return f"the files hold {size / 1e6:.0f} MB and a recording needs several times as much memory, so use less data"


async def replay(subject: Subject, experiment: Experiment) -> ExperimentResult:
    """Run the workload again and inject the faults of a finding."""
    async with open_bench(subject) as bench:
        return await run_experiment(bench, experiment.from_scratch(), min(bench.full_timeout, 10.0))


def _notes(subject: Subject, recorded: Sequence[Incarnation]) -> list[str]:
    """Return notes for the user about gaps in coverage, such as a recorded workload without a leader change."""
    notes = [problem for run in recorded for problem in run.problems]
    if subject.program is not None:
        return notes
    if subject.nodes == 1 and (file := unsynced_acknowledgement(recorded[0])):
        notes.append(f"The node acknowledged a request after writing to {file}, without any sync.")
    if not subject.failover:
        notes.append("The cluster did not serve without its leader, so no leader change and no vote was tested.")
    changes = [one for run in recorded for one in run.operations if one.kind in NAMES]
    catching_up = {one.label for one in changes if one.phase == f"{Phase.CATCH_UP}, {LAGGING}"}
    if subject.nodes > 1 and catching_up <= {one.label for one in changes if one.phase.startswith(Phase.RESTART)}:
        notes.append(
            "The lagging follower caught up without creating a new kind of file, so it probably installed no snapshot. "
            "More --operations or a lower snapshot threshold may force one."
        )
    return notes


class _Explorer:
    def __init__(
        self, result: Exploration, benches: Sequence[Bench], progress: Progress, save: Save, *, stops_at_failure: bool
    ) -> None:
        self._stops_at_failure = stops_at_failure
        self._user_files = ledger.UserFiles(result.recorded[0], result.subject.home_copies)
        self._hang_is_confirmed = False
        self._result = result
        self._plan = result.plan
        self._budget = result.budget
        self._benches = benches
        self._progress = progress
        self._save = save
        self._save_at = time.monotonic() + CHECKPOINT_EVERY_S
        self._is_stopped = False
        self._shrunk: set[tuple[PlannedExperiment, str]] = set()  # The confirmations whose requests have been reduced.
        has_independent_requests = result.subject.nodes == 1 and result.subject.workload_name() == "kv"
        self._omissions = Omissions(result.recorded[0]) if has_independent_requests else None
        self._repetitive = self._omissions.repetitive() if self._omissions else set()
        self._contradiction = ""
        self._long_timeout = result.timeout
        for bench in benches:
            bench.passed, bench.command_s = benches[0].passed, benches[0].command_s

    async def run_baseline(self) -> bool:
        """Run the first experiment, a simple kill, and derive the timeouts from the time that its recovery takes.

        Return whether experiments can run in parallel. They cannot if the node's files work only at their original path
        and address.
        """
        result, baseline, (home, *others) = self._result, self._plan.baseline, self._benches
        outcome = await run_experiment(home, baseline.experiment, result.timeout)
        self._enter_in_ledger(baseline, outcome)
        if outcome.symptoms and not result.subject.program and (paths := ledger.outside_paths(result.observed)):
            raise WorkloadFailed(
                f"the node does not recover from a kill, and may need {paths}; keep its data in its directory"
            )
        healthy = [log for _, log in outcome.logs if outcome.kinds.isdisjoint(OUTAGES)]
        result.routine = routine_patterns("\n".join([*(run.log for run in result.recorded), *healthy]))
        if outcome.recovery_s:
            result.timeout = min(result.timeout, max(TIMEOUT_MIN_S, TIMEOUT_FACTOR * outcome.recovery_s))
        self._long_timeout = min(self._long_timeout, CONFIRMATION_FACTOR * result.timeout)
        self._plan.complete(baseline, outcome)
        if not others or baseline.experiment.state is None:
            return True
        if shared := sorted(one.name for one in result.observed if one.kind is Seen.TEMPORARY):
            result.notes.append(f"Parallel runs could share {shared[0]}, so one experiment ran at a time.")
            return False
        # Remove the original directory, so that absolute paths in the node's files cannot lead back to it.
        home.lay_out(1, None)
        moved = await run_experiment(others[0], baseline.experiment, result.timeout)
        reaches_back = any(Path(one.name).is_relative_to(home.cluster.run.root.resolve()) for one in moved.observed)
        reaches_back |= home.cluster.data_directory(1).exists()
        portable = not moved.error and moved.kinds <= outcome.kinds and not reaches_back
        if not portable:
            result.notes.append("The node's files depend on its address or path, so one experiment ran at a time.")
        return portable

    async def run(self, benches: Sequence[Bench], scheduler: str | None) -> None:
        """Explore and confirm until the plan or the budget ends. The benches may be unusable afterwards."""
        work = asyncio.ensure_future(self._alternate(benches, scheduler))
        try:
            while not (await asyncio.wait([work], timeout=DEADLINE_POLL_S))[0]:
                if scheduler is None and self._is_overdue():
                    return
            work.result()
        finally:
            await cancellation.cancel_and_wait([work])

    def _is_overdue(self) -> bool:
        """Return whether the work in progress must be abandoned. The first finding is confirmed in any case."""
        if self._budget.left_s(CANCEL_AT) > 0:
            return False
        return bool(self._result.confirmations) or not (self._has_failure() or self._result.earlier_findings)

    def _has_failure(self) -> bool:
        outcomes = (outcome for entry, outcome in self._plan.outcomes() if entry.experiment.mode != "posix")
        return any(outcome.kinds - {Harm.PARTIAL} for outcome in outcomes)

    async def _alternate(self, benches: Sequence[Bench], scheduler: str | None) -> None:
        await self.repeat_findings(benches)
        while True:
            await (self.run_queue(benches) if scheduler is None else self.run_on_workers(scheduler))
            await self.confirm_findings(benches)
            if await self._confirm_hangs(benches):
                await self.confirm_findings(benches)
            if self._is_decided():
                return
            await _share(benches, partial(next, iter(self._result.findings), None), self._shrink)
            self._budget.release()
            if not self._budget.allows_experiment() or all(entry.taken for entry in self._plan.entries):
                return

    def _is_decided(self) -> bool:
        return self._stops_at_failure and self._has_failure()

    async def _confirm_hangs(self, benches: Sequence[Bench]) -> bool:
        """Check whether the commands that timed out really hang, by repeating their experiments with the full timeout.

        Stop at the first that hangs again. Return whether any experiment was repeated.
        """
        hung = [entry for entry, outcome in self._plan.outcomes() if outcome.hung_s]
        if not hung or self._hang_is_confirmed or self._is_decided():
            return False
        self._progress("waiting for a command that may hang", self._plan.entries)
        for bench in benches:
            bench.command_s = None  # Without a known duration, a command gets the full timeout.
        for entry in hung:
            outcome = await run_experiment(benches[0], entry.experiment, self._long_timeout)
            self._complete(entry, outcome)
            if outcome.hung_s:
                self._hang_is_confirmed = True
                break
        return True

    def _enter_in_ledger(self, entry: PlannedExperiment, outcome: ExperimentResult) -> None:
        """Record what an experiment left untested: diverted or refused actions, and damage that the check missed."""
        self._result.observed |= outcome.observed
        fault = entry.experiment.trail[-1]
        is_theoretical = fault.mode == "posix"
        corrupts_on_purpose = bool(fault.file)
        if outcome.state is None or outcome.symptoms or is_theoretical or corrupts_on_purpose:
            return
        # There are no symptoms. If a copy of one of the user's files is damaged anyway, the check does not cover it.
        for damaged in self._user_files.damaged(fault, outcome.state.operations):
            self._result.unchecked.setdefault(damaged.kind, damaged)

    def _next(self) -> PlannedExperiment | None:
        budget = self._budget
        if self._is_stopped or self._is_decided():
            return None
        if not budget.allows_experiment():
            return self._plan.pop_required() if budget.may_overrun else None
        is_late = bool(self._plan.earlier) or budget.left_s(REQUIRED_FROM) < 0
        if is_late and not self._has_failure():
            return self._plan.pop_required() or self._plan.pop()
        return self._plan.pop()

    def _complete(self, entry: PlannedExperiment, outcome: ExperimentResult) -> None:
        self._enter_in_ledger(entry, outcome)
        self._plan.complete(entry, outcome)
        if entry.experiment.mode != "posix":
            self._budget.reserve(entry.experiment.trail[-1], outcome, self._result.recording_s)
        self._progress("exploring", self._plan.entries)
        if time.monotonic() > self._save_at:
            self._save(self._result)
            self._save_at = time.monotonic() + CHECKPOINT_EVERY_S

    async def repeat_findings(self, benches: Sequence[Bench]) -> None:
        """Inject the faults of a resumed exploration's findings again, so that the new result includes them."""

        async def run(bench: Bench, trail: tuple[Injection, ...]) -> None:
            entry = PlannedExperiment(Experiment(trail=trail).from_scratch(), 0)
            outcome = await run_experiment(bench, entry.experiment, self._long_timeout)
            if not outcome.symptoms:
                outcome = ExperimentResult(error=f"the earlier failure after {trail[-1].describe()} did not recur")
            self._plan.entries.append(entry)
            self._complete(entry, outcome)

        await _share(benches, partial(next, iter(self._result.earlier_findings), None), run)
        self._result.earlier_findings = ()

    async def run_queue(self, benches: Sequence[Bench]) -> None:
        async def run(bench: Bench, entry: PlannedExperiment) -> None:
            short = self._shortened(entry.experiment)
            with bench.fork_server.in_use():
                outcome = await run_experiment(bench, short, self._result.timeout)
            # An overloaded host can cause an error or a missed trigger, so retry once with a longer timeout.
            if outcome.error or not outcome.reached:
                outcome = await run_experiment(bench, entry.experiment, self._long_timeout)
            else:
                entry.experiment = short
            self._complete(entry, outcome)

        await _share(benches, self._next, run)

    def _shortened(self, experiment: Experiment) -> Experiment:
        """Return the experiment without the repetitive requests before an error in maintenance or in the shutdown."""
        fault = experiment.trail[0]
        if experiment.state is not None or not fault.at.phase.startswith((Phase.MAINTENANCE, Phase.SHUTDOWN)):
            return experiment
        short = msgspec.structs.replace(fault, omitted=tuple(sorted(self._repetitive)))
        return replace(experiment, trail=(short,), pending=(short,))

    async def run_on_workers(self, scheduler: str) -> None:
        try:
            await asyncio.to_thread(self._feed_workers, scheduler)
        except asyncio.CancelledError:
            self._is_stopped = True  # The thread exits when the running ones have finished.
            raise

    def _feed_workers(self, scheduler: str) -> None:
        """Run the queued experiments on Dask workers, and then those that their results have queued."""
        function = partial(run_batch, self._result.subject.with_absolute_paths(), self._long_timeout)
        waiting: dict[int, PlannedExperiment] = {}

        def batches() -> Iterator[list[Experiment]]:
            while batch := list(itertools.islice(iter(self._next, None), BATCH)):
                waiting.update((id(entry.experiment), entry) for entry in batch)
                yield [entry.experiment for entry in batch]

        while first := next(remaining := batches(), None):
            for experiments, outcomes in on_workers(scheduler, function, itertools.chain([first], remaining), ahead=1):
                for experiment, outcome in zip(experiments, outcomes, strict=True):
                    self._complete(waiting.pop(id(experiment)), outcome)

    async def confirm_findings(self, benches: Sequence[Bench]) -> None:
        """Reproduce the first failure of each finding. If it does not recur, regroup the others and try again."""
        result = self._result
        while True:
            self._progress("confirming", self._plan.entries)
            if self._contradiction:
                self._discard_computed_failures()
            result.regroup()
            todo = [one.first for one in result.findings if not one.first.is_remark and not result.confirmation(one)]
            if not todo or self._is_overdue():
                return
            todo.sort(key=lambda one: one.symptom.timed_out)  # Waiting for a timeout could use up the budget.
            await _share(benches, partial(next, iter(todo), None), self._confirm)

    async def _confirm(self, bench: Bench, failure: Failure) -> None:
        entry, kind = failure.entry, failure.symptom.kind
        confirmer = Confirmer(bench, failure, self._result.timeout, self._long_timeout)
        if control := await confirmer.fails_with_less():
            entry.experiment, entry.outcome = control
            return
        try:
            confirmation = await confirmer.confirm(self._plan)
        except Contradicted as contradiction:
            self._contradiction = str(contradiction)
            return
        assert entry.outcome is not None
        if confirmation is not None:
            self._result.confirmations[entry, kind] = confirmation
        elif failure.symptom.timed_out and confirmer.last.reached and not confirmer.last.error:  # It was only slow.
            entry.outcome = confirmer.last
        else:
            others = [symptom for symptom in entry.outcome.symptoms if symptom.kind != kind]
            error = f"{kind} was observed once and did not recur: {failure.symptom.details[0]}"
            entry.outcome = replace(entry.outcome, symptoms=others, error=error)

    async def _shrink(self, bench: Bench, finding: Finding) -> None:
        first, found = finding.first, self._result.confirmation(finding)
        if self._omissions is None or found is None or not found.replays:
            return
        # Without the facts of the first fault, a second one could be blamed for them.
        if (first.entry, first.symptom.kind) in self._shrunk or first.entry.experiment.inherited:
            return
        if first.symptom.timed_out and SHRINKING * self._budget.seconds < SHRINK_TIMEOUTS * self._result.timeout:
            return
        self._shrunk.add((first.entry, first.symptom.kind))
        deadline = time.monotonic() + min(SHRINKING * self._budget.seconds, self._budget.left_s(1))
        confirmer = Confirmer(bench, first, self._result.timeout, self._long_timeout)
        shortest = await confirmer.shrink(found, self._omissions, deadline)
        self._result.confirmations[first.entry, first.symptom.kind] = replace(found, shortest=shortest)

    def _discard_computed_failures(self) -> None:
        """Turn each failure that rests on the persistence model into an error, since the model is wrong here."""
        live = {entry for (entry, _), one in self._result.confirmations.items() if one.how == LIVE}
        for entry, outcome in self._plan.outcomes():
            computed = entry.experiment.state is not None or not all(one.is_live for one in entry.experiment.trail)
            if computed and entry not in live and outcome.symptoms:
                entry.outcome = ExperimentResult(error=self._contradiction)


async def _share(
    benches: Sequence[Bench], take: Callable[[], T | None], run: Callable[[Bench, T], Awaitable[None]]
) -> None:
    """Run each item that `take` returns on an idle bench, until none is queued or running. `run` may queue more."""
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
        await cancellation.cancel_and_wait(running)
