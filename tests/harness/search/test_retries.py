"""A search runs the script of each stored finding."""

from dataclasses import replace

import pytest
from msgspec import UNSET, structs
from tests.harness.search.simulated import BASE, SimulatedPool, loses_after_kill, ran_in, search_in, sound

from seatrial.checkers.counts import Count, CountKind
from seatrial.checkers.problems import Signature
from seatrial.harness.search.findings.stored_findings import encode_findings, load_findings
from seatrial.harness.search.merging import journals_to_merge, merge
from seatrial.harness.search.present.summary import format_summary
from seatrial.harness.search.work.purposes import Retry
from seatrial.harness.trial.shrinking.reproduction import Reproduction

pytestmark = pytest.mark.slow


@pytest.fixture
def entry(tmp_path):
    search_in(tmp_path / "first", SimulatedPool(loses_after_kill), runs=2)
    (stored,) = load_findings(tmp_path / "first/findings.toml", BASE)
    return stored


def retried(entry, rule, root, seconds=0.1, cpu_s=0.5):
    (file := root.with_suffix(".toml")).write_text(encode_findings([entry]))
    pool = SimulatedPool(rule, spoils=lambda job, run: replace(run, cpu_s=cpu_s))
    pool.seconds_of = lambda job: seconds
    return search_in(root, pool, runs=1, findings=file)


def test_a_stored_finding_is_seen_again_by_its_script_alone(entry, tmp_path):
    result = retried(entry, loses_after_kill, tmp_path / "later")
    assert [(one.title, one.is_new) for one in result.findings] == [(entry.title, False)]
    assert sum(ran.purpose == Retry() for ran in ran_in(tmp_path / "later")) == 1 and not result.no_longer_seen


def test_an_entry_without_a_baseline_is_not_called_fixed_until_it_has_recurred(entry, tmp_path):
    old = structs.replace(entry, reproduction=Reproduction(4, 4))
    assert "does not record" in retried(old, sound, tmp_path / "old").verified[0].doubt
    retried(old, loses_after_kill, tmp_path / "again")
    (completed,) = load_findings(tmp_path / "again/findings.toml", BASE)
    assert retried(completed, sound, tmp_path / "new").verified[0].answer == "fixed"
    elsewhere = structs.replace(completed, measured_in="local")
    assert "failed with --env local" in retried(elsewhere, sound, tmp_path / "elsewhere").verified[0].doubt


@pytest.mark.parametrize("lacks_outcomes", [True, False])
def test_an_entry_gets_the_holds_with_which_its_rate_was_measured(lacks_outcomes, entry, tmp_path):
    def loses_only_with_holds_at_all_times(trial, kinds):
        return loses_after_kill(trial, kinds) if trial.holds else []

    if lacks_outcomes:
        entry = structs.replace(entry, reproduction=structs.replace(entry.reproduction, outcomes=UNSET))
    result = retried(entry, loses_only_with_holds_at_all_times, tmp_path / "later")
    assert [finding.title for finding in result.findings] == [entry.title] * lacks_outcomes
    assert [one.answer for one in result.verified] == ["fixed"] * (not lacks_outcomes)


@pytest.mark.parametrize(("acknowledged", "validity"), [(50, "VALID"), (0, "UNKNOWN")])
def test_an_entry_whose_runs_test_too_little_prevents_valid(acknowledged, validity, entry, tmp_path):
    reproduction = structs.replace(entry.reproduction, established={CountKind.ACKNOWLEDGED: {"write": 50}})
    (file := tmp_path / "one.toml").write_text(encode_findings([structs.replace(entry, reproduction=reproduction)]))
    counts = (Count(CountKind.ACKNOWLEDGED, "write", acknowledged),)
    pool = SimulatedPool(spoils=lambda job, run: replace(run, summary=structs.replace(run.summary, established=counts)))
    result = search_in(tmp_path / "later", pool, runs=1, findings=file)
    assert (result.validity, "tested too little" in result.reason) == (validity, not acknowledged)


def test_a_busy_host_gives_a_retry_under_the_engine_as_many_runs_as_an_idle_one(entry, tmp_path):
    assert retried(entry, sound, tmp_path / "busy", seconds=50).verified[0].answer == "fixed"


@pytest.mark.parametrize(("cpu_s", "answer"), [(2, "fixed"), (3, "cannot tell")])
def test_a_retry_that_is_half_done_at_the_end_of_its_time_may_finish(cpu_s, answer, entry, tmp_path):
    assert retried(entry, sound, tmp_path / "later", seconds=cpu_s, cpu_s=cpu_s).verified[0].answer == answer


@pytest.mark.parametrize(("was_stuck", "period", "is_fixed"), [(True, 1, False), (True, 4, True), (False, 2, False)])
def test_an_entry_is_not_fixed_while_another_problem_may_stand_in_for_it(was_stuck, period, is_fixed, tmp_path):
    def sticks_at_times(trial, kinds):
        return [Signature("replica-stuck")] * ("kill" in kinds and trial.seed % period == 0)

    def before(trial, kinds):
        return loses_after_kill(trial, kinds) + [Signature("replica-stuck")] * ("kill" in kinds and was_stuck)

    search_in(tmp_path / "first", SimulatedPool(before), runs=2)
    pool = SimulatedPool(sticks_at_times)
    pool.seconds_of = lambda job: 0.1
    loss = search_in(tmp_path / "later", pool, runs=1, findings=tmp_path / "first/findings.toml").verified[0]
    assert (loss.title, loss.answer == "fixed") == ("lost-write after kill", is_fixed)
    assert "other runs still gave replica-stuck" in loss.evidence


@pytest.mark.parametrize("accepted", ["", "known"])
@pytest.mark.parametrize("renamed", [Signature("add-member-failed"), Signature("process-crashed", "panic", "append")])
@pytest.mark.parametrize("is_rare", [False, True])
@pytest.mark.full
def test_a_script_that_fails_under_another_signature_is_a_new_finding_and_no_fix(
    accepted, renamed, is_rare, entry, tmp_path
):
    def rule(trial, kinds):
        return [renamed] * ("kill" in kinds and (trial.seed == entry.trial["seed"] or not is_rare))

    result = retried(structs.replace(entry, accepted=accepted), rule, tmp_path / "later")
    (finding,), (verified,) = result.findings, result.verified
    assert (result.validity, result.accepted, finding.anomaly, finding.is_new) == ("INVALID", [], renamed.anomaly, True)
    assert verified.answer != "fixed" and renamed.anomaly in verified.doubt and not result.no_longer_seen
    assert f"the stored finding '{entry.title}'" in " ".join(format_summary("store", result).split())


def test_accepting_the_other_signature_does_not_make_the_entry_fixed(entry, tmp_path):
    def rule(trial, kinds):
        return [Signature("add-member-failed")] * ("kill" in kinds and trial.seed == entry.trial["seed"])

    retried(entry, rule, tmp_path / "renamed")
    (file := tmp_path / "both.toml").write_text(
        encode_findings(
            [structs.replace(one, accepted="known") for one in load_findings(tmp_path / "renamed/findings.toml", BASE)]
        )
    )
    pool = SimulatedPool(rule)
    pool.seconds_of = lambda job: 0.1
    result = search_in(tmp_path / "later", pool, runs=1, findings=file)
    assert [(one.title, one.answer) for one in result.verified] == [(entry.title, "cannot tell")]


def test_a_merge_does_not_call_an_entry_fixed_whose_script_has_failed_in_one_search(entry, tmp_path):
    assert retried(entry, sound, tmp_path / "a").verified[0].answer == "fixed"
    retried(entry, lambda trial, kinds: [Signature("add-member-failed")] * ("kill" in kinds), tmp_path / "b")
    (tmp_path / "all").mkdir()
    reports, _ = merge(journals_to_merge([tmp_path / "a", tmp_path / "b"]), tmp_path / "all")
    assert reports.result("").verified[0].answer != "fixed"
