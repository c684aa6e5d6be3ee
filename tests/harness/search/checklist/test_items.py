"""The checklist in whole searches on simulated workers."""

import io
from dataclasses import replace
from xml.etree import ElementTree

import pytest
from msgspec import structs
from tests.harness.search.simulated import (
    SimulatedPool,
    accepted_loss,
    loses_after_kill,
    ran_in,
    search_in,
    sound,
)

from seatrial.checkers.counts import Count, CountKind
from seatrial.checkers.problems import Doubt, DoubtKind, Signature
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.faults.generators.plain import has_many_writes
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.search.checklist.items import NO_WRITE, Checklist, PlannedItem
from seatrial.harness.search.checklist.judging import ItemState
from seatrial.harness.search.findings.examination import examine
from seatrial.harness.search.findings.item_evidence import ItemEvidence, Lack, Needs
from seatrial.harness.search.merging import journals_to_merge, merge
from seatrial.harness.search.present.summary import format_junit, format_summary
from seatrial.harness.search.record.journal import journals_in
from seatrial.harness.search.resuming import replayed
from seatrial.harness.search.work.purposes import Item
from seatrial.harness.trial.judge.conditions import NOTHING_ACKNOWLEDGED

pytestmark = pytest.mark.slow
SEEN = ItemEvidence(Needs.MET, "<b>seen</b>")
OF_KILLS = ["follower-down", "leader-killed", "restart", "snapshot"]
OF_KILLS += ["quorum-lost", "leader-and-follower", "three-leaders", "large-value"]


def pool_of(rule=sound, shown=SEEN, cpu_s=2.0, **options):
    def with_evidence(job, run):
        run = replace(run, cpu_s=cpu_s, summary=structs.replace(run.summary, replay="seatrial run trial.toml"))
        is_item = job.examine is not examine
        return replace(run, examination=structs.replace(run.examination, item=shown)) if is_item else run

    return SimulatedPool(rule, spoils=with_evidence, **options)


def names_in(result, state):
    return [item.name for item in result.checklist if item.state is state]


@pytest.mark.parametrize("width", [1, 3])
def test_the_list_is_complete_before_its_one_bug_is_shrunk(tmp_path, width):
    pool = pool_of(loses_after_kill, width=width)
    result = search_in(tmp_path / "a", pool, budget_s=10)
    assert names_in(result, ItemState.FAILED) == OF_KILLS
    assert len(result.findings) == 1
    assert [job.seed // 1_000_000 for job in pool.started[:9]] == [1, 3, 6, 2, 8, 13, 10, 12, 17]
    assert replayed(journals_in(tmp_path / "a")[0]).shown_checklist() == result.checklist
    assert "FAILED      all nodes restart" in format_summary("s", result, verbose=True)
    assert "&lt;b&gt;seen" in (tmp_path / "a" / result.report).read_text()
    cases = [case for case in ElementTree.fromstring(format_junit(result)) if case.get("name").startswith("checklist")]
    assert sorted(case[0].tag for case in cases) == ["failure"] * 8 + ["skipped"] * 10 + ["system-out"]


def test_the_list_takes_nothing_from_the_drawn_trials(tmp_path):
    with_list, without = pool_of(), pool_of()
    search_in(tmp_path / "a", with_list, budget_s=10)
    result = search_in(tmp_path / "b", without, budget_s=10, runs=99)
    assert [job.trial for job in with_list.started[9:]] == [job.trial for job in without.started]
    assert "not tested  --repeat runs only random trials" in format_summary("s", result, verbose=True)


@pytest.mark.parametrize(("runs", "ending"), [(None, "; 10 items not tested"), (2, "; without the checklist")])
def test_only_repeat_omits_the_list_and_the_last_line_says_what_a_pass_covers(runs, ending, tmp_path):
    result = search_in(tmp_path / "a", pool_of(), budget_s=1, runs=runs)
    assert result.validity == "VALID" and format_summary("s", result).endswith(ending)


@pytest.mark.parametrize(
    ("lack", "validity"), [(Lack.WORKING_FAULT, "UNKNOWN"), (Lack.WRITES, "UNKNOWN"), (Lack.SNAPSHOT, "VALID")]
)
def test_an_untested_item_prevents_valid_if_its_fault_cannot_work_or_writes_stalled(lack, validity, tmp_path):
    result = search_in(tmp_path / "a", pool_of(shown=ItemEvidence(Needs.UNMET, "the remedy", lack=lack)), budget_s=1)
    assert (result.validity, result.reason.endswith("the remedy")) == (validity, validity == "UNKNOWN")


@pytest.mark.parametrize(("quota", "writes"), [(4096, [200, 1200, 2048]), (100_000, [200, 1200, 12_000])])
def test_the_writes_for_a_snapshot_stay_within_a_declared_quota(quota, writes, tmp_path):
    pool = pool_of(shown=ItemEvidence(Needs.UNMET, "none", lack=Lack.SNAPSHOT))
    pool.driver = type("WithQuota", (Driver,), {"write_quota": quota})()
    pool.seconds_of = lambda job: 3 if job.place else 30
    search_in(tmp_path / "a", pool, budget_s=60)
    waits = [job.trial.plan[0]["until"]["snapshot"] for job in pool.started if job.seed == 8_000_000]
    assert [wait["writes_max"] for wait in waits] == writes


@pytest.mark.parametrize(("anomaly", "names_key"), [("no-recovery", True), ("lost-write", False)])
def test_a_stall_after_the_writes_for_a_snapshot_names_the_key_for_a_quota(anomaly, names_key, tmp_path):
    pool = pool_of(lambda trial, kinds: [Signature(anomaly)] * (trial.seed == 8_000_000 and bool(kinds)))
    screen = format_summary("s", search_in(tmp_path / "a", pool, budget_s=1))
    assert ("--option write_quota=N" in " ".join(screen.split())) is names_key


def test_items_alone_do_not_make_a_search_valid(tmp_path):
    result = search_in(tmp_path / "a", pool_of(hangs=lambda job: not job.place), budget_s=25, limit_s=25)
    assert names_in(result, ItemState.PASSED) and not names_in(result, ItemState.PENDING)
    assert result.validity == "UNKNOWN"


def test_an_accepted_finding_fails_no_case(tmp_path):
    accepted = accepted_loss(tmp_path / "a")
    result = search_in(tmp_path / "b", pool_of(loses_after_kill), budget_s=10, findings=accepted)
    assert "accepted    all nodes restart" in format_summary("s", result, verbose=True)
    assert ElementTree.fromstring(format_junit(result)).get("failures") == "0"


def test_a_merged_item_has_failed_if_any_of_its_runs_has(tmp_path):
    search_in(tmp_path / "a", pool_of(), budget_s=10)
    failed = search_in(tmp_path / "b", pool_of(loses_after_kill), budget_s=10, seed=500)
    (tmp_path / "c").mkdir()
    reports, _ = merge(journals_to_merge([tmp_path / "b", tmp_path / "a"]), tmp_path / "c")
    assert [item.state for item in reports.result("").checklist] == [item.state for item in failed.checklist]


@pytest.mark.parametrize(
    ("times", "environment", "writes"),
    [
        ({"budget_s": 5}, "exact", [200, 1200]),
        ({"budget_s": 5}, "local", [200, 1200]),
        ({"budget_s": 5, "limit_s": 40}, "exact", [200, 1200, 12_000]),
        ({"budget_s": 15}, "exact", [200, 1200, 12_000]),
        ({"budget_s": 15}, "local", [200, 1200, 5_500, 12_000]),
    ],
)
def test_a_search_that_saw_no_snapshot_writes_more_if_the_checklist_has_left_time(tmp_path, times, environment, writes):
    pool = pool_of(shown=ItemEvidence(Needs.UNMET, "none", lack=Lack.SNAPSHOT))
    pool.base = structs.replace(pool.base, environment=environment)
    pool.seconds_of = lambda job: 1
    assert search_in(tmp_path / "a", pool, **times).validity == "VALID"
    waits = [job.trial.plan[0]["until"]["snapshot"] for job in pool.started if job.seed == 8_000_000]
    assert [wait["writes_max"] for wait in waits] == writes


def test_a_follower_that_ends_the_trial_does_not_hide_the_restart(tmp_path):
    pool = pool_of(shown=ItemEvidence(Needs.UNMET, "ended", lack=Lack.RESTART))
    search_in(tmp_path / "a", pool, budget_s=70)
    _, (restart,) = (job.trial.plan for job in pool.started if job.seed == 8_000_000)
    assert (restart["target"], restart["when"]["snapshot"]["writes_max"]) == ("all", 12_000)


def test_another_bug_in_the_short_trial_does_not_prevent_the_long_one(tmp_path):
    def sticks(trial, kinds):
        return [Signature("replica-stuck")] * (trial.seed == 8_000_000 and len(kinds) > 1)

    pool = pool_of(sticks, ItemEvidence(Needs.UNMET, "none", lack=Lack.SNAPSHOT))
    search_in(tmp_path / "a", pool, budget_s=60)
    _, long = (ran for ran in ran_in(tmp_path / "a") if ran.purpose == Item("snapshot"))
    (job,) = (job for job in pool.started if f"{job.place}/" in long.summary.run_directory and job.place)
    assert job.trial.plan[0]["when"]["snapshot"]["writes_max"] == 12_000


def test_a_finding_of_many_writes_is_measured_well_enough_to_verify_its_fix(tmp_path):
    def loses_snapshot(trial, kinds):
        return [Signature("lost-write")] * has_many_writes(FaultPlan.from_data(trial.plan))

    pool = pool_of(loses_snapshot, ItemEvidence(Needs.UNMET, "none", lack=Lack.SNAPSHOT), cpu_s=9)
    pool.base = structs.replace(pool.base, environment="local")
    (finding,) = search_in(tmp_path / "a", pool, budget_s=60).findings
    assert not finding.reproduction.is_too_vague
    first, *measured = (job.trial.plan for job in pool.started if loses_snapshot(job.trial, ()))
    assert measured == [first] * 4


@pytest.mark.parametrize("problem", ["", "interrupted"])
def test_more_time_is_advised_only_if_it_ran_out(problem):
    checklist = Checklist([PlannedItem(name="restart", title="", seed=1)])
    checklist.end(problem)
    assert ("--time-limit" in checklist.result_of("restart").detail) == (not problem)


STALE, TERM, CRASH = (Signature(name) for name in ("nonlinearizable", "term-went-back", "process-crashed"))


def test_a_problem_that_needs_no_fault_fails_only_the_first_item(tmp_path):
    result = search_in(tmp_path / "a", pool_of(lambda trial, kinds: [STALE]), budget_s=10)
    assert result.validity == "INVALID"
    assert (names_in(result, ItemState.FAILED), names_in(result, ItemState.PASSED)) == (["replication"], OF_KILLS)
    (restart,) = (item for item in result.checklist if item.name == "restart")
    assert restart.detail.startswith("<b>seen</b>; the trial also showed nonlinearizable")
    assert ElementTree.fromstring(format_junit(result)).get("failures") == "2"  # the finding and its item


def test_an_item_whose_evidence_is_prevented_by_such_a_problem_is_not_tested(tmp_path):
    result = search_in(tmp_path / "a", pool_of(lambda trial, kinds: [Signature("lost-write")]), budget_s=10)
    assert (names_in(result, ItemState.FAILED), names_in(result, ItemState.PASSED)) == (["replication"], [])
    assert [item.name for item in result.checklist if "because of lost-write" in item.detail] == OF_KILLS


def test_an_item_still_fails_by_a_problem_of_its_own_fault(tmp_path):
    result = search_in(tmp_path / "a", pool_of(lambda _, kinds: [STALE] + [TERM] * ("kill" in kinds)), budget_s=10)
    failed = {item.name: item.detail.split(":")[0] for item in result.checklist if item.state is ItemState.FAILED}
    assert failed == {"replication": "nonlinearizable"} | dict.fromkeys(OF_KILLS, "term-went-back")
    assert [finding.title for finding in result.findings] == ["nonlinearizable", "term-went-back after kill"]


def test_a_problem_that_only_shrinking_shows_without_a_fault_fails_the_item_that_first_showed_it(tmp_path):
    def rule(trial, kinds):
        return [STALE] * (trial.seed != 1_000_000)

    result = search_in(tmp_path / "a", pool_of(rule), budget_s=10)
    assert names_in(result, ItemState.FAILED) == ["follower-down"]


def test_a_finding_names_the_item_that_showed_it_and_what_that_item_does(tmp_path):
    def loses_snapshot(trial, kinds):
        return [Signature("lost-write")] * (trial.seed == 8_000_000 and bool(kinds))

    result = search_in(tmp_path / "a", pool_of(loses_snapshot), budget_s=10)
    assert [(finding.title, finding.item) for finding in result.findings] == [("lost-write after kill", "snapshot")]
    screen = " ".join(format_summary("s", result).split())
    assert "lost-write after kill found by the item snapshot, which keeps a follower away" in screen
    assert "Found by the item snapshot, which keeps a follower away" in (tmp_path / "a" / result.report).read_text()


def test_a_finding_of_a_random_trial_names_no_item(tmp_path):
    result = search_in(tmp_path / "a", pool_of(loses_after_kill), runs=2)
    assert [(finding.item, finding.scenario) for finding in result.findings] == [("", "")]


@pytest.mark.parametrize("is_resumed", [False, True])
def test_a_checklist_without_a_write_resumes_once_another_trial_gets_one(tmp_path, is_resumed):
    pool, log = pool_of(), io.StringIO()
    with_evidence = pool.spoils

    def first_item_gets_no_write(job, run):
        run = with_evidence(job, run)
        doubts = (Doubt(DoubtKind.CONDITION, "no write", NOTHING_ACKNOWLEDGED),) * (job.seed == 1_000_000)
        writes = (Count(CountKind.WRITES, "", 5),) * (is_resumed and not doubts)
        return replace(run, summary=structs.replace(run.summary, doubts=doubts, established=writes))

    pool.spoils = first_item_gets_no_write
    result = search_in(tmp_path / "a", pool, budget_s=10, log=log)
    assert names_in(result, ItemState.PASSED) == (OF_KILLS if is_resumed else [])
    assert [item.name for item in result.checklist if item.detail == NO_WRITE] == ([] if is_resumed else OF_KILLS)
    assert log.getvalue().count("resuming the checklist") == is_resumed
    assert replayed(journals_in(tmp_path / "a")[0]).shown_checklist() == result.checklist


def test_the_writes_of_an_item_that_ends_before_the_first_one_count_too(tmp_path):
    def only_the_second_item_writes(job, run):
        doubts = (Doubt(DoubtKind.CONDITION, "no write", NOTHING_ACKNOWLEDGED),) * (job.seed == 1_000_000)
        writes = (Count(CountKind.WRITES, "", 5),) * (job.seed == 3_000_000)
        return replace(run, summary=structs.replace(run.summary, doubts=doubts, established=writes))

    pool = SimulatedPool(width=2, spoils=only_the_second_item_writes)
    pool.driver = type("WithStatus", (Driver,), {"tells_leader": True})()
    pool.seconds_of = lambda job: 1.5 if job.seed == 1_000_000 else 1
    assert NO_WRITE not in [item.detail for item in search_in(tmp_path / "a", pool, budget_s=10).checklist]
