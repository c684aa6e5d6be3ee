"""Uses of a recorded execution: stopping at a chosen time, and finding when a failure became inevitable."""

from __future__ import annotations

import json
import shlex
import shutil
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, TextIO

from seatrial.exit_status import print_error
from seatrial.harness.exact.recording import Recording
from seatrial.harness.report.console import Console
from seatrial.harness.report.html import render
from seatrial.harness.rundir import RunDirectory
from seatrial.harness.trial.exact import ExactRun
from seatrial.harness.trial.model import RECORDING, BadTrial, Trial
from seatrial.harness.trial.phases import CouldNotRun
from seatrial.harness.trial.prepared import Prepared
from seatrial.harness.trial.run_command import fresh_directory
from seatrial.harness.trial.verdict import write
from seatrial.history import OpType
from seatrial.inputs.terminal import printable

CALLS_BEFORE_NS: Final = 10**9  # `--until` keeps the system calls of this last stretch.
FUTURES: Final = 3  # A failure counts as inevitable if it occurs in this many other futures.
RESOLUTION_NS: Final = 100_000_000


def until_command(trial: Trial, until_s: float, out: Path | None, *, others: Sequence[object]) -> int:
    """Replay a recorded run up to a time of its history, keep its files and return the exit status.

    `others` holds the values of the options that do not apply. Raises BadTrial.
    """
    if any(others):
        raise BadTrial("--until stops one replay and gives no verdict; only --out can be added")
    if trial.environment != "exact" or trial.recording is None:
        raise BadTrial("--until needs the trial.toml of a finished run with --env exact")
    run = RunDirectory(out if out is not None else fresh_directory(trial))
    if run.history.exists():
        raise BadTrial(f"{run.root} already holds a run; give another --out")
    console = Console(sys.stderr)
    try:
        exact = ExactRun(Prepared.of(trial), run, console, must_replay=True)
        assert exact.recorded is not None
        origin_ns, end_ns, calls = exact.recorded.origin_ns, exact.recorded.elapsed_ns, run.root / "calls.log"
        if (until_ns := origin_ns + round(until_s * 1e9)) >= end_ns:
            raise BadTrial(f"--until {until_s:g}s: the run ended at {(end_ns - origin_ns) / 1e9:.3f} s")
        from_ns = max(origin_ns, until_ns - CALLS_BEFORE_NS)
        execution = exact.execute(until_ns=until_ns, trace=calls, trace_from_ns=from_ns, trace_origin_ns=origin_ns)
    except CouldNotRun as error:
        return print_error(f"could not run: {error}")
    finally:
        console.close()
    if reason := exact.launcher.divergence(execution):
        return print_error(reason)
    print(f"stopped at {until_s:g} s of the recorded execution")
    print(f"files   {shlex.quote(str(run.node(1).parent))}\ncalls   {shlex.quote(str(calls))}")
    return 0


def inevitable_interval(fails: Callable[[int, int], bool], end_ns: int) -> tuple[int, int] | None:
    """Return a time from which some future passes and a later one from which all fail, or None if all fail from 0.

    `fails(at_ns, future)` runs the recorded past up to a time, and then the future with that number.
    """

    def is_inevitable(at_ns: int) -> bool:
        return all(fails(at_ns, future) for future in range(FUTURES))

    avoidable, inevitable = 0, end_ns
    if is_inevitable(avoidable):
        return None
    while inevitable - avoidable > RESOLUTION_NS:
        middle = (avoidable + inevitable) // 2
        avoidable, inevitable = (avoidable, middle) if is_inevitable(middle) else (middle, inevitable)
    return avoidable, inevitable


def report_inevitable(run: RunDirectory, recurs: Callable[[Mapping[str, Any]], bool], out: TextIO) -> None:
    """Print and store the interval in which a run's failure became inevitable. `recurs` recognizes it in a verdict."""
    trial = Trial.load(run.trial)
    recorded, place = Recording.load(run.root / RECORDING), RunDirectory(run.root / "shrinking")

    def fails(at_ns: int, future: int) -> bool:
        try:
            exact = ExactRun(Prepared.of(trial), place, Console(sys.stderr, quiet=True), must_replay=True)
            execution = exact.execute(branch_ns=recorded.origin_ns + at_ns, branch_seed=future)
            if reason := exact.launcher.divergence(execution, before_ns=recorded.origin_ns + at_ns):
                raise CouldNotRun(reason)
            failed = recurs(exact.conclude(execution))
        finally:
            shutil.rmtree(place.root, ignore_errors=True)
        print(f"future {future + 1} from {at_ns / 1e9:.2f} s: {'fails' if failed else 'passes'}", file=sys.stderr)
        return failed

    try:
        interval = inevitable_interval(fails, recorded.elapsed_ns - recorded.origin_ns)
    except CouldNotRun as error:
        print(f"inevitable  not determined: {printable(str(error))}", file=out)
        return
    if interval is None:
        print(f"inevitable  from the start: {FUTURES} of {FUTURES} other schedules fail too", file=out)
        return
    start, end = interval
    write(run, json.loads(run.verdict.read_bytes()) | {"inevitable_ns": interval})
    render(run)
    print(f"inevitable  between {start / 1e9:.2f} s and {end / 1e9:.2f} s ({FUTURES} futures from each)", file=out)
    events = [(one.time_ns, f"{one.type} {one.description}") for one in run.load_faults()]
    events += [
        (op.time_ns, f"{op.type.value} {op.f} {op.key or ''} on node {op.node}")
        for op in run.load_history()
        if op.type is not OpType.INVOKE
    ]
    for time_ns, text in sorted(event for event in events if start <= event[0] <= end):
        print(f"  {time_ns / 1e9:8.3f} s  {printable(text)}", file=out)
    print(f"            seatrial run {shlex.quote(str(run.trial))} --until {end / 1e9:.3f}s", file=out)
