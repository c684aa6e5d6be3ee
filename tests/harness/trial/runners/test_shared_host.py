"""Real clusters share a host as far as it allows, and never cause each other's findings."""

from dataclasses import replace
from itertools import cycle

import pytest
from msgspec import structs
from tests.harness.search.simulated import PAUSES, SimulatedPool

from seatrial.checkers.problems import Signature
from seatrial.harness.environments.local.footprint import Footprint
from seatrial.harness.trial.runners.capacity import Capacity
from seatrial.harness.trial.runners.finished import Usage
from seatrial.harness.trial.runners.repeat import Job
from seatrial.harness.trial.runners.shared_host import SharedHost
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench
from seatrial.harness.trial.shrinking.reproduction import Reproduction
from seatrial.harness.trial.shrinking.verifying import verify

TRIAL = structs.replace(PAUSES, environment="local")
HANG, LOSS = Signature("no-recovery"), Signature("lost-write")


def run_twenty(
    root, problems=lambda seed, others: [], jobs=None, cpu_s=3.5, busy=1.0, memory=1, shared="", stores=True
):
    """Return the results on a host with two cores, and the number of clusters over time."""
    usage = Usage(cpu_s=cpu_s, wall_s=10, busy_share=busy, footprint=Footprint(memory, shared, stores))
    pool = SimulatedPool(
        width=99, spoils=lambda job, run: replace(run, usage=replace(usage, wall_s=10 + len(pool.running)))
    )
    pool.rule = lambda trial, kinds: problems(trial.seed, len(pool.running))
    capacity = Capacity(TRIAL, jobs)
    capacity.cores, capacity.memory_bytes = 2, 100
    work = [Job(structs.replace(TRIAL, seed=seed), seed) for seed in range(20)]
    ended = list(SharedHost(pool, capacity).run_all(work, root))
    assert sorted(job.seed for job, _ in ended) == list(range(20))
    return [run.summary for _, run in ended], [clusters for _, _, clusters in pool.searching]


@pytest.mark.parametrize(
    ("cluster", "first", "most"),
    [
        ({}, 1, 4),
        ({"cpu_s": 15}, 1, 1),
        ({"memory": 20}, 1, 2),
        ({"shared": "a port"}, 1, 1),
        ({"stores": False}, 1, 1),
        ({"jobs": 7}, 7, 7),
    ],
)
def test_the_first_cluster_shows_how_many_fit(cluster, first, most, tmp_path):
    _, clusters = run_twenty(tmp_path, **cluster)
    assert (clusters[0], max(clusters)) == (first, most)


@pytest.mark.parametrize(("problem", "cluster"), [(HANG, {}), (LOSS, {"jobs": 4, "shared": "a file", "busy": 0.1})])
def test_a_failure_that_needs_company_is_mentioned_but_no_problem(problem, cluster, tmp_path):
    runs, clusters = run_twenty(tmp_path, lambda seed, others: [problem] * (others > 0), **cluster)
    assert not any(run.problems for run in runs) and set(clusters[-10:]) == {1}
    assert any("did not recur alone" in omission.text for run in runs for omission in run.not_tested)
    assert (tmp_path / "beside-others-1").is_dir()
    results = cycle(runs)
    bench = Bench(run=lambda trials: [Attempt(trial, next(results)) for trial in trials])
    assert verify(TRIAL, Reproduction(4, 4), bench, anomalies=["another"]).answer == "fixed"
    results = cycle(runs)
    assert verify(TRIAL, Reproduction(4, 4), bench, anomalies=[problem.anomaly]).answer == "cannot tell"


@pytest.mark.parametrize(
    ("problems", "busy"),
    [
        (lambda seed, others: [HANG] * (seed == 5), 1.0),
        (lambda seed, others: [HANG] * (seed == 5 and others > 0), 0.5),
        (lambda seed, others: [LOSS] * (seed == 5 and others > 0), 1.0),
    ],
    ids=["it recurs alone", "the host had room", "no load explains it"],
)
def test_other_failures_count(problems, busy, tmp_path):
    runs, _ = run_twenty(tmp_path, problems, busy=busy)
    assert sum(len(run.problems) for run in runs) == 1


def test_a_real_outage_does_not_vouch_for_those_that_the_load_causes(tmp_path):
    runs, _ = run_twenty(tmp_path, lambda seed, others: [HANG] * (seed == 0 or others > 0))
    assert sum(len(run.problems) for run in runs) == 1
