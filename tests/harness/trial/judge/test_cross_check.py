"""The evidence of the faults is compared with the history."""

from __future__ import annotations

import pytest

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.stops import Stop, StopKind
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.cross_check import assisted_recovery, discount_harness_outages, find_contradictions
from seatrial.harness.trial.judge.run_record import EnvironmentRecord, Observations, RunRecord
from seatrial.history import FaultEvent, History, Op, OpType


def evidence_of(facts, *, nodes=3, begin=20, end=30, f="write", node=1, outcome=OpType.OK):
    """Return one operation, and a fault that halts its targets from time 10 to time 50."""
    fault = {"id": 0, "fault": "pause", "description": "pause node 1", "targets": (1,)}
    operation = {"client": 0, "f": f, "key": "x", "node": node}
    return Evidence(
        history=History(
            [
                Op(index=0, time_ns=begin, type=OpType.INVOKE, **operation),
                Op(index=1, time_ns=end, type=outcome, **operation),
            ]
        ),
        faults=[
            FaultEvent(time_ns=10, type="inject", **fault),
            FaultEvent(
                time_ns=90, type="heal", evidence={"halted_nodes": [1], "halted_until_ns": 50, **facts}, **fault
            ),
        ],
        nodes=tuple(range(1, nodes + 1)),
    )


@pytest.mark.parametrize(
    ("facts", "operation"),
    [({}, {"nodes": 1}), ({}, {"nodes": 1, "node": None}), ({"still_serving": [1]}, {"f": "transfer"})],
)
def test_an_operation_of_a_halted_node_is_a_contradiction(facts, operation):
    (found,) = find_contradictions(evidence_of(facts, **operation))
    assert "'pause node 1' did not stop node 1: 1 operations" in found


@pytest.mark.parametrize(
    ("facts", "operation"),
    [
        pytest.param({}, {}, id="the client failed over"),
        pytest.param({"still_serving": [1]}, {"node": 2}, id="another node"),
        pytest.param({}, {"nodes": 1, "begin": 5}, id="begun before the fault"),
        pytest.param({}, {"nodes": 1, "end": 60}, id="completed during the restart"),
        pytest.param({}, {"nodes": 1, "outcome": OpType.FAIL}, id="failed"),
        pytest.param({}, {"nodes": 1, "f": "poll"}, id="served from a buffer"),
    ],
)
def test_other_operations_are_not(facts, operation):
    assert find_contradictions(evidence_of(facts, **operation)) == []


@pytest.mark.parametrize("cause", ["deadlines_distorted", "undo_failed"])
@pytest.mark.parametrize(("count", "validity"), [(0, Validity.INVALID), (1, Validity.UNKNOWN)])
def test_a_side_effect_of_the_harness_excuses_an_outage_and_a_stuck_replica_and_nothing_else(cause, count, validity):
    found = [
        Verdict(checker=name, validity=Validity.INVALID, anomalies=(Anomaly(name=name, message=""),))
        for name in ("unavailable", "replica-stuck", "nonlinearizable")
    ]
    outage, stuck, other = discount_harness_outages(found, evidence_of({cause: count}))
    assert (outage.validity, stuck.validity, other) == (validity, validity, found[2])


def test_a_restart_that_the_driver_requests_is_reported():
    assert assisted_recovery(evidence_of({"restarted_for_recovery": [1]})).endswith("requests, after: pause")
    assert assisted_recovery(evidence_of({"restarted_for_recovery": []})) is None


def test_wrong_data_and_the_doubt_both_stay_if_one_checker_also_found_an_excused_outage():
    hang, loss = (Anomaly(name=name, message="") for name in ("request-hangs", "answer-changed"))
    found = Verdict(checker="operations", validity=Validity.INVALID, anomalies=(hang, loss))
    kept, doubt = discount_harness_outages([found], evidence_of({"deadlines_distorted": 1}))
    assert (kept.validity, kept.anomalies, doubt.validity) == (Validity.INVALID, (loss,), Validity.UNKNOWN)


@pytest.mark.parametrize(
    ("anomaly", "stop", "validity"),
    [
        ("majority-stalls", StopKind.OUTAGE_CUT_SHORT, Validity.UNKNOWN),
        ("majority-stalls", StopKind.OUTAGE, Validity.INVALID),
        ("lost-write", StopKind.OUTAGE_CUT_SHORT, Validity.INVALID),
    ],
)
def test_an_outage_without_the_full_wait_is_a_problem_but_no_violation(anomaly, stop, validity):
    found = Verdict(checker="any", validity=Validity.INVALID, anomalies=(Anomaly(name=anomaly, message=""),))
    observed = Observations(stops=[Stop(stop, "text")], environment=EnvironmentRecord(verdicts=[found]))
    result = judge(RunRecord(Evidence(history=History()), observed=observed), Checks())
    assert (result.validity, [signature.anomaly for signature in result.problems]) == (validity, [anomaly])
