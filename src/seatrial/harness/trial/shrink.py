"""`seatrial run --shrink`: minimizes the faults, durations and load of an INVALID trial.

Each candidate is a separate run. On real processes, a plan may fail in one run and pass in the next, so a candidate is
discarded only after three runs, and the smallest plan is rerun at the end to report a rate such as "4 of 5". In the
simulator, one run is enough. Candidates are first run without the gaps left by removed faults, which is much faster.
Invariant: a candidate counts only if the same checker finds the same anomaly.
"""

from __future__ import annotations

import shlex
import shutil
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import product
from typing import Any, Final, TextIO

from msgspec.structs import replace

from seatrial.exit_status import explain
from seatrial.harness.faults.triggers import Trigger
from seatrial.harness.report.console import Console
from seatrial.harness.rundir import CannotRecord, RunDirectory
from seatrial.harness.trial.model import BadTrial, Trial
from seatrial.harness.trial.phases import CouldNotRun
from seatrial.harness.trial.run import plan_of
from seatrial.harness.trial.run_command import carried_out

# By environment: the runs before a candidate is discarded, and the final runs of the smallest trial.
TRIES: Final = {"sim": 1, "local": 3, "netns": 3}
MEASURED: Final = {"sim": 1, "local": 5, "netns": 5}
STEPS_BACK: Final = 2
AFTER_US: Final = 2_000_000  # how long a shortened run continues after its last fault
PAUSE_US_MAX: Final = 2_000_000  # before the first fault, and between two
HALVED_US_MIN: Final = 1_000_000  # shorter faults are not halved

Plan = Sequence[dict[str, Any]]
# Runs a trial once. Returns None if it did not fail, otherwise the number of its faults that started.
Attempt = Callable[[Trial], int | None]


def found_in(verdict: Mapping[str, Any]) -> set[tuple[str, str]]:
    """Return the (checker, anomaly name) pairs of a verdict."""
    return {(c["checker"], a["name"]) for c in verdict.get("checkers", ()) for a in c["anomalies"]}


def smaller_trials(trial: Trial, attempt: Attempt) -> Iterator[Trial]:
    """Yield successively smaller failing trials until no candidate fails. All faults must be in the trial's `plan`."""
    tried: list[Trial] = []
    tries = TRIES[trial.environment]

    def next_smaller(trial: Trial) -> Trial | None:
        candidates = list(_candidates(trial))
        packed = [_ending_soon(replace(one, plan=_without_pauses(one.plan))) for one in candidates]
        # Try every candidate once before retrying any, since any failing candidate will do.
        for runs in (packed, candidates):
            for chance, run in product(range(tries), runs):
                if run != trial and tried.count(run) <= chance:
                    tried.append(run)
                    if (begun := attempt(run)) is not None:
                        return replace(run, plan=run.plan[:begun])
        return None

    while (smaller := next_smaller(trial)) is not None:
        yield (trial := smaller)


def most_useful(steps: Sequence[Trial], attempt: Attempt, runs: int) -> tuple[Trial, int]:
    """Return the smallest of `steps` that fails in a majority of `runs`, and the number of runs in which it failed.

    The smallest step may have failed only by chance, so larger ones are tried too. If none of the last few fails in a
    majority, return the one that failed most often.
    """
    best = steps[-1], 0
    for back, trial in enumerate(reversed(steps)):
        failed = sum(attempt(trial) is not None for _ in range(runs))
        if failed > best[1]:
            best = trial, failed
        if best[1] > (runs // 2 if back < STEPS_BACK else 0):
            break
    return best


def _candidates(trial: Trial) -> Iterator[Trial]:
    """Yield smaller trials, the most promising and cheapest first.

    A run ends at its violation, so its last faults are the first suspects.
    """
    plan = trial.plan
    for count in (count for count in (1, 2, 3) if count < len(plan)):
        yield _ending_soon(replace(trial, plan=plan[-count:]))
    chunk = (len(plan) + 1) // 2
    while chunk:
        for start in range(0, len(plan), chunk):
            yield replace(trial, plan=plan[:start] + plan[start + chunk :])
        chunk //= 2
    yield _ending_soon(trial)
    for left_out in trial.workloads:
        if others := tuple(name for name in trial.workloads if name != left_out):
            yield replace(trial, workloads=others)
    for place, fault in enumerate(plan):
        if fault["duration_us"] >= HALVED_US_MIN:
            halved = fault | {"duration_us": fault["duration_us"] // 2}
            yield replace(trial, plan=(*plan[:place], halved, *plan[place + 1 :]))


def _without_pauses(plan: Plan) -> tuple[dict[str, Any], ...]:
    """Shorten long gaps in the plan. Faults that overlap or follow each other closely keep their relative timing."""
    packed, end_us, saved_us = [], 0, 0
    for fault in plan:
        saved_us += max(0, fault["at_us"] - end_us - PAUSE_US_MAX)
        end_us = max(end_us, _end_us(fault))
        packed.append(fault | {"at_us": fault["at_us"] - saved_us})
    return tuple(packed)


def _end_us(fault: Mapping[str, Any]) -> int:
    """Return the latest time at which a fault is planned to end, which is later if it waits for an event."""
    when = Trigger.from_data(fault["when"]) if "when" in fault else None
    return int(fault["at_us"] + fault["duration_us"] + (when.within_us + when.delay_us if when else 0))


def _ending_soon(trial: Trial) -> Trial:
    end_us = max(map(_end_us, trial.plan), default=0) + AFTER_US
    return replace(trial, duration_s=min(end_us / 1e6, trial.duration_s))


def _as_it_went(plan: Plan, run: RunDirectory) -> tuple[dict[str, Any], ...]:
    """Return the plan up to the last fault that started, with random targets fixed to the nodes that were hit.

    A random target depends on the fault's number, which changes when other faults are removed.
    """
    hit = {event.id: list(event.targets) for event in run.load_faults() if event.type == "inject"}
    return tuple(
        fault | {"target": hit[number]} if fault["target"] == "one" and len(hit.get(number, ())) == 1 else fault
        for number, fault in enumerate(plan[: max(hit, default=-1) + 1])
    )


class _Runs:
    """A callable that implements `Attempt`. It runs each trial in the same directory and prints the result."""

    def __init__(self, place: RunDirectory, verdict: Mapping[str, Any]) -> None:
        self._place = place
        self._wanted = found_in(verdict)
        self._count = 0

    def __call__(self, trial: Trial) -> int | None:
        self._count += 1
        shutil.rmtree(self._place.root, ignore_errors=True)
        begun = None
        try:
            verdict = carried_out(trial, self._place, Console(sys.stderr, quiet=True), quiet=True)
            if found_in(verdict) & self._wanted:
                begun = len(_as_it_went(trial.plan, self._place))
            told = str(verdict["validity"]) if begun is None else "fails"
        except (CouldNotRun, CannotRecord, BadTrial) as error:
            told = f"could not run: {explain(error) if isinstance(error, OSError) else error}"
        finally:
            shutil.rmtree(self._place.root, ignore_errors=True)
        size = f"{len(trial.plan)} faults in {trial.duration_s:.3g} s"
        print(f"run {self._count}: {size}: {told}", file=sys.stderr, flush=True)
        return begun


def shrink_run(run: RunDirectory, verdict: Mapping[str, Any], *, out: TextIO) -> None:
    """Shrink the trial, writing smallest.toml to the run directory after each step, and print the result."""
    stored = Trial.load(run.trial)
    plan = plan_of(stored)[1].to_data()
    attempt = _Runs(RunDirectory(run.root / "shrinking"), verdict)
    smallest = run.root / "smallest.toml"
    steps = [replace(stored, faults=(), plan=_as_it_went(plan, run))]
    steps[0].save(smallest)
    for trial in smaller_trials(steps[0], attempt):
        steps.append(trial)
        trial.save(smallest)
    runs = MEASURED[stored.environment]
    trial, failed = most_useful(steps, attempt, runs)
    trial.save(smallest)
    print(f"smallest  {len(trial.plan)} of {len(plan)} faults, found again in {failed} of {runs} runs", file=out)
    print(f"          seatrial run {shlex.quote(str(smallest))}", file=out)
