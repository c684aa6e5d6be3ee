"""A majority must keep serving, but only in a system that claims or has shown that it can."""

import pytest

from seatrial.assumptions import Edition
from seatrial.checkers.assumed import check_if_assumed
from seatrial.checkers.base import Evidence
from seatrial.checkers.majority import MajorityRecord, MajorityServes
from seatrial.history import FaultEvent, History, Op, OpType, StatusSample

S = 1_000_000_000


def judged(*, declared=None, served_without=1, commit_index=7, outcome=OpType.INFO, down_s=33, required=(1,), ok=()):
    """Judge a run that does without one node briefly, and then has node 1 down while writes have this outcome.

    One write begins in each second of an outage. Those of the seconds in `ok` succeed anyway.
    """
    history, faults = History(), []
    outages = [(served_without, 0, 2, OpType.OK), (1, 10, down_s, outcome)]
    for number, (node, begin_s, seconds, ending) in enumerate(outages):
        common = {"id": number, "fault": "kill", "description": f"kill node {node}", "targets": (node,)}
        halted = {"halted_nodes": [node], "halted_until_ns": (begin_s + seconds) * S}
        faults.append(FaultEvent(time_ns=begin_s * S, type="inject", **common))
        faults.append(FaultEvent(time_ns=(begin_s + seconds) * S, type="heal", evidence=halted, **common))
        for second in range(seconds):
            client = begin_s + second
            for kind in (OpType.INVOKE, OpType.OK if second in ok else ending):
                time_ns = (begin_s + second) * S + 1 + len(history)
                history.append(Op(index=len(history), time_ns=time_ns, client=client, type=kind, f="write", node=3))
    statuses = [StatusSample(time_ns=0, node=1, group="g", term=1, commit_index=commit_index)]
    checker = MajorityServes(MajorityRecord(faults=required, limit_s=30, declared=declared))
    verdict, omissions = check_if_assumed(
        checker, Evidence(history=history, faults=faults, statuses=statuses), Edition.BASE
    )[:2]
    return [anomaly.name for anomaly in verdict.anomalies], len(omissions)


@pytest.mark.parametrize("run", [{}, {"ok": (0, 1)}, {"declared": True, "served_without": 2, "commit_index": None}])
def test_a_stall_is_reported_if_the_assumption_is_observed_or_declared(run):
    assert judged(**run) == (["majority-stalls"], 0)


@pytest.mark.parametrize(
    "run", [{"served_without": 2}, {"served_without": 2, "ok": (0, 1)}, {"commit_index": None}, {"declared": False}]
)
def test_a_stall_of_any_other_system_is_only_listed_as_not_tested(run):
    assert judged(**run) == ([], 1)


@pytest.mark.parametrize("run", [{"outcome": OpType.OK}, {"ok": (0, 20)}, {"down_s": 29}, {"required": (0,)}])
def test_progress_or_an_outage_that_requires_none_passes(run):
    assert judged(**run) == ([], 0)
