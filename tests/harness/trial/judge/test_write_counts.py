"""The counts of writes around faults, against their definitions."""

import pytest
from tests.harness.trial.judge.records import on_nodes

from seatrial.checkers.counts import CountKind, total
from seatrial.harness.trial.judge.timeline import Timeline
from seatrial.harness.trial.judge.write_counts import counts_of_writes


def count(kind, operations, faults):
    return total(counts_of_writes(Timeline(on_nodes(*operations, faults=faults))), kind)


@pytest.mark.parametrize(
    ("fault", "node", "outcome", "read_at", "expected"),
    [
        ("isolate", 3, "info", 9, 1),
        ("isolate", 3, "info", 1, 0),
        ("isolate", 3, "fail", 9, 0),
        ("isolate", 1, "info", 9, 0),
        ("kill", 3, "info", 9, 0),
    ],
)
def test_a_write_is_in_doubt_if_a_hit_node_ran_but_did_not_respond(fault, node, outcome, read_at, expected):
    operations = [(3, node, "write", 7, outcome), (read_at, 1, "read", 7, "ok")]
    assert count(CountKind.WRITES_IN_DOUBT, operations, [(fault, (3,), 2, 4)]) == expected


@pytest.mark.parametrize(("read_at", "expected"), [(3.5, 0), (9, 1)])
def test_a_write_of_a_minority_must_be_read_after_the_partition(read_at, expected):
    operations = [(3, 3, "write", 7, "ok"), (read_at, 3, "read", 7, "ok")]
    assert count(CountKind.MINORITIES_SAFE, operations, [("isolate", (3,), 2, 4)]) == expected


def test_one_stall_withholds_the_writes_of_all_outages_of_a_node():
    outages = [("kill", (3,), 2, 4), ("kill", (3,), 6, 8)]
    assert [count(CountKind.WRITES_WITHOUT, [(3, 1, "write", 7, "ok")], outages[:n]) for n in (1, 2)] == [1, 0]
