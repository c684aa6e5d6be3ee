"""The budgets and the directories of the runs that shrink or verify a failure."""

import pytest
from msgspec import structs
from tests.harness.trial.shrinking.pretend import (
    LOST,
    RuleRunner,
    attempts_of,
    planned,
)

from seatrial.harness.trial.runners.benches import Benches, Budget


def trials(count=100):
    return [structs.replace(planned([]), seed=seed) for seed in range(count)]


def passing(trial, kinds):
    return []


@pytest.mark.parametrize(
    ("budget", "runs"),
    [(Budget(3), 3), (Budget(3, runs_min=5), 5), (Budget(1, runs_min=50), 4), (Budget(10, runs_max=2), 2)],
    ids=["its time", "its fewest runs", "its overdraft", "its most runs"],
)
def test_each_bench_has_a_budget_of_its_own_in_cpu_time(budget, runs, tmp_path):
    benches = Benches(RuleRunner(passing, cpu_s=1), tmp_path)
    for _ in range(2):
        assert len(attempts_of(benches.bench(budget), trials())) == runs


def test_more_cores_do_not_use_up_the_budget_in_fewer_steps(tmp_path):
    benches = Benches(RuleRunner(passing, width=8, cpu_s=1), tmp_path)
    assert len(attempts_of(benches.bench(Budget(6)), trials())) == 3 * 8


def test_a_bench_whose_runs_are_not_wanted_has_no_time(tmp_path):
    assert not Benches(RuleRunner(passing), tmp_path).bench(Budget(99), lambda: False).has_time()


def test_the_order_in_which_runs_end_changes_neither_the_attempts_nor_the_first_failure(tmp_path):
    benches = Benches(RuleRunner(lambda trial, kinds: [LOST] * (trial.seed > 0), width=3), tmp_path)
    attempts = attempts_of(benches.bench(Budget(99)), trials(6))
    assert [(one.trial.seed, bool(one.signatures)) for one in attempts] == [(seed, seed > 0) for seed in range(6)]
    assert benches.failures == {LOST: attempts[1]}


def test_only_its_own_directories_are_removed(tmp_path):
    (tmp_path / "seed-1").mkdir()
    benches = Benches(RuleRunner(passing), tmp_path)
    assert all(one.directory.exists() for one in attempts_of(benches.bench(Budget(99)), trials(2)))
    benches.remove_runs()
    assert set(tmp_path.iterdir()) == {tmp_path / "seed-1"}
