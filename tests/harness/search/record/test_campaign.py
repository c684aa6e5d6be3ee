"""How a search counts its trials, and when it has earned VALID."""

from dataclasses import replace

import pytest
from msgspec import structs
from tests.harness.search.made_up import BASE, accepting, failure, finished, searched, summary_of

from seatrial.checkers.counts import Count, CountKind
from seatrial.checkers.problems import Omission, OmissionKind
from seatrial.checkers.replays import ReplayedStep, account_of_steps
from seatrial.engine.coverage import Coverage, ProgramCoverage
from seatrial.env import Rng
from seatrial.harness.output.log_lines import LoggedError
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.record.journal import Ended
from seatrial.harness.search.work.purposes import Retry
from seatrial.harness.trial.judge.conditions import NOTHING_ACKNOWLEDGED
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.settings.model import Trial


@pytest.fixture(autouse=True)
def elsewhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_a_campaign_adds_up_its_runs():
    lost = failure("kill")
    result = searched(
        finished(lost, situations=["site a"], episodes=2, cpu_s=1.26),
        finished(lost, situations=["site a", "log b"], episodes=2, cpu_s=1.26),
        finished(situations=["log b"], episodes=2, cpu_s=1.26),
        kinds=["kill", "cut"],
    ).to_data()
    assert [result[key] for key in ("trials", "rounds", "operations", "cpu_s")] == [3, 6, 15, 3.8]
    assert (result["cpu_s_since_new_situation"], result["situations"]["site"]) == (1.3, 1)
    assert result["faults"] == {"kill": 3, "cut": 0}
    assert [(one["first_cpu_s"], one["seeds"]) for one in result["findings"]] == [(1.3, [0, 1])]


@pytest.mark.parametrize(
    ("required", "run", "reason"),
    [
        ((), {"doubt": "stuck"}, "had no verdict"),
        (["pause"], {}, "no pause was tried"),
        ((), {"faults": {}}, "no fault"),
    ],
)
def test_a_search_that_tested_too_little_is_unknown(required, run, reason):
    result = searched(finished(**run), kinds=["kill", "pause"], required=required).to_data()
    assert result["validity"] == "UNKNOWN" and reason in result["reason"]


def test_documented_behavior_is_skipped_but_does_not_earn_valid():
    documented = finished(documented="by design", doubt="ended early", cause="lost")
    assert searched(documented).to_data()["validity"] == "UNKNOWN"
    assert summary_of(searched(documented, finished())).startswith("VALID")
    assert "documented behavior in 1 trial: by design" in summary_of(searched(documented, finished()))


def test_a_trial_that_an_accepted_problem_cut_short_has_not_passed():
    known = failure("kill", name="term-went-back")
    cut_short, of_pause = finished(known, doubt="ended early", cause="term-went-back"), finished(faults={"pause": 1})

    def outcome(*runs, required=()):
        return summary_of(searched(*runs, stored=accepting(known), kinds=["kill", "pause"], required=required))

    assert outcome(finished(known)).startswith("VALID")
    assert outcome(cut_short).startswith("UNKNOWN")
    assert outcome(cut_short, of_pause).startswith("VALID")
    assert "kill took effect only in such trials" in outcome(cut_short, of_pause)
    assert outcome(cut_short, of_pause, required=["kill"]).startswith("VALID")
    assert outcome(cut_short, finished(faults={}), required=["kill"]).startswith("UNKNOWN")
    with_pause = finished(known, faults={"kill": 1, "pause": 1}, doubt="ended early", cause="term-went-back")
    assert outcome(with_pause, finished(faults={"cut": 1}), required=["kill", "pause"]).startswith("UNKNOWN")


@pytest.mark.parametrize(
    ("has_recurred", "faults", "verdict"),
    [(True, {"pause": 1}, "VALID"), (False, {"pause": 1}, "UNKNOWN"), (True, {}, "UNKNOWN")],
)
def test_a_fault_that_is_avoided_for_an_accepted_finding_need_not_take_effect(has_recurred, faults, verdict):
    known = failure("kill", name="lost-write")
    campaign = searched(stored=accepting(known), kinds=["kill", "pause"], required=["kill"])
    campaign.add(BASE, finished(*[known] * has_recurred), Retry())
    campaign.add(BASE, finished(faults=faults))
    assert campaign.result().validity == verdict
    assert ("kill, which the trials avoided" in " ".join(campaign.result().not_tested)) == has_recurred


def test_large_values_are_refused_only_if_the_trial_stopped_for_that():
    campaign, large = searched(), Trial(value_size=65536)
    outage = failure("kill", name="no-recovery")
    campaign.add(large, finished(doubt="HTTP 413", stop="large-values-refused"))
    assert campaign.to_data()["validity"] == "UNKNOWN"
    campaign.add(BASE, finished())
    assert summary_of(campaign).startswith("VALID") and "not tested large values: HTTP 413" in summary_of(campaign)
    campaign.add(large, finished(outage, doubt="HTTP 503"))
    assert [one["anomaly"] for one in campaign.to_data()["findings"]] == ["no-recovery"]


@pytest.mark.parametrize("order", [1, -1])
def test_a_size_is_unusable_only_if_it_is_unusual_and_has_never_run(order):
    not_started = Finished(RunSummary.not_run("needs peers"))
    campaign = searched(finished())
    campaign.add(Trial(nodes=1), not_started, is_usual_size=False)
    assert (campaign.to_data()["validity"], campaign.facts.unusable_nodes) == ("VALID", {1: "needs peers"})
    assert campaign.to_data("interrupted")["validity"] == "UNKNOWN"
    for run in [finished(), not_started][::order]:
        campaign.add(Trial(nodes=5), run, is_usual_size=False)
    assert campaign.shortcoming() == "1 of 4 trials had no verdict"


@pytest.mark.parametrize(
    ("is_usual_size", "has_served_before", "verdict"),
    [(False, False, "VALID"), (False, True, "UNKNOWN"), (True, False, "UNKNOWN")],
)
def test_a_size_that_has_only_refused_writes_is_unusable(is_usual_size, has_served_before, verdict):
    campaign, alone = searched(finished()), Trial(nodes=1)
    if has_served_before:
        campaign.add(alone, finished(), is_usual_size=False)
    campaign.add(alone, finished(doubt="no write", stop=NOTHING_ACKNOWLEDGED), is_usual_size=is_usual_size)
    assert campaign.result().validity == verdict


def crashed_at_start():
    run = finished(failure(name="process-crashed"), faults={}, doubt="no load", cause="process-crashed")
    return replace(run, summary=structs.replace(run.summary, stats={"ok": 0}))


@pytest.mark.parametrize(
    ("usual", "later", "validity"),
    [([finished()], [], "VALID"), ([finished()], [finished()], "INVALID"), ([], [], "INVALID")],
    ids=["asserted", "another trial of that size served", "the usual size never served"],
)
def test_a_crash_before_the_load_is_no_finding_only_if_the_size_explains_it(usual, later, validity):
    campaign = searched(*usual)
    for run in (crashed_at_start(), *later):
        campaign.add(Trial(nodes=5), run, is_usual_size=False)
    campaign.record(Ended())
    assert campaign.result().validity == validity
    assert ("--nodes 5: the <b>message</b>" in summary_of(campaign)) is not bool(later)


def test_a_crash_before_the_load_is_a_finding_at_the_usual_size():
    assert searched(finished(), crashed_at_start()).result().validity == "INVALID"


def test_valid_needs_a_fault_that_took_effect_on_a_cluster_of_the_usual_size():
    campaign = searched(finished(faults={}))
    campaign.add(Trial(nodes=1), finished(), is_usual_size=False)
    assert campaign.result().validity == "UNKNOWN" and "usual size" in campaign.shortcoming()
    campaign.add(BASE, finished())
    assert campaign.result().validity == "VALID"


def test_each_omission_of_a_trial_is_printed(tmp_path):
    campaign = searched(finished(omitted=["not tested: a crash of all", "b <i>"]), finished(omitted=["b <i>"]))
    campaign.add(BASE, finished(omitted=["b <i>"]))
    assert "not tested in 1 of 3 trials, a crash of all not tested b <i>" in summary_of(campaign)


def covering(*offsets):
    program = ProgramCoverage(hash="a", path="store", blocks=9, reached=dict.fromkeys(offsets, 0))
    return finished(coverage=Coverage(programs=[program]), cpu_s=1, faults={"preempt": 1})


def test_a_valid_search_says_whether_it_was_still_reaching_new_code():
    short = searched(covering(1, 2), covering(2, 3))
    assert "still reaching new code" in summary_of(short) and "-fsanitize=thread" in summary_of(short)
    long = searched(covering(1, 2), covering(2, 3), covering(3), covering(1), covering(2))
    assert "no new code or behavior in the last 3 CPU s" in summary_of(long)
    assert long.to_data()["progress"][:3] == [(1, 2), (2, 3), (3, 3)]


def test_a_logged_programming_error_is_shown_and_kept_but_is_no_finding(tmp_path):
    (tmp_path / "run").mkdir()
    campaign = searched(finished(exceptions=[LoggedError("KeyError", "KeyError: 7", "log:2")], directory="run"))
    assert summary_of(campaign).startswith("VALID") and "logged KeyError: 7 (log:2)" in summary_of(campaign)
    assert (tmp_path / "run").exists()


def test_a_frequent_cause_is_avoided_until_it_is_rare():
    campaign = searched(finished(failure("maintenance kill")))
    for _ in range(3):
        assert campaign.avoided() == {"maintenance"}
        campaign.add(BASE, finished())
    assert not campaign.avoided()


def test_the_value_of_a_tunable_that_a_finding_always_had_is_mostly_avoided():
    campaign = searched()
    values = [(1, 0, True), (1, 9, False), (2, 9, False), (2, 0, True), (3, 0, True)]
    for seed, (batch, trailing, fails) in enumerate(values):
        trial = Trial(seed=seed, tunables={"batch": str(batch), "size": "1", "trailing": str(trailing)})
        campaign.add(trial, finished(*[failure("kill")] * fails))
    avoided = [campaign.avoided_tunables(Rng(seed)) for seed in range(100)]
    assert 60 < avoided.count({("trailing", "0")}) == 100 - avoided.count(set()) < 90


def test_an_accepted_or_documented_problem_leaves_a_doubt_that_it_did_not_cause():
    dead, doubt = failure("kill", name="thread-died", place="export_metrics"), "the replicas did not converge"
    for run in (finished(dead, doubt=doubt), finished(documented="by design", doubt=doubt)):
        result = searched(finished(dead), run, stored=accepting(dead)).result()
        assert (result.validity, [group.message for group in result.unknown]) == ("UNKNOWN", [doubt])


def test_omissions_and_doubts_with_similar_words_stay_apart():
    texts = [f"{field} of show was not compared" for field in ("node_id", "row_count")]
    result = searched(*(finished(omitted=[text, text], doubt=text) for text in texts)).result()
    assert result.not_tested == [f"in 1 of 2 trials, {text}" for text in texts]
    assert [group.message for group in result.unknown] == texts


def test_a_search_adds_up_what_its_trials_established():
    campaign = searched(*(finished(counts=[Count(CountKind.FAILOVERS, "", count)]) for count in (3, 4)))
    assert campaign.to_data()["established"] == [{"kind": "failovers", "subject": "", "count": 7}]
    assert "checked 7 failovers with writes on both sides" in summary_of(campaign)


def test_an_operation_that_another_trial_has_tested_is_no_omission():
    omissions = tuple(Omission(f"{name} was not sent", OmissionKind.OPERATION, name) for name in ("do:add", "do:drop"))
    without = replace(finished(), summary=structs.replace(finished().summary, not_tested=omissions))
    campaign = searched(without, finished(counts=[Count(CountKind.ACKNOWLEDGED, "do:add", 1)]))
    assert campaign.result().not_tested == ["in 1 of 2 trials, do:drop was not sent"]


def test_a_search_is_unknown_if_a_recorded_step_is_refused_in_order_and_never_accepted():
    def run(**outcomes):
        account = list(account_of_steps([ReplayedStep("PUT /{key}", 3, **outcomes)]))
        counts = [one for one in account if isinstance(one, Count) and one.count]
        trial = finished(counts=counts)
        omissions = tuple(one for one in account if isinstance(one, Omission))
        return replace(trial, summary=structs.replace(trial.summary, not_tested=omissions))

    refused = {"refused": 9, "refused_in_order": 1, "error": "HTTP 412"}
    reason = searched(run(**refused)).shortcoming()
    assert "PUT /{key} in line 3" in reason and "HTTP 412" in reason
    sound = searched(run(refused=9, error="HTTP 412"))
    assert (sound.shortcoming(), "HTTP 412" in str(sound.result().not_tested)) == ("", True)
    accepted_later = searched(run(**refused), run(**refused), run(accepted=1))
    assert (accepted_later.shortcoming(), accepted_later.result().not_tested) == ("", [])


def test_a_search_is_unknown_until_some_trial_has_compared_each_read():
    omissions = (Omission("list was not compared", OmissionKind.READ, "list"),)
    without = replace(finished(), summary=structs.replace(finished().summary, not_tested=omissions))
    assert searched(without).shortcoming().startswith("no answer to list was compared across a fault")
    assert not searched(without, finished(counts=[Count(CountKind.READS_COMPARED, "list", 1)])).shortcoming()
