"""`--coverage` and `--lcov`: the source lines that runs under the engine have executed."""

from __future__ import annotations

import functools
import math
import sys
from collections.abc import Sequence
from contextlib import redirect_stdout
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from seatrial.engine.blocks.elf import MALFORMED
from seatrial.engine.coverage import COVERAGE, Coverage
from seatrial.exit_status import print_error
from seatrial.harness.drivers.programs import OPTION as PROGRAM_OPTION
from seatrial.harness.drivers.registry import is_named
from seatrial.harness.environments.registry import ENVIRONMENTS
from seatrial.harness.output.report.summary import CoverageSummary
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.table import BadTrial
from seatrial.history import Json
from seatrial.output_files import write_output
from seatrial.text.terminal import printable_line
from seatrial.text.wording import plural

if TYPE_CHECKING:
    from seatrial.engine.blocks.lines import SourceCoverage

FUNCTIONS_LISTED: Final = 10
# The machine code that a command examines without being asked. 100 kB take a second or two.
RUN_CODE_BYTES_MAX: Final = 100_000
SEARCH_CODE_BYTES_MAX: Final = 2_000_000


def coverage_command(directory: Path, lcov: Path | None) -> int:
    """Print the coverage of a run or search, write it to `lcov`, and return the exit status. Raises BadTrial."""
    source, summary = _load_source_coverage(directory)
    return _print_summary_and_write_lcov(source, summary, lcov)


def require_coverage(lcov: Path | None, environment: str) -> None:
    """Raise BadTrial if a run could not write this file, so that this is noticed before it starts."""
    if lcov is None:
        return
    if not ENVIRONMENTS[environment].has_engine:
        raise BadTrial(f"--lcov requires --env exact, but the nodes would run with --env {environment}")
    if not lcov.parent.is_dir():
        raise BadTrial(f"--lcov {lcov}: there is no directory {lcov.parent}")


def write_lcov(directory: Path, lcov: Path | None) -> CoverageSummary | None:
    """Write the coverage that is stored in `directory` to the file `lcov`, and print its summary to stderr.

    Return the summary, or None if `lcov` is None or the coverage cannot be loaded. Errors are only printed, so that
    they do not change the exit status of the run or search that has just ended.
    """
    if lcov is None:
        return None
    try:
        with redirect_stdout(sys.stderr):
            source, summary = _load_source_coverage(directory)
            _print_summary_and_write_lcov(source, summary, lcov)
    except BadTrial as error:
        print_error(f"{lcov} was not written: {error}")
        return None
    return summary


def has_users_program(trial: Trial) -> bool:
    return not is_named(trial.system) or PROGRAM_OPTION in trial.options


def coverage_field(directory: Path, trial: Trial, lcov: Path | None, *, code_bytes_max: int) -> dict[str, Json]:
    """Write `lcov`, and return the field `source_coverage` of a command's result, or {} if there is nothing to report.

    Without `lcov`, only the user's own programs are examined, and only those with at most `code_bytes_max` of code.
    """
    summary = write_lcov(directory, lcov)
    if lcov is None and has_users_program(trial) and (directory / COVERAGE).exists():
        _, summary = _load_source_coverage(directory, code_bytes_max=code_bytes_max)
    has_content = summary is not None and bool(summary.ran or summary.skipped)
    return {"source_coverage": msgspec.to_builtins(summary)} if has_content else {}


def _load_source_coverage(
    directory: Path, *, code_bytes_max: float = math.inf
) -> tuple[SourceCoverage, CoverageSummary]:
    """Load the coverage of the runs in `directory`, and map it to source lines. Raises BadTrial.

    The summary lists the code that was skipped: programs that are unreadable or have more than `code_bytes_max` of
    machine code, and interpreted code.
    """
    coverage = functools.reduce(Coverage.merged, _stored_in(directory))
    from seatrial.engine.blocks.lines import SourceCoverage

    source, skipped = SourceCoverage(), []
    for program in coverage.programs:
        try:
            has_executed_blocks = program.blocks and program.reached
            if has_executed_blocks:
                source.add_program(program, Path(program.path), code_bytes_max=code_bytes_max)
        except (OSError, *MALFORMED) as error:
            skipped.append(f"{program.path}: {error}")
        except ModuleNotFoundError as error:
            raise BadTrial(
                f"the coverage of {program.path} requires the package {error.name}, which is installed only on Linux "
                "on that program's architecture"
            ) from None
    if coverage.interpreters:
        skipped.append(f"the code in {' and '.join(coverage.interpreters)}")
    return source, _summarize(source, skipped)


def _print_summary_and_write_lcov(source: SourceCoverage, summary: CoverageSummary, lcov: Path | None) -> int:
    """Print the summary, write `lcov`, and return the exit status."""
    for skipped in summary.skipped:
        print(printable_line(f"skipped   {skipped}"))
    if not source.files:
        return print_error("no program of the nodes has line information; build it with -g, and run it again")
    print(f"ran       {summary.ran}")
    for number, function in enumerate(summary.never_ran):
        label = "never ran" if number == 0 else ""
        print(printable_line(f"{label:9} {function}"))
    if lcov is not None:
        try:
            write_output(lcov, "".join(f"{line}\n" for line in source.format_lcov()).encode(errors="surrogateescape"))
        except OSError as error:
            return print_error(f"cannot write {lcov}: {error.strerror}")
    return 0


def _stored_in(directory: Path) -> list[Coverage]:
    files = [*directory.glob(COVERAGE), *directory.glob(f"*/{COVERAGE}")]
    if not files:
        raise BadTrial(f"{directory} has no {COVERAGE}; give the directory of a run with --env exact")
    try:
        return [Coverage.of_run(file.parent) for file in files]
    except ValueError as error:
        raise BadTrial(str(error)) from error


def _summarize(source: SourceCoverage, skipped: Sequence[str]) -> CoverageSummary:
    """Count the lines and functions that were executed, and describe the first few functions that were not."""
    executed_flags = [was_executed for file in source.files.values() for was_executed in file.values()]  # one per line
    lines, lines_run = len(executed_flags), executed_flags.count(True)
    unused = source.never_run()
    functions = len(source.functions)
    functions_run = functions - len(unused)
    never_ran = []
    for function in unused[:FUNCTIONS_LISTED]:
        line_numbers = source.functions[function]
        size = plural(len(line_numbers), "line")
        never_ran.append(f"{function.name} ({Path(function.file).name}:{min(line_numbers)}), {size}")
    ran = f"{lines_run:,} of {lines:,} lines, in {functions_run:,} of {functions:,} functions" if lines else ""
    return CoverageSummary(ran=ran, never_ran=tuple(never_ran), skipped=tuple(skipped))
