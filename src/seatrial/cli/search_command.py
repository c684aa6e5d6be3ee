"""The `seatrial search` command. It runs generated trials with the runner of `seatrial run --repeat`.

Invariant: search.json is complete after each finding, so an interrupted search keeps its findings.
"""

from __future__ import annotations

import errno
import json as json_library
import math
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import count, islice, takewhile
from pathlib import Path
from typing import Any, Final

from msgspec import structs

from seatrial.env import RealClock
from seatrial.exit_status import EXIT_STATUS, INTERRUPTED, error_object, explain, print_error
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.drivers import registry as systems
from seatrial.harness.faults.episodes import plan_of
from seatrial.harness.faults.process import Kill
from seatrial.harness.output.report.html import render_search
from seatrial.harness.output.rundir import RunDirectory, write_whole
from seatrial.harness.search.campaign import Campaign, examination_of
from seatrial.harness.search.finding_set import Finding, FindingSet
from seatrial.harness.search.findings import Failure, examine, is_worth_keeping
from seatrial.harness.search.memory import MEMORY, Memory, load_memory
from seatrial.harness.search.schedule import Schedule
from seatrial.harness.search.shrinking import Rounds, candidates, has_storm, is_short, without_kinds, without_storm
from seatrial.harness.search.stored_findings import StoredFinding, encode_findings, load_findings
from seatrial.harness.search.summary import format_junit, format_progress, format_summary
from seatrial.harness.search.trials import Space, with_plan
from seatrial.harness.trial.judge.verdict import amended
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
from seatrial.inputs.system_names import shown_name
from seatrial.text.terminal import printable
from seatrial.text.wording import plural

RESULT: Final = "search.json"
OVERVIEW: Final = "report.html"
FINDINGS: Final = "findings.toml"
UNFINISHED: Final = "the search has not finished"
PROGRESS_EVERY_S: Final = 2.0
SEEDS_WITHOUT_ACCEPTED_FAULTS: Final = 2
UNUSUAL_LINES_MAX: Final = 3  # More only show that the passing runs were too few.
SHRINK_RUNS_MIN: Final = 4  # for each finding
SHRINK_RUNS_MAX: Final = 16
# The time for shrinking comes on top of the budget. Once it exceeds the first share of the budget, each finding gets
# only the fewest runs. After the second, it gets none.
SHRINK_SHARE: Final = 0.25
SHRINK_SHARE_MAX: Final = 0.5
SHRINK_BUDGET_S_MIN: Final = 240.0  # A shorter budget counts as this one.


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
    # The memory is the state that a search has learned. `resume` is its file, or an earlier search's directory.
    memory_file = resume / MEMORY if resume is not None and resume.is_dir() else resume
    memory = Memory(system=space.driver.name) if memory_file is None else load_memory(memory_file, space)
    if memory_file is not None:
        _note(f"resuming {memory_file} after {plural(memory.trials, 'trial')}")
    with new_output(out, fresh_directory(space.base)) as root:
        memory_files = [root / MEMORY, *([memory_file] if memory_file else [])]
        result = _Search(space, repeats, root, stored, memory, memory_files).complete(lcov)
        if resumed_findings is not None and result["findings_file"]:
            write_whole(resumed_findings, Path(result["findings_file"]).read_text())
    if junit_file is not None:
        junit_file.write_bytes(format_junit(result))
    print(json_library.dumps(result) if json else format_summary(_name_of(space), result))
    return EXIT_STATUS[result["validity"]]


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
        self._schedule = Schedule(space, self._campaign, memory)
        self._clock = RealClock()
        self._shrinking_s = 0.0
        self._retries = count(1)
        self._began_us = self._saved_us = self._clock.now_us()
        self._unclear: list[tuple[Trial, Failure]] = []  # the failures that an accepted entry may cover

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
            result = self.save(problem)  # The findings are safe before the coverage is examined, which can take long.
            self._complete_kept_runs()
            result = self._with_coverage(result, lcov, ended_early=bool(problem))
            self._write(result)
        except OSError as error:
            problem = self._describe_os_error(error)
            print_error(problem)
            result = self._result(problem) | {"report": ""}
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

    def _result(self, problem: str) -> dict[str, Any]:
        base = self._space.base
        result = self._campaign.to_data(problem)
        result |= {"system": base.system, "environment": base.environment, "seed": base.seed}
        result |= {"why_not_exact": self._space.why_not_exact, "report": str(self._root / OVERVIEW)}
        result |= {"varied_trials": self._schedule.varied, "kept_rounds": len(self._memory.rounds)}
        return result | {"findings_file": ""}

    def save(self, problem: str) -> dict[str, Any]:
        """Write the search's files, and return the content of search.json. Raises OSError."""
        self._saved_us = self._clock.now_us()
        result = self._result(problem)
        if self._campaign.coverage.programs:
            self._campaign.coverage.save(self._root)
        if entries := self._campaign.to_store(self._space.base):
            write_whole(self._root / FINDINGS, encode_findings(entries))
            result["findings_file"] = str(self._root / FINDINGS)
        self._write(result)
        return result

    def _write(self, result: Mapping[str, Any]) -> None:
        write_whole(self._root / RESULT, json_library.dumps(result, indent=1) + "\n")
        write_whole(self._root / OVERVIEW, render_search(_name_of(self._space), result, self._root))

    def run(self) -> str:
        """Run trials until the budget is spent, and shrink each finding at once. Return why it ended earlier, or ""."""
        for stored in self._campaign.findings.stored:
            self._try_again(stored)
        self._began_us = self._clock.now_us()
        trials = self._trials()
        while True:
            self._follow_up()
            if problem := self._run_until_finding(trials):
                return problem
            if not self._needs_follow_up():  # No failure stopped the trials, so they have run out.
                return ""

    def _left_s(self) -> float | None:
        """Return the rest of the budget, if there is one. The time for shrinking does not count."""
        spent_s = (self._clock.now_us() - self._began_us) / 1e6 - self._shrinking_s
        return None if self._repeats.budget_s is None else self._repeats.budget_s - spent_s

    def _trials(self) -> Iterator[Trial]:
        """Yield new trials until the budget is spent. The first one always runs."""
        for number in islice(count(), self._repeats.runs):
            left_s = self._left_s()
            if number > 0 and left_s is not None and left_s <= 0:
                return
            yield self._schedule.next_trial()

    def _unshrunk(self) -> Finding | None:
        return next((finding for finding in self._campaign.findings.reported() if not finding.is_shrunk), None)

    def _needs_follow_up(self) -> bool:
        return bool(self._unclear) or self._unshrunk() is not None

    def _follow_up(self) -> None:
        """Find out whether the latest failures are accepted ones, and shrink the findings."""
        while self._unclear:
            self._try_without_accepted_faults(*self._unclear.pop())
        while finding := self._unshrunk():
            self._shrink(finding)
        self._complete_kept_runs()
        for directory in self._root.glob("retry-*"):
            with suppress(OSError):  # A directory that holds a finding's example is not empty, and stays.
                directory.rmdir()

    def _complete_kept_runs(self) -> None:
        """Write their reports and bundles. Most failed runs are soon replaced by smaller ones, and never get these."""
        for directory in self._campaign.directories:
            complete_run(RunDirectory(directory))

    def _try_again(self, stored: StoredFinding) -> None:
        """Run the trials of an earlier search's finding until it recurs."""
        _note(f"trying the stored finding: {stored.title}")
        for trial in takewhile(lambda _: not self._campaign.findings.has_seen(stored), stored.trials(self._space.base)):
            self._add(trial, self._run_one(trial), is_drawn=False)
        self._campaign.retried.append(stored)

    def _try_without_accepted_faults(self, trial: Trial, failure: Failure) -> None:
        """Repeat a failure without the faults under which its signature was accepted. If it recurs, it is new."""
        entry = self._campaign.findings.possible_cover_of(failure)
        rounds = without_kinds(failure.rounds, entry.cause.faults) if entry and entry.cause.faults else []
        for step in range(SEEDS_WITHOUT_ACCEPTED_FAULTS if rounds else 0):
            other = with_plan(structs.replace(trial, seed=trial.seed + step), plan_of(rounds))
            self._campaign.add_attempt(other, self._run_one(other))

    def _run_until_finding(self, trials: Iterator[Trial]) -> str:
        """Run trials until one has a finding that may be new. Return why the search cannot continue, or ""."""
        campaign = self._campaign
        for job, run in self._runner.run_all(self._jobs(trials), self._root):
            self._schedule.learn(job.trial, examination_of(run))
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
        while not self._needs_follow_up() and (trial := next(trials, None)) is not None:
            yield _job_of(trial)

    def _add(self, trial: Trial, run: Finished, *, is_drawn: bool = True) -> None:
        """Count a finished trial, announce its new findings, and save the progress at intervals."""
        findings = self._campaign.findings
        known = {finding.signature for finding in findings.reported()}
        failures = self._campaign.add(trial, run, is_usual_size=not is_drawn or trial.nodes == self._space.base.nodes)
        self._unclear += [(trial, failure) for failure in failures if findings.possible_cover_of(failure)]
        new = [finding for finding in findings.reported() if finding.signature not in known]
        for finding in new:
            _note(f"found {finding.signature.describe()} with seed {trial.seed}")
        if failures or self._clock.now_us() - self._saved_us >= PROGRESS_EVERY_S * 1e6:
            _note(format_progress(self.save(UNFINISHED), self._left_s()))

    def _run_one(self, trial: Trial) -> Finished:
        """Run a trial in a directory of its own, because another run may have had the same seed."""
        place = self._root / f"retry-{next(self._retries)}"
        place.mkdir()
        return self._runner.run(_job_of(trial), place)

    def _shrink(self, finding: Finding) -> None:
        """Look for a smaller trial that has the finding's signature."""
        _note(f"shrinking {finding.signature.describe()} from {plural(finding.example.faults, 'fault')}")
        tried_all_candidates = self._try_smaller_trials(finding)
        finding.is_minimal = tried_all_candidates and _can_be_shown_minimal(finding.failure.rounds)
        finding.is_shrunk = True
        self.save(UNFINISHED)

    def _try_smaller_trials(self, finding: Finding) -> bool:
        """Run ever smaller trials for a finding. Return True if all were tried, and False if the budget ran out.

        Each trial that reproduces the finding becomes its example, from which the next trials are derived.
        """
        tried: list[Trial] = []
        while trial := self._next_candidate(finding, tried):
            if not self._may_shrink(len(tried)) or finding not in self._campaign.findings.reported():
                return False
            tried.append(trial)
            began_us, example = self._clock.now_us(), finding.example
            self._campaign.add_attempt(trial, self._run_one(trial))
            if finding.example is not example:
                _note(f"found it again with {finding.example.faults}")
            self._shrinking_s += (self._clock.now_us() - began_us) / 1e6
            self.save(UNFINISHED)
        return True

    def _next_candidate(self, finding: Finding, tried: Sequence[Trial]) -> Trial | None:
        """Return the most promising smaller trial for a finding that has not been tried, or None."""
        trial, rounds = finding.example.trial, finding.failure.rounds
        plans = [plan_of(smaller_rounds) for smaller_rounds in self._smaller_plans(finding.failure)]
        # The faults of a storm are random, and a long plan also depends on chance, so they get a second seed.
        depends_on_chance = not is_short(rounds) or has_storm(rounds)
        seeds = [trial.seed, trial.seed + 1] if depends_on_chance else [trial.seed]
        smaller_trials = (with_plan(structs.replace(trial, seed=seed), plan) for seed in seeds for plan in plans)
        return next((candidate for candidate in smaller_trials if candidate not in tried), None)

    def _smaller_plans(self, failure: Failure) -> list[Rounds]:
        """Return plans with fewer or simpler faults that may reproduce the failure, the most promising first."""
        unusual = [line for template, line in failure.lines.items() if template not in self._campaign.routine]
        # If the log lines that passing runs lack are few, the first points to the likely fault.
        line = unusual[0] if 0 < len(unusual) <= UNUSUAL_LINES_MAX else None
        return [*without_storm(failure, line), *candidates(failure.rounds, may_kill=Kill.name in self._space.kinds)]

    def _may_shrink(self, runs: int) -> bool:
        """Return whether the budget allows another attempt at shrinking a finding that has had `runs` of them.

        The time for all shrinking is limited to a share of the budget. A finding's first attempts may use a larger
        share.
        """
        budget_s = max(self._repeats.budget_s or math.inf, SHRINK_BUDGET_S_MIN)
        share_spent = self._shrinking_s / budget_s
        if runs < SHRINK_RUNS_MIN:
            return share_spent < SHRINK_SHARE_MAX
        # If the number of the search's trials is limited, that limit also applies to the attempts for each finding.
        runs_max = min(SHRINK_RUNS_MAX, self._repeats.runs or SHRINK_RUNS_MAX)
        return share_spent < SHRINK_SHARE and runs < runs_max


def _can_be_shown_minimal(rounds: Rounds) -> bool:
    """Return whether shrinking can show that a failure needs every fault of this plan.

    Only a short plan is tried without each of its faults. A storm injects faults at random by rules, so a run that
    passes without one rule does not show that the rule is needed.
    """
    return is_short(rounds) and not has_storm(rounds)


def _job_of(trial: Trial) -> Job:
    return Job(trial, trial.seed, examine, is_worth_keeping, shows_progress=True, completes=False)


def _note(text: str) -> None:
    print(printable(text), file=sys.stderr, flush=True)
