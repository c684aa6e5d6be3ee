"""Which requests show that a system has recovered from its last fault."""

from dataclasses import replace

import pytest
from tests.harness.trial.judge.records import (
    SECOND,
    history,
)

from seatrial.harness.trial.judge.recovery import Recovery
from seatrial.history import Op, OpType


@pytest.mark.parametrize(("begin", "outcome"), [(13, OpType.INFO), (11, OpType.OK)])
def test_neither_a_timeout_nor_a_request_from_before_the_heal_shows_recovery(begin, outcome):
    recovery = Recovery(12 * SECOND)
    request = Op(index=0, time_ns=begin * SECOND, client=0, type=OpType.INVOKE, f="write", key="kv.0")
    recovery.add(request)
    assert recovery.missing() == {("kv", "write", None): "no response"}
    recovery.add(replace(request, time_ns=14 * SECOND, type=outcome, error="timed out"))
    assert recovery.missing() == {("kv", "write", None): "timed out" if outcome is OpType.INFO else None}


def followed(*operations, f="write", key="kv.0", **options):
    """Follow (second, node, outcome) through a fault from 2 s to 4 s."""
    recovery = Recovery(4 * SECOND, 2 * SECOND, **options)
    for second, node, outcome in operations:
        for op in history((second, f, key, 1, outcome, 1)):
            recovery.add(replace(op, node=node))
    return recovery


@pytest.mark.parametrize(
    ("options", "nodes"),
    [({}, [2]), ({"audited": ["kv"]}, []), ({"f": "read"}, []), ({"f": "append", "key": "t/0"}, [])],
)
def test_single_nodes_are_followed_only_for_writes_that_any_node_takes_and_no_audit_covers(options, nodes):
    operations = [(0, 1, "ok"), (0, 2, "ok"), (0, 3, "fail"), (1, 2, "mismatch"), (5, 1, "ok"), (5, 2, "fail")]
    assert [part.node for part in followed(*operations, **options).missing()] == nodes


def test_a_former_leader_need_not_accept_writes():
    assert not followed((0, 1, "ok"), (5, 1, "fail"), (5, 2, "ok")).missing()


@pytest.mark.parametrize(
    ("second", "later", "error"), [(4, "cut off", "first"), (3, "cut off", "cut off"), (5, "second", "second")]
)
def test_the_last_informative_error_since_the_fault_is_reported(second, later, error):
    assert list(followed((second, 1, "first"), (6, 1, later)).missing().values()) == [error]


@pytest.mark.parametrize(("f", "services"), [("read", []), ("write", ["t"]), ("append", ["t/0"])])
def test_between_episodes_only_the_writes_of_each_service_count(f, services):
    missing = followed((5, 1, "fail"), f=f, key="t/0").missing(only_writes=True)
    assert [part.service for part in missing] == services
