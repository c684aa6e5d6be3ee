"""A graceful stop that never completes is a problem, unless the system may have had a reason."""

import pytest

from seatrial.checkers.base import Evidence
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.run_record import Observations, RunRecord
from seatrial.history import FaultEvent, History, Op, OpType


def fault(number, kind, begin_s, end_s, **evidence):
    common = {"id": number, "fault": kind, "description": kind, "targets": (2,)}
    heal = FaultEvent(time_ns=end_s * 10**9, type="heal", bit=True, evidence=evidence, **common)
    return [FaultEvent(time_ns=begin_s * 10**9, type="inject", **common), heal]


COMPLETED = fault(0, "terminate", 1, 2)
STUCK = fault(1, "terminate", 610, 611, processes_killed_at_timeout=1, exceeded_grace_s=600)
SLOW = fault(1, "terminate", 40, 41, processes_killed_at_timeout=1, exceeded_grace_s=30)
HURRIED = fault(1, "terminate", 40, 41, processes_killed_at_timeout=1, exceeded_grace_s=1)


@pytest.mark.parametrize(
    ("faults", "problems", "omissions"),
    [
        (COMPLETED + STUCK, ["stop-hangs"], 0),
        (STUCK, [], 1),
        (COMPLETED + fault(2, "partition", 5, 20) + STUCK, [], 1),
        (COMPLETED + HURRIED, [], 0),
    ],
    ids=["hangs", "ignores-sigterm", "partitioned", "short-grace"],
)
def test_a_stuck_stop_is_reported(faults, problems, omissions):
    result = judge(RunRecord(Evidence(history=History(), faults=faults)), Checks())
    assert ([signature.anomaly for signature in result.problems], len(result.not_tested)) == (problems, omissions)


@pytest.mark.parametrize(("stops_promptly", "counts"), [(True, (1, 0)), (False, (0, 1))])
def test_a_slow_stop_must_be_declared(stops_promptly, counts):
    observed = Observations(stops_promptly=stops_promptly)
    result = judge(RunRecord(Evidence(history=History(), faults=COMPLETED + SLOW), observed=observed), Checks())
    assert (len(result.problems), len(result.not_tested)) == counts
    assert all("stops_promptly = false" in problem.message for problem in result.problems.values())


def compaction(begin_s=5, end_s=7, node=2, outcome=OpType.INFO):
    common = {"client": 0, "f": "do:compact", "node": node}
    request = Op(index=0, time_ns=begin_s * 10**9, type=OpType.INVOKE, **common)
    return [request, Op(index=1, time_ns=end_s * 10**9, type=outcome, **common)]


@pytest.mark.parametrize(
    ("faults", "requests", "is_excused"),
    [
        (SLOW, compaction(), True),
        (fault(2, "maintenance", 5, 7, unanswered={"compact": 2}) + SLOW, [], True),
        (STUCK, compaction(), False),
        (SLOW, compaction(outcome=OpType.OK), False),
        (SLOW, compaction(node=3), False),
        (SLOW, compaction(5, 5), False),
        (SLOW, compaction(11, 13), False),
        (fault(2, "pause", 4, 8) + SLOW, compaction(), False),
    ],
    ids=["change", "maintenance", "endless", "answered", "elsewhere", "refused", "later", "paused"],
)
def test_a_slow_stop_may_await_a_request_that_its_client_has_given_up(faults, requests, is_excused):
    evidence = Evidence(history=History(requests), faults=COMPLETED + faults)
    result = judge(RunRecord(evidence), Checks())
    assert bool(result.problems) != is_excused
    assert ("a slow compact" in str(result.not_tested)) == is_excused
