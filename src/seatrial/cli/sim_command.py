"""The `seatrial sim` command.

The exit status is 0 for VALID, 1 for INVALID, and 2 for UNKNOWN or a failure to run. With --json, stdout contains
exactly one object, and all other output goes to stderr. A trace goes to stdout, line by line, before the verdict.
"""

from __future__ import annotations

import json as json_library
import shlex
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import msgspec

from seatrial.exit_status import EXIT_STATUS, error_object, print_error
from seatrial.harness.environments.simulated.budget import malformed, over_budget
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.sim.case import Case, Level, Violation
from seatrial.sim.source_check import SourcesChanged
from seatrial.sim.zygote import ZygoteFailed
from seatrial.simtest.search.campaign import OF_THE_SIMULATOR, Draw, Failing, Report, hunt, validity_of
from seatrial.simtest.search.checkpoint import Checkpoint, Unreadable
from seatrial.simtest.search.console import Console, describe_outcome, describe_report, describe_shrinking
from seatrial.simtest.search.corpus import Corpus, Line
from seatrial.simtest.search.coverage import never_reached
from seatrial.simtest.search.regression import pasteable_test, save
from seatrial.simtest.search.run_one import Runner, single_runner
from seatrial.simtest.search.shrink import Progress, shrink

SEEDS: Final = 1_000
SEEDS_OF_A_BUDGET: Final = 1 << 40  # effectively unlimited


class BadCase(ValueError):
    """The request is invalid. The message explains how to correct it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SimOptions:
    """The options of `seatrial sim`.

    Attributes:
        case_file, seed: Either one selects a single case to run instead of a search.
        seeds, first_seed: The number of seeds to search, and the seed to start at.
        budget_s: If set, search for this long instead. The search resumes from its checkpoint in `save`, if any.
        duration_s, nodes: The duration and cluster size of each case. If None, the case generator chooses.
        on: The address of a Dask scheduler on which to run the cases.
        mutant: The names of the deliberate bugs to search for, or "all". `save` is then the path of the Markdown page
            that lists the results (`tests/simtest/mutants/README.md`).
    """

    case_file: Path | None = None
    seed: int | None = None
    bred_from: Line = ()
    breed: bool = False
    seeds: int = SEEDS
    first_seed: int = 0
    budget_s: float | None = None
    level: Level = "full"
    duration_s: float | None = None
    nodes: int | None = None
    jobs: int = 2
    on: str | None = None
    trace: bool = False
    shrink: bool = False
    save: Path | None = None
    mutant: str | None = None
    coverage: bool = False
    json: bool = False

    def draw(self) -> Draw:
        duration_us = None if self.duration_s is None else round(self.duration_s * 1e6)
        return Draw(level=self.level, duration_us=duration_us, nodes=self.nodes)


def sim_command(asked: SimOptions) -> int:
    """Run the command and return its exit status. Raises BadCase for invalid options."""
    _refuse_nonsense(asked)
    console = Console(sys.stderr, quiet=asked.json and not sys.stderr.isatty())
    try:
        if asked.mutant is not None:
            return _mutants(asked, console)
        if asked.case_file is not None or asked.seed is not None:
            return _one_case(asked, console)
        return _hunt(asked, console)
    except (OSError, ImportError, ZygoteFailed, SourcesChanged) as error:
        if isinstance(error, OSError) and error.filename is not None:
            raise  # the caller reports errors about a named file or standard output
        reason = f"could not run at level {asked.level}: {error}"
        if asked.json:
            print(json_library.dumps(error_object(reason)))
        return print_error(reason)
    finally:
        console.close()


def _refuse_nonsense(asked: SimOptions) -> None:
    one = asked.case_file is not None or asked.seed is not None
    if asked.case_file is not None and asked.seed is not None:
        raise BadCase("a case file contains its own seed; give the file or --seed, not both")
    if asked.level not in ("core", "full"):
        raise BadCase(unknown_name_message("level", asked.level, ("core", "full")))
    if asked.trace and not one:
        raise BadCase("--trace shows one run; give --seed N or a case file")
    if asked.bred_from and asked.seed is None:
        raise BadCase("--bred-from replays a case that --breed generated; also give its --seed N")
    for option, is_given in (
        ("--breed", asked.breed),
        ("--coverage", asked.coverage),
        ("--budget", asked.budget_s is not None),
        ("--on", asked.on is not None),
    ):
        if is_given and (one or asked.mutant):
            raise BadCase(f"{option} applies to a search over many seeds; omit --seed, the case file and --mutant")
    if asked.budget_s is not None and asked.budget_s <= 0:
        raise BadCase("--budget must be more than 0; write for example 30m")
    if asked.save is not None and not (asked.shrink or one or asked.mutant or asked.budget_s):
        raise BadCase(
            "--save requires --seed N, a case file or --shrink (to save one case), or --budget (to save every "
            "failing case)"
        )
    if asked.mutant is not None and (one or asked.shrink):
        raise BadCase("--mutant can be combined only with --seeds, --first-seed, --jobs, --save and --json")
    if asked.seeds < 1 or asked.jobs < 1 or asked.first_seed < 0:
        raise BadCase("--seeds and --jobs must be 1 or more, and --first-seed must be 0 or more")
    if asked.nodes is not None and not 1 <= asked.nodes <= 9:
        raise BadCase(f"--nodes {asked.nodes}: a cluster must have 1 to 9 nodes")
    if asked.duration_s is not None and not 0 < asked.duration_s <= 3600:
        raise BadCase(
            f"--duration {asked.duration_s:g}s: the duration must be more than 0 and at most one hour of virtual time"
        )


def load_case(path: Path) -> Case:
    """Read a case file. Raises BadCase, whose message names the file and the problem."""
    try:
        case = Case.load_file(path)
    except OSError as error:
        raise BadCase(f"cannot read {path}: {error.strerror}") from error
    except ValueError as error:
        raise BadCase(f"{path}: {error}") from error
    if (complaint := malformed(case)) is not None:
        raise BadCase(f"{path}: {complaint}")
    return case


def _one_case(asked: SimOptions, console: Console) -> int:
    if asked.case_file is not None:
        case, replay = load_case(asked.case_file), f"seatrial sim {shlex.quote(str(asked.case_file))}"
    else:
        assert asked.seed is not None
        case = asked.draw().case(asked.seed, asked.bred_from)
        replay = asked.draw().command(asked.seed, bred_from=asked.bred_from)
    if (outside := over_budget(case)) is not None:
        console.print_line(
            f"this case exceeds the faults that Raft tolerates, so a violation may not be a bug: {outside}"
        )
    with single_runner(case.level) as runner:
        outcome = runner.run(case, trace_to=(sys.stderr if asked.json else sys.stdout) if asked.trace else None)
        validity = validity_of(outcome.violations)
        result: dict[str, Any] = {"validity": validity, "replay": replay, "case": case, "outcome": outcome}
        if not asked.json:
            print(describe_outcome(case, outcome))
        if outcome.violations:
            violation = outcome.violations[0]
            if asked.shrink:
                case, violation = _shrunk(runner, case, asked, console)
                result["shrunk"] = {"case": case, "violation": violation}
            result |= _saved(case, violation, asked, replay)
    if asked.json:
        print(json_library.dumps(msgspec.to_builtins(result)))
    return EXIT_STATUS[validity]


def _shrunk(runner: Runner, case: Case, asked: SimOptions, console: Console) -> tuple[Case, Violation]:
    """Shrink a failing case, and return the smaller case and its violation.

    Unless the output is JSON, also print the smaller case and a pytest function that reproduces it.
    """
    last: list[Progress] = []

    def on_progress(progress: Progress) -> None:
        last[:] = [progress]
        console.shrinking(progress)

    smaller, violation = shrink(
        case, runner.first_violation, on_progress=on_progress, find_each=runner.first_violations, jobs=asked.jobs
    )
    console.close()
    if not asked.json:
        print(f"\nthe smallest case found that violates {violation.name} ({violation.message}):")
        print(describe_shrinking(last[0], case) + "\n")
        print(smaller.to_toml())
        print("as a test:\n")
        print(pasteable_test(smaller, violation))
    return smaller, violation


def _saved(case: Case, violation: Violation, asked: SimOptions, replay: str) -> dict[str, str]:
    """Save the case if --save was given, and return the entry for the JSON output."""
    if asked.save is None:
        return {}
    path = save(case, violation, asked.save, found_by=replay)
    if not asked.json:
        print(f"saved {path}")
    return {"saved": str(path)}


def _hunt(asked: SimOptions, console: Console) -> int:
    draw = asked.draw()
    checkpoint = Checkpoint(asked.save, draw) if asked.save is not None and asked.budget_s is not None else None
    try:
        first = max(asked.first_seed, checkpoint.next_seed() if checkpoint is not None else 0)
        corpus = (checkpoint.corpus() if checkpoint is not None else Corpus()) if asked.breed else None
    except Unreadable as error:
        raise BadCase(str(error)) from error
    seeds = range(first, first + (asked.seeds if asked.budget_s is None else SEEDS_OF_A_BUDGET))
    so_far: list[Report] = []

    def on_progress(report: Report) -> None:
        so_far[:] = [report]
        console.hunting(report)
        if checkpoint is not None:
            checkpoint.record(report)

    try:
        report = hunt(
            seeds,
            draw,
            jobs=asked.jobs,
            on=asked.on,
            seconds_max=asked.budget_s,
            corpus=corpus,
            on_progress=on_progress,
        )
    except KeyboardInterrupt:
        console.close()
        for unfinished in so_far:
            print(describe_report(unfinished, interrupted=True), file=sys.stderr)
        raise
    finally:
        if checkpoint is not None and so_far:
            checkpoint.record(so_far[0], last=True)
    console.close()
    missed = never_reached(report.level, report.marks) if asked.coverage else []
    result = {"validity": validity_of(one.violation for one in report.failing), **msgspec.to_builtins(report)}
    result |= {"never_reached": missed} if asked.coverage else {}
    if checkpoint is not None:
        result["saved"] = checkpoint.saved
    if not asked.json:
        print(describe_report(report, marks_missed=len(missed)))
        if checkpoint is not None:
            print("".join(f"saved {path}\n" for path in checkpoint.saved), end="")
        if asked.coverage:
            print(f"coverage marks never reached at level {report.level}: {len(missed)}")
            print("".join(f"  {name}\n" for name in missed), end="")
    if report.failing and asked.shrink:
        result["shrunk"] = [_shrink_found(one, draw, asked, console) for one in _one_of_each(report.failing)]
    if asked.json:
        print(json_library.dumps(msgspec.to_builtins(result)))
    return EXIT_STATUS["INVALID" if missed else result["validity"]]


def _one_of_each(failing: list[Failing]) -> list[Failing]:
    """Return the first failing seed for each violation name."""
    first: dict[str, Failing] = {}
    for one in failing:
        if one.violation.name not in OF_THE_SIMULATOR:
            first.setdefault(one.violation.name, one)
    return list(first.values())


def _shrink_found(failing: Failing, draw: Draw, asked: SimOptions, console: Console) -> dict[str, Any]:
    case = draw.case(failing.seed, failing.bred_from)
    with single_runner(case.level) as runner:
        smaller, violation = _shrunk(runner, case, asked, console)
    saved = _saved(smaller, violation, asked, failing.replay)
    return {"seed": failing.seed, "case": smaller, "violation": violation, **saved}


def _mutants(asked: SimOptions, console: Console) -> int:
    from seatrial.simtest.mutants.campaign import hunt_mutants
    from seatrial.simtest.mutants.registry import UnknownMutant
    from seatrial.simtest.mutants.results import describe_results, result_line, save_page

    assert asked.mutant is not None
    names = "all" if asked.mutant == "all" else asked.mutant.split(",")
    try:
        results = hunt_mutants(
            names,
            seeds_max=asked.seeds,
            first_seed=asked.first_seed,
            jobs=asked.jobs,
            progress=lambda result: console.print_line(result_line(result)),
        )
    except UnknownMutant as error:
        raise BadCase(str(error)) from error
    print(describe_results(results, json=asked.json))
    if asked.save is not None:
        save_page(results, asked.save)
    return EXIT_STATUS["VALID" if all(result.found for result in results) else "INVALID"]
