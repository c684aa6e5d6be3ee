"""Which of two runs is the smaller, and how a bench runs trials."""

from dataclasses import replace

import pytest
from msgspec import structs
from tests.harness.trial.shrinking.pretend import (
    LOST,
    attempt,
    attempts_of,
    bench_of,
    planned,
    storming,
)

from seatrial.checkers.problems import Problem, Signature

WHEN = {"syscall": "rename"}


def size_of(trial):
    return attempt(trial, lambda trial, kinds: [LOST]).size


@pytest.mark.parametrize(
    ("smaller", "larger"),
    [
        (storming(["power-failure"]), planned(["kill", "kill"])),
        (planned(["power-failure"], when=WHEN), storming(["kill"])),
        (planned(["kill"], when=WHEN), planned(["power-failure"])),
        (planned(["kill"]), planned(["kill"], when=WHEN)),
        (structs.replace(planned(["kill"]), workloads=("kv",)), planned(["kill"])),
    ],
    ids=["fewer faults", "no random storm", "no power failure", "no trigger", "fewer workloads"],
)
def test_the_run_with_fewer_faults_is_smaller_and_then_the_plainer_one(smaller, larger):
    assert size_of(smaller) < size_of(larger)


def test_a_plan_with_faults_that_never_began_is_larger_than_one_without_them():
    short = attempt(planned(["kill"]), lambda trial, kinds: [LOST])
    assert short.size < replace(short, trial=planned(["kill", "pause"])).size


def test_documented_behavior_is_no_signature():
    documented = Problem(signature=Signature("stale-read"), message="", documented="by design")
    assert attempt(planned(["kill"]), lambda trial, kinds: [documented, LOST]).signatures == {LOST}


@pytest.mark.parametrize(("width", "runs"), [(1, 4), (3, 6)])
def test_a_bench_starts_no_trial_after_its_time_but_reports_all_that_it_started(width, runs):
    bench, made = bench_of(lambda trial, kinds: [], runs=4, width=width)
    trials = (structs.replace(planned([]), seed=seed) for seed in range(100))
    assert [one.trial.seed for one in attempts_of(bench, trials)] == list(range(runs))
    assert len(made) == runs
