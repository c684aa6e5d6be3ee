"""The options of `seatrial search`."""

from __future__ import annotations

import math
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from seatrial.cli.options.system import SystemOptions
from seatrial.harness.trial.settings.table import BadTrial, key_and_value, parse_duration, parse_options
from seatrial.inputs.click_commands import Argument, Json, Option, SystemBinary, UpgradeFrom
from seatrial.stress.directories import is_of_stress

if TYPE_CHECKING:
    from seatrial.harness.search.checklist.selection import Selection
    from seatrial.harness.search.draw.trials import Space
    from seatrial.harness.search.work.time_limit import TimeLimit

System = Annotated[
    str | None, Option(help="A name from `seatrial list systems`, FILE.toml or FILE.py:NAME. Default: builtin.")
]
Budget = Annotated[
    str | None,
    Option(
        help="Start random trials for this much wall time. Without --time-limit, it also limits the optional trials "
        "of the checklist. Default without --repeat: --time-limit, or 10m."
    ),
]
Limit = Annotated[
    str | None, Option(help="End the whole command within this time, including its shrinking and its reports.")
]
FailFast = Annotated[
    bool, Option("--fail-fast", "-x", help="End at the first finding that is not accepted, once it is explained.")
]
Items = Annotated[
    list[str] | None, Option(help="Run only this item of the checklist, and no random trial. Repeatable.")
]
Shard = Annotated[
    str | None, Option(help="Run only part I/N of the items and random trials. `seatrial merge` combines the parts.")
]
Jobs = Annotated[
    int | None, Option("--jobs", "-j", help="Concurrent trials. Default: as many as the host and the system allow.")
]
Verbose = Annotated[
    bool, Option("--verbose", "-v", help="Print the checklist, each finding's story and all totals before the summary.")
]
Findings = Annotated[
    Path | None,
    Option(help="The findings.toml of an earlier search. Its trials run first, and accepted findings do not fail."),
]
Resume = Annotated[
    Path | None,
    Option(help="Continue the search in this directory with its other items and seeds, or count trials in this file."),
]


def search(
    *,
    system: System = None,
    system_version: Annotated[str | None, Option(help="The version of the system.")] = None,
    system_binary: SystemBinary = None,
    upgrade_from: UpgradeFrom = None,
    option: SystemOptions = None,
    nodes: Annotated[int | None, Option(help="The number of nodes. Default: 1, 3 or 5, chosen by each seed.")] = None,
    workload: Annotated[str | None, Option(help="Comma-separated workloads. Default: chosen by each seed.")] = None,
    client: Annotated[str | None, Option(help="Your client: FILE.py:NAME or exec:COMMAND.")] = None,
    consistency: Annotated[str | None, Option(help="The level to check, as in `seatrial run`.")] = None,
    faults: Annotated[str | None, Option(help="Comma-separated faults. Default: all that suit the system.")] = None,
    env: Annotated[str | None, Option(help="One of exact, local or netns. Default: exact if it is available.")] = None,
    convergence_timeout: Annotated[str | None, Option(help="The wait for replicas, as in `seatrial run`.")] = None,
    seed: Annotated[int | None, Option(help="The seed of the first trial. Default: a new seed.")] = None,
    budget: Budget = None,
    time_limit: Limit = None,
    fail_fast: FailFast = False,
    repeat: Annotated[int | None, Option(help="Run at most this many trials.")] = None,
    item: Items = None,
    shard: Shard = None,
    jobs: Jobs = None,
    on: Annotated[str | None, Option(help="Distribute the trials over the workers of this Dask scheduler.")] = None,
    out: Annotated[Path | None, Option(help="The directory for findings. Default: a new one under runs/.")] = None,
    findings: Findings = None,
    resume: Resume = None,
    junit: Annotated[Path | None, Option(help="Also write the findings to this file as JUnit XML.")] = None,
    lcov: Annotated[Path | None, Option(help="Write the source lines that ran under --env exact to this file.")] = None,
    verbose: Verbose = False,
    json: Json = False,
) -> int:
    """Search your cluster for bugs, under generated faults.

    It runs many small generated trials. Each finding is shrunk to a short script and stored. The exit status is 1 if
    there is a finding that is not accepted.

    Example:

    \b
        seatrial search --system etcd --time-limit 10m
    """
    changes = parse_options(locals()) | {"options": dict(map(key_and_value, option or ()))}
    from seatrial.env import RealClock
    from seatrial.harness.search.work.time_limit import TimeLimit

    limit = TimeLimit(RealClock(), _seconds_of(time_limit))  # It includes the time of the imports below.
    from seatrial.cli.search_command import search_command
    from seatrial.harness.trial.runners.repeat import Repeats

    selection = _selection_of(item or [], shard, limits_trials=bool(budget) or repeat is not None)
    repeat = selection.part_of_trials(repeat)
    if budget is None and repeat is None:
        budget = time_limit or "10m"
    budget_s = None if budget is None else parse_duration(budget)
    space = replace(_space_of(changes, system_binary, upgrade_from, limit), counts_trials=budget is None)
    return search_command(
        space,
        Repeats(runs=repeat, budget_s=budget_s, jobs=jobs, on=on),
        out=out,
        json=json,
        verbose=verbose,
        findings_file=findings,
        junit_file=junit,
        lcov=lcov,
        resume=resume,
        limit=limit,
        selection=selection,
        fails_fast=fail_fast,
    )


def _selection_of(items: list[str], shard: str | None, *, limits_trials: bool) -> Selection:
    from seatrial.harness.search.checklist.selection import Selection

    if items and (shard or limits_trials):
        raise BadTrial("--item runs only the items that it names; omit --budget, --repeat and --shard")
    return Selection.of(shard, items)


def _space_of(changes: dict[str, Any], system_binary: Path | None, upgrade_from: str | None, limit: TimeLimit) -> Space:
    """Resolve the settings, which may build the engine and read a large recording."""
    from seatrial.harness.operations.recorded.progress import reading_checked_by
    from seatrial.harness.search.draw.trials import Space
    from seatrial.text.preparations import preparations

    announce = partial(print, file=sys.stderr, flush=True)
    with preparations.noted_by(announce), reading_checked_by(limit.require_time_to_read):
        return Space.of(changes, system_binary, upgrade_from)


def _seconds_of(time_limit: str | None) -> float:
    seconds = math.inf if time_limit is None else parse_duration(time_limit)
    if seconds <= 0:
        raise BadTrial("--time-limit must be greater than 0")
    return seconds


def merge(
    directories: Annotated[list[Path] | None, Argument(help="The directories of searches, or of shards of `stress`.")],
    *,
    out: Annotated[Path | None, Option(help="The directory for the result. Default: a new one under runs/.")] = None,
    junit: Annotated[Path | None, Option(help="Also write the findings to this file as JUnit XML.")] = None,
    verbose: Verbose = False,
    json: Json = False,
) -> int:
    """Combine several searches, or the shards of `stress`, into one verdict and report.

    It adds up their trials or tests, and keeps one run of each finding. A missing shard is UNKNOWN. The result can be
    merged again.

    Example:

    \b
        seatrial merge shard-1 shard-2 --out night
    """
    if not directories:
        raise BadTrial("give the directory of at least one search, or of a shard of `stress`")
    if any(map(is_of_stress, directories)):
        from seatrial.cli import stress_command

        outputs = stress_command.Outputs(out=out, junit=junit, json=json, verbose=verbose, runner=False)
        return stress_command.merge_command(directories, outputs)
    from seatrial.cli.search_command import merge_command

    return merge_command(directories, out=out, json=json, junit_file=junit, verbose=verbose)
