"""`--coverage` and `--lcov`: the source lines that runs under the engine have executed."""

from __future__ import annotations

import functools
import sys
from contextlib import redirect_stdout
from pathlib import Path
from typing import TYPE_CHECKING, Final

from seatrial.exit_status import print_error
from seatrial.harness.environments.exact.blocks.elf import MALFORMED
from seatrial.harness.environments.exact.coverage import COVERAGE, Coverage
from seatrial.harness.environments.registry import ENVIRONMENTS
from seatrial.harness.trial.settings import BadTrial
from seatrial.inputs.terminal import printable_line
from seatrial.inputs.wording import plural

if TYPE_CHECKING:
    from seatrial.harness.environments.exact.blocks.lines import SourceCoverage

FUNCTIONS_LISTED: Final = 10


def coverage_command(directory: Path, lcov: Path | None) -> int:
    """Print the coverage of a run or search, write it to `lcov`, and return the exit status. Raises BadTrial."""
    coverage = functools.reduce(Coverage.merged, _stored_in(directory))
    try:
        from seatrial.harness.environments.exact.blocks.lines import SourceCoverage
    except ModuleNotFoundError as error:
        return print_error(f"coverage requires the package {error.name}, which is installed only on Linux on x86-64")
    source = SourceCoverage()
    for program in coverage.programs:
        try:
            if program.blocks and program.reached:
                source.add_program(program, Path(program.path))
        except (OSError, *MALFORMED) as error:
            print(printable_line(f"skipped   {program.path}: {error}"))
    if coverage.interpreters:
        print(printable_line(f"skipped   the code in {' and '.join(coverage.interpreters)}"))
    if not source.files:
        return print_error("no program of the nodes has line information; build it with -g, and run it again")
    _print_summary(source)
    if lcov is not None:
        try:
            lcov.write_text("".join(f"{line}\n" for line in source.format_lcov()), encoding="utf-8")
        except OSError as error:
            return print_error(f"cannot write {lcov}: {error.strerror}")
    return 0


def require_coverage(lcov: Path | None, environment: str) -> None:
    """Raise BadTrial if a run could not write this file, so that this is noticed before it starts."""
    if lcov is None:
        return
    if not ENVIRONMENTS[environment].has_engine:
        raise BadTrial(f"--lcov requires --env exact, but the nodes would run with --env {environment}")
    if not lcov.parent.is_dir():
        raise BadTrial(f"--lcov {lcov}: there is no directory {lcov.parent}")


def write_lcov(directory: Path, lcov: Path | None) -> None:
    """Write the coverage of a command that has ended, with a summary on stderr. A failure leaves its verdict alone."""
    if lcov is None:
        return
    try:
        with redirect_stdout(sys.stderr):
            coverage_command(directory, lcov)
    except BadTrial as error:
        print_error(f"{lcov} was not written: {error}")


def _stored_in(directory: Path) -> list[Coverage]:
    files = [*directory.glob(COVERAGE), *directory.glob(f"*/{COVERAGE}")]
    if not files:
        raise BadTrial(f"{directory} has no {COVERAGE}; give the directory of a run with --env exact")
    try:
        return [Coverage.of_run(file.parent) for file in files]
    except ValueError as error:
        raise BadTrial(str(error)) from error


def _print_summary(source: SourceCoverage) -> None:
    has_line_run = [ran for file in source.files.values() for ran in file.values()]
    unused, functions = source.never_run(), len(source.functions)
    lines_run, lines, functions_run = sum(has_line_run), len(has_line_run), functions - len(unused)
    print(f"ran       {lines_run:,} of {lines:,} lines, in {functions_run:,} of {functions:,} functions")
    for number, function in enumerate(unused[:FUNCTIONS_LISTED]):
        line_numbers = source.functions[function]
        size = plural(len(line_numbers), "line")
        label = "never ran" if number == 0 else ""
        print(printable_line(f"{label:9} {function.name} ({Path(function.file).name}:{min(line_numbers)}), {size}"))
