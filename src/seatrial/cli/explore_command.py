"""`seatrial explore`: validates the options, shows progress, prints the verdict and returns the exit status."""

from __future__ import annotations

import json as json_library
import os
import re
import shlex
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import rich.console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from seatrial.cli.explore_summary import format_verdict
from seatrial.exit_status import EXIT_STATUS, INTERRUPTED, error_object, print_error
from seatrial.harness.cluster.errors import CannotRunHere, ClusterError
from seatrial.harness.environments.local.linux import disk_faults
from seatrial.harness.explore import provenance
from seatrial.harness.explore.bench import WorkloadFailed
from seatrial.harness.explore.confirmation import LIVE, MODELLED, SECOND_TRIAL
from seatrial.harness.explore.explorer import Checkpoint, Exploration, Limits, explore, replay
from seatrial.harness.explore.findings import describe
from seatrial.harness.explore.plan import PlannedExperiment
from seatrial.harness.explore.programs import Commands
from seatrial.harness.explore.records import (
    CORRUPTIONS,
    MODE_GROUPS,
    MODES,
    SINGLE_NODE_MODES,
    Experiment,
    ExperimentResult,
    Harm,
)
from seatrial.harness.explore.results import RECIPE, Files, Recipe, write_results
from seatrial.harness.explore.subject import Subject
from seatrial.harness.explore.verdict import verdict_on_fix
from seatrial.harness.output.report.console import PLAIN_LINE_EVERY_S
from seatrial.harness.output.report.junit import junit
from seatrial.harness.output.rundir import RunDirectory, client_log_of
from seatrial.harness.trial.runners.dask_runner import NoWorkers
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.harness.trial.settings.output_directory import claimed, new_output, require_place_for_junit
from seatrial.harness.workloads.base import Unsupported
from seatrial.inputs import plugins
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.inputs.system_names import shown_name
from seatrial.lifetimes import cancellation
from seatrial.output_files import write_output
from seatrial.text.surrogates import decode_json, encode_json
from seatrial.text.terminal import printable_line
from seatrial.text.wording import plural

OPERATIONS = range(3, 10_001)
JOBS = range(1, 65)
DEFAULT_JOBS = min(os.cpu_count() or 1, 8)  # One harness process cannot drive more parallel experiments.
CLUSTER_SIZES = range(3, 10)
CHECKPOINT = "progress.json"
REPLAY_ATTEMPTS = 2
REPLAY_BUDGET_S = 600.0


def modes_of(names: Sequence[str]) -> tuple[str, ...]:
    """Return the fault modes that the words of `--faults` stand for. Raises BadTrial."""
    for name in names or ("",):
        if name not in MODES and name not in MODE_GROUPS:
            raise BadTrial(unknown_name_message("fault mode", name, [*MODES, *MODE_GROUPS]))
    return tuple(dict.fromkeys(mode for name in names for mode in MODE_GROUPS.get(name, (name,))))


def subject_of(
    given: Mapping[str, Any], command: Sequence[str] | None, setup: str | None, check: str | None
) -> Subject:
    """Return the subject for these fields, or for an ordinary program. Raises BadTrial."""
    if (command, setup, check) == (None, None, None):
        return Subject(**given)
    if not command or not (check or "").strip():
        raise BadTrial("to explore a program, give both a check and a command: --check CHECK -- COMMAND")
    if others := sorted(given.keys() - {"version"}):
        raise BadTrial(f"a command after -- has no {' and no '.join(others)}; omit that option")
    program = Commands(command=shlex.join(command), check=check or "", setup=setup or "")
    return Subject(system=Path(command[0]).name, program=program, **given)


def explore_command(subject: Subject, limits: Limits, *, out: Path | None, json: bool, junit_file: Path | None) -> int:
    """Explore a system and return the exit status. Raises BadTrial for invalid options."""
    _validate(subject, limits)
    name = re.sub(r"[^\w.-]+", "-", Path(shown_name(subject.system)).name)[:60]
    default = Path("runs") / f"{datetime.now():%Y%m%d-%H%M%S}-explore-{name}"
    return _conclude(
        partial(_explore, subject, limits, new_output(out, default), None, quiet=json), json=json, junit_file=junit_file
    )


def resume_command(root: Path, limits: Limits, *, allow_code: bool, json: bool, junit_file: Path | None) -> int:
    """Continue the exploration in a directory, with a new budget. Raises BadTrial if there is none."""
    try:
        resumed = decode_json((root / CHECKPOINT).read_bytes(), Checkpoint)
    except (OSError, msgspec.DecodeError) as error:
        raise BadTrial(f"--resume needs a run directory in which experiments have run: {error}") from error
    subject = provenance.trusted(encode_json(resumed.subject), root, resumed.subject, allow_code=allow_code)
    modes_of([*resumed.modes, *(fault.mode for trail in resumed.findings for fault in trail)])
    _validate(subject, limits := replace(limits, modes=resumed.modes))
    run = partial(_explore, subject, limits, claimed(root), resumed, quiet=json)
    return _conclude(run, json=json, junit_file=junit_file)


def _explore(
    subject: Subject, limits: Limits, output: AbstractContextManager[Path], resumed: Checkpoint | None, *, quiet: bool
) -> dict[str, Any]:
    _require_support(subject)
    with output as root:
        return _explore_in(root, subject, limits, resumed, quiet=quiet)


def _explore_in(
    root: Path, subject: Subject, limits: Limits, resumed: Checkpoint | None, *, quiet: bool
) -> dict[str, Any]:
    files = Files()
    saved: list[Exploration] = []

    def save(result: Exploration) -> None:
        saved[:] = [result]
        checkpoint = result.checkpoint()
        files.write(root / CHECKPOINT, encode_json(checkpoint).decode())
        provenance.remember(encode_json(checkpoint.subject), root, checkpoint.subject)

    if not quiet:
        options = ", ".join(f"{key}={value}" for key, value in subject.effective_options().items())
        print(
            f"exploring {shown_name(subject.driver().name)}" + (f" with {options}" if options else ""), file=sys.stderr
        )
    try:
        with client_log_of(RunDirectory(root)), _progress_bar(quiet=quiet) as progress:
            result = cancellation.run(explore(subject, limits, progress, save, resumed))
        verdict = write_results(result, root, files)
    except KeyboardInterrupt:
        if not saved:
            raise
        verdict = _interrupted(saved[0], root)
    for path, reason in files.unwritten.items():
        print_error(f"cannot write {path}: {reason}")
    if files.unwritten and verdict["validity"] == "VALID":
        return {"validity": "UNKNOWN", "reason": f"no failure was found, but the results in {root} are incomplete"}
    return verdict


def _interrupted(result: Exploration, root: Path) -> dict[str, Any]:
    """Return the verdict of an exploration that was interrupted, with its failures so far."""
    result.regroup()
    # Each finding is represented by its first failure. A remark is reported, but does not count as a failure.
    firsts = (finding.first for finding in result.findings if not finding.first.is_remark)
    failures = [describe(first.symptom.kind, first.entry.experiment.trail) for first in firsts]
    resume = shlex.join(["seatrial", "explore", "--resume", str(root)])
    count = plural(len(result.plan.outcomes()), "experiment")
    seen = f", with {plural(len(failures), 'failure')}." if failures else ". No failure was seen."
    lines = [
        f"Interrupted after {count}{seen}",
        *(f"   {failure}" for failure in failures),
        f"Continue with `{resume}`.",
    ]
    summary = "\n".join(map(printable_line, lines))
    return error_object(INTERRUPTED) | {"summary": summary, "failures": failures, "resume": resume}


def replay_command(directory: Path, *, allow_code: bool, json: bool, junit_file: Path | None) -> int:
    """Replay a stored finding against the current program. Raises BadTrial if the directory holds no finding."""
    try:
        manifest = (directory / RECIPE).read_bytes()
        recipe = decode_json(manifest, Recipe)
    except (OSError, msgspec.DecodeError) as error:
        raise BadTrial(f"--replay needs a finding's directory, such as runs/NAME/findings/1: {error}") from error
    if not recipe.trail or any(fault.mode not in MODES for fault in recipe.trail):
        raise BadTrial(f"{directory / RECIPE} must list at least one fault, each with a mode of {', '.join(MODES)}")
    subject = provenance.trusted(manifest, directory, recipe.subject, allow_code=allow_code)
    recipe = _upgraded(recipe, directory)

    def run() -> dict[str, Any]:
        _require_support(subject)
        with client_log_of(RunDirectory(directory)):
            for _ in range(REPLAY_ATTEMPTS):
                if (outcome := cancellation.run(replay(subject, Experiment(trail=recipe.trail)))).symptoms:
                    break
            needs_exploring = _needs_exploring(recipe, outcome)
            verdict = (
                _explore_again(subject, recipe, quiet=json) if needs_exploring else replay_verdict(recipe, outcome)
            )
        return verdict | {"replay": str(directory)}

    return _conclude(run, json=json, junit_file=junit_file)


def _needs_exploring(recipe: Recipe, outcome: ExperimentResult) -> bool:
    """Return whether a new exploration must confirm that a stored finding is fixed. `outcome` is that of its replay.

    A replay that passes is weak evidence, because a change may only have moved the bug to another point.
    """
    # Serving incomplete data (PARTIAL) is only a remark, which does not count as a failure.
    still_fails = bool(outcome.kinds - {Harm.PARTIAL})
    replay_once_failed = recipe.replays  # If it passed even when the finding was stored, a pass now shows no fix.
    if still_fails or _is_remark(recipe) or not replay_once_failed:
        return False
    if recipe.subject.nodes == 1:
        return True
    # Exploring a cluster takes many minutes, so its replay is trusted if it got as far as injecting the faults.
    injected_its_faults = outcome.reached
    return not injected_its_faults


def _is_remark(recipe: Recipe) -> bool:
    return recipe.trail[-1].mode == "posix" or recipe.symptom == Harm.PARTIAL


def _explore_again(subject: Subject, recipe: Recipe, *, quiet: bool) -> dict[str, Any]:
    """Check a fix by exploring again, only with the finding's fault modes and phases. Return the verdict."""
    faults = recipe.trail
    modes = {fault.mode for fault in faults}
    # Some faults are not injected into a live process, but computed from its recorded syncs and writes. The fix may
    # have removed the operation that such a fault needs, so plain power failures are explored too.
    computed_modes = {fault.mode for fault in faults if not fault.is_live}
    if computed_modes - {"kill", *CORRUPTIONS}:  # A kill or a corruption needs no particular operation.
        modes.add("power")
    phases = {fault.at.phase for fault in faults}
    limits = Limits(
        modes=modes, phases=phases, budget_s=REPLAY_BUDGET_S, jobs=DEFAULT_JOBS, may_overrun=True, stops_at_failure=True
    )
    with _progress_bar(quiet=quiet) as progress:
        start = Checkpoint(subject=subject, modes=tuple(modes))
        result = cancellation.run(explore(subject, limits, progress, save=lambda _: None, resumed=start))
    return verdict_on_fix(result)


def replay_verdict(recipe: Recipe, outcome: ExperimentResult) -> dict[str, Any]:
    """Return the verdict for the outcome of a replay. Raises WorkloadFailed if its faults were not injected."""
    if outcome.error or not outcome.reached:
        raise WorkloadFailed(outcome.error or "the program no longer performs the operation of this finding")
    anomalies = [{"name": one.kind, "message": text} for one in outcome.symptoms for text in one.details]
    summary = f"Reproduced: {recipe.description}" if recipe.symptom in outcome.kinds else "The finding did not recur."
    fails = recipe.trail[-1].mode != "posix" and any(one.kind != Harm.PARTIAL for one in outcome.symptoms)
    verdict = {"validity": "INVALID" if fails else "VALID", "anomalies": anomalies}
    if not (fails or _is_remark(recipe) or recipe.replays):
        reason = "A replay did not reliably show it when it was stored either, so this does not prove a fix."
        verdict, summary = verdict | {"validity": "UNKNOWN", "reason": reason}, f"{summary} {reason}"
    lines = [summary, *(f"   {one['name']}: {one['message']}" for one in anomalies)]
    return verdict | {"summary": "\n".join(map(printable_line, lines))}


def _validate(subject: Subject, limits: Limits) -> None:
    if subject.nodes != 1 and subject.nodes not in CLUSTER_SIZES:
        sizes = f"{CLUSTER_SIZES[0]} to {CLUSTER_SIZES[-1]}"
        raise BadTrial(f"--nodes {subject.nodes}: give 1, or {sizes} so that a majority remains while a node is down")
    if subject.program and set(limits.modes) & set(CORRUPTIONS):
        raise BadTrial("corruption does not apply to a command after --, whose check cannot refuse to start")
    if subject.nodes > 1 and set(limits.modes) <= set(SINGLE_NODE_MODES):
        raise BadTrial(
            f"--faults {','.join(limits.modes)} applies to one node only; omit --nodes or choose another fault mode"
        )
    for flag, value, allowed in (("operations", subject.operations, OPERATIONS), ("jobs", limits.jobs, JOBS)):
        if value not in allowed:
            raise BadTrial(f"--{flag} {value}: give a number from {allowed[0]} to {allowed[-1]}")
    if subject.seed < 0:
        raise BadTrial(f"--seed {subject.seed}: give 0 or more")
    if limits.budget_s <= 0:
        raise BadTrial("--budget must be longer than 0 s")


def _require_support(subject: Subject) -> None:
    try:
        subject.driver() if subject.program else subject.new_workload()
    except ValueError as error:
        raise BadTrial(str(error)) from error
    if (reason := disk_faults.unavailable()) is not None:
        raise CannotRunHere(reason)


def _conclude(run: Callable[[], dict[str, Any]], *, json: bool, junit_file: Path | None) -> int:
    require_place_for_junit(junit_file)
    try:
        verdict = run()
    except (WorkloadFailed, ClusterError, Unsupported, NoWorkers, plugins.BadExtension) as error:
        verdict = {"validity": "UNKNOWN", "reason": f"could not explore: {error}"}
    except MemoryError:
        verdict = {"validity": "UNKNOWN", "reason": "could not explore: the recorded files do not fit into memory"}
    except KeyboardInterrupt:
        verdict = {"validity": "UNKNOWN", "reason": INTERRUPTED}
    if junit_file is not None:
        write_output(junit_file, junit(verdict))
    if json:
        print(json_library.dumps(verdict))
    elif "summary" in verdict:
        print(format_verdict(verdict))
    return EXIT_STATUS[verdict["validity"]] if "summary" in verdict else print_error(verdict["reason"])


@contextmanager
def _progress_bar(*, quiet: bool) -> Iterator[Callable[[str, Sequence[PlannedExperiment]], None]]:
    """Provide a callback that draws a bar on a terminal, and prints an occasional line elsewhere."""
    console = rich.console.Console(file=sys.stderr, quiet=quiet)
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
    printed = ("", 0.0)
    with Progress(*columns, console=console, transient=True, disable=not console.is_terminal) as bar:
        task = bar.add_task("", total=None)

        def show(phase: str, entries: Sequence[PlannedExperiment]) -> None:
            nonlocal printed
            outcomes = [entry.outcome for entry in entries if entry.outcome is not None]
            text = f"{phase}, {sum(bool(one.symptoms) for one in outcomes)} failed" if entries else phase
            bar.update(task, description=text, completed=len(outcomes), total=len(entries) or None)
            due = phase != printed[0] or time.monotonic() - printed[1] >= PLAIN_LINE_EVERY_S
            if due and not console.is_terminal:
                printed = (phase, time.monotonic())
                console.out(f"{text}: {len(outcomes)} of {len(entries)} experiments" if entries else text)

        yield show


def _upgraded(recipe: Recipe, directory: Path) -> Recipe:
    """Fill in whether a stored finding replays, which release 0.2.0 stated only in its description."""
    if recipe.replays is not None:
        return recipe
    description = directory / "finding.txt"
    text = description.read_text(errors="replace") if description.is_file() else ""
    return msgspec.structs.replace(recipe, replays=any(how in text for how in (LIVE, MODELLED, SECOND_TRIAL)))
