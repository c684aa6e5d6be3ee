"""`seatrial run --shrink`: fewer faults that still show the same."""

from __future__ import annotations

import itertools
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from seatrial.harness.trial.runners.shrink import most_useful, smaller_trials
from seatrial.harness.trial.settings.model import Trial

LAUNCH = [sys.executable, "-c", "from seatrial.cli.launcher import main; main()"]


def thirty_faults(environment):
    plan = [{"kind": f"fault-{n}", "at_us": (1 + 3 * n) * 10**6, "duration_us": 2 * 10**6} for n in range(30)]
    return Trial(environment=environment, duration_s=95, plan=tuple(plan))


@pytest.mark.parametrize(("environment", "one_in"), [("sim", 1), ("local", 3)])
def test_two_faults_far_apart_are_found_and_moved_together_though_not_each_run_shows_them(environment, one_in):
    chances = itertools.count(1)

    def attempt(trial):
        lasts = {fault["kind"]: fault["duration_us"] for fault in trial.plan}
        shows = lasts.get("fault-4", 0) >= 10**6 and "fault-20" in lasts and "kv" in trial.workloads
        return list(lasts).index("fault-20") + 1 if shows and next(chances) % one_in == 0 else None

    *_, smallest = smaller_trials(thirty_faults(environment), attempt)
    assert [(fault["kind"], fault["duration_us"]) for fault in smallest.plan] == [
        ("fault-4", 1_000_000),
        ("fault-20", 500_000),
    ]
    assert smallest.workloads == ("kv",)
    assert smallest.duration_s < (10 if one_in == 1 else 65)


@pytest.mark.sampled
def test_a_fault_that_has_to_come_late_stays_late():
    def attempt(trial):
        return len(trial.plan) if any(fault["at_us"] > 60 * 10**6 for fault in trial.plan) else None

    *_, smallest = smaller_trials(thirty_faults("local"), attempt)
    assert [fault["at_us"] > 60 * 10**6 for fault in smallest.plan] == [True]


def test_a_failure_that_needs_no_fault_shrinks_to_none():
    *_, smallest = smaller_trials(thirty_faults("local"), lambda trial: len(trial.plan))
    assert (smallest.plan, smallest.duration_s) == ((), 2)


@pytest.mark.parametrize(
    ("fails", "chosen"), [([5, 5, 5, 3], 3), ([5, 5, 4, 1], 2), ([5, 1, 2, 1], 2), ([1, 0, 0, 0], 0)]
)
def test_a_step_that_failed_by_luck_is_taken_back(fails, chosen):
    steps, run = [Trial(seed=step) for step in range(4)], itertools.cycle(range(5))
    found = most_useful(steps, lambda trial: 0 if next(run) < fails[trial.seed] else None, 5)
    assert found == (steps[chosen], fails[chosen])


@pytest.mark.slow
@pytest.mark.sampled
def test_a_trial_that_failed_is_left_with_the_faults_that_it_takes(tmp_path: Path) -> None:
    words = ["--env", "sim", "--workload", "kv", "--faults", "partition", "--option", "unsafe=stale-reads"]
    words += ["--duration", "6s", "--seed", "2", "--out", "run", "--shrink"]
    done = subprocess.run([*LAUNCH, "run", *words], cwd=tmp_path, capture_output=True, text=True, timeout=110)
    assert done.returncode == 1, done.stderr
    smallest = Trial.load(tmp_path / "run" / "smallest.toml")
    assert len(smallest.plan) == 1 and smallest.duration_s < 6
    assert "1 of 2 faults, found again in 1 of 1 runs" in done.stdout
    again = subprocess.run(
        [*LAUNCH, "run", "run/smallest.toml", "--out", "again"], cwd=tmp_path, capture_output=True, timeout=60
    )
    assert again.returncode == 1


def test_a_trigger_is_kept_and_the_run_lasts_long_enough_for_its_event():
    when = {"syscall": "rename", "within_us": 20 * 10**6}
    trial = thirty_faults("sim")
    trial = replace(trial, plan=(*trial.plan[:9], trial.plan[9] | {"when": when}, *trial.plan[10:]))

    def attempt(trial):
        return len(trial.plan) if any("when" in fault for fault in trial.plan) else None

    *_, smallest = smaller_trials(trial, attempt)
    (fault,) = smallest.plan
    assert fault["when"] == when and fault["at_us"] / 1e6 + 20 < smallest.duration_s < 30
