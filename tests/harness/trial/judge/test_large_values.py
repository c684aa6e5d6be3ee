"""A large value is read back, refused or damaged. Damage has an anomaly of its own."""

from dataclasses import replace

import pytest
from tests.harness.trial.judge.records import history

from seatrial.checkers.base import Evidence
from seatrial.checkers.counts import added_up
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.large_values import counts_of_large_values, large_value_events
from seatrial.harness.trial.judge.run_record import RunRecord
from seatrial.harness.workloads.generators import LARGE_KEY
from seatrial.history import FaultEvent, History

KEY = f"kv.{LARGE_KEY}"
SMALL_WRITE = (3, "write", "kv.1", 8, "ok", 8)


def counted_in(ops, *, is_measured=True, faults=()):
    whole_reads = [op.client for op in ops if op.f == "read" and op.value == 7 and is_measured]
    counts = counts_of_large_values(large_value_events(ops), Evidence(history=ops, faults=faults), whole_reads)
    return [count.kind for count in added_up(counts)]


@pytest.mark.parametrize(
    ("written", "read", "counted", "anomalies"),
    [
        ("ok", ("ok", 7), ["large-values-read"], []),
        ("fail", ("ok", None), ["large-values-refused"], []),
        ("fail", ("fail", None), [], []),
        ("ok", ("fail", None), [], []),
        ("ok", ("fail", "7... (9 of 2,097,152 bytes)"), [], ["damaged-value"]),
    ],
)
def test_the_fate_of_the_value(written, read, counted, anomalies):
    ops = history((1, "write", KEY, 7, written, 7), (2, "read", KEY, None, *read), SMALL_WRITE)
    assert counted_in(ops) == counted
    assert [signature.anomaly for signature in judge(RunRecord(Evidence(history=ops)), Checks()).problems] == anomalies


def test_an_ordinary_read_of_the_number_does_not_show_the_value():
    assert counted_in(history((1, "write", KEY, 7, "ok", 7), (2, "read", KEY, None, "ok", 7)), is_measured=False) == []


@pytest.mark.parametrize(("seconds", "counted"), [(1, ["large-values-refused"]), (10, [])])
def test_an_error_is_a_refusal_and_silence_is_not(seconds, counted):
    sent, *later = history((1, "write", KEY, 7, "info", 7), (2, "read", KEY, None, "ok", None), SMALL_WRITE)
    assert counted_in(History([sent, *(replace(op, time_ns=op.time_ns + seconds * 10**9) for op in later)])) == counted


@pytest.mark.parametrize(("events_before", "counted"), [(6, ["large-values-refused"]), (4, [])])
def test_a_refusal_counts_only_if_a_write_succeeds_before_any_fault(events_before, counted):
    ops = history((1, "write", KEY, 7, "info", 7), (2, "read", KEY, None, "ok", None), SMALL_WRITE)
    kill = FaultEvent(time_ns=list(ops)[events_before - 1].time_ns, type="inject", id=0, fault="kill", description="")
    assert counted_in(ops, faults=[kill]) == counted
