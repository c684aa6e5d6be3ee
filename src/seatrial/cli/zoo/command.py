"""`seatrial zoo`: lists known bugs, or reproduces one.

The bug's trial is repeated until it fails. Then its control, the same trial without the bug, must pass.

Invariant: only an anomaly that the entry names counts as the bug. A trial that could not run is reported and does not
count.
"""

from __future__ import annotations

import json as json_library
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Final

import msgspec

from seatrial.cli.zoo import page
from seatrial.cli.zoo.entry import KnownBug, by_name, entries
from seatrial.exit_status import print_error
from seatrial.harness.drivers.packages.installer import CannotInstall, Packages, environment
from seatrial.harness.environments.local.process import die_with_parent
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.settings.model import FORMAT, BadTrial, Trial

TRIES: Final = 5  # the default maximum number of seeds


@dataclass(frozen=True, slots=True)
class TimedTrial:
    """The result and duration of one trial. `found` maps anomaly names to messages."""

    validity: str
    reason: str
    found: dict[str, str]
    seconds: float


def zoo_command(name: str | None, *, seeds: int | None, save: Path | None, json: bool) -> int:
    """Reproduce the known bug `name`, or list all known bugs if it is None. Return the exit status.

    Two trials are run: one that should show the bug, and a control without the bug. With `seeds`, each runs that many
    times. Otherwise the first runs until it finds the bug, at most `TRIES` times, and the control runs once.

    The status is 0 if the bug was found and the control passed, 2 if the trial could not run, and 1 otherwise. Raises
    BadTrial for an invalid argument.
    """
    if name is None:
        _list(json=json)
        return 0
    entry = by_name(name)
    if seeds is not None and seeds < 1:
        raise BadTrial("--seeds must be 1 or more")

    def say(text: str) -> None:
        print(text, file=sys.stderr, flush=True)

    say(f"{entry.name}: {entry.what}\n{entry.link}")
    root = Path("runs") / f"{datetime.now():%Y%m%d-%H%M%S}-{entry.name}"
    outcomes: dict[str, list[TimedTrial]] = {"bug": [], "control": []}
    for which, (trial, packages) in entry.trials().items():
        for seed in range(1, (seeds or TRIES) + 1):
            try:
                outcome = _run(trial, packages, seed, root / f"{which}-{seed}", say)
            except CannotInstall as error:
                return print_error(str(error))
            outcomes[which].append(outcome)
            shown = next((message for shown, message in outcome.found.items() if shown in entry.shows), outcome.reason)
            say(f"{which:7}  seed {seed}  {outcome.validity:7}  {outcome.seconds:3.0f} s  {shown}")
            if seeds is None and (which == "control" or found(entry, outcome)):
                break
    figures = page.Figures(
        found=sum(found(entry, outcome) for outcome in outcomes["bug"]),
        of=len(outcomes["bug"]),
        seconds=round(max(outcome.seconds for outcome in outcomes["bug"])),
        clean=sum(outcome.validity == "VALID" for outcome in outcomes["control"]),
        of_controls=len(outcomes["control"]),
    )
    if save is not None:
        page.write(save, entries().values(), {entry.name: figures})
    if json:
        print(json_library.dumps({"name": entry.name, **msgspec.to_builtins(figures)}))
    else:
        clean = f"the control is VALID in {figures.clean} of {figures.of_controls}"
        print(f"found in {figures.found} of {figures.of} runs; {clean}")
    say(f"the runs are in {shlex.quote(str(root))}")
    if all(outcome.validity == "UNKNOWN" for outcome in outcomes["bug"]):
        return 2
    return 0 if figures.found and figures.clean == figures.of_controls else 1


def found(entry: KnownBug, outcome: TimedTrial) -> bool:
    """Return whether the run is INVALID with an anomaly that the entry names."""
    return outcome.validity == "INVALID" and not outcome.found.keys().isdisjoint(entry.shows)


def _list(*, json: bool) -> None:
    found = {name: entry.what + (" (documented)" if entry.documented else "") for name, entry in entries().items()}
    if json:
        print(json_library.dumps(found))
        return
    width = max(map(len, found))
    for name, what in found.items():
        print(f"{name:{width}}  {what}")


def _run(trial: Trial, packages: Packages, seed: int, out: Path, say: Callable[[str], None]) -> TimedTrial:
    """Install `packages`, then run the trial with `seed` in a separate process and return its outcome.

    `out` is the run directory, and `say` prints progress messages. Raises CannotInstall.
    """
    where = environment(packages, say)
    out.parent.mkdir(parents=True, exist_ok=True)
    file = out.with_suffix(".toml")
    # As a stored trial, it runs as it is: the seed picks no tunables, which could hide the bug.
    msgspec.structs.replace(trial, seed=seed, format=FORMAT, tunables={}).save(file)
    began = time.monotonic()
    argv = [sys.executable, "-m", "seatrial", "run", str(file), "--json", "--out", str(out)]
    done = subprocess.run(
        argv,
        capture_output=True,
        text=True,
        env={**os.environ, **where},
        preexec_fn=die_with_parent(os.getpid()),
    )
    seconds = time.monotonic() - began
    try:
        summary = RunSummary.of(json_library.loads(done.stdout))
    except ValueError:
        return TimedTrial("UNKNOWN", done.stderr.strip()[-300:] or "no verdict", {}, seconds)
    found = {anomaly.name: anomaly.message for checker in summary.checkers for anomaly in checker.anomalies}
    return TimedTrial(summary.validity, summary.reason, found, seconds)
