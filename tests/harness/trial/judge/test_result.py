"""The judge gives each problem a signature, and each doubt a kind."""

from dataclasses import replace

import pytest

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.problems import DoubtKind, Problem, Signature
from seatrial.checkers.stops import unspecified
from seatrial.engine.departures import Departures
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.drivers.registry import by_name
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.report.synopsis import synopsis
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.conditions import NODES_TOOK_PART, Claims
from seatrial.harness.trial.judge.participation import Participation, Signs
from seatrial.harness.trial.judge.result import Result
from seatrial.harness.trial.judge.run_record import EnvironmentRecord, Observations, RunRecord
from seatrial.harness.trial.judge.verdict import decided, with_system
from seatrial.history import FaultEvent, History, Op, OpType, Standstill

SECOND = 10**9
STEPS = [(1, "write", OpType.INVOKE), (1, "write", OpType.OK), (40, "read", OpType.INVOKE), (40, "read", OpType.OK)]
OPS = [Op(index=n, time_ns=at * SECOND, client=0, type=kind, f=f, key="k") for n, (at, f, kind) in enumerate(STEPS)]
EVIDENCE = Evidence(history=History(OPS), nodes=(1,))
OUTAGE = Claims(outage="no write succeeded")
DEATH = Problem(signature=Signature("thread-died", "the log has gap", "apply"), message="a thread died")
REFUSED = EnvironmentRecord(departures=Departures(refused=["io_uring_setup"]))


def failed(*anomalies):
    return [Verdict(checker="c", validity=Validity.INVALID, anomalies=anomalies)]


def anomaly(name, **fields):
    return Anomaly(name=name, message="m", **fields)


def crash_while_stopping():
    crash = NodeExited("node 1", -11, "")
    crash.stopping = True
    return crash


def names_in(result):
    return [signature.anomaly for signature in result.problems]


def test_only_an_anomaly_that_a_checker_derives_from_another_is_no_problem_of_its_own():
    lost, derived = anomaly("lost-write"), anomaly("nonlinearizable", detail={"caused_by": "lost-write"})
    assert names_in(Result.of(failed(lost, derived), History())) == ["lost-write"]
    both = Result.of(failed(lost, derived, anomaly("nonlinearizable")), History())
    assert names_in(both) == ["lost-write", "nonlinearizable"]


@pytest.mark.parametrize(("ops", "written_ns"), [((-3, 0, 3, 4), None), ((0, 1, 3), SECOND), (7, None), (("x",), None)])
def test_a_problem_has_the_time_of_the_write_that_it_cites(ops, written_ns):
    (problem,) = Result.of(failed(anomaly("stale", ops=ops, detail="any")), EVIDENCE.history).problems.values()
    assert problem.written_ns == written_ns


@pytest.mark.parametrize(
    ("observed", "standstills", "exits", "expected"),
    [
        (Observations(claims=OUTAGE), [], [], ["no-recovery"]),
        (Observations(claims=OUTAGE), [Standstill(time_ns=0, end_ns=60 * SECOND)], [], []),
        (Observations(claims=OUTAGE, host_warning="nearly full"), [], [], []),
        (Observations(claims=OUTAGE, environment=REFUSED), [], [], []),
        (Observations(claims=OUTAGE), [], [NodeExited("node 1", 1, "")], ["process-crashed"]),
        (Observations(claims=OUTAGE), [], [crash_while_stopping()], ["process-crashed", "no-recovery"]),
        (
            Observations(claims=OUTAGE, environment=EnvironmentRecord(verdicts=failed(anomaly("term-went-back")))),
            *([], [], ["term-went-back", "no-recovery"]),
        ),
        (Observations(claims=Claims()), [], [], []),
        (
            Observations(dead_threads=[DEATH]),
            [],
            [NodeExited("node 1", 1, "panic: other")],
            ["process-crashed", "thread-died"],
        ),
        (
            Observations(dead_threads=[DEATH]),
            [],
            [NodeExited("node 1", 1, "panic: the log has a gap")],
            ["process-crashed"],
        ),
    ],
)
def test_an_outage_or_a_dead_thread_is_a_problem_unless_something_explains_it(observed, standstills, exits, expected):
    result = judge(RunRecord(replace(EVIDENCE, standstills=standstills), exits, observed), Checks())
    assert (names_in(result), result.validity is Validity.INVALID) == (expected, bool(expected))


def test_a_run_fails_with_a_dead_thread():
    result = judge(RunRecord(EVIDENCE, [], Observations(dead_threads=[DEATH])), Checks())
    summary = RunSummary.of(decided(result, EVIDENCE))
    assert (summary.validity, summary.problems) == ("INVALID", (DEATH,))
    assert any("a thread died" in part.text for part in synopsis(summary))


def test_each_doubt_has_its_kind_and_an_omission_survives_them():
    observed = Observations(
        claims=Claims(kinds={"kill": ""}, omitted=["a pause"]), stops=unspecified(["a node; did not start"])
    )
    result = judge(RunRecord(EVIDENCE, [], observed), Checks())
    assert [doubt.kind for doubt in result.doubts] == [DoubtKind.INCOMPLETE, DoubtKind.FAULT_WITHOUT_EFFECT]
    assert [omission.text[:19] for omission in result.not_tested] == ["not tested: a pause"]
    assert [doubt.text for doubt in Result.of([], History()).doubts] == ["no checker examined anything"]


@pytest.mark.parametrize(
    ("second", "subjects"),
    [(Signs(), [NODES_TOOK_PART]), (Signs(has_served=True), []), (Signs(expects_writes=False), [])],
)
def test_a_run_in_which_a_node_never_joined_is_no_pass(second, subjects):
    claims = Claims(participation=Participation(nodes={1: Signs(has_served=True), 2: second}))
    result = judge(RunRecord(EVIDENCE, [], Observations(claims=claims)), Checks())
    assert [doubt.subject for doubt in result.doubts] == subjects


@pytest.mark.parametrize(("files", "subjects"), [(["/srv/db"], ["data-was-covered"]), ([], [])])
def test_a_power_failure_that_missed_a_file_is_no_pass(files, subjects):
    result = judge(RunRecord(EVIDENCE, [], Observations(claims=Claims(unreached_files=files))), Checks())
    assert [doubt.subject for doubt in result.doubts] == subjects


def test_a_run_says_that_it_could_not_look_for_the_files_that_a_power_failure_misses():
    result = judge(RunRecord(EVIDENCE, [], Observations(claims=Claims(unchecked_files="not tested: files"))), Checks())
    assert "not tested: files" in [omission.text for omission in result.not_tested]


def faults(*spans):
    for number, (kind, begin_s, end_s) in enumerate(spans):
        for step, time_s in ("inject", begin_s), ("heal", end_s):
            yield FaultEvent(time_ns=time_s * SECOND, type=step, id=number, fault=kind, description="", targets=(1,))


@pytest.mark.parametrize("name", ["nonlinearizable", "lost-write"])
@pytest.mark.parametrize(
    ("spans", "is_documented"),
    [
        ([("power-failure", 2, 3)], True),
        ([("power-failure", 2, 3), ("pause", 4, 39)], True),
        ([("pause", 2, 20), ("power-failure", 21, 22)], True),
        ([("pause", 2, 39)], False),
        ([("power-failure", 50, 51), ("pause", 2, 3)], False),
    ],
)
def test_documented_behavior_stays_excused_beside_an_unrelated_fault(name, spans, is_documented, tmp_path):
    pytest.importorskip("kazoo")  # Otherwise the driver would download it.
    evidence = replace(EVIDENCE, faults=list(faults(*spans)))
    result = Result.of(failed(anomaly(name, ops=(1, 3))), evidence.history)
    driver = by_name("zookeeper", None, {"forceSync": "no"})
    verdict = with_system(decided(result, evidence), driver, RunDirectory(tmp_path), result, evidence)
    assert [bool(problem.documented) for problem in RunSummary.of(verdict).problems] == [is_documented]


def test_one_occurrence_that_is_not_documented_represents_its_problem():
    result = Result.of(failed(anomaly("lost", node=1), anomaly("lost", node=2)), History())
    (problem,) = result.with_documented(lambda one: "by design" * (one.node == 1), EVIDENCE).problems.values()
    assert (problem.node, problem.documented) == (2, "")


@pytest.mark.parametrize(
    ("name", "validity"), [("lost-write", Validity.UNKNOWN), ("process-crashed", Validity.INVALID)]
)
def test_a_crash_that_the_system_does_not_claim_to_survive_explains_only_wrong_data(name, validity):
    environment = EnvironmentRecord(verdicts=failed(anomaly(name)))
    observed = Observations(claims=Claims(disclaimed="the only node is all nodes"), environment=environment)
    assert judge(RunRecord(EVIDENCE, [], observed), Checks()).validity is validity
