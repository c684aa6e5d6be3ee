"""Every kept run gets its report, but only as many are traced as the search has time for."""

import math
import shutil
import subprocess
from itertools import count
from types import SimpleNamespace

import pytest
from tests.harness.search.simulated import SimulatedPool, begun
from tests.harness.trial.runners.exact.test_life import RAFT, fault

from seatrial.checkers.problems import Signature
from seatrial.harness.output.report.summary import load_summary
from seatrial.harness.search.findings.examination import examine
from seatrial.harness.search.kept_runs import KeptRuns
from seatrial.harness.search.record.campaign import Campaign
from seatrial.harness.search.work.accounts import Accounts
from seatrial.harness.search.work.time_limit import TimeLimit
from seatrial.harness.trial.runners.repeat import Job, Repeats, run_jobs
from seatrial.harness.trial.settings.resolver import resolve

BUGS = {  # an edit of the example, and the fault that shows it
    "loss": ("    unsynced = 1;\n", "", fault("power-failure", "all", 1, 0.2)),
    "term": ("    term = state[0], vote = state[1];\n", "", fault("kill", "all", 1, 0.2)),
}


def job_with(bug, directory):
    before, after, planned = BUGS[bug]
    directory.mkdir()
    (directory / "raftkv.c").write_text((RAFT / "raftkv.c").read_text().replace(before, after, 1))
    subprocess.run(["cc", "-g", "-o", "raftkv", "raftkv.c"], cwd=directory, check=True)
    system = {"system": shutil.copy(RAFT / "raftkv.toml", directory), "environment": "exact", "bundle": False}
    trial = resolve({**system, "seed": 1, "rate": 50.0, "duration_s": 3.0, "plan": [planned]}, None)
    return Job(trial, trial.seed, examine, completes=False, place=f"retry-{bug}")


@pytest.fixture
def campaign(engine, tmp_path):
    jobs = [job_with(bug, tmp_path / bug) for bug in BUGS]
    campaign = Campaign(kinds=["power-failure", "kill"])
    for job, run in run_jobs(jobs, Repeats(runs=2), tmp_path):
        campaign.add(job.trial, run)
    return campaign


def kept_runs_of(campaign, now_us, limit_s=math.inf):
    limit = TimeLimit(SimpleNamespace(now_us=now_us), limit_s)
    return KeptRuns(campaign, limit, Accounts(limit, 10), lambda note: None)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(("each_s", "traces", "traced"), [(0, True, 2), (0, False, 0), (60, True, 1)])
@pytest.mark.sampled(1)
def test_the_worst_finding_is_traced_and_the_others_while_there_is_time(campaign, each_s, traces, traced):
    kept_runs_of(campaign, count(step=each_s * 10**6).__next__).complete_at_end(traces=traces)
    directories = dict.fromkeys(first.example.directory for first, *_ in campaign.findings.grouped())
    stories = [load_summary(directory / "verdict.json").leading_story for directory in directories]
    assert [bool(story.life) for story in stories] == [traced > 0, traced == 2]
    assert all((directory / "report.html").exists() for directory in directories)


@pytest.mark.slow
def test_the_time_that_the_runs_leave_of_the_limit_is_used_to_trace_every_finding(campaign):
    clock = SimpleNamespace(now_s=0)
    kept_runs = kept_runs_of(campaign, lambda: clock.now_s * 10**6, limit_s=600)
    clock.now_s = 541  # No run starts in the last minute.
    kept_runs.complete()
    assert [finding.is_untraced for finding in campaign.result().findings][:2] == [False, True]
    kept_runs.complete_at_end()
    assert not any(finding.is_untraced for finding in campaign.result().findings)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("anomaly", "run_s", "left_s"),
    [("lost-write", 5, 10 + 20), ("lost-write", 20, 10 + 30), ("process-crashed", 5, 10)],
)
def test_the_runs_end_early_enough_to_trace_a_finding_of_wrong_data(tmp_path, anomaly, run_s, left_s):
    pool = SimulatedPool(lambda trial, kinds: [Signature(anomaly)] * ("kill" in kinds))
    pool.seconds_of = lambda job: 25 if job.seed == 1_000_000 else run_s
    begun(tmp_path / "out", pool, budget_s=100, limit_s=100).run()
    assert pool.now_s == 100 - left_s
