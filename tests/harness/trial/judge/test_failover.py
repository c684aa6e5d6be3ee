"""A run reports when faults hit the leader but never caused a failover."""

import pytest

from seatrial.checkers.base import Evidence, Validity
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.conditions import Claims
from seatrial.harness.trial.judge.run_record import Observations, RunRecord
from seatrial.history import FaultEvent, History, Op, OpType, StatusSample


@pytest.mark.parametrize(
    ("leaders", "target", "nodes", "is_reported"),
    [([1, 1], 1, 3, True), ([1, 2], 1, 3, False), ([1, 1], 2, 3, False), ([], 1, 3, False), ([1, 1], 1, 1, False)],
)
def test_the_remark_needs_a_fault_on_a_leader_that_never_changed(leaders, target, nodes, is_reported):
    types = enumerate((OpType.INVOKE, OpType.OK))
    evidence = Evidence(
        history=History([Op(index=n, time_ns=n, client=0, type=kind, f="read") for n, kind in types]),
        faults=[FaultEvent(time_ns=0, type="inject", id=0, fault="pause", description="", targets=(target,))],
        statuses=[StatusSample(time_ns=n, node=node, group="g", role="leader") for n, node in enumerate(leaders)],
        nodes=tuple(range(1, nodes + 1)),
    )
    (verdict,) = judge(RunRecord(evidence, observed=Observations(claims=Claims())), Checks()).verdicts
    assert verdict.validity is Validity.VALID
    assert ("not tested: failover" in verdict.reason) is is_reported
    assert ("raise its failover_time" in verdict.reason) is is_reported  # A search has no --duration.
