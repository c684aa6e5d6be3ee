"""A stall is waited out once. These are whole searches on simulated workers."""

from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import structs
from tests.harness.search.checklist.test_items import OF_KILLS, names_in, pool_of
from tests.harness.search.made_up import BASE, failure, finished
from tests.harness.search.simulated import accept_all, examined, ran_in, search_in
from tests.harness.trial.shrinking.pretend import LOST

from seatrial.checkers.problems import MAJORITY_STALLS, NO_RECOVERY, Doubt, DoubtKind, Harm, Signature
from seatrial.checkers.stops import StopKind
from seatrial.cli.verify_subjects import _scripts_in
from seatrial.harness.search.checklist.judging import ItemState
from seatrial.harness.search.findings.stalls import Stall
from seatrial.harness.search.present.summary import format_summary
from seatrial.harness.search.record.campaign import attempt_of
from seatrial.harness.search.record.directory import Listing
from seatrial.harness.search.record.journal import journals_in
from seatrial.harness.search.resuming import replayed
from seatrial.harness.search.work.purposes import Control, Item

pytestmark = pytest.mark.slow
STALLS, HANGS = Signature(MAJORITY_STALLS), Signature(NO_RECOVERY)
RESTART_SEED = 6_000_000


def stalls_after_kill(trial, kinds):
    return [STALLS] * ("kill" in kinds)


def pool_with(rule, stall=None):
    pool = pool_of(rule)
    with_evidence = pool.spoils

    def cut_short(job, run):
        outages = [problem for problem in run.summary.problems if problem.signature.harm is Harm.OUTAGE]
        if outages and job.trial.outage_wait_s:
            stop = Doubt(DoubtKind.INCOMPLETE, "cut", StopKind.OUTAGE_CUT_SHORT, caused_by=outages[0].signature)
            summary = structs.replace(run.summary, doubts=(stop,))
            run = examined(job.trial, replace(run, summary=summary, examination=run.examination.events))
        failures = [structs.replace(failure, stall=stall) for failure in run.examination.failures]
        return with_evidence(job, replace(run, examination=structs.replace(run.examination, failures=failures)))

    pool.spoils = cut_short
    return pool


def full_waits_in(root):
    """Return the items whose runs have waited out a stall."""
    items = [ran for ran in ran_in(root) if isinstance(ran.purpose, Item) and ran.examination.failures]
    return [ran.purpose.name for ran in items if not ran.trial.outage_wait_s]


def test_later_items_meet_the_finding_and_prove_nothing(tmp_path):
    result = search_in(tmp_path / "a", pool_with(stalls_after_kill), budget_s=50, limit_s=50)
    assert full_waits_in(tmp_path / "a") == names_in(result, ItemState.FAILED) == ["leader-killed"]
    assert {item.name for item in result.checklist if item.has_met_finding} == {*OF_KILLS} - {"leader-killed"}
    assert names_in(result, ItemState.PASSED) == ["replication"]
    assert ([finding.title for finding in result.findings], result.unknown) == (["majority-stalls after kill"], [])
    assert "1 passed, 1 failed (finding 1), 7 met finding 1, 10 not tested" in format_summary("s", result)
    assert replayed(journals_in(tmp_path / "a")[0]).shown_checklist() == result.checklist


@pytest.mark.parametrize("time", [{"budget_s": 10}, {"budget_s": 1200, "limit_s": 1200}])
def test_they_get_the_full_wait_if_time_remains(tmp_path, time):
    def restart_is_only_slow(trial, kinds):
        return stalls_after_kill(trial, kinds) if trial.seed != RESTART_SEED or trial.outage_wait_s else []

    pool = pool_with(restart_is_only_slow)
    pool.seconds_of = lambda job: time["budget_s"] / 60
    result = search_in(tmp_path / "a", pool, **time)
    assert names_in(result, ItemState.PASSED) == ["replication", "restart"]
    assert names_in(result, ItemState.FAILED) == [name for name in OF_KILLS if name != "restart"]


@pytest.mark.parametrize("is_only_slow", [False, True])
def test_a_new_signature_is_a_finding_only_after_the_full_wait(tmp_path, is_only_slow):
    def rule(trial, kinds):
        if trial.seed == RESTART_SEED and kinds:
            return [] if is_only_slow and not trial.outage_wait_s else [HANGS]
        return stalls_after_kill(trial, kinds)

    result = search_in(tmp_path / "a", pool_with(rule), budget_s=60, limit_s=60)
    runs = [ran for ran in ran_in(tmp_path / "a") if ran.purpose == Item("restart")]
    assert [ran.replaced_by for ran in runs] == [Control.WITH_FULL_WAIT, None]
    anomalies = [name for finding in result.findings for name in (finding.anomaly, *finding.also)]
    assert (NO_RECOVERY in anomalies) != is_only_slow
    assert ("restart" in names_in(result, ItemState.PASSED)) == is_only_slow
    assert any("no-recovery after a short wait" in text for text in result.not_tested) == is_only_slow
    assert Path(runs[0].summary.run_directory).exists() == is_only_slow


def test_an_accepted_outage_spares_no_item_its_full_wait(tmp_path):
    search_in(tmp_path / "a", pool_with(stalls_after_kill), budget_s=10)
    pool = pool_with(stalls_after_kill)
    result = search_in(tmp_path / "b", pool, budget_s=10, findings=accept_all(tmp_path / "a"))
    assert result.accepted and sorted(full_waits_in(tmp_path / "b")) == sorted(OF_KILLS)
    assert not any(job.trial.outage_wait_s for job in pool.started if not job.place)


def test_wrong_data_in_a_trial_that_ended_early_is_a_finding_whose_entry_has_the_full_wait(tmp_path):
    def rule(trial, kinds):
        return stalls_after_kill(trial, kinds) + [LOST] * (trial.seed == RESTART_SEED and bool(kinds))

    result = search_in(tmp_path / "a", pool_with(rule), budget_s=60, limit_s=60)
    assert (result.findings[0].anomaly, result.findings[0].item) == ("lost-write", "restart")
    assert "outage_wait_s" not in (tmp_path / "a" / "findings.toml").read_text()


@pytest.mark.parametrize(("stall", "findings"), [(Stall.FAILED_ELECTIONS, 1), (None, 2)])
def test_stalls_that_look_alike_are_one_finding_with_an_entry_and_a_verified_script_each(tmp_path, stall, findings):
    def rule(trial, kinds):
        return stalls_after_kill(trial, kinds) or [HANGS] * ("pause" in kinds)

    result = search_in(tmp_path / "a", pool_with(rule, stall), budget_s=10)
    assert len(result.findings) == findings
    assert ("also seen as no-recovery after pause" in format_summary("s", result)) == (findings == 1)
    listing = Listing.of(tmp_path / "a")
    scripts = _scripts_in(listing, tmp_path / "a", named=listing.findings[0], anomaly=None)
    assert [parts[0].anomaly for _, parts in scripts] == [MAJORITY_STALLS, *[NO_RECOVERY] * (findings == 1)]
    accepted = search_in(tmp_path / "b", pool_with(rule, stall), budget_s=10, findings=accept_all(tmp_path / "a"))
    assert (accepted.findings, len(accepted.accepted)) == ([], 2)


def test_shrinking_cannot_follow_an_outage_that_was_cut_short():
    stall, loss = failure("kill", name=MAJORITY_STALLS), failure("kill", name="lost-write")
    run = finished(stall, loss, doubt="cut", stop=StopKind.OUTAGE_CUT_SHORT)
    assert set(attempt_of(BASE, run).signatures) == {LOST}


def test_a_suspected_outage_that_is_never_confirmed_is_no_pass_and_no_finding(tmp_path):
    pool = pool_with(stalls_after_kill)
    pool.hangs = lambda job: bool(job.place) and not job.trial.outage_wait_s
    result = search_in(tmp_path / "a", pool, budget_s=90, limit_s=90)
    assert (result.validity, result.findings) == ("UNKNOWN", [])
    assert "no time to repeat it with the full wait" in str(result.unknown)


@pytest.mark.parametrize(("environment", "runs"), [("exact", 1), ("local", 2)])
def test_in_real_time_an_outage_that_does_not_recur_is_tried_again(environment, runs, tmp_path):
    pool = pool_with(lambda trial, kinds: [HANGS] * (trial.seed == RESTART_SEED and bool(trial.outage_wait_s)))
    pool.base = structs.replace(pool.base, environment=environment)
    result = search_in(tmp_path / "a", pool, budget_s=10)
    assert sum(ran.purpose == Item("restart") for ran in ran_in(tmp_path / "a")) == 1 + runs
    assert "no-recovery after a short wait" in str(result.not_tested)
