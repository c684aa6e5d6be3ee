"""Tests of how a search classifies and counts its runs."""

from dataclasses import replace
from pathlib import Path

import pytest

from seatrial.checkers.base import Evidence
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.campaign import Campaign, examination_of
from seatrial.harness.search.findings import (
    Examination,
    Failure,
    Symptom,
    examine,
    failures_of,
    is_worth_keeping,
    symptoms_of,
)
from seatrial.harness.search.summary import format_summary
from seatrial.harness.trial.judge.earned import Claims, check_assumptions
from seatrial.harness.trial.judge.run_record import Observations
from seatrial.harness.trial.judge.verdict import decided
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import FaultEvent, History, Op, OpType, Standstill, to_json

KINDS = ("kill", "pause", "cut")
PLAN = tuple(
    {"kind": kind, "target": "one", "at_us": number, "duration_us": 1, "ordered": True, "episode": number}
    for number, kind in enumerate(KINDS)
)
STEPS = [("write", OpType.INVOKE), ("write", OpType.OK), ("read", OpType.INVOKE), ("read", OpType.OK)]
OPS = [Op(index=n, time_ns=10 * n, client=0, type=kind, f=f, key="kv.0", value=1) for n, (f, kind) in enumerate(STEPS)]


def event(number, kind, **facts):
    return FaultEvent(time_ns=number, type=kind, id=number, fault=KINDS[number], description="", **facts)


def stored(directory, events):
    run = RunDirectory(directory)
    Trial(plan=PLAN, workloads=("kv",)).save(run.trial)
    run.history.write_text("".join(to_json(op) + "\n" for op in OPS))
    run.faults.write_text("".join(to_json(one) + "\n" for one in events))
    return run


@pytest.mark.parametrize("unfinished", [[], ["a node; did not start"]])
def test_a_fault_without_an_effect_is_the_only_reason_that_is_no_doubt(unfinished, tmp_path):
    evidence = Evidence(history=History(OPS), faults=[event(0, "inject"), event(0, "heal", bit=False)])
    verdict = decided([check_assumptions(Claims(kinds={"kill": ""}), evidence, unfinished)], evidence)
    assert verdict["validity"] == "UNKNOWN"
    assert examine(stored(tmp_path, evidence.faults), verdict).doubt == "".join(unfinished)


@pytest.mark.parametrize(
    ("verdict", "doubt"),
    [
        ({"reason": "no start"}, "no start"),
        ({"validity": "UNKNOWN", "checkers": [{"validity": "VALID"}]}, "no checker examined anything"),
        ({"validity": "UNKNOWN", "checkers": [{"checker": "kv", "validity": "UNKNOWN", "reason": "large"}]}, "large"),
        ({"validity": "VALID", "checkers": []}, ""),
        ({"validity": "INVALID", "checkers": []}, ""),
    ],
)
def test_any_other_unknown_run_is_a_doubt(verdict, doubt, tmp_path):
    assert examine(stored(tmp_path, []), verdict).doubt == doubt


def test_only_faults_that_were_injected_and_took_effect_are_situations(tmp_path):
    events = [event(0, "inject"), event(1, "inject", held_site="file:1"), event(1, "heal", bit=True)]
    run = stored(tmp_path, [*events, event(0, "heal", bit=True), event(2, "skip")])
    run.node(1).mkdir(parents=True)
    (run.node(1) / "stderr.log").write_text("elected in term 7\n")
    examination = examine(run, {"validity": "VALID", "checkers": []})
    assert examination.situations == ["log elected in term", "overlap kill", "overlap pause kill", "site file:1"]
    assert examination.rounds == 2
    run = stored(tmp_path, [event(0, "inject"), event(0, "heal", bit=False)])
    assert examine(run, {"validity": "VALID", "checkers": []}).situations == ["log elected in term"]


def failed(*anomalies, **more):
    listed = [{"message": "m"} | anomaly for anomaly in anomalies]
    return {"checkers": [{"validity": "UNKNOWN"}, {"validity": "INVALID", "anomalies": listed}], **more}


@pytest.mark.parametrize(("ops", "written_ns"), [([-3, 0, 3, 4], None), ([0, 1, 3], 10), ([1, 9], 10)])
def test_a_symptom_has_the_time_of_the_write_that_it_cites(ops, written_ns):
    (symptom,) = symptoms_of(failed({"name": "stale", "ops": ops}), History(OPS))
    assert (symptom.written_ns, symptom.message) == (written_ns, "m")


def test_a_lost_write_stands_for_its_consequence_unless_it_is_documented():
    both = {"name": "lost-write"}, {"name": "nonlinearizable"}
    documented = [{"anomalies": ["lost-write"], "statement": "by design"}]
    assert [one.name for one in symptoms_of(failed(*both))] == ["lost-write"]
    assert len(symptoms_of(failed(*both, documented=documented))) == 2


def test_a_crash_is_described_by_its_error():
    (symptom,) = symptoms_of(failed({"name": "process-crashed", "detail": {"log_tail": "panic: gap"}}))
    assert symptom.message == "m: panic: gap"


def add(campaign, root, *, faults=1, nodes=3, is_usual_size=True, has_started=True, **examined):
    directory = root / str(campaign.trials)
    directory.mkdir()
    verdict = {"validity": "VALID", "run_directory": str(directory), "replay": "", "cpu_s": 1.26}
    if has_started:
        verdict |= {"checkers": [], "stats": {"ok": 5}, "faults": {"injected": {"kill": faults}, "bit": {"kill": 1}}}
    verdict["examination"] = Examination(rounds=2, **examined)
    return campaign.add(Trial(nodes=nodes), verdict, is_usual_size=is_usual_size)


def test_a_campaign_adds_up_its_runs(tmp_path):
    campaign, lost = Campaign(kinds=["kill", "cut"]), Failure(symptoms=[Symptom("lost", "lost", "m")])
    assert [one.failure for one in add(campaign, tmp_path, failures=[lost], situations=["site a"])] == [lost]
    assert add(campaign, tmp_path, failures=[lost], situations=["site a", "log b"]) == []
    add(campaign, tmp_path, situations=["log b"], nodes=5)
    result = campaign.to_data()
    assert [result[key] for key in ("trials", "rounds", "operations", "cpu_s")] == [3, 6, 15, 3.8]
    assert (result["cpu_s_since_new_situation"], result["situations"]["site"], campaign.passed) == (1.3, 1, 1)
    assert (result["faults"], result["nodes"], campaign.checked[3]) == ({"kill": 3, "cut": 0}, [3, 5], 2)
    (finding,) = result["findings"]
    assert (finding["first_cpu_s"], Path(finding["run_directory"]).name) == (1.3, "0")


def test_the_summary_gives_the_explanation_of_a_finding(tmp_path):
    explanations = [{"anomaly": "lost", "sentence": "node 2 did it"}, {"anomaly": "lost", "sentence": "later"}]
    campaign = Campaign(kinds=["kill"])
    verdict = failed({"name": "lost"}, {"name": "x"}, explanations=explanations, validity="INVALID")
    add(campaign, tmp_path, failures=examine(stored(tmp_path, []), verdict).failures)
    lines = format_summary("store", campaign.to_data()).splitlines()
    assert [line.strip() for line in lines[2:5]] == ["finding  lost (also x)", "m", "node 2 did it"]


def test_a_size_is_unusable_only_if_it_is_unusual_and_has_never_run(tmp_path):
    campaign = Campaign(kinds=["kill"])
    add(campaign, tmp_path, nodes=5, is_usual_size=False)
    add(campaign, tmp_path, nodes=1, is_usual_size=False, has_started=False, doubt="needs peers")
    assert (campaign.to_data()["validity"], campaign.unusable) == ("VALID", {1: "needs peers"})
    assert campaign.to_data("interrupted")["validity"] == "UNKNOWN"
    add(campaign, tmp_path, nodes=5, is_usual_size=False, has_started=False, doubt="no start")
    add(campaign, tmp_path, has_started=False, doubt="no start")
    assert campaign.shortcoming() == "2 of 4 trials had no verdict"
    assert examination_of({"reason": "timed out"}).doubt == "timed out"


STALL = Standstill(time_ns=0, end_ns=60 * 10**9)
UNDECIDED = {"validity": "UNKNOWN", "checkers": [{"checker": "kv", "validity": "UNKNOWN", "reason": "no answer"}]}
OUTAGE = Claims(outage="no write succeeded")


@pytest.mark.parametrize(
    ("observed", "standstills", "is_finding"),
    [
        (Observations(claims=OUTAGE), [], True),
        (Observations(claims=OUTAGE), [STALL], False),
        (Observations(claims=OUTAGE, host_warning="nearly full"), [], False),
        (Observations(claims=Claims()), [], False),
        (Observations(), [], False),
    ],
)
def test_an_outage_is_a_finding_unless_the_host_may_have_caused_it(observed, standstills, is_finding, tmp_path):
    run = stored(tmp_path, [])
    observed.store(run)
    run.standstills.write_text("".join(to_json(one) + "\n" for one in standstills))
    examination = examine(run, UNDECIDED)
    assert [one.symptom.name for one in examination.failures] == ["no-recovery"] * is_finding
    assert is_worth_keeping(examination) is is_finding is not bool(examination.doubt)
    other = examine(run, failed({"name": "stale"}, validity="INVALID"))
    assert [symptom.name for one in other.failures for symptom in one.symptoms] == ["stale"]


def test_log_lines_are_routine_only_in_a_run_without_doubts_and_an_uncaught_error_is_a_failure(tmp_path):
    run, passed = stored(tmp_path, []), {"validity": "VALID", "checkers": []}
    run.node(1).mkdir(parents=True)
    log = run.node(1) / "stderr.log"
    log.write_text("elected\n")
    assert (examine(run, passed).routine, examine(run, UNDECIDED).routine) == (["elected"], [])
    log.write_text('KeyError: 7\nException in thread "sync" java.lang.NullPointerException\n')
    examination = examine(run, passed)
    assert [one.name for one in examination.exceptions] == ["KeyError"]
    assert [symptom.name for one in examination.failures for symptom in one.symptoms] == ["thread-died"]


def test_the_symptoms_of_a_round_are_ordered_by_their_closeness_to_the_cause():
    times = {"unavailable": 1, "stale": 1, "lost": 1, "replica-divergence": 1, "thread-died": 2, "process-crashed": 1}
    symptoms = [Symptom(name, name, "", time_ns) for name, time_ns in times.items()]
    (failure,) = failures_of(symptoms, FaultPlan.from_data(PLAN), [event(0, "inject")])
    names = [symptom.name for symptom in failure.symptoms]
    assert names == ["process-crashed", "thread-died", "replica-divergence", "stale", "lost", "unavailable"]


@pytest.mark.parametrize(("time_ns", "ids"), [(4, [0, 7]), (5, [0, 7, 8]), (None, [0, 7, 8])])
def test_the_faults_of_a_storm_count_until_the_symptom(time_ns, ids):
    began = event(0, "inject")
    storm = [replace(began, id=number, time_ns=at_ns) for number, at_ns in ((7, 3), (8, 5))]
    events = [began, replace(began, type="heal"), *storm]
    (failure,) = failures_of([Symptom("lost", "lost", "", time_ns)], FaultPlan.from_data(PLAN), events)
    assert [[one.id for one in some] for some in failure.events] == [ids]


@pytest.mark.parametrize(
    ("target", "targets", "pinned"), [("one", (2,), (2,)), ("one", (), "one"), ("all", (2,), "all")]
)
def test_only_a_random_target_is_replaced_by_the_node_that_was_hit(target, targets, pinned):
    plan = FaultPlan.from_data([PLAN[0] | {"target": target}])
    events = [event(0, "inject", targets=targets, held_site="file:1")]
    (failure,) = failures_of([Symptom("lost", "lost", "")], plan, events)
    assert [(fault.target, fault.when) for fault in failure.rounds[0].faults] == [(pinned, None)]
