"""The steps of `.ci/run`, and how one of them is run."""

import dataclasses
import os
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

from tests.ci.cpu_clock import CpuClock
from tests.ci.journal import Journal, Outcome, Result
from tests.ci.long_runs import ROOT, LongRun, read_long_runs
from tests.ci.settings import Settings

MAIN_QUEUE = "main"
MAIN_WORKERS = 3  # Tests of real processes spend half of their time waiting.
BUDGET_CPU_S = 17 * 60  # for the costly tests. With the steps before them, a run then fits 25 minutes on two cores.
FAILURES_MAX = 5
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "seatrial"
CLEAN_UP_S = 120  # for an interrupted step to stop its nodes
IGNORED_VARIABLES = ("PYTEST_ADDOPTS", "SEATRIAL_REWRITE")  # They deselect tests, or overwrite the expected results.
NO_TEST_IS_LEFT = 5  # pytest's exit status, if the journal has a result for every test


@dataclasses.dataclass(frozen=True, kw_only=True)
class Step:
    name: str
    command: str
    queue: str | None = None  # the name under which pytest stores the list of its tests
    is_prerequisite: bool = False  # If it fails, the later steps do not run.


class Interrupted(Exception):
    """A signal arrived, or the time limit has passed."""


def prerequisite(command: str) -> Step:
    return Step(name=command, command=command, is_prerequisite=True)


def pytest_options(journal: Journal, settings: Settings) -> list[str]:
    options = ["-p", "tests.ci.plugin", f"--ci-journal={journal.directory}"]
    if settings.is_whole and not settings.is_release:
        options.append(f"--maxfail={FAILURES_MAX}")
    table = read_long_runs()
    return options + [f"--ignore={place}" for name in settings.unchanged_runs for place in table[name].tests]


def new_user_steps(journal: Journal, settings: Settings) -> list[Step]:
    """Return the two commands of the README. They come first, since leftover packages would hide a missing step."""
    arguments = shlex.quote(f"ARGS={shlex.join(pytest_options(journal, settings))}")
    return [
        Step(name="make demo", command="scripts/as-new-user.sh make demo", is_prerequisite=True),
        Step(name="make test", command=f"scripts/as-new-user.sh make test {arguments}", is_prerequisite=True),
    ]


def queue_step(name: str, journal: Journal, settings: Settings, *, workers: int, paths: list[str]) -> Step:
    # The few tests that are drawn from a file share its fixtures. In other queues, one file may be most of the work.
    distribution = ["loadfile", "--no-loadscope-reorder"] if settings.has_budget else ["worksteal"]
    words = [".venv/bin/python", "-m", "pytest", "-q", "-n", str(workers), "--dist", *distribution]
    words += [*pytest_options(journal, settings), f"--ci-queue={name}"]
    return Step(name=f"the queue `{name}`", command=shlex.join([*words, *paths]), queue=name)


def steps_of_long_run(run: LongRun, journal: Journal, settings: Settings) -> list[Step]:
    steps = [prerequisite(command) for command in run.prepare]
    if run.tests:
        paths = sorted({entry.partition("::")[0] for entry in run.tests})
        steps.append(queue_step(run.name, journal, settings, workers=run.workers, paths=paths))
    return steps + [Step(name=command, command=command) for command in run.commands]


def environment() -> dict[str, str]:
    """Return the variables with which the tests find what .ci/install has installed."""
    variables = {name: value for name, value in os.environ.items() if name not in IGNORED_VARIABLES}
    # Thousands of nodes start `python3`. A version manager's wrapper would take longer than the interpreter.
    variables["PATH"] = f"{sys.base_prefix}/bin:{os.environ['PATH']}:{CACHE}/tools/bin"
    for name, program in ("SEATRIAL_TEST_PYTHONS", "seatrial"), ("SEATRIAL_TEST_INTERPRETERS", "python"):
        if programs := sorted(CACHE.glob(f"python3.*/bin/{program}")):
            variables.setdefault(name, ":".join(str(path.with_name("python")) for path in programs))
    return variables


def run_step(step: Step, clock: CpuClock, deadline: float | None) -> Result:
    """Run a step in a process group of its own. Raises Interrupted, after it has stopped that group."""
    print(f"== {step.name}", flush=True)
    cpu_before, began = clock.seconds(), time.monotonic()
    process = subprocess.Popen(
        f"exec {step.command}", shell=True, cwd=ROOT, env=environment(), stdin=subprocess.DEVNULL, process_group=0
    )
    try:
        status = process.wait(None if deadline is None else deadline - began)
    except KeyboardInterrupt:
        stop(process)
        raise Interrupted("it was interrupted") from None
    except subprocess.TimeoutExpired:
        stop(process)
        raise Interrupted("it reached its time limit") from None
    has_passed = status == 0 or (step.queue is not None and status == NO_TEST_IS_LEFT)
    outcome = Outcome.PASSED if has_passed else Outcome.FAILED
    return Result(name=step.name, outcome=outcome, cpu_s=clock.seconds() - cpu_before, wall_s=time.monotonic() - began)


def stop(process: subprocess.Popen) -> None:
    os.killpg(process.pid, signal.SIGINT)
    try:
        process.wait(CLEAN_UP_S)
    except (KeyboardInterrupt, subprocess.TimeoutExpired):
        os.killpg(process.pid, signal.SIGKILL)
        process.wait(CLEAN_UP_S)
