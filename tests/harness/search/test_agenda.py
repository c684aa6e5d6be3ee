"""The order of a search's runs, and how they share the workers."""

import math
from itertools import groupby
from pathlib import Path

import pytest
from tests.harness.search.checklist import test_items
from tests.harness.search.simulated import (
    SimulatedPool,
    accepted_loss,
    loses_after_kill,
    ran_in,
    search_in,
    sound,
)
from tests.harness.trial.shrinking.pretend import LOST

from seatrial.checkers.problems import Signature
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.search.checklist.opening import SEED_STEP
from seatrial.harness.search.findings.examination import examine
from seatrial.harness.search.findings.item_evidence import ItemEvidence, Lack, Needs
from seatrial.harness.search.present.last_screen import last_screen
from seatrial.harness.search.work.purposes import Drawn, Item, Study

KILL_SEED, SNAPSHOT_SEED = 3 * SEED_STEP, 8 * SEED_STEP


class WithStatus(Driver):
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


def pool_of(rule=sound, *, item_s=5):
    """Return one worker, on which an item takes `item_s`, and any other run a second."""
    pool = SimulatedPool(rule)
    pool.seconds_of = lambda job: item_s if job.seed >= SEED_STEP and job.examine is not examine else 1
    return pool


def without_time(result):
    return [item.name for item in result.checklist if item.had_no_time]


@pytest.mark.slow
@pytest.mark.parametrize("limit_s", [math.inf, 100])
def test_every_item_precedes_the_first_trial_and_the_findings(limit_s, tmp_path):
    result = search_in(tmp_path / "a", pool_of(loses_after_kill), budget_s=10, limit_s=limit_s)
    assert purposes_in(tmp_path / "a")[:4] == [Item, Drawn, Study, Drawn] and not without_time(result)


def with_slow_item(seconds, rule=sound):
    """Return a worker on which the second item takes so long, and each other one 3 s."""
    pool = test_items.pool_of(rule)
    pool.seconds_of = lambda job: seconds if job.seed == KILL_SEED and job.examine is not examine else 3
    return pool


@pytest.mark.slow
@pytest.mark.parametrize(("seconds", "validity"), [(40, "VALID"), (math.inf, "UNKNOWN")])
def test_a_slow_item_is_put_off_until_the_others_and_some_random_trials_have_run(seconds, validity, tmp_path):
    pool = with_slow_item(seconds)
    result = search_in(tmp_path / "a", pool, budget_s=180, limit_s=180)
    seeds = [job.seed for job in pool.started]
    between = seeds[2 : seeds.index(KILL_SEED, 2)]
    assert sum(seed >= SEED_STEP for seed in between) == 7 and sum(seed < SEED_STEP for seed in between) >= 10
    assert (result.validity, without_time(result)) == (validity, ["leader-killed"] * (validity == "UNKNOWN"))


@pytest.mark.slow
def test_the_bug_of_an_item_that_was_put_off_is_found_by_its_full_run(tmp_path):
    pool = with_slow_item(40, lambda trial, kinds: [LOST] * (trial.seed == KILL_SEED and bool(kinds)))
    assert search_in(tmp_path / "a", pool, budget_s=180, limit_s=180).findings[0].item == "leader-killed"


@pytest.mark.slow
def test_a_system_whose_items_are_all_slow_loses_little_time_to_first_tries(tmp_path):
    pool = test_items.pool_of()
    pool.seconds_of = lambda job: 2 if job.seed == SEED_STEP else 20
    result = search_in(tmp_path / "a", pool, budget_s=180, limit_s=180)
    assert sum(item.state == "passed" for item in result.checklist) >= 7


@pytest.mark.slow
@pytest.mark.parametrize(("tunables", "first_writes"), [({}, 200), ({"snapshot_every": [10**5, 10**4]}, 1200)])
@pytest.mark.parametrize("budget_s", [5, 180])
def test_thousands_of_writes_follow_the_rest_even_within_a_short_limit(tunables, first_writes, budget_s, tmp_path):
    pool = test_items.pool_of(shown=ItemEvidence(Needs.UNMET, "none", lack=Lack.SNAPSHOT))
    pool.driver = type("Store", (Driver,), {"tunables": tunables})()
    search_in(tmp_path / "a", pool, budget_s=budget_s, limit_s=180)
    seeds = [job.seed for job in pool.started]
    writes = [job.trial.plan[0]["until"]["snapshot"]["writes_max"] for job in pool.started if job.seed == SNAPSHOT_SEED]
    assert (writes[0], writes[-1], seeds[: seeds.index(0)].count(SNAPSHOT_SEED)) == (first_writes, 12_000, 1)


@pytest.mark.slow
def test_few_writes_without_a_snapshot_do_not_stand_for_the_full_run(tmp_path):
    pool = test_items.pool_of(shown=ItemEvidence(Needs.UNMET, "none", lack=Lack.SNAPSHOT))
    pool.seconds_of = lambda job: 25 if job.seed == SNAPSHOT_SEED and job.timeout_s == math.inf else 1
    result = search_in(tmp_path / "a", pool, budget_s=30, limit_s=30)
    assert (result.validity, without_time(result)) == ("UNKNOWN", ["snapshot"])
    limit_s = result.sufficient_time_limit_s
    assert search_in(tmp_path / "b", pool, budget_s=limit_s, limit_s=limit_s).validity == "VALID"


@pytest.mark.slow
def test_without_a_limit_no_account_ends_the_checklist(tmp_path):
    result = search_in(tmp_path / "a", pool_of(item_s=200), budget_s=10)
    assert (result.validity, without_time(result)) == ("VALID", [])


@pytest.mark.slow
def test_items_without_time_are_counted_and_prevent_valid(tmp_path):
    result = search_in(tmp_path / "a", pool_of(item_s=10), budget_s=40, limit_s=40)
    screen, limit_s = " ".join(last_screen("store", result).split()), result.sufficient_time_limit_s
    assert result.validity == "UNKNOWN" and screen.endswith(f"; {len(without_time(result))} items had no time")
    assert f"use --time-limit {limit_s // 60}m" in screen
    again = search_in(tmp_path / "b", pool_of(item_s=10), budget_s=limit_s, limit_s=limit_s)
    assert (again.validity, without_time(again), again.sufficient_time_limit_s) == ("VALID", [], 0)


@pytest.mark.slow
@pytest.mark.parametrize(("runs", "validity"), [(None, "UNKNOWN"), (1, "VALID")])
def test_repeat_excludes_the_checklist_but_a_short_budget_or_limit_does_not(runs, validity, tmp_path):
    assert search_in(tmp_path / "a", pool_of(), runs=runs, budget_s=2, limit_s=8).validity == validity


@pytest.mark.slow
def test_a_finding_that_got_no_time_keeps_the_script_of_its_item(tmp_path):
    result = search_in(tmp_path / "a", pool_of(loses_after_kill), budget_s=20, limit_s=20)
    (finding,) = result.findings
    assert result.validity == "INVALID" and purposes_in(tmp_path / "a") == [Item] and min(finding.seeds) > SEED_STEP
    assert "use --time-limit" in last_screen("store", result) and Path(finding.run_directory).is_dir()


@pytest.mark.slow
def test_failing_fast_does_not_wait_for_the_checklist(tmp_path):
    result = search_in(tmp_path / "a", pool_of(loses_after_kill), budget_s=60, fails_fast=True)
    assert purposes_in(tmp_path / "a") == [Item, Study] and result.trials == 2 and not without_time(result)


@pytest.mark.slow
@pytest.mark.parametrize("width", [1, 3])
def test_failing_fast_ends_the_search_once_its_first_finding_is_explained(width, tmp_path):
    pool = test_items.pool_of(loses_after_kill, width=width)  # An item without evidence would keep its run.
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
