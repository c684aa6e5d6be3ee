"""Shrinking and repeats share the workers with the trials."""

import pytest
from tests.harness.search.simulated import SimulatedPool, accepted_loss, loses_after_kill, search_in


def searching_until(pool, end_s):
    return sum((min(end, end_s) - begin) * workers for begin, end, workers in pool.searching if begin < end_s) / end_s


@pytest.mark.slow
@pytest.mark.parametrize("is_accepted", [True, pytest.param(False, marks=pytest.mark.full)])
def test_most_of_64_workers_keep_searching_beside_a_bug_in_one_of_twenty_trials(is_accepted, tmp_path):
    pool, findings = SimulatedPool(loses_after_kill, 64), accepted_loss(tmp_path / "first") if is_accepted else None
    result = search_in(tmp_path / "night", pool, budget_s=12, findings=findings)
    assert result.validity == ("VALID" if is_accepted else "INVALID")
    assert searching_until(pool, 12) >= 55 and pool.now_s < 12 * 64 / 55 + 6


def test_shrinking_does_not_use_up_the_budget(tmp_path):
    with_bug, without = SimulatedPool(loses_after_kill), SimulatedPool()
    assert (
        search_in(tmp_path / "a", with_bug, budget_s=10).trials
        == search_in(tmp_path / "b", without, budget_s=10).trials
    )
    assert with_bug.now_s > without.now_s + 5
