"""Run `make demo`, `make test` and as many costly tests as fit 25 minutes, and name the long runs that are due."""

import argparse
import dataclasses
import os
import signal
import sys
import tempfile
import time

from tests.ci import changes, long_runs, steps
from tests.ci.cpu_clock import CpuClock
from tests.ci.drawing import is_among
from tests.ci.journal import LAST_RUN, CannotResume, Outcome
from tests.ci.long_runs import ROOT
from tests.ci.settings import Settings
from tests.ci.steps import MAIN_QUEUE, MAIN_WORKERS, Interrupted, Step
from tests.ci.summary import lines_of, summarize

MAIN_RUN_S_MAX = 80 * 60  # A CI job that is killed at 90 minutes could not say what is left.
DUE = "due"


def checkout_hash() -> str:
    return long_runs.hash_of([".", f":(exclude){long_runs.PASSED.relative_to(ROOT)}"])


def command_line() -> argparse.ArgumentParser:
    names = [DUE, *long_runs.read_long_runs()]
    parser = argparse.ArgumentParser(prog=".ci/run", description=__doc__)
    parser.add_argument("paths", nargs="*", metavar="PATH", help="run only the tests in these directories or files")
    cases = parser.add_mutually_exclusive_group()
    cases.add_argument("--seed", type=int, help="draw the costly tests with it (default: the hash of the files)")
    cases.add_argument("--all-cases", action="store_true", help="run all cases of all costly tests, which takes hours")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--long", nargs="+", choices=names, default=[], help="run these long runs instead")
    mode.add_argument("--release", action="store_true", help="run every test function, and fail if a long run is due")
    mode.add_argument("--resume", action="store_true", help="continue the last run; no file may have changed")
    return parser


def new_settings(options: argparse.Namespace) -> Settings:
    names = [name for name in options.long if name != DUE]
    if DUE in options.long:
        names += [run.name for run in long_runs.due_runs() if run.name not in names]
    files_hash, changed = checkout_hash(), changes.changed_files()
    seed = int(files_hash[:8], 16) if options.seed is None else options.seed
    settings = Settings(
        paths=options.paths,
        seed=None if options.all_cases else seed,
        long_runs=names,
        is_release=options.release,
        checkout_hash=files_hash,
        last_failures=LAST_RUN.failures(),
        changed_tests=sorted(set(map(changes.tests_of, changed))),
        unchanged_runs=[],
    )
    if not settings.has_budget:
        return settings
    isolated = [run for run in long_runs.read_long_runs().values() if run.is_isolated]
    unchanged = [run.name for run in isolated if not any(is_among(file, run.inputs) for file in changed)]
    return dataclasses.replace(settings, unchanged_runs=unchanged)


def resumed_settings() -> Settings:
    settings = LAST_RUN.settings()
    if settings.checkout_hash != checkout_hash():
        raise CannotResume("files have changed since the last run began, so its results no longer hold")
    return settings


def main_steps(settings: Settings) -> list[Step]:
    first = [steps.prerequisite("make install")] if settings.paths else steps.new_user_steps(LAST_RUN, settings)
    queue = steps.queue_step(MAIN_QUEUE, LAST_RUN, settings, workers=MAIN_WORKERS, paths=settings.paths)
    return [*first, steps.prerequisite(".ci/install"), queue]


def run_steps(planned: list[Step], clock: CpuClock, deadline: float | None) -> None:
    """Run the steps that have no result yet. One that has failed keeps that result, since a test never retries."""
    for step in planned:
        result = LAST_RUN.results().get(step.name)
        if result is None:
            result = steps.run_step(step, clock, deadline)
            LAST_RUN.append(result)
        if step.is_prerequisite and result.outcome == Outcome.FAILED:
            return


def steps_of_long_runs(settings: Settings) -> dict[str, list[Step]]:
    runs = [long_runs.read_long_runs()[name] for name in settings.long_runs]
    installation = [steps.prerequisite("make install"), steps.prerequisite(".ci/install all")]
    return {run.name: installation + steps.steps_of_long_run(run, LAST_RUN, settings) for run in runs}


def run_long(steps_by_name: dict[str, list[Step]], settings: Settings, clock: CpuClock) -> None:
    """Record each long run as soon as it has passed, unless a file has changed meanwhile."""
    table = long_runs.read_long_runs()
    for name, planned in steps_by_name.items():
        run_steps(planned, clock, deadline=None)
        if summarize(planned, LAST_RUN).has_passed and checkout_hash() == settings.checkout_hash:
            long_runs.record_pass(name, long_runs.hash_of(table[name].inputs))


def execute(settings: Settings, clock: CpuClock) -> list[Step]:
    """Run as much as possible, and return all steps that were planned."""
    steps_by_name = steps_of_long_runs(settings)
    if steps_by_name:
        planned = list(dict.fromkeys(step for of_run in steps_by_name.values() for step in of_run))
    else:
        planned = main_steps(settings)
    try:
        if steps_by_name:
            run_long(steps_by_name, settings, clock)
        else:
            deadline = time.monotonic() + MAIN_RUN_S_MAX if settings.has_budget else None
            run_steps(planned, clock, deadline)
    except Interrupted as reason:
        print(f"\nThe run has stopped, because {reason}. `.ci/run --resume` continues it.")
    return planned


def report(planned: list[Step], settings: Settings, clock: CpuClock) -> bool:
    """Print the summary, and return whether the run has passed."""
    summary = summarize(planned, LAST_RUN)
    print(*lines_of(summary), "", sep="\n")
    if not clock.is_complete:
        print("The CPU times omit daemons and forks of templates, because this host denies perf_event_open.")
    if summary.left_out:
        print(f"--seed {settings.seed} left out {summary.left_out} costly tests.")
    if settings.unchanged_runs:
        print(f"These parts are unchanged, so none of their tests has run: {', '.join(settings.unchanged_runs)}.")
    # A release has just run those that join the main queue.
    due = [run.name for run in long_runs.due_runs() if not (settings.is_release and run.joins_main_queue)]
    if due:
        print(f"These long runs are due: {', '.join(due)}. Run `.ci/run --long due`.")
    has_changed = checkout_hash() != settings.checkout_hash
    if has_changed:
        print("Files have changed during the run, so its results do not count for a release or as a long run.")
    is_outdated = has_changed and (settings.is_release or bool(settings.long_runs))
    has_passed = summary.has_passed and not is_outdated and not (settings.is_release and due)
    label = "PASSED" if has_passed else "FAILED"
    print(f"{label}: {len(summary.passed)} passed, {len(summary.failed)} failed, {len(summary.skips)} skipped")
    return has_passed


def main() -> int:
    parser = command_line()
    options = parser.parse_args()
    if options.paths and (options.long or options.release or options.resume):
        parser.error("a path cannot be combined with --long, --release or --resume")
    for path in options.paths:
        if not (ROOT / path.partition("::")[0]).exists():
            parser.error(f"{path} does not exist in {ROOT}")
    try:
        settings = resumed_settings() if options.resume else new_settings(options)
    except CannotResume as error:
        parser.error(str(error))
    if options.long and not settings.long_runs:
        print("No long run is due.")
        return 0
    if not options.resume:
        LAST_RUN.begin(settings)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    clock = CpuClock()
    with tempfile.TemporaryDirectory() as empty_cache:
        os.environ["NEW_USER_CACHE"] = empty_cache  # `make demo` and `make test` share it.
        planned = execute(settings, clock)
    has_passed = report(planned, settings, clock)
    if has_passed and settings.is_whole and checkout_hash() == settings.checkout_hash:
        changes.record_pass()
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
