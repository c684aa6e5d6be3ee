"""The `seatrial search` command. It runs generated trials with the runner of `seatrial run --repeat`.

Invariant: search.json is complete after each trial, so an interrupted search keeps its findings.
"""

from __future__ import annotations

import json as json_library
import math
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count, islice, takewhile
from pathlib import Path
from typing import Any, Final

from msgspec import structs

from seatrial.env import RealClock
from seatrial.exit_status import EXIT_STATUS, INTERRUPTED, error_object
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.drivers import registry as systems
from seatrial.harness.faults.process import Kill
from seatrial.harness.output.report.html import render_search
from seatrial.harness.output.rundir import write_whole
from seatrial.harness.search.campaign import Campaign, Finding, examination_of
from seatrial.harness.search.findings import examine, is_worth_keeping
from seatrial.harness.search.memory import MEMORY, Memory, load_memory
from seatrial.harness.search.rounds import plan_of
from seatrial.harness.search.schedule import Schedule
from seatrial.harness.search.shrinking import Rounds, candidates, has_storm, is_short, without_storm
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
from seatrial.harness.trial.runners.repeat import TRIES, Job, Repeats, Verdict, run_jobs
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.output_directory import fresh_directory, new_output, require_place_for_junit
from seatrial.text.terminal import printable
from seatrial.text.wording import plural

RESULT: Final = "search.json"
OVERVIEW: Final = "report.html"
FINDINGS: Final = "findings.toml"
UNFINISHED: Final = "the search has not finished"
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
    stored = [] if findings_file is None else load_findings(findings_file, space.base)
    # The memory is the state that a search has learned. `resume` is its file, or an earlier search's directory.
    memory_file = resume / MEMORY if resume is not None and resume.is_dir() else resume
    memory = Memory(system=space.driver.name) if memory_file is None else load_memory(memory_file, space)
    if memory_file is not None:
        _note(f"resuming {memory_file} after {plural(memory.trials, 'trial')}")
    with new_output(out, fresh_directory(space.base)) as root:
        memory_files = [root / MEMORY, *([memory_file] if memory_file else [])]
        result = _Search(space, repeats, root, stored, memory, memory_files).complete(lcov)
    if junit_file is not None:
        junit_file.write_bytes(format_junit(result))
    print(json_library.dumps(result) if json else format_summary(_name_of(space), result))
    return EXIT_STATUS[result["validity"]]


def _name_of(space: Space) -> str:
    return f"{space.driver.name} {space.base.version or ''}".strip()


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
        self._root = root
        required = space.kinds if "faults" in space.fixed else ()
        self._campaign = Campaign(kinds=space.kinds, required=required, stored=stored)
        self._memory = memory
        self._memory_files = memory_files
        self._schedule = Schedule(space, self._campaign, memory)
        self._clock = RealClock()
        self._shrinking_s = 0.0
        self._retries = count(1)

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
            problem = self.run()
        except (KeyboardInterrupt, NoWorkers, CannotRunHere) as error:
            problem = str(error) or INTERRUPTED
        result = self.save(problem)  # The findings are safe before the coverage is examined, which can take long.
        result = self._with_coverage(result, lcov, ended_early=bool(problem))
        self._write(result)
        return (error_object(problem) if problem else {}) | result

    def _with_coverage(self, result: dict[str, Any], lcov: Path | None, *, ended_early: bool) -> dict[str, Any]:
        """Write `lcov`, and return the result with the code coverage added, or with the error that prevented that."""
        # A search that ended early should exit soon, so it examines only as much machine code as a single run does.
        code_bytes_max = RUN_CODE_BYTES_MAX if ended_early else SEARCH_CODE_BYTES_MAX
        examine_code = partial(coverage_field, self._root, self._space.base, lcov, code_bytes_max=code_bytes_max)
        return amended(result, "the coverage", examine_code)

    def save(self, problem: str) -> dict[str, Any]:
        base = self._space.base
        result = self._campaign.to_data(problem)
        result |= {"system": base.system, "environment": base.environment, "seed": base.seed}
        result |= {"why_not_exact": self._space.why_not_exact, "report": str(self._root / OVERVIEW)}
        result |= {"varied_trials": self._schedule.varied, "kept_rounds": len(self._memory.rounds)}
        result["findings_file"] = ""
        if entries := self._campaign.to_store(base):
            write_whole(self._root / FINDINGS, encode_findings(entries))
            result["findings_file"] = str(self._root / FINDINGS)
        self._write(result)
        return result

    def _write(self, result: Mapping[str, Any]) -> None:
        write_whole(self._root / RESULT, json_library.dumps(result, indent=1) + "\n")
        write_whole(self._root / OVERVIEW, render_search(_name_of(self._space), result, self._root))

    def run(self) -> str:
        """Run trials until the budget is spent, and shrink each finding at once. Return why it ended earlier, or ""."""
        for stored in self._campaign.stored:
            self._try_again(stored)
        trials = self._trials(self._clock.now_us())
        while True:
            for finding in self._unshrunk():
                self._shrink(finding)
            if problem := self._run_until_finding(trials):
                return problem
            if not self._unshrunk():  # No finding stopped the trials, so they have run out.
                return ""

    def _trials(self, began_us: int) -> Iterator[Trial]:
        """Yield new trials until the budget is spent. The time for shrinking does not count."""
        for number in islice(count(), self._repeats.runs):
            spent_s = (self._clock.now_us() - began_us) / 1e6 - self._shrinking_s
            if number > 0 and spent_s >= (self._repeats.budget_s or math.inf):  # The first trial always runs.
                return
            yield self._schedule.next_trial()

    def _unshrunk(self) -> list[Finding]:
        return [finding for finding in self._campaign.findings if finding.needs_shrinking]

    def _try_again(self, stored: StoredFinding) -> None:
        """Run the trials of an earlier search's finding until it recurs."""
        _note(f"trying the stored finding: {stored.title}")
        for trial in takewhile(lambda _: not self._campaign.has_seen(stored), stored.trials(self._space.base)):
            self._add(trial, self._run_one(trial))
        self._campaign.retried.append(stored)

    def _run_until_finding(self, trials: Iterator[Trial]) -> str:
        """Run trials until one has a finding that may be new. Return why the search cannot continue, or ""."""
        campaign = self._campaign
        for job, verdict in run_jobs(self._jobs(trials), self._repeats, self._root):
            self._schedule.learn(job.trial, examination_of(verdict))
            for file in self._memory_files:
                self._memory.save(file)
            self._add(job.trial, verdict)
            # Give up if none of the first trials got as far as a check. A trial is `unusable`, and does not count, if
            # the system cannot start with its number of nodes.
            usable_trials = campaign.trials - len(campaign.unusable)
            if usable_trials >= TRIES and not campaign.checked:
                remedy = "; try --env local" if job.trial.runs_in.has_engine else ""
                return f"none of the first trials could be completed{remedy}"
        return ""

    def _jobs(self, trials: Iterator[Trial]) -> Iterator[Job]:
        """Yield a job for each trial, until a finding waits to be shrunk."""
        while not self._unshrunk() and (trial := next(trials, None)) is not None:
            yield _job_of(trial)

    def _add(self, trial: Trial, verdict: Verdict) -> None:
        """Count a finished trial, announce its new findings, and save the progress."""
        for finding in self._campaign.add(trial, verdict, is_usual_size=trial.nodes == self._space.base.nodes):
            _note(f"found {finding.failure.symptom.name} with seed {trial.seed}")
        if self._campaign.coverage.programs:
            self._campaign.coverage.save(self._root)
        _note(format_progress(self.save(UNFINISHED)))

    def _run_one(self, trial: Trial) -> Verdict:
        """Run a trial in a directory of its own, because another run may have had the same seed."""
        place = self._root / f"retry-{next(self._retries)}"
        place.mkdir()
        ((_, verdict),) = run_jobs([_job_of(trial)], replace(self._repeats, jobs=1), place)
        return verdict

    def _shrink(self, finding: Finding) -> None:
        """Look for a smaller trial that reproduces the finding. Then merge it with any finding of the same cause."""
        _note(f"shrinking {finding.failure.symptom.name} from {plural(finding.example.faults, 'fault')}")
        tried_all_candidates = self._try_smaller_trials(finding)
        is_minimal = tried_all_candidates and _can_be_shown_minimal(finding.failure.rounds)
        self._campaign.settle(finding, is_minimal=is_minimal)
        self.save(UNFINISHED)  # A merge has deleted the run of one finding, which search.json still names.
        for directory in self._root.glob("retry-*"):
            with suppress(OSError):  # A directory that holds a finding's example is not empty, and stays.
                directory.rmdir()

    def _try_smaller_trials(self, finding: Finding) -> bool:
        """Run ever smaller trials for a finding. Return True if all were tried, and False if the budget ran out.

        Each trial that reproduces the finding becomes its example, from which the next trials are derived.
        """
        tried: list[Trial] = []
        while trial := self._next_candidate(finding, tried):
            if not self._may_shrink(len(tried)):
                return False
            tried.append(trial)
            began_us = self._clock.now_us()
            is_new_example = self._campaign.add_attempt(finding, trial, self._run_one(trial))
            if is_new_example:
                _note(f"found it again with {finding.example.faults}")
            self._shrinking_s += (self._clock.now_us() - began_us) / 1e6
            self.save(UNFINISHED)
        return True

    def _next_candidate(self, finding: Finding, tried: Sequence[Trial]) -> Trial | None:
        """Return the most promising smaller trial for a finding that has not been tried, or None."""
        trial, rounds = finding.example.trial, finding.failure.rounds
        plans = [plan_of(smaller_rounds) for smaller_rounds in self._smaller_plans(finding)]
        # The faults of a storm are random, and a long plan also depends on chance, so they get a second seed.
        depends_on_chance = not is_short(rounds) or has_storm(rounds)
        seeds = [trial.seed, trial.seed + 1] if depends_on_chance else [trial.seed]
        smaller_trials = (with_plan(structs.replace(trial, seed=seed), plan) for seed in seeds for plan in plans)
        return next((candidate for candidate in smaller_trials if candidate not in tried), None)

    def _smaller_plans(self, finding: Finding) -> list[Rounds]:
        """Return plans with fewer or simpler faults that may reproduce the finding, the most promising first."""
        failure, cause = finding.failure, self._campaign.cause_of(finding)
        # `cause.log` lists the log lines that passing runs lack. If they are few, the first points to the likely fault.
        unusual_log_line = failure.lines[cause.log[0]] if cause.has_telling_lines else None
        single_faults_of_storm = without_storm(failure, unusual_log_line)
        reduced_plans = candidates(failure.rounds, may_kill=Kill.name in self._space.kinds)
        return [*single_faults_of_storm, *reduced_plans]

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
    return Job(trial, trial.seed, examine, is_worth_keeping, shows_progress=True)


def _note(text: str) -> None:
    print(printable(text), file=sys.stderr, flush=True)
