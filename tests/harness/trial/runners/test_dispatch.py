"""The report that a run has postponed, and the reason why a run has no verdict."""

import errno
import json

import pytest

from seatrial.checkers.problems import Signature
from seatrial.harness.output.report.summary import load_summary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.live.loop_watchdog import Blocked
from seatrial.harness.trial.live.phases import CouldNotRun
from seatrial.harness.trial.runners.dispatch import complete_run, describe_failure
from seatrial.harness.trial.settings.model import BadTrial


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (CouldNotRun("node 1 did not start"), "could not run: node 1 did not start"),
        (BadTrial("give a seed"), "give a seed"),
        (OSError(errno.ENOSPC, "No space left", "history.jsonl"), "history.jsonl: No space left"),
        (KeyError("x"), "internal error in Seatrial; please report it: KeyError('x')"),
        (KeyboardInterrupt(), "interrupted; all started processes have been stopped"),
        (Blocked("mine.py:3 has blocked the harness"), "mine.py:3 has blocked the harness"),
    ],
)
def test_only_a_failure_that_nothing_explains_is_an_internal_error(error, reason, tmp_path):
    assert describe_failure(error, RunDirectory(tmp_path / "never created")).splitlines()[0] == reason


def test_a_run_without_a_verdict_gets_no_report(tmp_path):
    run = RunDirectory(tmp_path)
    assert complete_run(run, Signature("lost-write")) == {}
    assert not (run.verdict.exists() or run.report.exists())


@pytest.mark.slow
def test_a_report_is_written_again_only_if_the_run_is_kept_for_another_finding(tmp_path):
    run = RunDirectory(tmp_path)
    run.history.touch()
    run.verdict.write_text(json.dumps({"validity": "VALID", "checkers": []}))
    run.report.write_text("earlier")
    complete_run(run)
    assert run.report.read_text() == "earlier"
    complete_run(run, Signature("lost-write"))
    assert load_summary(run.verdict).finding == Signature("lost-write")
    assert "<html" in run.report.read_text()
