"""A trial that the host has spoiled runs again, and no other does."""

import pytest
from tests.harness.search.simulated import SimulatedPool, accepted_loss, loses_after_kill, search_in

from seatrial.checkers.problems import Doubt, DoubtKind
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.runners.workers import Lost


def doubting(*doubt):
    return Finished(RunSummary(validity="UNKNOWN", doubts=(Doubt(*doubt),)))


KILLED = Finished(RunSummary.not_run("status -9"), lost=Lost("status -9", has_died=True))


@pytest.mark.parametrize(
    ("spoiled", "times", "runs", "validity"),
    [
        (KILLED, 1, 2, "VALID"),
        (KILLED, 2, 2, "UNKNOWN"),
        (doubting(DoubtKind.UNDECIDED, "killed from outside", "processes"), 1, 2, "VALID"),
        (doubting(DoubtKind.HOST, "the host stood still"), 1, 2, "VALID"),
        (doubting(DoubtKind.INCOMPLETE, "the replicas did not converge"), 1, 1, "UNKNOWN"),
        (Finished(RunSummary.not_run("node 2 exited with status 1")), 1, 1, "UNKNOWN"),
        (Finished(RunSummary.not_run("too long"), lost=Lost("too long")), 1, 1, "UNKNOWN"),
    ],
)
def test_a_spoiled_trial_counts_once_and_is_always_mentioned(spoiled, times, runs, validity, tmp_path):
    results = iter([spoiled] * times)
    pool = SimulatedPool(spoils=lambda job, run: next(results, run) if job.seed == 1 else run)
    result = search_in(tmp_path / "out", pool, runs=3)
    assert (result.validity, result.trials, [job.seed for job in pool.started].count(1)) == (validity, 3, runs)
    assert spoiled.summary.reason in str(result.to_data())
    assert [str(path) for path in tmp_path.rglob("seed-*")] == [group.run_directory for group in result.unknown]


STUCK = doubting(DoubtKind.INCOMPLETE, "the replicas did not converge")


@pytest.mark.slow
@pytest.mark.parametrize(
    "pool",
    [
        {"spoils": lambda job, run: STUCK if job.place else run},
        {"rule": loses_after_kill, "spoils": lambda job, run: STUCK if job.place and not run.summary.problems else run},
        {"rule": loses_after_kill, "hangs": lambda job: job.place not in ("", "retry-1")},
    ],
    ids=["a stored script", "a repeat", "a repeat that hangs"],
)
def test_other_runs_without_a_verdict_are_no_pass_either(pool, tmp_path):
    file = accepted_loss(tmp_path / "first")
    assert search_in(tmp_path / "out", SimulatedPool(**pool), runs=2, limit_s=60, findings=file).validity == "UNKNOWN"


def test_the_cpu_time_outside_the_runs_counts_once_and_survives_a_resumption(tmp_path):
    def cpu_s_of(name, **options):
        pool = SimulatedPool(width=2)
        pool.host_cpu_s = lambda: 1 + 3 * len(pool.started)  # Each run reports only 2 s.
        return search_in(tmp_path / name, pool, runs=4, **options).cpu_s

    assert (cpu_s_of("first"), cpu_s_of("second", resume=tmp_path / "first")) == (13, 26)
