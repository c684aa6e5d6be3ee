"""The commands `seatrial search` and `seatrial merge`."""

from __future__ import annotations

import errno
import json as json_library
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from msgspec import structs

from seatrial.cli.known_bug_matches import with_known_bugs
from seatrial.env import RealClock
from seatrial.exit_status import EXIT_STATUS, INTERRUPTED, error_object, explain, print_error
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.drivers import registry as systems
from seatrial.harness.drivers.notices import announce_notices
from seatrial.harness.search.checklist.selection import WHOLE_SEARCH, Selection
from seatrial.harness.search.coordinator import CannotSearch, Coordinator
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.merging import journals_to_merge, merge
from seatrial.harness.search.present.progress import Progress
from seatrial.harness.search.present.reports import Reports
from seatrial.harness.search.present.summary import format_junit, format_summary
from seatrial.harness.search.record.journal import Ended
from seatrial.harness.search.record.result import SearchResult
from seatrial.harness.search.resuming import Earlier
from seatrial.harness.search.work.time_limit import OutOfTime, TimeLimit
from seatrial.harness.trial.judge.verdict import amended
from seatrial.harness.trial.runners.coverage_command import (
    RUN_CODE_BYTES_MAX,
    SEARCH_CODE_BYTES_MAX,
    coverage_field,
    has_users_program,
    require_coverage,
)
from seatrial.harness.trial.runners.dask_runner import NoWorkers
from seatrial.harness.trial.runners.pace import cpu_of_tree_s
from seatrial.harness.trial.runners.repeat import Repeats, Runner
from seatrial.harness.trial.runners.shared_host import SharedHost
from seatrial.harness.trial.settings.output_directory import fresh_directory, new_output, require_place_for_junit
from seatrial.output_files import write_output
from seatrial.text import github
from seatrial.text.preparations import preparations
from seatrial.text.wording import plural


def search_command(
    space: Space,
    repeats: Repeats,
    *,
    out: Path | None,
    json: bool,
    findings_file: Path | None = None,
    junit_file: Path | None = None,
    lcov: Path | None = None,
    resume: Path | None = None,
    limit: TimeLimit | None = None,
    selection: Selection = WHOLE_SEARCH,
    fails_fast: bool = False,
    verbose: bool = False,
) -> int:
    """Search, shrink the findings, print the result and return the exit status. Raises BadTrial."""
    require_place_for_junit(junit_file)
    require_coverage(lcov, space.base.environment)
    limit, progress = limit or TimeLimit(RealClock()), Progress(sys.stderr)
    earlier = Earlier.load(space.driver.name, space.base, findings_file, resume)
    if "seed" not in space.fixed and earlier.memory.seed is not msgspec.UNSET:
        space = replace(space, base=structs.replace(space.base, seed=earlier.memory.seed))
    space = replace(space, reports_coverage=lcov is not None or has_users_program(space.base))
    with new_output(out, fresh_directory(space.base)) as root, preparations.noted_by(progress.note):
        pool = (
            Runner(repeats)
            if repeats.on
            else SharedHost.of(space.base, repeats.jobs, progress.note, progress.on_slow_run)
        )
        search = Coordinator(
            space,
            repeats,
            earlier,
            root=root,
            pool=pool,
            limit=limit,
            progress=progress,
            host_cpu_s=cpu_of_tree_s,
            selection=selection,
            fails_fast=fails_fast,
        )
        try:
            search.begin()
            if repeats.on is None:  # The system is downloaded or built first, outside the budget.
                with limit.enforced():
                    systems.prepare(space.driver)
            how_long = search.accounts.describe_end(repeats.runs)
            progress.note(
                f"searching with --env {space.base.environment} --seed {space.base.seed} {how_long}, in {root}"
            )
            _note_circumstances(progress, search, earlier, resume)
            announce_notices(space.driver)
            with closing(progress):
                ended = search.run()
        except KeyboardInterrupt as error:
            limit.hurry()
            ended = Ended(problem=str(error) or INTERRUPTED)
        except (NoWorkers, CannotRunHere, CannotSearch) as error:
            ended = Ended(problem=str(error))
        except OSError as error:
            ended = Ended(problem=_describe_os_error(error, root))
        data = _conclude(search, ended, limit, lcov)
    progress.note("")  # It separates the summary from the live lines.
    return _print(search.reports.system, data, json=json, junit_file=junit_file, verbose=verbose)


def _note_circumstances(progress: Progress, search: Coordinator, earlier: Earlier, resume: Path | None) -> None:
    if line := search.accounts.describe():
        progress.note(f"  {line}")
    if resume is not None:
        progress.note(f"resuming {resume} after {plural(earlier.totals.trials or earlier.memory.trials, 'trial')}")
    if reason := search.reports.began.why_not_exact:
        progress.note(f"not with --env exact: {reason}")


def merge_command(
    directories: Sequence[Path], *, out: Path | None, json: bool, junit_file: Path | None, verbose: bool = False
) -> int:
    """Combine searches, print the result and return the exit status. Raises BadTrial."""
    require_place_for_junit(junit_file)
    journals = journals_to_merge(directories)
    with new_output(out, fresh_directory(journals[0].began.base)) as root:
        reports, problem = merge(journals, root)
        data = with_known_bugs(reports.save(problem)).to_data()
        reports.write(data)
    return _print(reports.system, data, json=json, junit_file=junit_file, verbose=verbose)


def _print(system: str, data: Mapping[str, Any], *, json: bool, junit_file: Path | None, verbose: bool) -> int:
    result = msgspec.convert(data, SearchResult)
    if junit_file is not None:
        write_output(junit_file, format_junit(result))
    print(json_library.dumps(data) if json else format_summary(system, result, verbose=verbose))
    if github.is_on_github():
        github.report(format_summary(system, result, verbose=False), _annotations_of(result))
    return EXIT_STATUS[result.validity]


def _annotations_of(result: SearchResult) -> Iterator[github.Annotation]:
    for finding in (one for first in result.findings for one in (first, *first.related)):
        file, _, line = (finding.location or finding.place).rpartition(":")
        if file and line.isdecimal():
            yield github.Annotation(file, int(line), finding.title, finding.message)


def _conclude(search: Coordinator, ended: Ended, limit: TimeLimit, lcov: Path | None) -> dict[str, Any]:
    """Write the reports and `lcov`, and return the object that `--json` prints."""
    reports, problem = search.reports, ended.problem
    try:
        data = with_known_bugs(search.conclude(ended)).to_data()
        data = amended(data, "the coverage", partial(_coverage_of, reports, limit, lcov, ended_early=bool(problem)))
        data["wall_s"] = round(limit.spent_s, 1)
        if problem.startswith(INTERRUPTED):
            data["remedy"] = f"to continue, repeat the command with --resume {reports.root} and another --out"
        reports.write(data)
    except OSError as error:
        problem = _describe_os_error(error, reports.root)
        print_error(problem)
        data = reports.result(problem).to_data()
    return (error_object(problem) if problem else {}) | data


def _coverage_of(reports: Reports, limit: TimeLimit, lcov: Path | None, *, ended_early: bool) -> dict[str, Any]:
    """A search that ended early should exit soon, so it examines only as much machine code as a single run does."""
    code_bytes_max = RUN_CODE_BYTES_MAX if ended_early else SEARCH_CODE_BYTES_MAX
    try:
        with limit.enforced():
            return coverage_field(reports.root, reports.began.base, lcov, code_bytes_max=code_bytes_max)
    except OutOfTime as error:
        raise TimeoutError(str(error)) from error


def _describe_os_error(error: OSError, root: Path) -> str:
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return f"the disk of {root} is full; choose another with --out"
    return explain(error)
