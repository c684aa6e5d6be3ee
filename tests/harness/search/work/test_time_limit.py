"""`--time-limit` ends trials, shrinking and any other step."""

import time

import pytest
from tests.harness.search.simulated import SimulatedPool, accepted_loss, loses_after_kill, search_in

from seatrial.harness.search.kept_runs import TRACING_RUNS
from seatrial.harness.search.work.time_limit import OutOfTime, TimeLimit, reporting_s, sufficient_limit_s


@pytest.mark.parametrize(
    ("pool", "validity"),
    [
        ({}, "VALID"),
        ({"hangs": lambda job: job.seed == 3}, "UNKNOWN"),
        ({"hangs": lambda job: True}, "UNKNOWN"),
        ({"rule": loses_after_kill, "hangs": lambda job: job.place}, "INVALID"),
    ],
)
def test_the_limit_holds_and_leaves_only_the_runs_that_are_reported(pool, validity, tmp_path):
    pool = SimulatedPool(width=2, **pool)
    result = search_in(tmp_path / "out", pool, runs=999, budget_s=3600, limit_s=50)
    tracing_s = TRACING_RUNS * pool.seconds_of(pool.started[1]) if result.findings else 0
    assert result.validity == validity and pool.now_s == pytest.approx(45 - tracing_s) and not pool.running
    assert any("--time-limit" in text for text in result.not_tested)
    assert {*map(str, tmp_path.rglob("seed-*"))} == {one.run_directory for one in (*result.findings, *result.unknown)}


def test_a_stored_finding_that_was_never_tried_is_no_pass(tmp_path):
    pool = SimulatedPool(width=4, hangs=lambda job: job.place)
    result = search_in(tmp_path / "out", pool, runs=3, limit_s=20, findings=accepted_loss(tmp_path / "first"))
    assert result.validity == "UNKNOWN" and "was not tested" in result.reason


def test_a_step_that_does_not_look_at_the_clock_is_interrupted():
    clock = SimulatedPool()
    limit = TimeLimit(clock, 10)
    clock.now_s = 10 - 0.01
    with pytest.raises(OutOfTime), limit.enforced():
        time.sleep(60)


def test_an_interrupt_leaves_only_a_moment():
    clock = SimulatedPool()
    limit = TimeLimit(clock)
    limit.hurry()
    clock.now_s = 3
    with pytest.raises(OutOfTime), limit.enforced():
        pytest.fail("the step has begun")


@pytest.mark.parametrize(
    "items_s",
    [18 * [8], [4, 6, 100, *15 * [8]], [2, 4, 5, 4, 60, *13 * [7]], 18 * [75]],
    ids=["even", "slow-snapshot", "one-stall", "slow-start"],
)
def test_the_printed_limit_suffices_and_one_slow_item_does_not_inflate_it(items_s):
    needed_s = sum(items_s) + 2 * items_s[-1]
    for finished in range(1, len(items_s)):
        cut_s = 0.9 * items_s[finished]
        spent_s = sum(items_s[:finished]) + cut_s
        limit_s = sufficient_limit_s(spent_s, items_s[:finished], [cut_s], len(items_s) - finished, 1)
        assert needed_s <= limit_s - reporting_s(limit_s) <= 3 * needed_s, finished
