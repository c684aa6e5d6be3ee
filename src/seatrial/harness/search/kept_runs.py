"""Writes the reports and bundles of the runs that a search keeps.

Most failed runs are soon replaced by smaller ones, so they postpone that work, and never get it.
"""

from __future__ import annotations

import json
import math
import shutil
from collections.abc import Callable, Sequence
from typing import Final

from seatrial.harness.environments.exact.template import templates
from seatrial.harness.environments.exact.trial.run import has_postponed
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.campaign import Campaign
from seatrial.harness.search.finding_set import Finding
from seatrial.harness.search.time_limit import OutOfTime, TimeLimit
from seatrial.harness.trial.judge.verdict import write_with_report
from seatrial.harness.trial.runners.dispatch import complete_run

# The traced replays that explain a run cost several times as much as the run. Apart from the most harmful finding, runs
# get them only until they have taken this long together, or this share of a long search's time.
TRACING_S: Final = 30.0
TRACING_SHARE: Final = 0.05


class KeptRuns:
    """The kept runs of one campaign."""

    def __init__(self, campaign: Campaign, limit: TimeLimit, note: Callable[[str], None]) -> None:
        self._campaign = campaign
        self._limit = limit
        self._note = note
        self._traced_s = 0.0

    def complete_at_end(self, *, is_hurried: bool) -> None:
        """In a hurry, trace only the most harmful finding. Otherwise, Ctrl-C ends the tracing but keeps the verdict."""
        if is_hurried:
            self.complete(traced_max=1)
            return
        try:
            self.complete()
        except KeyboardInterrupt:
            self.complete(traced_max=0)

    def complete(self, traced_max: float = math.inf) -> None:
        """Give each run its report and bundle, beginning with the most harmful finding."""
        findings = self._campaign.findings
        leading = [first for first, *_ in findings.grouped()]
        in_order = [*dict.fromkeys([*leading, *findings.reported(), *findings.accepted()])]
        directories = [*(finding.example.directory for finding in in_order), *self._campaign.directories]
        with templates.kept():
            for number, run in enumerate(map(RunDirectory, dict.fromkeys(directories))):
                shown = [finding for finding in in_order if finding.example.directory == run.root]
                has_time = number == 0 or self._has_time_to_trace
                self._complete(run, shown, traces=has_time and number < traced_max)

    @property
    def _has_time_to_trace(self) -> bool:
        return self._traced_s < max(TRACING_S, TRACING_SHARE * self._limit.spent_s)

    def _complete(self, run: RunDirectory, shown: Sequence[Finding], *, traces: bool) -> None:
        signature = shown[0].signature if shown else None
        can_be_traced, began_s = has_postponed(run), self._limit.spent_s
        try:
            with self._limit.enforced():
                verdict = complete_run(run, signature, self._campaign.contrast, traces=traces)
        except OutOfTime:
            self._report_without_bundle(run)
            return
        if can_be_traced and traces:
            self._traced_s += self._limit.spent_s - began_s
        elif can_be_traced and shown:
            self._note(f"stored {run.root} without its broken rule and suspects, for lack of time")
        if not verdict:
            return
        summary = RunSummary.of(verdict)
        for finding in shown:
            self._campaign.amend(finding, story=summary.story_of(finding.signature))

    def _report_without_bundle(self, run: RunDirectory) -> None:
        if has_postponed(run):
            self._note(f"--time-limit left no time for a bundle, so {run.root} replays only on this host")
            shutil.rmtree(run.root / "bundle", ignore_errors=True)  # It may be incomplete.
        if run.verdict.exists() and not run.report.exists():
            write_with_report(run, json.loads(run.verdict.read_bytes()))
