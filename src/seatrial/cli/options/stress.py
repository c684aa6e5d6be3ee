"""The options of `seatrial stress`."""

from __future__ import annotations

import math
import re
from pathlib import Path
from typing import Annotated

from seatrial.harness.trial.settings.table import BadTrial, parse_duration
from seatrial.inputs.click_commands import Argument, Json, Option


def stress(
    command: Annotated[
        list[str] | None, Argument(help="`go test ...`, `cargo test ...` or any other command, after --.")
    ] = None,
    *,
    time_limit: Annotated[
        str | None,
        Option(
            help="End within this time after the build. If costly tests were put off, their first schedules get up to "
            "a sixth more. Default: 1m, or no limit with --runs."
        ),
    ] = None,
    runs: Annotated[
        int | None, Option(help="Draw at most this many schedules for each test, and add no later phase.")
    ] = None,
    seed: Annotated[
        int | None, Option(help="The seed of all schedules. Default: a new seed, which is printed.")
    ] = None,
    jobs: Annotated[int | None, Option("--jobs", "-j", help="Concurrent runs. Default: one for each core.")] = None,
    fail_fast: Annotated[
        bool, Option("--fail-fast", "-x", help="End at the first failing test, once it is explained.")
    ] = False,
    slow: Annotated[
        bool, Option("--slow", help="Use delays from the start, as on a slow machine, and count their failures.")
    ] = False,
    together: Annotated[
        bool, Option("--together", help="Run the tests of each program only together, and count their failures.")
    ] = False,
    timeout: Annotated[
        str | None,
        Option(
            help="The virtual time after which a schedule fails as a hang. Default: Go's -timeout, 10m for a Rust "
            "test, and 1h for a whole program, or less for a busy schedule that far outlasts the passing ones."
        ),
    ] = None,
    fail_on: Annotated[
        str | None, Option(help="A regular expression for output that means failure, whatever the exit status.")
    ] = None,
    runner: Annotated[
        bool,
        Option(
            "--runner",
            help="Print one run's output on stdout, and the summary on stderr. This is automatic below go test, Cargo, "
            "nextest and CTest.",
        ),
    ] = False,
    out: Annotated[Path | None, Option(help="The directory for failures. Default: a new one under runs/.")] = None,
    junit: Annotated[Path | None, Option(help="Also write each test's result to this file as JUnit XML.")] = None,
    verbose: Annotated[bool, Option("--verbose", "-v", help="Print every failing test and every stack.")] = False,
    json: Json = False,
) -> int:
    """Run your own tests under many repeatable thread schedules.

    The tests need no change. Each failure is shrunk to the lines at which a thread must wait, and stored for an exact
    replay. The second half of the time adds delays, and runs the tests together. A failure that needs either is stored
    too, but counts only with --slow or --together. The exit status is 0 for VALID, 1 for INVALID and 2 for UNKNOWN.

    Examples:

    \b
        seatrial stress -- go test ./raft
        seatrial stress -- cargo test --test election
        seatrial stress --runs 50 --out found -- ./any-program
    """
    if not command:
        raise BadTrial("give the command of your tests after --, as in `seatrial stress -- go test ./...`")
    limit_s = parse_duration(time_limit) if time_limit is not None else 60 if runs is None else math.inf
    timeout_s = None if timeout is None else parse_duration(timeout)
    for name, value in (("time-limit", limit_s), ("timeout", timeout_s), ("runs", runs), ("jobs", jobs)):
        if value is not None and value <= 0:
            raise BadTrial(f"--{name} must be greater than 0")
    _require_pattern(fail_on)
    from seatrial.cli.stress_command import Outputs, settings_with, stress_command
    from seatrial.stress.runs import Rules

    rules = Rules(fail_on=fail_on, timeout_s=timeout_s)
    settings = settings_with(
        seed, jobs, time_limit_s=limit_s, runs=runs, fails_fast=fail_fast, slow=slow, together=together, rules=rules
    )
    return stress_command(command, settings, Outputs(out=out, junit=junit, json=json, verbose=verbose, runner=runner))


def _require_pattern(pattern: str | None) -> None:
    try:
        if pattern is not None and re.search(pattern, ""):
            raise BadTrial(f"--fail-on {pattern!r} also matches empty output, so every run would fail")
    except (re.error, RecursionError, OverflowError) as error:
        raise BadTrial(f"--fail-on {pattern!r} is not a regular expression: {error}") from error
