"""The conditions for the verdict of an exploration, the causes of findings and their order, without processes."""

from dataclasses import replace
from pathlib import Path

import pytest
from tests.harness.explore.recordings import log_store
from tests.harness.explore.test_plan import run, started

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.harness.explore.budget import Budget
from seatrial.harness.explore.causes import cause_of
from seatrial.harness.explore.confirmation import NO_FLUSH, Confirmation
from seatrial.harness.explore.coverage import coverage_of
from seatrial.harness.explore.explorer import Exploration
from seatrial.harness.explore.findings import group
from seatrial.harness.explore.plan import Plan, PlannedExperiment
from seatrial.harness.explore.programs import Commands
from seatrial.harness.explore.records import Experiment, ExperimentResult, Injection, Point, RecoverySymptom, Site
from seatrial.harness.explore.severity import severity_of
from seatrial.harness.explore.subject import Subject
from seatrial.harness.explore.verdict import distinct_findings, verdict_of

RECORDED = log_store(syncs=False)
PASSES, MISSED = ExperimentResult(seconds=3), ExperimentResult(reached=False)
SUBJECT = Subject(system="edit", program=Commands(command="edit a", check="true"))


def fails(kind="lost-write", position=7, mode="kill"):
    return ExperimentResult(
        symptoms=[RecoverySymptom(kind, ("detail",))], state=RECORDED.crash(position, mode), logs=[("", "")]
    )


def entry(mode, file, outcome, **fields):
    fault = Injection(mode, Point("steady state", f"write {file}", 1))
    experiment = Experiment(trail=(fault,), pending=(fault,) * fault.is_error)
    return PlannedExperiment(
        experiment, 0, [(Site("steady state", "", fault.at.label), mode)], outcome=outcome, **fields
    )


def exploration(plan, **fields):
    budget = Budget(60, may_overrun=False)
    result = Exploration(subject=SUBJECT, recorded=[], plan=plan, version=None, timeout=1, budget=budget, **fields)
    result.regroup()
    return result


def plan_of(*entries):
    plan = Plan(["torn", *(one.experiment.mode for one in entries)], {})
    plan.entries += entries
    plan.sites = {site: None for one in entries for site, _ in one.cells}
    return plan


def verdict(plan, findings=(), **fields):
    return verdict_of(exploration(plan, **fields), Path("run"), coverage_of(plan, (), ()), findings, [])


@pytest.mark.parametrize(
    ("others", "reason"),
    [
        ([], ""),
        ([("kill", "b", None)], "the budget ended during the recording"),
        ([("kill", "b", PASSES), ("kill", "b", None)], ""),
        ([("EIO", "b", PASSES), ("kill", "b", None)], "the program was not yet crashed at 1 site"),
        ([("kill", "b", PASSES), ("EIO", "b", None)], "no fault of these modes was injected: EIO"),
        ([("EIO", "a", PASSES), ("EIO", "b", MISSED)], ""),
        ([("EIO", "a", PASSES), ("EIO", "b", MISSED), ("EIO", "c", MISSED)], "most faults were not injected"),
        ([("kill", "b", ExperimentResult(error="no port"))], "no port"),
        ([("kill", "b", fails())], "no time to confirm: Acknowledged writes are lost"),
        ([("posix", "b", fails())], ""),
    ],
)
def test_each_gap_prevents_valid(others, reason):
    found = verdict(plan_of(entry("kill", "a", PASSES), *(entry(*one) for one in others)))
    assert found["validity"] == found["checkers"][0]["validity"] == ("UNKNOWN" if reason else "VALID")
    assert found["reason"].startswith(reason) and len(found["problems"]) == bool(reason)


def test_a_plan_without_faults_or_with_an_unrepeated_finding_is_unknown():
    assert "none of the fault modes applies" in verdict(plan_of())["reason"]
    assert verdict(plan_of(entry("kill", "a", PASSES)), earlier_findings=[()])["validity"] == "UNKNOWN"


@pytest.mark.parametrize("validity", Validity)
def test_the_assertions_of_the_recording_count(validity):
    anomalies = (Anomaly(name="assertion-failed", message="it fails"),) * (validity is Validity.INVALID)
    asserted = Verdict(checker="assertions", validity=validity, anomalies=anomalies, reason="unreadable")
    found = verdict(plan_of(entry("kill", "a", PASSES)), assertions=asserted)
    assert found["validity"] == validity.name
    assert len(found["checkers"][0]["anomalies"]) == len(anomalies)


def test_a_finding_is_invalid_and_gets_a_test_case():
    minor = {"symptom": "lost-write", "title": "", "description": "", "replay": "", "severity": "minor"}
    found = verdict(plan_of(entry("kill", "a", PASSES)), [minor, minor, minor | {"severity": "serious"}])
    assert (found["validity"], found["system"], found["resume"], found["needed_s"]) == ("INVALID", "edit a", None, 0)
    assert found["summary"].startswith("3 findings (2 minor) in 1 experiment at 1 of 1 site")
    assert [one["checker"] for one in found["checkers"]] == ["finding 1", "finding 2", "finding 3"]


def test_an_incomplete_result_states_the_time_that_it_needs_and_how_to_resume():
    done = [entry("kill", "a", PASSES), entry("EIO", "a", PASSES), entry("EIO", "b", MISSED)]
    found = verdict(plan_of(*done, *(entry("kill", file, None) for file in "bcdef")), recording_s=4, jobs=2)
    assert found["summary"].startswith("No findings in 3 of about 8 experiments at 1 of 6 sites")
    assert found["summary"].endswith(
        "Modes: kill, EIO. Not applicable: torn. In 1 experiment, the command did not repeat the operation. "
        "The budget ended with 5 experiments left. Covering every site and mode needs about 23 s more. "
        "Continue with `seatrial explore --resume run`. "
        "The result is incomplete: the program was not yet crashed at 5 sites"
    )


def test_the_map_shows_the_worst_result_of_each_cell():
    outcomes = {"a": fails(), "b": ExperimentResult(error="no port"), "c": MISSED, "d": None, "e": PASSES, "f": fails()}
    entries = [entry("kill", file, outcome) for file, outcome in outcomes.items()]
    plan = plan_of(*entries, entry("kill", "a", PASSES), entry("posix", "a", None, skipped=True))
    plan.names["write a"] = "write a1"
    coverage = coverage_of(plan, group(entries[:1], ()), ())
    cells = [row["cells"]["kill"] for row in coverage["map"]]
    assert cells == ["failed", "unknown", "not reached", "not reached", "passed", "unknown"]
    assert [row["shown"] for row in coverage["map"][:2]] == ["write a1", "write b"]
    assert (coverage["sites_reached"], coverage["left"], coverage["experiment_s"]) == (3, {"kill": 1}, 3)


def test_the_required_experiments_alone_earn_valid():
    plan = started(log_store())
    run(plan, 1)
    assert verdict(plan)["validity"] == "UNKNOWN"
    for required in iter(plan.pop_required, None):
        plan.complete(required, PASSES)
    assert verdict(plan)["validity"] == "VALID" and verdict(plan)["coverage"]["left"]


def test_findings_are_ranked_by_harm_and_merged_by_cause():
    failures = [
        (entry("kill", "empty", fails("does-not-start", 1)), ""),
        (entry("power", "flushed", fails(mode="power")), NO_FLUSH),
        (entry("power", "again", fails("corrupt-value", mode="power")), NO_FLUSH),
        (entry("kill", "outage", fails("does-not-start")), ""),
        (entry("kill", "loss", fails()), ""),
    ]
    result = exploration(plan_of())
    for one, file_systems in failures:
        result.findings += group([one], ())
        found = Confirmation(trail=one.experiment.trail, outcome=one.outcome, file_systems=file_systems)
        result.confirmations[one, one.outcome.symptoms[0].kind] = found
    ranked = distinct_findings(result)
    assert [one.first.fault.at.label.split()[1] for one in ranked] == ["loss", "outage", "flushed", "empty"]
    assert [severity_of(one, result.confirmation(one)).word for one in ranked] == ["serious"] * 2 + ["minor"] * 2


@pytest.mark.parametrize(
    ("syncs", "position", "mode", "culprit", "title"),
    [
        (False, 10, "power", "log", "`log` is not synced before the write is acknowledged"),
        (False, 10, "power", "snapshot", "`new` is not synced before it becomes `snapshot`"),
        (False, 10, "power", None, "`log` and other files are not synced"),
        (True, 17, "rollback", None, "The directory is not synced after `rename new -> snapshot`"),
        (True, 4, "torn", None, "A partly written `log` is not recovered after a power failure"),
    ],
)
def test_a_title_names_the_cause_and_not_the_crash_point(syncs, position, mode, culprit, title):
    fault = Injection(mode, Point("steady state", "create other", 1))
    assert cause_of(fault, log_store(syncs=syncs).crash(position, mode), "lost-write", culprit).title == title


def test_an_ignored_error_and_a_missing_sync_of_a_command_are_separate():
    error = entry("ENOSPC", "log", fails("check-fails"))
    assert len(group([error, replace(error)], ())) == 1
    assert len(group([error, entry("power", "log", fails("check-fails", mode="power"))], ())) == 2
