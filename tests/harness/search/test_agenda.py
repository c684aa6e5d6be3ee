"""The order of a search's runs, and how they share the workers."""

from itertools import groupby

import pytest
from tests.harness.search.simulated import (
    SimulatedPool,
    WithEdition,
    accepted_loss,
    loses_after_kill,
    ran_in,
    search_in,
)
from tests.harness.trial.shrinking.pretend import LOST

from seatrial.checkers.problems import Signature
from seatrial.harness.search.work.purposes import Drawn, Item, Study


class WithStatus(WithEdition):
    """No run waits until the first item has shown the leader."""

    tells_leader = True


def searching_until(pool, end_s):
    return sum((min(end, end_s) - begin) * workers for begin, end, workers in pool.searching if begin < end_s) / end_s


@pytest.mark.slow
@pytest.mark.parametrize("is_accepted", [True, pytest.param(False, marks=pytest.mark.full)])
def test_most_of_64_workers_keep_searching_beside_a_bug_in_one_of_twenty_trials(is_accepted, tmp_path):
    pool, findings = SimulatedPool(loses_after_kill, 64), accepted_loss(tmp_path / "first") if is_accepted else None
    pool.driver = WithStatus()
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


def purposes_in(root):
    """Return the kinds of run in order, without repetitions."""
    return [kind for kind, _ in groupby(type(ran.purpose) for ran in ran_in(root))]


@pytest.mark.slow
def test_each_kind_of_trial_is_tried_before_a_finding_is_followed_up(tmp_path):
    search_in(tmp_path / "a", SimulatedPool(loses_after_kill), budget_s=10)
    assert purposes_in(tmp_path / "a")[:4] == [Item, Drawn, Study, Drawn]


@pytest.mark.slow
def test_a_finding_waits_for_no_trial_in_the_second_half_of_the_time_limit(tmp_path):
    pool = SimulatedPool(loses_after_kill)
    pool.seconds_of = lambda job: 60 if (job.seed, job.place) == (2_000_000, "retry-2") else 1
    (finding,) = search_in(tmp_path / "a", pool, budget_s=100, limit_s=100).findings
    assert purposes_in(tmp_path / "a")[:3] == [Item, Study, Drawn] and finding.is_minimal


@pytest.mark.slow
@pytest.mark.parametrize("width", [1, 3])
def test_failing_fast_ends_the_search_once_its_first_finding_is_explained(width, tmp_path):
    pool = SimulatedPool(loses_after_kill, width)
    result = search_in(tmp_path / "a", pool, budget_s=3600, fails_fast=True)
    (finding,) = result.findings
    assert (result.validity, result.reason, finding.is_minimal, finding.reproduction.runs) == ("INVALID", "", True, 4)
    assert pool.now_s < 60 and not pool.running and any("--fail-fast" in text for text in result.not_tested)
    assert [str(path) for path in tmp_path.rglob("seed-*")] == [finding.run_directory]


@pytest.mark.slow
@pytest.mark.parametrize("width", [1, 3])
def test_an_accepted_finding_does_not_end_a_search_that_fails_fast(width, tmp_path):
    accepted = accepted_loss(tmp_path / "first")
    result = search_in(
        tmp_path / "a", SimulatedPool(loses_after_kill, width), runs=25, findings=accepted, fails_fast=True
    )
    assert (result.validity, result.trials) == ("VALID", 25)


@pytest.mark.slow
@pytest.mark.parametrize("width", [1, 4])
def test_failing_fast_awaits_the_control_that_tells_an_accepted_finding_from_the_new_one(width, tmp_path):
    def rule(trial, kinds):
        has_lost_power = "power-failure" in kinds
        return [LOST] * (has_lost_power or "kill" in kinds) + [Signature("no-recovery")] * has_lost_power

    options = {"findings": accepted_loss(tmp_path / "first"), "plans": [["pause", "power-failure"]], "runs": 1}
    result = search_in(tmp_path / "a", SimulatedPool(rule, width), fails_fast=True, **options)
    assert [(one.title, one.is_minimal) for one in result.findings] == [("no-recovery after power-failure", True)]


@pytest.mark.slow
def test_failing_fast_explains_a_stored_finding_that_recurs_during_the_first_item(tmp_path):
    search_in(tmp_path / "first", SimulatedPool(loses_after_kill), runs=2)
    pool = SimulatedPool(loses_after_kill, width=4)
    pool.seconds_of = lambda job: 100 if job.seed == 1_000_000 else 1
    options = {"budget_s": 10, "findings": tmp_path / "first/findings.toml", "fails_fast": True}
    (finding,) = search_in(tmp_path / "a", pool, **options).findings
    assert finding.is_minimal and pool.now_s < 100
