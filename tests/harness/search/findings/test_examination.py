"""Tests the examination of the records of one run of a search."""

from dataclasses import replace

import pytest
from msgspec import structs
from tests.harness.search.made_up import problem

from seatrial.checkers.problems import Doubt, DoubtKind
from seatrial.checkers.stops import StopKind
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.report.summary import Explanation, RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.findings.examination import doubts_of, examine, failure_of
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import FaultEvent, Op, OpType, to_json

KINDS = ("kill", "pause", "cut")
PLAN = tuple(
    {"kind": kind, "target": "one", "at_us": number, "duration_us": 1, "ordered": True, "episode": number}
    for number, kind in enumerate(KINDS)
)
STEPS = [("write", OpType.INVOKE), ("write", OpType.OK), ("read", OpType.INVOKE), ("read", OpType.OK)]
OPS = [Op(index=n, time_ns=10 * n, client=0, type=kind, f=f, key="kv.0", value=1) for n, (f, kind) in enumerate(STEPS)]
PASSED = RunSummary(validity="VALID")


def event(number, kind, **facts):
    return FaultEvent(
        time_ns=number, type=kind, id=number, fault=KINDS[number], description="", **{"targets": (1,)} | facts
    )


def stored(directory, events):
    run = RunDirectory(directory)
    Trial(plan=PLAN, workloads=("kv",)).save(run.trial)
    run.history.write_text("".join(to_json(op) + "\n" for op in OPS))
    run.faults.write_text("".join(to_json(one) + "\n" for one in events))
    return run


def test_only_faults_that_were_injected_and_took_effect_are_situations(tmp_path):
    events = [event(0, "inject"), event(1, "inject", held_site="file:1"), event(1, "heal", bit=True)]
    run = stored(tmp_path, [*events, event(0, "heal", bit=True), event(2, "skip")])
    run.node(1).mkdir(parents=True)
    (run.node(1) / "stderr.log").write_text("elected in term 7\n")
    examination = examine(run, PASSED)
    assert examination.situations == ["log elected in term", "overlap kill", "overlap pause kill", "site file:1"]
    assert examination.episodes == 2
    run = stored(tmp_path, [event(0, "inject"), event(0, "heal", bit=False)])
    assert examine(run, PASSED).situations == ["log elected in term"]


@pytest.mark.parametrize(
    ("anomaly", "time_ns", "ids"),
    [("stale", 4, [0, 7]), ("stale", 5, [0, 7, 8]), ("stale", None, [0, 7, 8]), ("lost-write", 4, [0, 7, 8])],
)
def test_the_faults_of_a_storm_count_until_the_symptom_which_a_lost_write_is_not(anomaly, time_ns, ids):
    began = event(0, "inject")
    storm = [replace(began, id=number, time_ns=at_ns) for number, at_ns in ((7, 3), (8, 5))]
    events = [began, replace(began, type="heal"), *storm]
    failure = failure_of(problem(anomaly, time_ns=time_ns), FaultPlan.from_data(PLAN), events)
    assert [[one.id for one in some] for some in failure.events] == [ids]


def test_a_fault_without_an_effect_is_the_only_reason_that_is_no_doubt():
    doubts = tuple(Doubt(kind, kind.value) for kind in DoubtKind)
    assert [one.text for one in set(doubts) - set(doubts_of(RunSummary(doubts=doubts)))] == ["fault-without-effect"]


def test_each_problem_that_is_not_documented_is_a_failure_with_its_explanation(tmp_path):
    problems = problem("lost", written_ns=0), problem("stale", documented="by design"), problem("thread-died")
    explanations = tuple(Explanation(anomaly="lost", sentence=text) for text in ("node 2 did it", "later"))
    run = stored(tmp_path, [event(0, "inject"), event(1, "inject")])
    failures = examine(run, RunSummary(problems=problems, explanations=explanations)).failures
    assert [(one.problem, one.kinds, one.explanation) for one in failures] == [
        (problems[0], ("kill",), "node 2 did it"),
        (problems[2], ("kill", "pause"), ""),
    ]


@pytest.mark.parametrize("is_cut_short", [False, True])
def test_an_outage_without_the_full_wait_is_no_failure_but_wrong_data_is(tmp_path, is_cut_short):
    loss, stall = problem("lost-write"), problem("majority-stalls")
    doubts = (Doubt(DoubtKind.INCOMPLETE, "cut", StopKind.OUTAGE_CUT_SHORT),) * is_cut_short
    seen = examine(stored(tmp_path, [event(0, "inject")]), RunSummary(problems=(loss, stall), doubts=doubts))
    assert [one.problem for one in seen.failures] == ([loss] if is_cut_short else [loss, stall])
    assert [one.problem for one in seen.unproven_outages] == [stall] * is_cut_short


def test_log_lines_are_routine_only_in_a_run_without_doubts_and_caught_errors_are_listed(tmp_path):
    run = stored(tmp_path, [])
    run.node(1).mkdir(parents=True)
    log = run.node(1) / "stderr.log"
    log.write_text("elected\n")
    undecided = RunSummary(doubts=(Doubt(DoubtKind.UNDECIDED, "no answer"),))
    assert (examine(run, PASSED).routine, examine(run, undecided).routine) == (["elected"], [])
    log.write_text("java.io.EOFException\n  raise KeyError(key)\nKeyError: 7\nKeyError: 8\nTypeError: x 21\n")
    died = structs.replace(problem("thread-died"), message="a thread died of TypeError: x 22")
    assert [one.text for one in examine(run, RunSummary(problems=(died,))).exceptions] == ["KeyError: 7"]
