"""`seatrial run --repeat 500` or `--budget 30m`: runs a trial with consecutive seeds, locally or on a Dask cluster.

The runs take place in worker processes. The directory of each is `seed-N`, and is kept unless the run was VALID. The
overall verdict is the worst of all runs. A run that ended without a verdict is UNKNOWN.
"""

from __future__ import annotations

import dataclasses
import json as json_library
import math
import shlex
import shutil
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from itertools import count, islice, takewhile
from pathlib import Path
from typing import Any, Final, Protocol

from msgspec.structs import asdict, replace

from seatrial.engine.bundle import Bundle
from seatrial.engine.coverage import Coverage
from seatrial.env import RealClock
from seatrial.exit_status import EXIT_STATUS, INTERRUPTED, print_error
from seatrial.harness.drivers.notices import announce_notices
from seatrial.harness.environments.local.footprint import Footprint
from seatrial.harness.output.report.console import Console, Progress
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.departures import ENGINE
from seatrial.harness.trial.judge.verdict import relocate
from seatrial.harness.trial.live.phases import EngineFailed
from seatrial.harness.trial.runners.capacity import Load
from seatrial.harness.trial.runners.coverage_command import require_coverage, write_lcov
from seatrial.harness.trial.runners.dask_runner import COUNT_EVERY_S, DaskWorkers, NoWorkers
from seatrial.harness.trial.runners.dispatch import complete_run, describe_failure, run_in_environment
from seatrial.harness.trial.runners.finished import Finished, Usage
from seatrial.harness.trial.runners.guests import dismiss_guests, guest_of
from seatrial.harness.trial.runners.pace import own_cpu_s
from seatrial.harness.trial.runners.repeat_summary import RepeatedRuns, describe_run
from seatrial.harness.trial.runners.workers import Call, Lost, Workers
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.obstacles import require_workable_plan
from seatrial.harness.trial.settings.output_directory import fresh_directory, require_place_for_junit, run_output
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve
from seatrial.output_files import write_output
from seatrial.text.preparations import preparations

OVERTIME_S: Final = 3600.0  # the time beyond its duration that a run has to download its system, start, read and check
PROGRESS_EVERY_S: Final = 1.0
TRIES: Final = 3  # Give up after this many runs if all of them failed before they could be checked.
TIME_LIMIT: Final = "time-limit"  # the subject of the doubt about an abandoned job

Files = dict[str, bytes]


@dataclass(frozen=True, slots=True, kw_only=True)
class Repeats:
    """The settings for running a trial repeatedly with consecutive seeds.

    `runs` limits the number of runs, and `budget_s` the time in which new runs are started. The runs use `jobs` local
    processes, or the Dask scheduler at the address `on`. With None, a search fits their number to the host.
    """

    runs: int | None = None
    budget_s: float | None = None
    jobs: int | None = 1
    on: str | None = None
    keep_going: bool = False

    def __post_init__(self) -> None:
        if self.runs is None and self.budget_s is None:
            raise BadTrial("--jobs and --on apply only to repeated runs; add --repeat 20 or --budget 30m")
        if any(number is not None and number <= 0 for number in (self.runs, self.budget_s, self.jobs)):
            raise BadTrial("--repeat, --budget and --jobs must be greater than 0")

    def seeds(self, first: int) -> Iterator[int]:
        clock = RealClock()
        end_us = clock.now_us() + (self.budget_s or float("inf")) * 1e6
        return takewhile(lambda seed: seed == first or clock.now_us() < end_us, islice(count(first), self.runs))


@dataclass(frozen=True, slots=True)
class Job:
    """One run of a trial with a seed.

    The worker calls `examine` before it deletes any file. The result becomes `Finished.examination`. The
    directory of a VALID run is deleted, unless it has a problem or `keeps` is true of that result. Without
    `completes`, a run that is kept has no report and no bundle until the caller passes it to
    `dispatch.complete_run`.
    """

    trial: Trial
    seed: int
    examine: Callable[[RunDirectory, RunSummary], object] | None = None
    keeps: Callable[[Any], bool] | None = None
    completes: bool = True
    place: str = ""  # a subdirectory, for a job whose seed another job may have too
    budget_s: float | None = None  # of the search that the job belongs to
    timeout_s: float = math.inf  # after which its worker is killed
    ends_if_slow: bool = False  # whether it is given up if the engine is too slow for the system
    keeps_going: bool = False  # after proven harm, even without --keep-going
    suspect: RunSummary | None = None  # its failure beside other clusters, because of which it now runs alone


def repeat_command(
    trial: Trial,
    repeats: Repeats,
    *,
    out: Path | None,
    json: bool,
    junit_file: Path | None,
    then: Callable[[RunDirectory, RunSummary], None] | None,
    lcov: Path | None = None,
) -> int:
    """Run the trial with each seed, print the failures, and return the exit status.

    `then` is called at the end with the directory and the verdict of the first INVALID run, if there is one. Raises
    BadTrial.
    """
    prepared = Prepared.of(trial)
    announce_notices(prepared.driver)
    require_workable_plan(prepared)
    require_place_for_junit(junit_file)
    require_coverage(lcov, trial.environment)
    with run_output(out, fresh_directory(trial)) as directory:
        trial.save(directory.trial)
        status = _repeat(trial, repeats, directory.root, json=json, junit_file=junit_file, then=then)
    write_lcov(directory.root, lcov)
    return status


def _repeat(
    trial: Trial,
    repeats: Repeats,
    root: Path,
    *,
    json: bool,
    junit_file: Path | None,
    then: Callable[[RunDirectory, RunSummary], None] | None,
) -> int:
    print(f"seeds from {trial.seed} on, in {root}", file=sys.stderr, flush=True)
    runs: list[RunSummary] = []
    problem = ""
    coverage = Coverage()
    jobs = (Job(trial, seed, _coverage_of) for seed in repeats.seeds(trial.seed))
    try:
        for _, finished in run_jobs(jobs, repeats, root):
            coverage = coverage.merged(finished.examination or coverage)
            runs.append(finished.summary)
            print(f"{len(runs):>4}  {describe_run(runs[-1])}", file=sys.stderr, flush=True)
            if finished.summary.run_directory:
                _warn_of_keys(Path(finished.summary.run_directory))
            if len(runs) == TRIES and not any(run.was_checked for run in runs):
                print_error(problem := f"none of the first {TRIES} runs could be completed, so no more are started")
                break
    except (KeyboardInterrupt, NoWorkers) as error:
        print_error(problem := str(error) or INTERRUPTED)
    if coverage.programs:
        coverage.save(root)
    outcome = RepeatedRuns(sorted(runs, key=lambda run: run.seed or 0), problem)
    print(json_library.dumps(outcome.to_data()) if json else outcome.describe())
    if junit_file is not None:
        write_output(junit_file, outcome.to_junit())
    failed = next((run for run in outcome.runs if run.is_invalid), None)
    if then is not None and failed is not None and not problem:
        then(RunDirectory(Path(failed.run_directory)), failed)
    return EXIT_STATUS[outcome.validity]


def _warn_of_keys(run: Path) -> None:
    """Name the private keys in a run's bundle. The output of the worker that packed it is not shown."""
    try:
        bundle = Bundle.of_run(run)
    except ValueError as error:
        print_error(str(error))
        return
    if bundle and (warning := bundle.key_warning()):
        Console(sys.stderr).notice(warning)


def _coverage_of(run: RunDirectory, summary: RunSummary) -> Coverage:
    return Coverage.of_run(run.root)


class Pool(Protocol):
    """Workers, as `Runner` offers them."""

    @property
    def width(self) -> int: ...

    def start(self, job: Job, root: Path) -> None: ...

    def wait(self, timeout_s: float) -> tuple[Job, Finished] | None: ...

    def close(self) -> None: ...


def run_through(pool: Pool, jobs: Iterable[Job], root: Path) -> Iterator[tuple[Job, Finished]]:
    waiting, running = iter(jobs), 0
    while True:
        for job in islice(waiting, max(0, pool.width - running)):
            pool.start(job, root)
            running += 1
        if not running:
            return
        if ended := pool.wait(COUNT_EVERY_S):
            running -= 1
            yield ended


class Runner:
    """Runs jobs in workers that it keeps until `close`. With Dask, every method raises NoWorkers.

    The directory of a job is `seed-N` in its `root`. `report` receives the progress of a long local run at intervals.
    """

    def __init__(self, repeats: Repeats, report: Callable[[Job, str], None] | None = None) -> None:
        self._repeats = repeats
        self._report = report
        self._workers = Workers()
        self._connection: DaskWorkers | None = None
        self._id = uuid.uuid4().hex

    @property
    def _dask(self) -> DaskWorkers | None:
        if self._connection is None and self._repeats.on is not None:
            self._connection = DaskWorkers(self._repeats.on)
        return self._connection

    @property
    def width(self) -> int:
        """The number of jobs that can run at once."""
        return self._dask.threads if self._dask else self._repeats.jobs or 1

    def close(self) -> None:
        """End the jobs that are still running, and stop the workers."""
        self._workers.close()
        if connection := self._connection:
            self._connection = None
            connection.close(partial(dismiss_guests, self._id))

    def start(self, job: Job, root: Path) -> None:
        keep_going, key = self._repeats.keep_going, (job, root / job.place)
        if self._dask:
            self._dask.start(key, partial(_run_elsewhere, self._id, keep_going), _with_files(job))
            return
        call = _call_of(job, partial(_run_here, root / job.place, keep_going, job))
        self._workers.start(dataclasses.replace(call, key=key, report=self._report and partial(self._report, job)))

    def wait(self, timeout_s: float) -> tuple[Job, Finished] | None:
        """Return the next job that ends in time, with its result."""
        ended = (self._dask or self._workers).wait(timeout_s)
        if ended is None:
            return None
        (job, root), result = ended
        finished, files = result if self._dask else (_unknown_if_lost(result), {})
        return job, _at_home(job.trial, job.seed, root, finished, files)

    def run_all(self, jobs: Iterable[Job], root: Path) -> Iterator[tuple[Job, Finished]]:
        """Yield the verdicts as the runs end. A job is taken only when a worker is free."""
        try:
            yield from run_through(self, jobs, root)
        finally:
            self._workers.abandon()


def directory_of(job: Job, root: Path) -> RunDirectory:
    return _directory(root / job.place, job.seed)


def abandoned(job: Job, root: Path, reason: str) -> Finished:
    """Return the result of a job that was cut off without a verdict. Its directory has at least its trial."""
    run = directory_of(job, root)
    if not run.trial.exists():
        run.root.mkdir(parents=True, exist_ok=True)
        job.trial.keep(run.root)
    finished = Finished(RunSummary.not_run(reason, TIME_LIMIT), lost=Lost(reason))
    return _at_home(job.trial, job.seed, root / job.place, finished, {})


def examined(job: Job, root: Path, summary: RunSummary) -> Finished:
    """Return the result of a job that was cut off, and whose records have this verdict."""
    examination = None if job.examine is None else job.examine(directory_of(job, root), summary)
    return _at_home(job.trial, job.seed, root / job.place, Finished(summary, examination=examination), {})


def run_jobs(jobs: Iterable[Job], repeats: Repeats, root: Path) -> Iterator[tuple[Job, Finished]]:
    """Do what `Runner.run_all` does, with workers for only these jobs."""
    with closing(Runner(repeats)) as runner:
        yield from runner.run_all(jobs, root)


def _call_of(job: Job, function: Callable[[], Finished]) -> Call[Finished]:
    return Call(
        key=job,
        function=function,
        timeout_s=min(job.timeout_s, job.trial.duration_s + OVERTIME_S),
        may_change_process=not job.trial.runs_in.has_engine,  # Otherwise the clients run in a process of their own.
        has_files_in_engine=job.trial.runs_in.has_engine,
    )


def _unknown_if_lost(result: Finished | Lost) -> Finished:
    return Finished(RunSummary.not_run(result.reason), lost=result) if isinstance(result, Lost) else result


def _with_files(job: Job) -> tuple[Job, Files]:
    with tempfile.TemporaryDirectory() as directory:
        job.trial.keep(Path(directory))
        return job, _packed(Path(directory))


def _directory(root: Path, seed: int) -> RunDirectory:
    return RunDirectory(root / f"seed-{seed}")


def _run_here(root: Path, keep_going: bool, job: Job) -> Finished:
    """Run a job, and measure its CPU time."""
    run = _directory(root, job.seed)
    before_s, began_s, load = own_cpu_s(), time.monotonic(), Load()
    footprint, prepared_s = Footprint(), preparations.spent_s
    summary = _result_of(job, run, keep_going or job.keeps_going, footprint)
    examination = None if job.examine is None else job.examine(run, summary)
    has_passed = summary.validity == "VALID"
    is_wanted = job.keeps is not None and job.keeps(examination)
    if has_passed and not is_wanted:
        shutil.rmtree(run.root)
    elif job.completes and (verdict := complete_run(run)):
        summary = RunSummary.of(verdict)
    cpu_s, wall_s = round(own_cpu_s() - before_s, 3), time.monotonic() - began_s
    usage = Usage(cpu_s=cpu_s, wall_s=wall_s, busy_share=load.busy_share(), footprint=footprint)
    measured = None if job.trial.runs_in.is_deterministic else usage
    return Finished(summary, cpu_s, examination, usage=measured, preparing_s=preparations.spent_s - prepared_s)


class _SparseConsole(Console):
    """Prints the progress at intervals of real time, because a virtual second may take only milliseconds."""

    def __init__(self) -> None:
        super().__init__(sys.stderr, every_s=0)
        self._printed_at = time.monotonic()

    def phase(self, name: str) -> None:
        self._phase = name
        print(f"{name} …", file=sys.stderr)

    def progress(self, progress: Progress) -> None:
        if time.monotonic() >= self._printed_at + PROGRESS_EVERY_S:
            self._printed_at = time.monotonic()
            super().progress(progress)


def _result_of(job: Job, run: RunDirectory, keep_going: bool, footprint: Footprint) -> RunSummary:
    fields = {name: value for name, value in asdict(job.trial).items() if value is not None and name != "recording"}
    try:
        prepared = Prepared.of(resolve({"seed": job.seed}, fields))
        prepared = dataclasses.replace(
            prepared,
            postpones_report=True,
            budget_s=job.budget_s,
            ends_if_slow=job.ends_if_slow,
            observe_cluster=footprint.observe,
        )
        with run_output(run.root, run.root):
            verdict = run_in_environment(prepared, run, _SparseConsole(), quiet=True, keep_going=keep_going)
    except EngineFailed as error:
        return RunSummary.not_run(error.reason, ENGINE)
    except (Exception, KeyboardInterrupt) as error:
        return RunSummary.not_run(describe_failure(error, run))
    return RunSummary.of(verdict)


def _run_elsewhere(command: str, keep_going: bool, parcel: tuple[Job, Files]) -> tuple[Finished, Files]:
    """Run a job, which comes with its trial's files, on a Dask worker.

    Returns the verdict and the files of the run directory, without the nodes' data directories.
    """
    with guest_of(command) as guest:
        root = guest.root
        job, sent = parcel
        _unpack(sent, root)
        run = _directory(root, job.seed)
        # Only this host has the files for the bundle, so the run is completed here.
        job = dataclasses.replace(job, trial=Trial.load(RunDirectory(root).trial), completes=True)
        result = guest.result_of(_call_of(job, partial(_run_here, root, keep_going, job)))
        for data in run.root.glob("nodes/*/data"):
            shutil.rmtree(data)
        files = _packed(run.root)
        shutil.rmtree(run.root, ignore_errors=True)
        return _unknown_if_lost(result), files


def _packed(root: Path) -> Files:
    return {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*") if path.is_file()}


def _unpack(files: Files, root: Path) -> None:
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content)


def _at_home(trial: Trial, seed: int, root: Path, finished: Finished, files: Files) -> Finished:
    """Store the files that a worker sent, and return its result with local paths."""
    run, stored = _directory(root, seed), RunDirectory(root).trial
    _unpack(files, run.root)
    if run.trial.exists():  # An exact run repeats only with the recording that is beside its own trial file.
        replay = replace(trial, seed=seed).command(run.trial)
    else:
        replay = replace(trial, seed=seed).command(stored)
        replay += f" --seed {seed}" if replay == shlex.join(["seatrial", "run", str(stored)]) else ""
    if run.verdict.name in files:
        relocate(run, replay)
    summary = replace(finished.summary, seed=seed, replay=replay, run_directory=str(run.root))
    return dataclasses.replace(finished, summary=summary)
