"""Writes the reports and bundles of the runs that a search keeps, and traces its findings.

Most failed runs are soon replaced by smaller ones, so they postpone that work, and never get it.
"""

from __future__ import annotations

import json
import shlex
import shutil
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from seatrial.checkers.problems import Harm
from seatrial.engine.template import templates
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.findings.finding_set import Finding
from seatrial.harness.search.record.campaign import Campaign
from seatrial.harness.search.work.accounts import Accounts
from seatrial.harness.search.work.tasks import Phase
from seatrial.harness.search.work.time_limit import OutOfTime, TimeLimit
from seatrial.harness.trial.judge.verdict import write_with_report
from seatrial.harness.trial.runners.dispatch import complete_run
from seatrial.harness.trial.runners.exact.run import has_postponed, lacks_tracing

REPORTS_S: Final = 1.0  # beyond the limit, for the reports of runs that get no bundle
SUMMARY_S: Final = 2.0  # of the limit, which the tracing of further findings leaves for the search's own reports
TRACING_RUNS: Final = 4  # A trace replays a run up to three times, and each replay is slower than the run.


class KeptRuns:
    """The kept runs of one campaign."""

    def __init__(self, campaign: Campaign, limit: TimeLimit, accounts: Accounts, note: Callable[[str], None]) -> None:
        self._campaign = campaign
        self._limit = limit
        self._accounts = accounts
        self._note = note
        self._untraced_s: dict[Path, float] = {}  # the duration of each kept run that has not been traced

    def note_run(self, directory: Path, seconds: float) -> None:
        durations_s = self._untraced_s | {directory: seconds}
        self._untraced_s = {root: run_s for root, run_s in durations_s.items() if root in self._campaign.directories}
        self._keep_time_for_tracing()

    def _keep_time_for_tracing(self) -> None:
        """Keep enough for the first finding. Only wrong data in a run under the engine has a broken rule."""
        run_s = 0.0
        for first, *_ in self._campaign.findings.grouped()[:1]:
            if first.signature.harm is Harm.DATA and first.example.trial.runs_in.has_engine:
                run_s = self._untraced_s.get(first.example.directory, 0)
        self._limit.keep_for_tracing(TRACING_RUNS * run_s)

    def complete_at_end(self, *, traces: bool = True) -> None:
        """Ctrl-C ends the tracing, but keeps the verdict."""
        try:
            self.complete(traces=traces, is_last=True)
        except KeyboardInterrupt:
            self._limit.hurry()
            self.complete(traces=False)

    def complete(self, *, traces: bool = True, is_last: bool = False) -> None:
        """Give each run its report and bundle. Then trace the worst finding, and the others while there is time.

        A problem that is listed under another one is not traced, because no summary shows its broken rule.
        If it `is_last`, no run needs time any more, so the tracing can use what is left of `--time-limit`.
        """
        kept = self._in_order()
        subordinate = [other for _, *others in self._campaign.findings.grouped() for other in others]
        try:
            with templates.kept():
                with self._limit.enforced():
                    for run, shown in kept:
                        self._complete(run, shown, traces=False)
                for number, (run, shown) in enumerate(kept if traces else ()):
                    self._accounts.charge_tracing()
                    has_time = number == 0 or self._has_time_to_trace(is_last=is_last)
                    if shown and shown[0] not in subordinate and lacks_tracing(run) and has_time:
                        self._note(f"tracing {shown[0].signature.describe()}")
                        with self._limit.enforced(-SUMMARY_S if number else 0):
                            self._complete(run, shown, traces=True)
                    if not lacks_tracing(run):
                        self._untraced_s.pop(run.root, None)
                self._accounts.charge_tracing()
            self._keep_time_for_tracing()
        except OutOfTime:
            with suppress(OutOfTime), self._limit.enforced(REPORTS_S):  # `seatrial report` writes a missing one.
                for run, _ in kept:
                    self._report_without_bundle(run)

    def _has_time_to_trace(self, *, is_last: bool) -> bool:
        if is_last and self._limit.is_set:
            return self._limit.left_s > SUMMARY_S
        return self._accounts.has_time(Phase.FOLLOWING_UP)

    def _in_order(self) -> list[tuple[RunDirectory, list[Finding]]]:
        """Return each run with the findings that it shows, beginning with the most harmful."""
        findings = self._campaign.findings
        leading = [first for first, *_ in findings.grouped()]
        in_order = [*dict.fromkeys([*leading, *findings.reported(), *findings.accepted()])]
        directories = dict.fromkeys([*(finding.example.directory for finding in in_order), *self._campaign.directories])
        return [
            (RunDirectory(root), [one for one in in_order if one.example.directory == root]) for root in directories
        ]

    def _complete(self, run: RunDirectory, shown: Sequence[Finding], *, traces: bool) -> None:
        signature = shown[0].signature if shown else None
        verdict = complete_run(run, signature, traces=traces)
        if not verdict:
            return
        summary = RunSummary.of(verdict)
        for finding in shown:
            self._campaign.amend(finding, story=summary.story_of(finding.signature))

    def _report_without_bundle(self, run: RunDirectory) -> None:
        if has_postponed(run):
            command = shlex.join(["seatrial", "debug", str(run.root)])
            self._note(f"there was no time for a bundle, so run `{command}` before you rebuild")
            shutil.rmtree(run.root / "bundle", ignore_errors=True)  # It may be incomplete.
        if run.verdict.exists() and not run.report.exists():
            write_with_report(run, json.loads(run.verdict.read_bytes()))
