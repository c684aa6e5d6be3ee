"""A search ends when it has said it would. SEATRIAL_TEST_SEARCHES sets the number of generated searches."""

import math
import os
from dataclasses import replace

import pytest
from tests.harness.search.simulated import SimulatedPool, begun, ran_in, search_in
from tests.harness.trial.shrinking.pretend import LOST

from seatrial.checkers.problems import Signature
from seatrial.env import Rng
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
        (20, math.inf, {"has_checklist": True}, "for at most 110 s after the checklist", 60),
        (20, math.inf, {"stored": 2}, "for at most 4 min", 60),
        (600, math.inf, {}, "for at most 21 min", 600),
        (None, math.inf, {}, "for 5 trials", 60),
        (100, 100, {"has_checklist": True}, "for at most 100 s", 90),
        (150, 150, {}, "for at most 150 s", 135),
        (20, 600, {}, "for at most 10 min", 540),
        (600, math.inf, {"has_checklist": True, "chosen_items": ["restart"]}, "for 1 item of the checklist", 600),
        (600, 600, {"has_checklist": True, "chosen_items": ["restart"]}, "for at most 10 min", 540),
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
    longest_s = rng.choice([15, 40, 200])
    pool.seconds_of = lambda job: rng.uniform(0.2, 1) * longest_s
    limit_s, plans = rng.choice([math.inf, math.inf, 90]), [[rng.choice(KINDS) for _ in range(6)] for _ in range(3)]
    search = begun(tmp_path / "out", pool, budget_s=rng.choice([1, 10, 70]), limit_s=limit_s, plans=plans)
    printed_s = search.accounts.ends_within_s()
    search.run()
    if limit_s < math.inf:
        assert pool.now_s <= limit_s - reporting_s(limit_s) + 1e-3
    else:
        accounts = search.accounts
        assert pool.now_s - accounts.spent_s(Phase.DECIDING) <= printed_s + 3 * longest_s
        for phase in (Phase.OPENING, Phase.DRAWING, Phase.FOLLOWING_UP):
            assert accounts.spent_s(phase) <= accounts.allowed_s(phase) + longest_s
        items = sum(isinstance(ran.purpose, Item) for ran in ran_in(tmp_path / "out"))
        assert search.accounts.spent_s(Phase.DECIDING) <= items * longest_s
        assert Drawn(0) in [ran.purpose for ran in ran_in(tmp_path / "out")]


@pytest.mark.slow
def test_the_checklist_leaves_time_for_the_finding_of_a_drawn_trial(tmp_path):
    pool = SimulatedPool(lambda trial, kinds: [LOST] * ("cut" in kinds))
    pool.seconds_of = lambda job: 15 if job.seed >= 1_000_000 else 1
    (finding,) = search_in(tmp_path / "out", pool, budget_s=10, plans=[["pause", "cut"]]).findings
    assert finding.is_minimal and finding.reproduction.runs == 4


@pytest.mark.slow
@pytest.mark.full
def test_an_item_that_outlasts_all_accounts_takes_nothing_from_the_budget(tmp_path):
    pool = SimulatedPool(lambda trial, kinds: [LOST] * (trial.seed == 3))
    pool.seconds_of = lambda job: 400 if job.seed >= 1_000_000 else 2
    assert search_in(tmp_path / "out", pool, budget_s=10).validity == "INVALID"
    assert sum(isinstance(ran.purpose, Drawn) for ran in ran_in(tmp_path / "out")) == 5


@pytest.mark.slow
def test_disassembling_takes_nothing_from_the_budget(tmp_path):
    def drawn(root, preparing_s):
        pool = SimulatedPool(spoils=lambda job, run: replace(run, preparing_s=preparing_s * (job.seed == 0)))
        pool.seconds_of = lambda job: 30 if job.seed == 0 else 2
        return search_in(root, pool, budget_s=7, runs=99).trials

    assert (drawn(tmp_path / "a", 0), drawn(tmp_path / "b", 28)) == (1, 4)
