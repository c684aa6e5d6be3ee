"""`seatrial run --shrink`: minimizes the faults, durations and load of an INVALID trial.

Each candidate, a smaller version of the trial, is tested by running it. On real processes, the same plan may fail in
one run and pass in the next. A candidate is therefore discarded only after three passing runs, and the smallest plan is
rerun at the end to report a failure rate such as "4 of 5". In the simulator, one run is enough.

Removing faults leaves idle gaps in a plan. Candidates are first run with those gaps shortened, which is much faster.

Invariant: a candidate counts as failing only if it has the signature of the original run's worst problem.
"""

from __future__ import annotations

import shlex
import shutil
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import product
from typing import Any, Final, TextIO

from msgspec.structs import replace

from seatrial.checkers.problems import Signature
from seatrial.exit_status import explain
from seatrial.harness.faults.triggers import Trigger
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import CannotRecord, RunDirectory
from seatrial.harness.trial.live.phases import CouldNotRun
from seatrial.harness.trial.runners.dispatch import run_in_environment
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared

# Unless runs are deterministic: the runs before a candidate is discarded, and the final runs of the smallest trial.
TRIES: Final = 3
MEASURED: Final = 5
STEPS_BACK: Final = 2
AFTER_US: Final = 2_000_000  # how long a shortened run continues after its last fault
PAUSE_US_MAX: Final = 2_000_000  # before the first fault, and between two
HALVED_US_MIN: Final = 1_000_000  # shorter faults are not halved

Plan = Sequence[dict[str, Any]]
# Runs a trial once. Returns None if it did not fail, otherwise the number of its faults that started.
Attempt = Callable[[Trial], int | None]


def has_signature(verdict: Mapping[str, Any], signature: Signature) -> bool:
    return any(problem.signature == signature for problem in RunSummary.of(verdict).problems)


def smaller_trials(trial: Trial, attempt: Attempt) -> Iterator[Trial]:
    """Yield ever smaller versions of the trial that still fail, until no smaller one does.

    `attempt` runs a trial once and returns None if it did not fail. The trial must list all of its faults explicitly in
    `plan`, instead of generating them from its seed.
    """
    tried: list[Trial] = []
    tries = 1 if trial.runs_in.is_deterministic else TRIES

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
    """Choose the smallest trial that fails reliably, and return it with its number of failed runs.

    `steps` holds the trials from largest to smallest. Starting with the smallest, each is run `runs` times through
    `attempt`, until one fails in a majority of its runs. This guards against a small trial that failed only by chance.
    If none of the smallest few reaches a majority, the one that failed most often is chosen.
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
    """Yield smaller versions of the trial, the most promising and cheapest first.

    The first ones keep only the last few faults. A run stops at its first violation, so those faults are the most
    likely cause.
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
    """Return the latest time at which a planned fault can end, including any time that it may wait for its trigger."""
    when = Trigger.from_data(fault["when"]) if "when" in fault else None
    return int(fault["at_us"] + fault["duration_us"] + (when.within_us + when.delay_us if when else 0))


def _ending_soon(trial: Trial) -> Trial:
    end_us = max(map(_end_us, trial.plan), default=0) + AFTER_US
    return replace(trial, duration_s=min(end_us / 1e6, trial.duration_s))


def _as_it_went(plan: Plan, run: RunDirectory) -> tuple[dict[str, Any], ...]:
    """Return the fault plan as it was actually executed in `run`.

    Faults after the last one that started are dropped. A random target is replaced by the node that was hit, because
    the random choice depends on the fault's position in the plan, which changes when other faults are removed.
    """
    hit = {event.id: list(event.targets) for event in run.load_faults() if event.type == "inject"}
    return tuple(
        fault | {"target": hit[number]} if fault["target"] == "one" and len(hit.get(number, ())) == 1 else fault
        for number, fault in enumerate(plan[: max(hit, default=-1) + 1])
    )


class _Runs:
    """A callable that runs a candidate trial in a scratch directory and prints the outcome.

    It returns the number of faults that started if the original anomaly recurs, and None otherwise.
    """

    def __init__(self, place: RunDirectory, signature: Signature) -> None:
        self._place = place
        self._signature = signature
        self._count = 0

    def __call__(self, trial: Trial) -> int | None:
        self._count += 1
        shutil.rmtree(self._place.root, ignore_errors=True)
        begun = None
        try:
            verdict = run_in_environment(
                Prepared.of(replace(trial, bundle=False)), self._place, Console(sys.stderr, quiet=True), quiet=True
            )
            if has_signature(verdict, self._signature):
                begun = len(_as_it_went(trial.plan, self._place))
            outcome = RunSummary.of(verdict).validity if begun is None else "fails"
        except (CouldNotRun, CannotRecord, BadTrial) as error:
            outcome = f"could not run: {explain(error) if isinstance(error, OSError) else error}"
        finally:
            shutil.rmtree(self._place.root, ignore_errors=True)
        size = f"{len(trial.plan)} faults in {trial.duration_s:.3g} s"
        print(f"run {self._count}: {size}: {outcome}", file=sys.stderr, flush=True)
        return begun


def shrink_run(run: RunDirectory, summary: RunSummary, *, out: TextIO) -> None:
    """Minimize the trial of an INVALID run, and print the result to `out`.

    The smallest failing trial so far is saved as smallest.toml in the run directory after each step.
    """
    signature = min((problem.signature for problem in summary.problems), key=lambda signature: signature.rank)
    stored = replace(Trial.load(run.trial), recording=None)
    if stored.runs_in.has_engine:
        from seatrial.harness.environments.exact.trial.replay import report_inevitable

        report_inevitable(run, lambda other: has_signature(other, signature), out)
    plan = Prepared.of(stored).plan.to_data()
    attempt = _Runs(RunDirectory(run.root / "shrinking"), signature)
    smallest = run.root / "smallest.toml"
    steps = [replace(stored, faults=(), generated=None, plan=_as_it_went(plan, run))]
    steps[0].save(smallest)
    for trial in smaller_trials(steps[0], attempt):
        steps.append(trial)
        trial.save(smallest)
    runs = 1 if stored.runs_in.is_deterministic else MEASURED
    trial, failed = most_useful(steps, attempt, runs)
    trial.save(smallest)
    print(f"smallest  {len(trial.plan)} of {len(plan)} faults, found again in {failed} of {runs} runs", file=out)
    print(f"          seatrial run {shlex.quote(str(smallest))}", file=out)
