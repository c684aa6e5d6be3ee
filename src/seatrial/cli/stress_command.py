"""The command `seatrial stress`, and `seatrial merge` for its shards."""

from __future__ import annotations

import os
import re
import secrets
import signal
import sys
import tempfile
import uuid
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import structs

from seatrial.cache import cache_directory
from seatrial.engine.availability import unavailable
from seatrial.engine.blocks.cache import table_directory
from seatrial.errors import CannotRunHere
from seatrial.exit_status import EXIT_STATUS, INTERRUPTED, error_object, explain, print_error
from seatrial.findings_file import FINDINGS, encode_file
from seatrial.harness.trial.settings.output_directory import new_output
from seatrial.harness.trial.settings.table import BadTrial
from seatrial.output_files import obstacle_to_output, write_output
from seatrial.stress.entries import EntriesFile, Entry, joined, read_entries
from seatrial.stress.merging import merge, sources_to_merge
from seatrial.stress.present.annotations import annotation_of
from seatrial.stress.present.junit import format_junit
from seatrial.stress.present.new_entries import new_entries
from seatrial.stress.present.runner_output import print_for_tool, status_for_tool
from seatrial.stress.present.screen import format_summary
from seatrial.stress.result import Part, StressResult
from seatrial.stress.runs import list_natively, run_for_coverage
from seatrial.stress.session import Session
from seatrial.stress.settings import Settings
from seatrial.stress.storing import Recipe, Store, unstored, write_result
from seatrial.stress.suites import discovery, go_tests, sharding
from seatrial.stress.suites.model import CannotStress, Invocation
from seatrial.stress.tracks import ProgramTracks
from seatrial.text import github
from seatrial.text.display import Display
from seatrial.text.preparations import preparations
from seatrial.text.screen import wants_color
from seatrial.text.surrogates import encode_json
from seatrial.text.terminal import printable, without_colors
from seatrial.text.wording import plural

SEEDS: Final = 1_000_000
GO_GRACE_S: Final = 40  # Go kills its runner one minute after -timeout.


@dataclass(frozen=True, slots=True, kw_only=True)
class Outputs:
    """Where the result goes. `runner` says that a test tool reads the standard output."""

    out: Path | None
    junit: Path | None
    json: bool
    verbose: bool
    runner: bool


def settings_with(seed: int | None, jobs: int | None, **others: Any) -> Settings:
    seed = secrets.randbelow(SEEDS) if seed is None else seed
    return Settings(seed=seed, jobs=jobs or len(os.sched_getaffinity(0)), **others)


def stress_command(arguments: Sequence[str], settings: Settings, outputs: Outputs, findings: Path | None = None) -> int:
    """Run the tests, print the result and return the exit status. Raises BadTrial."""
    given = _read_findings(findings)
    settings = replace(settings, entries=given.test)
    command = discovery.command_here(arguments)
    outputs = replace(outputs, runner=outputs.runner or discovery.is_for_a_test_tool(command))
    if outputs.runner and discovery.only_lists(command):
        return _become(command)
    if go_tests.is_started_by_go(arguments) and (timeout_s := go_tests.timeout_of(command)):
        settings = replace(settings, time_limit_s=min(settings.time_limit_s, timeout_s + GO_GRACE_S))
    with ExitStack() as stack:
        # A tool starts its runner for many programs, so each of them gets its own directory below --out.
        root = stack.enter_context(new_output(outputs.out, Path())) if outputs.out and not outputs.runner else None
        if outputs.junit is not None:
            _require_place_for_junit(outputs.junit, outputs.out)
        scratch = stack.enter_context(scratch_directory())
        store = store_for(discovery.rebuilding(command), settings, scratch)
        settings = replace(settings, keeps_output=outputs.runner)
        result, programs = _stress(command, settings, store, scratch, Display(None if outputs.runner else sys.stderr))
        if root or result.findings or result.doubted or (settings.shard and not outputs.runner):
            try:
                root = root or stack.enter_context(new_output(None, default_directory(command, outputs.out)))
                root = root.absolute() if outputs.runner else root
                result = store.publish(_with_entries_in(root, result, given, new_entries(programs)), root)
                _write_page(result)
            except OSError as error:
                result = unstored(result, error)
    return _print(command, result, programs, outputs)


def merge_command(directories: Sequence[Path], outputs: Outputs) -> int:
    """Combine the results of shards, print the result and return the exit status. Raises BadTrial."""
    try:
        sources = sources_to_merge(directories)
        if outputs.junit is not None:
            _require_place_for_junit(outputs.junit, outputs.out)
        with new_output(outputs.out, Path("runs", f"{datetime.now():%Y%m%d-%H%M%S}-stress-merged")) as root:
            result = write_result(merge(sources, root), root)
            _write_page(result)
    except ValueError as error:
        raise BadTrial(str(error)) from error
    print_build_output(result.build_output)
    _print_result(result, outputs)
    return _write_reports(result, outputs, EXIT_STATUS[result.validity])


def _read_findings(path: Path | None) -> EntriesFile:
    try:
        return read_entries(path) if path else EntriesFile()
    except ValueError as error:
        raise BadTrial(str(error)) from error


def _with_entries_in(root: Path, result: StressResult, given: EntriesFile, new: Iterable[Entry]) -> StressResult:
    """Write the file of findings, unless it would be empty. Raises OSError."""
    entries = [*given.test, *joined(new)]
    if not entries:
        return result
    (root / FINDINGS).write_text(encode_file(given.finding, entries), encoding="utf-8")
    return structs.replace(result, findings_file=str(root / FINDINGS))


def _require_place_for_junit(file: Path, out: Path | None) -> None:
    """Raise BadTrial if the file cannot be written. It may be in `out`, which need not exist yet."""
    if out is not None and file.parent.resolve() == out.resolve():
        out.mkdir(parents=True, exist_ok=True)
    if obstacle := obstacle_to_output(file):
        raise BadTrial(f"--junit {file}: {obstacle}")


def _write_page(result: StressResult) -> None:
    from seatrial.cli.stress_page import write_page  # A test tool starts many runners, of which few write a page.

    write_page(result)


def _become(command: Invocation) -> int:
    """Let a program answer the tool's request for its list of tests."""
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    try:
        os.execvpe(command.arguments[0], command.arguments, command.environment)
    except OSError as error:
        return print_error(f"cannot start {command.arguments[0]}: {error.strerror}")


@contextmanager
def scratch_directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="seatrial-stress-") as name:
        yield Path(name).resolve()


def store_for(command: Invocation, settings: Settings, scratch: Path) -> Store:
    recipe = Recipe(
        arguments=(*command.env_prefix, *command.arguments),
        directory=command.directory,
        together=settings.together,
        slow=settings.slow,
        max_delay_ns=settings.max_delay_ns,
        rules=settings.rules,
    )
    return Store(scratch, recipe, command.environment)


def default_directory(command: Invocation, parent: Path | None = None) -> Path:
    program = re.sub(r"[^\w.-]+", "-", Path(command.arguments[0]).name)[:100]
    return parent / program if parent else Path("runs", f"{datetime.now():%Y%m%d-%H%M%S}-stress-{program}")


def _stress(
    command: Invocation, settings: Settings, store: Store, scratch: Path, progress: Display
) -> tuple[StressResult, Sequence[ProgramTracks]]:
    try:
        require_engine()
        with preparations.noted_by(progress.prepare):
            suite = discovery.suite_of(
                command,
                scratch,
                together=settings.together,
                list_with=list_natively,
                progress=progress,
                cover=run_for_coverage,
            )
    except (CannotStress, CannotRunHere, KeyboardInterrupt) as error:
        progress.close()
        output = error.output if isinstance(error, CannotStress) else ""
        result = StressResult(
            validity="UNKNOWN",
            reason=str(error) or INTERRUPTED,
            ended_early=True,
            command=command.arguments,
            seed=settings.seed,
            build_output=output,
        )
        return _as_part(result, settings, tests=""), ()
    tests = sharding.digest_of(suite) if settings.shard else ""
    has_tests = bool(suite.cases)
    suite = sharding.part_of(suite, settings.shard) if settings.shard else suite
    what = plural(len(suite.cases), "test" if all(case.is_one_test for case in suite.cases) else "program")
    progress.note(f"running {what} with --seed {settings.seed} on {plural(settings.jobs, 'worker')}")
    session = Session(suite, settings, store, progress)
    result = session.run(command.arguments)
    progress.note("")
    if has_tests and not suite.cases and not result.ended_early:
        result = structs.replace(result, reason="this part has no test; use fewer shards")
    return _as_part(result, settings, tests), session.programs


def _as_part(result: StressResult, settings: Settings, tests: str) -> StressResult:
    if settings.shard is None:
        return result
    problem = result.reason if result.ended_early else ""
    part = Part(shard=settings.shard, seed=settings.seed, tests=tests, problem=problem, id=uuid.uuid4().hex)
    return structs.replace(result, parts=(part,))


def require_engine() -> None:
    """Compile the engine if necessary, which is not part of any time limit. Raises CannotRunHere."""
    tables = table_directory(of_command=True)
    try:
        tables.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=tables).close()
    except OSError as error:
        problem = f"the cache {cache_directory()} is not writable ({error.strerror})"
        raise CannotRunHere(f"{problem}; set XDG_CACHE_HOME to another directory") from error
    if reason := unavailable():
        raise CannotRunHere(f"`stress` needs Seatrial's engine: {reason}")


def print_build_output(output: str) -> None:
    if output:
        print(printable(without_colors(output)).rstrip(), file=sys.stderr, flush=True)


def print_json(value: object, reason: str = "") -> None:
    """Print a result. If `reason` says why the command could not run to its end, add the keys of an error."""
    data = (error_object(reason) if reason else {}) | msgspec.to_builtins(value)
    print(encode_json(data).decode())


def _print(command: Invocation, result: StressResult, programs: Sequence[ProgramTracks], outputs: Outputs) -> int:
    print_build_output(result.build_output)
    status = status_for_tool(result, programs) if outputs.runner else EXIT_STATUS[result.validity]
    if outputs.json or not outputs.runner:
        _print_result(result, outputs)
    else:
        print_for_tool(command, result, programs, status)
        if status or result.validity == "VALID":
            print(format_summary(result, verbose=outputs.verbose, in_color=wants_color(sys.stderr)), file=sys.stderr)
    return _write_reports(result, outputs, status)


def _print_result(result: StressResult, outputs: Outputs) -> None:
    if outputs.json:
        print_json(result, result.reason if result.ended_early else "")
    else:
        print(format_summary(result, verbose=outputs.verbose, in_color=wants_color(sys.stdout)))


def _write_reports(result: StressResult, outputs: Outputs, status: int) -> int:
    """Write the JUnit file and report to GitHub. Return the exit status, which is not 0 if that has failed."""
    try:
        if outputs.junit is not None:
            write_output(outputs.junit, format_junit(result))
        if github.is_on_github() and not outputs.runner:
            github.report(format_summary(result), filter(None, map(annotation_of, result.findings)))
    except OSError as error:
        unknown = print_error(explain(error))
        return status or unknown
    return status
