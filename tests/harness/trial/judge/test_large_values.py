"""A large value is read back, refused or damaged. Damage has an anomaly of its own."""

from dataclasses import replace

import pytest
from tests.harness.trial.judge.records import history

from seatrial.checkers.base import Evidence
from seatrial.checkers.counts import added_up
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.large_values import counts_of_large_values
from seatrial.harness.trial.judge.run_record import RunRecord
from seatrial.harness.workloads.generators import LARGE_KEY
from seatrial.history import History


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
    ops = history((1, "write", f"kv.{LARGE_KEY}", 7, written, 7), (2, "read", f"kv.{LARGE_KEY}", None, *read))
    assert [count.kind for count in added_up(counts_of_large_values(ops))] == counted
    assert [signature.anomaly for signature in judge(RunRecord(Evidence(history=ops)), Checks()).problems] == anomalies


@pytest.mark.parametrize(("seconds", "counted"), [(1, ["large-values-refused"]), (10, [])])
def test_an_error_is_a_refusal_and_silence_is_not(seconds, counted):
    sent, *later = history(
        (1, "write", f"kv.{LARGE_KEY}", 7, "info", 7), (2, "read", f"kv.{LARGE_KEY}", None, "ok", None)
    )
    ops = History([sent, *(replace(op, time_ns=op.time_ns + seconds * 10**9) for op in later)])
    assert [count.kind for count in added_up(counts_of_large_values(ops))] == counted
