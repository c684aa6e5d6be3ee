"""The records of an item show which faults took effect, and which log lines report a snapshot."""

from dataclasses import replace

import pytest

from seatrial.checkers.base import Evidence
from seatrial.harness.faults.generators.plain import WITNESS
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.search.checklist.item_records import NotShown, Records, receipt_in
from seatrial.harness.search.findings.log_lines import LogLine
from seatrial.history import FaultEvent, History

S = 10**9


def test_a_line_of_every_start_shows_no_snapshot():
    starts = [LogLine(at, "3", "", "serving InstallSnapshot") for at in (0, 20)]
    assert not receipt_in(starts, "", node=3, since_ns=10)
    assert receipt_in(starts[1:], "", node=3, since_ns=10)
    assert not receipt_in(starts[:1], "serving", node=3, since_ns=10)


def test_a_witness_need_not_have_served_clients_but_must_have_been_down():
    def spans(facts):
        kill = PlannedFault(at_us=0, duration_us=1, kind="kill", target=(1,), episode_name=WITNESS)
        injection = FaultEvent(time_ns=0, type="inject", id=0, fault="kill", description="", targets=(1,))
        events = [injection, replace(injection, type="heal", bit=False, evidence=facts)]
        return [*Records(FaultPlan((kill,)), Evidence(history=History(), faults=events), str).spans(bool)]

    assert spans({"halted_until_ns": S})
    with pytest.raises(NotShown, match="had no effect"):
        spans({})
