"""The options of `seatrial stress`."""

from __future__ import annotations

import math
import re
from pathlib import Path
from typing import Annotated, Final

from seatrial.harness.trial.settings.table import BadTrial, parse_duration
from seatrial.inputs.click_commands import Argument, Json, Option
from seatrial.inputs.shards import Shard

USUAL_S: Final = 60
MAX_DELAY_S: Final = 0.1  # A container with a CPU quota can be stopped for this long.
SLOW_MAX_DELAY_S: Final = 0.5
MAX_DELAY_LIMIT_S: Final = 60  # Longer delays would look like hangs.


def stress(
    command: Annotated[
        list[str] | None, Argument(help="The test command, such as `go test`, `pytest` or `mvn test`, after --.")
    ] = None,
    *,
    time_limit: Annotated[
        str | None,
        Option(
            help="End within this time after the build. Default: 1m, and as much longer as it takes to give each test "
            "a schedule and each concurrent one a hold."
        ),
    ] = None,
    runs: Annotated[
        int | None,
        Option(help="Draw this many schedules for each test, or more until a concurrent one has had a hold."),
    ] = None,
    max_delay: Annotated[
        str | None,
        Option(
            help="The longest time for which threads are stopped while timers go on, as on a slow machine. A failure "
            "that needs no more counts. Default: 100ms, 500ms with --slow, and otherwise 0 with --runs."
        ),
    ] = None,
    seed: Annotated[
        int | None, Option(help="The seed of all schedules. Default: a new seed, which is printed.")
    ] = None,
    jobs: Annotated[int | None, Option("--jobs", "-j", help="Concurrent runs. Default: one for each core.")] = None,
    fail_fast: Annotated[
        bool, Option("--fail-fast", "-x", help="End at the first failing test, once it is explained.")
    ] = False,
    slow: Annotated[bool, Option("--slow", help="Use delays in every schedule, and longer ones.")] = False,
    together: Annotated[bool, Option("--together", help="Run the tests of each program only together.")] = False,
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
    findings: Annotated[
        Path | None,
        Option(help="The findings.toml of earlier runs. Its failures are tried first, and can be accepted."),
    ] = None,
    shard: Annotated[
        str | None, Option(help="Run only part I/N of the tests, such as 2/4. `seatrial merge` combines the parts.")
    ] = None,
    out: Annotated[Path | None, Option(help="The directory for failures. Default: a new one under runs/.")] = None,
    junit: Annotated[Path | None, Option(help="Also write each test's result to this file as JUnit XML.")] = None,
    verbose: Annotated[bool, Option("--verbose", "-v", help="Print every failing test and every stack.")] = False,
    json: Json = False,
) -> int:
    """Run your own tests under many repeatable thread schedules.

    The tests need no change. Each failure is shrunk to the lines at which a thread must wait, and stored for an exact
    replay. Later schedules add delays, and run the tests together. Every failure that is shown counts.
    The exit status is 0 for VALID, 1 for INVALID and 2 for UNKNOWN.

    Examples:

    \b
        seatrial stress -- go test ./raft
        seatrial stress -- cargo test --test election
        seatrial stress -- pytest tests
        seatrial stress -- mvn test
        seatrial stress --runs 50 --out found -- ./any-program
    """
    if not command:
        raise BadTrial("give the command of your tests after --, as in `seatrial stress -- go test ./...`")
    limit_s = parse_duration(time_limit) if time_limit is not None else math.inf
    timeout_s = None if timeout is None else parse_duration(timeout)
    for name, value in (("time-limit", limit_s), ("timeout", timeout_s), ("runs", runs), ("jobs", jobs)):
        if value is not None and value <= 0:
            raise BadTrial(f"--{name} must be greater than 0")
    default_delay_s = SLOW_MAX_DELAY_S if slow else 0 if runs else MAX_DELAY_S
    max_delay_ns = round(1e9 * (default_delay_s if max_delay is None else parse_duration(max_delay)))
    if slow and not max_delay_ns:
        raise BadTrial("--slow needs delays; omit it, or give a --max-delay greater than 0")
    if max_delay_ns > MAX_DELAY_LIMIT_S * 1e9:
        raise BadTrial("--max-delay must be at most 1m; write a unit, as in 100ms")
    _require_pattern(fail_on)
    from seatrial.cli.stress_command import Outputs, settings_with, stress_command
    from seatrial.stress.runs import Rules

    rules = Rules(fail_on=fail_on, timeout_s=timeout_s)
    settings = settings_with(
        seed,
        jobs,
        time_limit_s=limit_s,
        usual_s=USUAL_S if time_limit is None and runs is None else math.inf,
        runs=runs,
        max_delay_ns=max_delay_ns,
        fails_fast=fail_fast,
        slow=slow,
        delays_loopback=slow,
        together=together,
        rules=rules,
        shard=_shard_of(shard),
    )
    outputs = Outputs(out=out, junit=junit, json=json, verbose=verbose, runner=runner)
    return stress_command(command, settings, outputs, findings)


def _shard_of(text: str | None) -> Shard | None:
    try:
        return None if text is None else Shard.parse(text)
    except ValueError as error:
        raise BadTrial(str(error)) from error


def _require_pattern(pattern: str | None) -> None:
    try:
        if pattern is not None and re.search(pattern, ""):
            raise BadTrial(f"--fail-on {pattern!r} also matches empty output, so every run would fail")
    except (re.error, RecursionError, OverflowError) as error:
        raise BadTrial(f"--fail-on {pattern!r} is not a regular expression: {error}") from error
