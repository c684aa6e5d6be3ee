"""The `seatrial run` command.

Invariant: the seed and the replay command are printed before anything starts. With `--json`, stdout contains only the
JSON object.
"""

from __future__ import annotations

import json as json_library
import shlex
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path

from seatrial.exit_status import EXIT_STATUS, error_object, print_error
from seatrial.harness.drivers.notices import announce_notices
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.report.junit import junit
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.verdict import amended, write_with_report
from seatrial.harness.trial.runners.coverage_command import (
    RUN_CODE_BYTES_MAX,
    coverage_field,
    require_coverage,
    write_lcov,
)
from seatrial.harness.trial.runners.dispatch import describe_failure, run_in_environment
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.obstacles import require_workable_plan
from seatrial.harness.trial.settings.output_directory import fresh_directory, require_place_for_junit, run_output
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import describe_plan
from seatrial.history import Json
from seatrial.inputs.files import read_settings, text_of, toml_of
from seatrial.output_files import write_output


def run_command(
    trial: Trial,
    *,
    out: Path | None,
    json: bool,
    keep_going: bool = False,
    verbose: bool = False,
    junit_file: Path | None = None,
    lcov: Path | None = None,
    then: Callable[[RunDirectory, RunSummary], None] | None = None,
    page: Callable[[RunDirectory], AbstractContextManager[str]] | None = None,
) -> int:
    """Run the trial, print the verdict, and return the exit status.

    `page` returns a context manager that serves a live view of the run and yields its URL. If the verdict is INVALID,
    `then` is called with the run directory and the verdict. Raises BadTrial for invalid input.
    """
    require_place_for_junit(junit_file)
    require_coverage(lcov, trial.environment)
    prepared = Prepared.of(trial)
    announce_notices(prepared.driver)
    require_workable_plan(prepared)
    run = RunDirectory(out or fresh_directory(trial))
    console = Console(sys.stderr, quiet=not verbose, every_s=1) if json else Console(sys.stderr)
    try:
        with ExitStack() as stack:
            run = stack.enter_context(run_output(out, run.root))
            console.begin(trial.command(run.trial))
            for line in () if json else describe_plan(prepared):
                print(line, file=sys.stderr, flush=True)
            if page is not None:
                print(f"view    {stack.enter_context(page(run))}", file=sys.stderr, flush=True)
            verdict, problem = run_in_environment(prepared, run, console, quiet=json, keep_going=keep_going), ""
    except BadTrial:
        raise
    except (Exception, KeyboardInterrupt) as error:
        verdict, problem = {}, describe_failure(error, run)
    finally:
        console.close()
    if junit_file is not None:
        try:
            write_output(junit_file, junit(verdict or {"validity": "UNKNOWN", "reason": problem}))
        except OSError as error:
            print(f"seatrial: cannot write {junit_file}: {error.strerror}", file=sys.stderr)
    if problem:
        write_lcov(run.root, lcov)
        return _without_verdict(trial, run, problem, json=json)
    verdict = _with_coverage(verdict, trial, run, lcov)
    if json:
        print(json_library.dumps(verdict))
    else:
        Console(sys.stdout).verdict(verdict, verbose=verbose)
    summary = RunSummary.of(verdict)
    if then is not None and summary.is_invalid:
        then(run, summary)
    return EXIT_STATUS[summary.validity]


def _with_coverage(verdict: dict[str, Json], trial: Trial, run: RunDirectory, lcov: Path | None) -> dict[str, Json]:
    """Write `lcov`, and add the functions that never ran to the verdict and its report."""

    def add() -> dict[str, Json]:
        field = coverage_field(run.root, trial, lcov, code_bytes_max=RUN_CODE_BYTES_MAX)
        return write_with_report(run, verdict | field) if field else {}

    return amended(verdict, "the coverage", add)


def _without_verdict(trial: Trial, run: RunDirectory, reason: str, *, json: bool) -> int:
    """Report why there is no verdict, and where the records are."""
    if json:
        result = {**error_object(reason), "seed": trial.seed, "run_directory": str(run.root)}
        print(json_library.dumps(result))
    if run.history.exists():
        directory = shlex.quote(str(run.root))
        print(
            f"UNKNOWN  the run's files are in {directory}; `seatrial report {directory}` checks them", file=sys.stderr
        )
    return print_error(reason)


def read_plan(path: Path) -> tuple[dict[str, Json], ...]:
    """Read a handwritten plan: TOML with `[[plan]]` tables, or a JSON list. Raises BadTrial."""
    try:
        data = read_settings(path)
        written = json_library.loads(text_of(data)) if path.suffix.lower() == ".json" else toml_of(data)
    except OSError as error:
        raise BadTrial(f"cannot read the plan {path}: {error.strerror}") from error
    except ValueError as error:
        raise BadTrial(f"cannot read the plan {path}: {error}") from error
    except RecursionError:
        raise BadTrial(f"cannot read the plan {path}: its objects or lists are nested too deeply") from None
    faults = written if isinstance(written, list) else written.get("plan")
    if not isinstance(faults, list) or not faults:
        raise BadTrial(f"{path} has no faults: write [[plan]] tables with at_us, duration_us, kind and target")
    try:
        return tuple(FaultPlan.from_data(faults).to_data())
    except ValueError as error:
        raise BadTrial(f"{path}: {error}") from error
