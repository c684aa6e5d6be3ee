"""The `seatrial search` command. It runs generated trials with the runner of `seatrial run --repeat`.

Invariant: search.json is complete after each finding, so an interrupted search keeps its findings.
"""

from __future__ import annotations

import errno
import json as json_library
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from functools import partial
from itertools import count, islice
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import structs

from seatrial.env import RealClock
from seatrial.exit_status import EXIT_STATUS, INTERRUPTED, error_object, explain, print_error
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.drivers import registry as systems
from seatrial.harness.output.report.html import render_search
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory, write_whole
from seatrial.harness.search.campaign import Campaign, attempt_of
from seatrial.harness.search.directory import RESULT
from seatrial.harness.search.finding_set import FindingSet
from seatrial.harness.search.findings import examine, is_worth_keeping
from seatrial.harness.search.follow_up import FollowUp
from seatrial.harness.search.memory import MEMORY, Memory, load_memory
from seatrial.harness.search.result import SearchResult
from seatrial.harness.search.schedule import next_trial
from seatrial.harness.search.stored_findings import StoredFinding, encode_findings, load_findings
from seatrial.harness.search.summary import format_junit, format_progress, format_summary
from seatrial.harness.search.trials import Space
from seatrial.harness.trial.judge.verdict import amended
from seatrial.harness.trial.runners.benches import Benches
from seatrial.harness.trial.runners.coverage_command import (
    RUN_CODE_BYTES_MAX,
    SEARCH_CODE_BYTES_MAX,
    coverage_field,
    require_coverage,
)
from seatrial.harness.trial.runners.dask_runner import NoWorkers
from seatrial.harness.trial.runners.dispatch import complete_run
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.runners.repeat import TRIES, Job, Repeats, Runner
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.output_directory import fresh_directory, new_output, require_place_for_junit
from seatrial.harness.trial.shrinking.attempts import Attempt
from seatrial.inputs.system_names import shown_name
from seatrial.text.terminal import printable
from seatrial.text.wording import plural

OVERVIEW: Final = "report.html"
FINDINGS: Final = "findings.toml"
UNFINISHED: Final = "the search has not finished"
PROGRESS_EVERY_S: Final = 2.0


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
) -> int:
    """Search, shrink the findings, print the result and return the exit status. Raises BadTrial."""
    require_place_for_junit(junit_file)
    require_coverage(lcov, space.base.environment)
    resumed_findings = resume / FINDINGS if resume is not None and resume.is_dir() else None
    stored = _stored_findings(findings_file, resumed_findings, space.base)
    # `resume` is the file of the memory, or an earlier search's directory.
    memory_file = resume / MEMORY if resume is not None and resume.is_dir() else resume
    system = space.driver.name
    memory = Memory(system=system) if memory_file is None else load_memory(memory_file, system)
    if memory_file is not None:
        _note(f"resuming {memory_file} after {plural(memory.trials, 'trial')}")
    with new_output(out, fresh_directory(space.base)) as root:
        memory_files = [root / MEMORY, *([memory_file] if memory_file else [])]
        data = _Search(space, repeats, root, stored, memory, memory_files).complete(lcov)
        result = msgspec.convert(data, SearchResult)
        if resumed_findings is not None and result.findings_file:
            write_whole(resumed_findings, Path(result.findings_file).read_text())
    if junit_file is not None:
        junit_file.write_bytes(format_junit(result))
    print(json_library.dumps(data) if json else format_summary(_name_of(space), result))
    return EXIT_STATUS[result.validity]


def _stored_findings(given: Path | None, resumed: Path | None, base: Trial) -> list[StoredFinding]:
    """Return the entries of `--findings`, and those of the resumed search that it lacks. Raises BadTrial."""
    entries = [] if given is None else load_findings(given, base)
    if resumed is None or not resumed.exists():
        return entries
    known = {(entry.signature, entry.cause.faults) for entry in entries}
    return entries + [one for one in load_findings(resumed, base) if (one.signature, one.cause.faults) not in known]


def _name_of(space: Space) -> str:
    return f"{shown_name(space.driver.name)} {space.base.version or ''}".strip()


class _Search:
    def __init__(
        self,
        space: Space,
        repeats: Repeats,
        root: Path,
        stored: Sequence[StoredFinding],
        memory: Memory,
        memory_files: Sequence[Path],
    ) -> None:
        self._space = space
        self._repeats = repeats
        self._runner = Runner(repeats)
        self._root = root
        required = space.kinds if "faults" in space.fixed else ()
        self._campaign = Campaign(kinds=space.kinds, required=required, findings=FindingSet(stored))
        self._memory = memory
        self._memory_files = memory_files
        self._clock = RealClock()
        self._following_up_us = 0
        benches = Benches(self._runner, root, self._job_of, self._add_attempt)
        self._follow_up = FollowUp(space, self._campaign, benches, repeats.budget_s or 0, _note)
        self._began_us = self._saved_us = self._clock.now_us()

    def complete(self, lcov: Path | None) -> dict[str, Any]:
        """Run the search, write `lcov`, and return the content of search.json."""
        space = self._space
        try:
            # If the trials run on this host, download or build the system first, outside the time budget.
            if self._repeats.on is None:
                systems.prepare(space.driver)
            _note(f"searching with --env {space.base.environment} --seed {space.base.seed}, in {self._root}")
            if space.why_not_exact:
                _note(f"not with --env exact: {space.why_not_exact}")
            with closing(self._runner):
                problem = self.run()
        except (KeyboardInterrupt, NoWorkers, CannotRunHere) as error:
            problem = str(error) or INTERRUPTED
        except OSError as error:
            problem = self._describe_os_error(error)
        try:
            self.save(problem)  # The findings are safe before they and the coverage are examined, which can take long.
            self._complete_kept_runs()
            result = self._with_coverage(self.save(problem).to_data(), lcov, ended_early=bool(problem))
            self._write(result)
        except OSError as error:
            problem = self._describe_os_error(error)
            print_error(problem)
            result = self._result(problem).to_data() | {"report": ""}
        return (error_object(problem) if problem else {}) | result

    def _describe_os_error(self, error: OSError) -> str:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            return f"the disk of {self._root} is full; choose another with --out"
        return explain(error)

    def _with_coverage(self, result: dict[str, Any], lcov: Path | None, *, ended_early: bool) -> dict[str, Any]:
        """Write `lcov`, and return the result with the code coverage added, or with the error that prevented that."""
        # A search that ended early should exit soon, so it examines only as much machine code as a single run does.
        code_bytes_max = RUN_CODE_BYTES_MAX if ended_early else SEARCH_CODE_BYTES_MAX
        examine_code = partial(coverage_field, self._root, self._space.base, lcov, code_bytes_max=code_bytes_max)
        return amended(result, "the coverage", examine_code)

    def _result(self, problem: str) -> SearchResult:
        base = self._space.base
        return structs.replace(
            self._campaign.result(problem),
            system=base.system,
            environment=base.environment,
            seed=base.seed,
            options=dict(base.options),
            requested_faults=list(base.faults),
            why_not_exact=self._space.why_not_exact,
            report=str(self._root / OVERVIEW),
            kept_rounds=len(self._memory.rounds),
        )

    def save(self, problem: str) -> SearchResult:
        """Write the search's files, and return the content of search.json. Raises OSError."""
        self._saved_us = self._clock.now_us()
        result = self._result(problem)
        if self._campaign.coverage.programs:
            self._campaign.coverage.save(self._root)
        if entries := self._campaign.to_store(self._space.base):
            write_whole(self._root / FINDINGS, encode_findings(entries))
            result = structs.replace(result, findings_file=str(self._root / FINDINGS))
        self._write(result.to_data())
        return result

    def _write(self, result: Mapping[str, Any]) -> None:
        write_whole(self._root / RESULT, json_library.dumps(result, indent=1) + "\n")
        write_whole(self._root / OVERVIEW, render_search(_name_of(self._space), result, self._root))

    def run(self) -> str:
        """Run trials until the budget is spent, and shrink each finding at once. Return why it ended earlier, or ""."""
        for stored in self._campaign.findings.stored:
            self._follow_up.retry(stored)
        self._began_us = self._clock.now_us()
        trials = self._trials()
        while True:
            self._follow_up_failures()
            if problem := self._run_until_finding(trials):
                return problem
            if not self._follow_up.is_due:  # No failure stopped the trials, so they have run out.
                return ""

    def _left_s(self) -> float | None:
        """Return the rest of the budget, if there is one. The time for shrinking does not count."""
        spent_s = (self._clock.now_us() - self._began_us - self._following_up_us) / 1e6
        return None if self._repeats.budget_s is None else self._repeats.budget_s - spent_s

    def _trials(self) -> Iterator[Trial]:
        """Yield new trials until the budget is spent. The first one always runs."""
        for number in islice(count(), self._repeats.runs):
            left_s = self._left_s()
            if number > 0 and left_s is not None and left_s <= 0:
                return
            yield next_trial(self._space, self._campaign, self._memory)

    def _follow_up_failures(self) -> None:
        began_us = self._clock.now_us()
        while self._follow_up.is_due:
            self._follow_up.step()
            self.save(UNFINISHED)
        self._complete_kept_runs()
        self._following_up_us += self._clock.now_us() - began_us

    def _complete_kept_runs(self) -> None:
        """Write their reports and bundles. Most failed runs are soon replaced by smaller ones, and never get these."""
        findings = self._campaign.findings
        for directory in self._campaign.directories:
            shown = [one for one in (*findings.reported(), *findings.accepted()) if one.example.directory == directory]
            signature = shown[0].signature if shown else None
            verdict = complete_run(RunDirectory(directory), signature, self._campaign.contrast)
            for finding in shown if verdict else ():
                story = RunSummary.of(verdict).story_of(finding.signature)
                finding.failure = structs.replace(finding.failure, story=story)

    def _run_until_finding(self, trials: Iterator[Trial]) -> str:
        """Run trials until one has a finding that may be new. Return why the search cannot continue, or ""."""
        campaign = self._campaign
        for job, run in self._runner.run_all(self._jobs(trials), self._root):
            for file in self._memory_files:
                self._memory.save(file)
            self._add(job.trial, run)
            # Give up if none of the first trials got as far as a check. A trial is `unusable`, and does not count, if
            # the system cannot start with its number of nodes.
            usable_trials = campaign.trials - len(campaign.unusable)
            if usable_trials >= TRIES and not campaign.checked:
                remedy = "; try --env local" if job.trial.runs_in.has_engine else ""
                return f"none of the first trials could be completed{remedy}"
        return ""

    def _jobs(self, trials: Iterator[Trial]) -> Iterator[Job]:
        """Yield a job for each trial, until a failure waits to be followed up."""
        while not self._follow_up.is_due and (trial := next(trials, None)) is not None:
            yield self._job_of(trial)

    def _job_of(self, trial: Trial) -> Job:
        budget_s = self._repeats.budget_s
        return Job(
            trial, trial.seed, examine, is_worth_keeping, shows_progress=True, completes=False, budget_s=budget_s
        )

    def _add(self, trial: Trial, run: Finished) -> None:
        """Count a finished trial, announce its new findings, and save the progress at intervals."""
        findings = self._campaign.findings
        known = {finding.signature for finding in findings.reported()}
        failures = self._campaign.add(trial, run, is_usual_size=trial.nodes == self._space.base.nodes)
        for failure in failures:
            self._follow_up.add(attempt_of(trial, run), failure)
        new = [finding for finding in findings.reported() if finding.signature not in known]
        for finding in new:
            _note(f"found {finding.signature.describe()} with seed {trial.seed}")
        if failures or self._clock.now_us() - self._saved_us >= PROGRESS_EVERY_S * 1e6:
            _note(format_progress(self.save(UNFINISHED), self._left_s()))

    def _add_attempt(self, trial: Trial, run: Finished) -> Attempt:
        """Count a run that varies a failure. It may replace a run that search.json names."""
        attempt = self._campaign.add_attempt(trial, run)
        if attempt.directory in self._campaign.directories:
            self.save(UNFINISHED)
        return attempt


def _note(text: str) -> None:
    print(printable(text), file=sys.stderr, flush=True)
