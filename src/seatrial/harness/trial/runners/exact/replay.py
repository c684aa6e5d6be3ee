"""Varies the future of a recorded execution, to find the decisive fault and when its failure became inevitable."""

from __future__ import annotations

import json
import shlex
import shutil
import sys
import tempfile
from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, TextIO

from seatrial.engine import trust
from seatrial.engine.bundle import Bundle
from seatrial.engine.execution import OMITTED_FAULTS
from seatrial.engine.recording import Recording
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.report.html import render
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.verdict import write
from seatrial.harness.trial.live.phases import CouldNotRun
from seatrial.harness.trial.runners.exact.run import ExactRun
from seatrial.harness.trial.settings.model import RECORDING, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench
from seatrial.history import FaultEvent, OpType
from seatrial.text.terminal import printable_line

FUTURES: Final = 3  # A failure counts as inevitable if it occurs in this many other futures.
RESOLUTION_NS: Final = 100_000_000
RETRIES_MAX: Final = 256  # The nemesis numbers its retries after the faults of the plan.


def inevitable_interval(fails: Callable[[int, int], bool], end_ns: int, start_ns: int = 0) -> tuple[int, int] | None:
    """Return a time from which some future passes and a later one from which all fail, or None if all always do.

    `fails(at_ns, future)` runs the recorded past up to a time, and then the future with that number.
    """

    def is_inevitable(at_ns: int) -> bool:
        return all(fails(at_ns, future) for future in range(FUTURES))

    if is_inevitable(start_ns):
        return None
    avoidable, inevitable = start_ns, end_ns
    while inevitable - avoidable > RESOLUTION_NS:
        middle = (avoidable + inevitable) // 2
        avoidable, inevitable = (avoidable, middle) if is_inevitable(middle) else (middle, inevitable)
    return avoidable, inevitable


class _Variations:
    """Runs variations of a recorded execution. `recurs` recognizes its failure in a verdict."""

    def __init__(self, run: RunDirectory, recurs: Callable[[RunSummary], bool]) -> None:
        self._trial = Trial.load(run.trial)
        self._place = RunDirectory(run.root / "shrinking")
        self._recurs = recurs
        recorded = Recording.load(run.root / RECORDING)
        self._origin_ns = recorded.origin_ns
        self.end_ns = recorded.elapsed_ns - recorded.origin_ns
        self.faults = [event for event in run.load_faults() if event.type == "inject"]
        self._skips = [event for event in run.load_faults() if event.type == "skip"]

    def fails_with_first(self, count: int) -> bool:
        """Keep the recorded schedule, and only this many faults."""
        failed = self._fails(self.faults[:count], self.faults[count].time_ns)
        print(f"the first {count} of {len(self.faults)} faults: {'fails' if failed else 'passes'}", file=sys.stderr)
        return failed

    def fails_in_future(self, at_ns: int, future: int) -> bool:
        """Continue from a time with another schedule, and begin no further fault."""
        begun = [fault for fault in self.faults if fault.time_ns < at_ns]
        failed = self._fails(begun, at_ns, branch_ns=self._origin_ns + at_ns, branch_seed=future)
        print(f"future {future + 1} from {at_ns / 1e9:.2f} s: {'fails' if failed else 'passes'}", file=sys.stderr)
        return failed

    def _fails(self, kept: Sequence[FaultEvent], same_until_ns: int, **settings: int) -> bool:
        prepared = Prepared.of(self._trial)
        omitted = set(range(len(prepared.plan.faults) + RETRIES_MAX)) - {fault.id for fault in kept}
        try:
            exact = ExactRun(prepared, self._place, _Silent(sys.stderr, quiet=True), must_replay=True)
            with tempfile.TemporaryDirectory() as scratch:
                for number in omitted - self._skipped_before(same_until_ns):
                    Path(scratch, str(number)).touch()
                execution = exact.execute(more_mounts={OMITTED_FAULTS: Path(scratch)}, **settings)
            if execution.failure:
                raise CouldNotRun(f"--env exact: {execution.failure}")
            # A fault is omitted when it is due, which may be well before it would have begun.
            omissions = [event.time_ns for event in self._place.load_faults() if event.reason == "omitted"]
            before_ns = self._origin_ns + min([same_until_ns, *omissions])
            if reason := exact.launcher.divergence(execution, before_ns):
                raise CouldNotRun(reason)
            return self._recurs(RunSummary.of(exact.conclude(execution)))
        finally:
            shutil.rmtree(self._place.root, ignore_errors=True)

    def _skipped_before(self, time_ns: int) -> set[int]:
        """The attempts to inject these faults belong to the past."""
        return {event.id for event in self._skips if event.time_ns < time_ns}


def bench_of_bundle(run: RunDirectory) -> Bench | None:
    """Return a bench that runs trials with the programs in a run's bundle, if the user has packed one on this host."""
    bundle = Bundle.of_run(run.root)
    if bundle is None:
        return None
    recorded = Recording.load(run.root / RECORDING)
    if not trust.is_own(bundle, recorded.launch):
        return None

    def attempt(trial: Trial) -> Attempt:
        with tempfile.TemporaryDirectory(prefix="seatrial-bundled-") as directory:
            prepared = replace(Prepared.of(trial), postpones_report=True)
            try:
                exact = ExactRun(prepared, RunDirectory(Path(directory)), _Silent(sys.stderr, quiet=True))
                exact.use_programs_of(bundle, recorded)
                return Attempt(trial, RunSummary.of(exact.conclude(exact.execute())), exact.run.load_faults())
            except (CouldNotRun, CannotRunHere) as error:
                return Attempt(trial, RunSummary.not_run(str(error)))

    return Bench(run=lambda trials: [*map(attempt, trials)])


class _Silent(Console):
    """A variation is no replay, and the user need not be told so."""

    def notice(self, text: str) -> None:
        pass


def decisive_count(fails_with_first: Callable[[int], bool], count: int) -> int:
    """Return an N for which a run fails with its first N faults but not with one fewer, or 0 if it needs none."""
    return bisect_left(range(count), True, key=fails_with_first)


def report_inevitable(run: RunDirectory, recurs: Callable[[RunSummary], bool], out: TextIO) -> None:
    """Print the decisive fault of a run, and print and store the interval in which its failure became inevitable.

    `recurs` recognizes the failure in a verdict.
    """
    variations = _Variations(run, recurs)
    try:
        start_ns = _report_decisive(variations, out)
        interval = inevitable_interval(variations.fails_in_future, variations.end_ns, start_ns)
    except CouldNotRun as error:
        print(f"inevitable  not determined: {printable_line(str(error))}", file=out)
        return
    if interval is not None:
        _report_interval(run, interval, out)
        return
    start = f"{start_ns / 1e9:.2f} s or earlier" if start_ns else "the start"
    print(f"inevitable  from {start}: {FUTURES} of {FUTURES} other schedules fail too", file=out)


def _report_decisive(variations: _Variations, out: TextIO) -> int:
    """Print the decisive fault, and return its time."""
    count = decisive_count(variations.fails_with_first, len(variations.faults))
    if not count:
        print("decisive    no fault: the run fails without any", file=out)
        return 0
    fault = variations.faults[count - 1]
    what = printable_line(f"{fault.fault} at {fault.time_ns / 1e9:.3f} s ({fault.description})")
    print(f"decisive    fault {count} of {len(variations.faults)}, {what}", file=out)
    print("            the run passes if the faults stop before it, and fails if they stop after it", file=out)
    return fault.time_ns


def _report_interval(run: RunDirectory, interval: tuple[int, int], out: TextIO) -> None:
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
        print(f"  {time_ns / 1e9:8.3f} s  {printable_line(text)}", file=out)
    print(f"            seatrial run {shlex.quote(str(run.trial))} --until {end / 1e9:.3f}s", file=out)
