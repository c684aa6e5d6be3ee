"""Trials of rounds in simulated searches: their share, their seeds, and what they can do to the verdict."""

import json
from dataclasses import replace

import pytest
from msgspec import structs
from tests.harness.search.simulated import BASE, SimulatedPool, accept_all, loses_after_kill, ran_in, search_in
from tests.harness.trial.shrinking.pretend import LOST

from seatrial.checkers.counts import Count, CountKind
from seatrial.checkers.problems import Signature
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.merging import journals_to_merge, merge
from seatrial.harness.search.work.purposes import Comparison, Drawn, DrawnRounds, Study
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.shrinking.fewer_rounds import has_rounds

pytestmark = pytest.mark.slow
FAULTS = ("kill", "pause", "partition", "reorder")
STUCK = Signature("replica-stuck")


class WithLeader(Driver):
    tells_leader = True


class PoolWithRounds(SimulatedPool):
    """A trial of rounds takes a second, and any other three."""

    base, driver = structs.replace(BASE, faults=FAULTS), WithLeader()
    rounds_taken = 8

    def seconds_of(self, job):
        return super().seconds_of(job) if self.hangs(job) else 1 if has_rounds(job.trial) else 3

    def wait(self, timeout_s):
        ended = super().wait(timeout_s)
        if ended is None or not (has_rounds(ended[0].trial) and self.rounds_taken):
            return ended
        job, run = ended
        counts = (Count(CountKind.ROUNDS, "", self.rounds_taken),)
        return job, replace(run, summary=structs.replace(run.summary, established=counts))


def pool_with(**attributes):
    pool = PoolWithRounds()
    vars(pool).update(attributes)
    return pool


def seeds_in(root, purpose):
    return [ran.trial.seed for ran in ran_in(root) if isinstance(ran.purpose, purpose)]


def about_rounds(result):
    return [text for text in result.not_tested if "fault-and-write step" in text]


def rounds_of(trial):
    return FaultPlan.from_data(trial.plan).faults[0].build().rounds if has_rounds(trial) else ()


@pytest.mark.parametrize("width", [1, 4])
def test_rounds_get_half_of_the_time_and_the_other_trials_keep_their_seeds(width, tmp_path):
    result = search_in(tmp_path / "a", PoolWithRounds(width=width), budget_s=12)
    drawn, of_rounds = seeds_in(tmp_path / "a", Drawn), seeds_in(tmp_path / "a", DrawnRounds)
    assert sorted(drawn) == list(range(len(drawn)))
    assert 0.35 < len(of_rounds) / (len(of_rounds) + 3 * len(drawn)) < 0.65
    assert (result.validity, about_rounds(result)) == ("VALID", [])
    assert Count(CountKind.ROUNDS, "", 8 * len(of_rounds)) in result.established


def test_every_second_counted_trial_has_rounds(tmp_path):
    search_in(tmp_path / "a", PoolWithRounds(), runs=4)
    assert [type(ran.purpose) for ran in ran_in(tmp_path / "a")[-4:]] == [Drawn, DrawnRounds] * 2


def test_rounds_do_not_wait_until_a_finding_is_explained(tmp_path):
    search_in(tmp_path / "a", PoolWithRounds(loses_after_kill), budget_s=9, seed=1)
    purposes = [type(ran.purpose) for ran in ran_in(tmp_path / "a")]
    assert Study in purposes[purposes.index(DrawnRounds) :]


def test_a_finding_of_rounds_is_shrunk_to_its_rounds_and_writes_and_retried(tmp_path):
    def rule(trial, kinds):
        return [STUCK] * any(one.stranded for one in rounds_of(trial) if one.shape != "healed")

    (finding,) = search_in(tmp_path / "a", PoolWithRounds(rule), budget_s=9).findings
    assert (finding.title, finding.is_minimal) == ("replica-stuck after partition", True)
    (kept,) = [ran for ran in ran_in(tmp_path / "a") if ran.summary.run_directory == finding.run_directory]
    assert [(one.stranded, one.served) for one in rounds_of(kept.trial)] == [(1, 0)]
    again = search_in(tmp_path / "b", PoolWithRounds(rule), runs=1, findings=tmp_path / "a" / "findings.toml")
    assert [one.is_new for one in again.findings] == [False]


@pytest.mark.parametrize("hangs", [False, True])
def test_a_trial_of_rounds_without_a_verdict_prevents_valid(hangs, tmp_path):
    def spoils(job, run):
        return Finished(RunSummary.not_run("no start")) if has_rounds(job.trial) else run

    pool = PoolWithRounds(spoils=spoils, hangs=lambda job: hangs and has_rounds(job.trial))
    pool.rounds_taken = 0
    result = search_in(tmp_path / "a", pool, runs=3, limit_s=60)
    (group,) = result.unknown
    assert result.validity == "UNKNOWN" and ("still running" if hangs else "no start") in group.message


def test_rounds_do_not_make_up_for_a_fault_that_no_other_trial_had(tmp_path):
    result = search_in(tmp_path / "a", PoolWithRounds(), budget_s=9, fixed={"faults"})
    assert result.faults["partition"]
    assert (result.validity, result.reason.partition(" ")[0]) == ("UNKNOWN", "no")


def test_rounds_replace_no_counted_trial_that_valid_still_needs(tmp_path):
    plans = (["kill"], ["pause"], ["partition"], ["reorder"])
    assert search_in(tmp_path / "a", PoolWithRounds(), runs=4, fixed={"faults"}, plans=plans).validity == "VALID"


@pytest.mark.parametrize(
    ("attributes", "trials", "reason"),
    [
        ({"base": structs.replace(BASE, faults=("pause",))}, 0, "they need the fault partition or kill"),
        ({"driver": Driver()}, 0, "the system is not known to have"),
        ({"rounds_taken": 0}, 4, "none took place"),
        ({"base": structs.replace(BASE, nodes=1)}, 0, ""),
    ],
)
def test_a_search_without_rounds_says_why_unless_its_system_never_has_any(attributes, trials, reason, tmp_path):
    result = search_in(tmp_path / "a", pool_with(**attributes), runs=12)
    assert len(seeds_in(tmp_path / "a", DrawnRounds)) == trials
    expected = f"fault-and-write steps, because {reason}"
    assert [text.startswith(expected) for text in about_rounds(result)] == [True] * bool(reason)


def test_resumed_and_merged_searches_continue_with_other_rounds(tmp_path):
    search_in(tmp_path / "a", PoolWithRounds(), runs=4)
    search_in(tmp_path / "b", PoolWithRounds(), runs=4, resume=tmp_path / "a")
    first, second = (seeds_in(tmp_path / name, DrawnRounds) for name in "ab")
    assert second == [seed + 2 for seed in first]
    search_in(tmp_path / "c", PoolWithRounds(), runs=4, seed=100)
    (tmp_path / "all").mkdir()
    reports, problem = merge(journals_to_merge([tmp_path / "b", tmp_path / "c"]), tmp_path / "all")
    assert Count(CountKind.ROUNDS, "", 6 * 8) in reports.result(problem).established
    assert json.loads((tmp_path / "all" / "learned.json").read_text())["trials_of_rounds"] == 102


@pytest.mark.parametrize(
    ("accepted", "failing", "validity"),
    [
        ("kill", {"kill"}, "VALID"),
        ("kill", {"kill", "partition"}, "INVALID"),
        ("terminate", {"terminate", "kill"}, "VALID"),
    ],
)
def test_an_accepted_finding_covers_rounds_only_if_they_need_its_fault(accepted, failing, validity, tmp_path):
    def rule(trial, kinds):
        return [LOST] * bool(failing.intersection(kinds))

    plans = ([accepted], ["pause"])
    search_in(tmp_path / "a", SimulatedPool(rule), runs=1, plans=plans)
    result = search_in(tmp_path / "b", PoolWithRounds(rule), runs=6, plans=plans, findings=accept_all(tmp_path / "a"))
    assert result.validity == validity
    assert any(isinstance(ran.purpose, Comparison) for ran in ran_in(tmp_path / "b")) == (accepted == "terminate")


def test_a_failure_of_rounds_that_needs_a_kill_is_not_an_accepted_one_of_graceful_stops(tmp_path):
    def rule(trial, kinds):
        return [LOST] * ("kill" in kinds if has_rounds(trial) else "terminate" in kinds)

    plans = (["terminate"], ["pause"])
    search_in(tmp_path / "a", SimulatedPool(rule), runs=1, plans=plans)
    result = search_in(tmp_path / "b", PoolWithRounds(rule), runs=6, plans=plans, findings=accept_all(tmp_path / "a"))
    assert [finding.title for finding in result.findings] == ["lost-write after kill"]


@pytest.mark.parametrize(("accepted", "avoided"), [("kill", "kill"), ("kill-all", "kill"), ("isolate", "partition")])
def test_rounds_do_not_show_an_accepted_bug_under_another_signature(accepted, avoided, tmp_path):
    def rule(trial, kinds):
        return [STUCK] * (avoided in kinds) if has_rounds(trial) else [LOST] * (accepted in kinds)

    plans = ([accepted], ["pause"])
    search_in(tmp_path / "a", SimulatedPool(rule), runs=1, plans=plans)
    findings = accept_all(tmp_path / "a")
    result = search_in(tmp_path / "b", PoolWithRounds(rule), runs=10, plans=plans, findings=findings)
    assert result.validity == "VALID"
    assert seeds_in(tmp_path / "b", DrawnRounds)
    assert about_rounds(result) == [
        f"fault-and-write steps with {avoided}, because an accepted finding has such a fault"
    ]
