"""A search ends when it has said it would. SEATRIAL_TEST_SEARCHES sets the number of generated searches."""

import math
import os
from dataclasses import replace

import pytest
from tests.harness.search.simulated import SimulatedPool, WithEdition, begun, ran_in, search_in
from tests.harness.trial.shrinking.pretend import LOST

from seatrial.checkers.problems import Signature
from seatrial.env import Rng
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.search.work.accounts import Accounts
from seatrial.harness.search.work.purposes import Drawn, Item
from seatrial.harness.search.work.tasks import Phase
from seatrial.harness.search.work.time_limit import TimeLimit, reporting_s

SEARCHES = int(os.environ.get("SEATRIAL_TEST_SEARCHES", "10"))
KINDS = ["kill", "pause", "cut", "reset"]


@pytest.mark.parametrize(
    ("budget_s", "limit_s", "options", "end", "following_up_s"),
    [
        (20, math.inf, {}, "for at most 88 s", 60),
        (20, math.inf, {"has_checklist": True}, "for at most 3 min", 60),
        (20, math.inf, {"has_checklist": True, "needs_checklist": True}, "for at most 3 min after the checklist", 60),
        (20, math.inf, {"has_checklist": True, "has_edition": True}, "for at most 7 min", 60),
        (20, math.inf, {"stored": 2}, "for at most 4 min", 60),
        (600, math.inf, {}, "for at most 21 min", 600),
        (None, math.inf, {}, "for 5 trials", 60),
        (100, 100, {"has_checklist": True}, "for at most 100 s", 45),
        (150, 150, {}, "for at most 150 s", 67.5),
        (20, 600, {}, "for at most 10 min", 520),
    ],
)
def test_the_accounts_follow_from_the_options(budget_s, limit_s, options, end, following_up_s):
    accounts = Accounts(TimeLimit(SimulatedPool(), limit_s), budget_s, **options)
    assert (accounts.describe_end(5), accounts.allowed_s(Phase.FOLLOWING_UP)) == (end, following_up_s)


def rule_of(rng):
    """Return a system with up to three bugs. Some fail rarely, and some never get a shorter script."""
    bugs = [
        (Signature("process-crashed", error=str(number)), rng.choice(KINDS), rng.choice([1, 6]), rng.choice([1, 0.3]))
        for number in range(rng.integer(0, 3))
    ]

    def rule(trial, kinds):
        luck = Rng(trial.seed).random()
        return [bug for bug, kind, faults, rate in bugs if kind in kinds and len(kinds) >= faults and luck < rate]

    return rule


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEARCHES))
def test_a_generated_search_ends_within_its_printed_time_plus_the_runs_that_have_begun(seed, tmp_path):
    rng = Rng(seed)
    pool = SimulatedPool(rule_of(rng), width=rng.choice([1, 1, 2, 3]))
    pool.driver, longest_s = rng.choice([Driver(), WithEdition()]), rng.choice([15, 40, 200])
    pool.seconds_of = lambda job: rng.uniform(0.2, 1) * longest_s
    limit_s, plans = rng.choice([math.inf, math.inf, 90]), [[rng.choice(KINDS) for _ in range(6)] for _ in range(3)]
    search = begun(tmp_path / "out", pool, budget_s=rng.choice([1, 10, 70]), limit_s=limit_s, plans=plans)
    printed_s = search.accounts.ends_within_s()
    search.run()
    if limit_s < math.inf:
        assert pool.now_s <= limit_s - reporting_s(limit_s) + 1e-3
    else:
        beyond_budget_s = max(0, search.accounts.spent_s(Phase.DRAWING) - search.accounts.allowed_s(Phase.DRAWING))
        assert pool.now_s - search.accounts.spent_s(Phase.DECIDING) - beyond_budget_s <= printed_s + longest_s
        assert beyond_budget_s <= longest_s
        assert search.accounts.spent_s(Phase.DECIDING) <= longest_s  # Only the first drawn trial decides here.
        assert Drawn(0) in [ran.purpose for ran in ran_in(tmp_path / "out")]


@pytest.mark.slow
@pytest.mark.parametrize(("driver", "items", "end_s"), [(Driver(), 3, 100), (WithEdition(), 5, 150)])
def test_without_a_limit_an_edition_gives_the_checklist_more_time(driver, items, end_s, tmp_path):
    pool = SimulatedPool()
    pool.driver, pool.seconds_of = driver, lambda job: 25
    result = search_in(tmp_path / "out", pool, budget_s=10)
    assert (sum(isinstance(ran.purpose, Item) for ran in ran_in(tmp_path / "out")), pool.now_s) == (items, end_s)
    assert result.validity == "VALID"
    assert sum("did not run in time" in item.detail for item in result.checklist) == 5 - items


@pytest.mark.slow
def test_a_checklist_without_an_edition_leaves_time_for_the_finding_of_a_drawn_trial(tmp_path):
    pool = SimulatedPool(lambda trial, kinds: [LOST] * ("cut" in kinds))
    pool.driver, pool.seconds_of = Driver(), lambda job: 15 if job.seed >= 1_000_000 else 1
    (finding,) = search_in(tmp_path / "out", pool, budget_s=10, plans=[["pause", "cut"]]).findings
    assert finding.is_minimal and finding.reproduction.runs == 4


@pytest.mark.slow
@pytest.mark.parametrize(("driver", "item_s"), [(Driver(), 100), (WithEdition(), 400)])
def test_an_item_that_outlasts_all_accounts_takes_nothing_from_the_budget(driver, item_s, tmp_path):
    pool = SimulatedPool(lambda trial, kinds: [LOST] * (trial.seed == 3))
    pool.driver, pool.seconds_of = driver, lambda job: item_s if job.seed >= 1_000_000 else 2
    assert search_in(tmp_path / "out", pool, budget_s=10).validity == "INVALID"
    assert sum(isinstance(ran.purpose, Drawn) for ran in ran_in(tmp_path / "out")) == 5


@pytest.mark.slow
@pytest.mark.parametrize(("preparing_s", "items"), [(0, 1), (28, 5)])
def test_disassembling_takes_nothing_from_the_share_of_the_checklist(preparing_s, items, tmp_path):
    pool = SimulatedPool(spoils=lambda job, run: replace(run, preparing_s=preparing_s * (job.seed == 1_000_000)))
    pool.seconds_of = lambda job: 30 if job.seed == 1_000_000 else 2
    search_in(tmp_path / "out", pool, budget_s=1000, limit_s=100)
    assert [ran.purpose for ran in ran_in(tmp_path / "out")].index(Drawn(0)) == items
