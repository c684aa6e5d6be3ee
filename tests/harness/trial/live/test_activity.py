"""Which nodes count as serving, and which keys are read back after an episode."""

import pytest

from seatrial.harness.trial.live.activity import LAST_WRITES, Activity
from seatrial.history import FaultEvent, Op, OpType

SECOND = 1_000_000_000


def perform(activity, second, outcome, node=None, f="write", key="kv.0"):
    for kind in (OpType.INVOKE, OpType(outcome)):
        activity.add(Op(index=0, time_ns=second * SECOND, client=0, type=kind, f=f, key=key, node=node))


def event(type):
    return FaultEvent(time_ns=0, type=type, id=0, fault="kill", description="", targets=(1,))


@pytest.mark.parametrize(
    ("operations", "serving"),
    [
        ([], [1, 2]),
        ([(15, "fail"), (19, "info")], []),
        ([(17, "fail"), (19, "fail")], [1, 2]),
        ([(10, "fail"), (16, "fail")], [1, 2]),
        ([(15, "fail"), (17, "ok"), (19, "fail")], [1, 2]),
        ([(1, "ok", 1), (15, "fail", 1), (17, "ok", 2), (19, "fail", 1)], [2]),
        ([(15, "fail", 1), (17, "ok", 2), (19, "fail", 1)], [1, 2]),
    ],
)
def test_a_node_is_not_serving_if_it_or_the_cluster_has_just_failed_every_request(operations, serving):
    activity = Activity()
    for operation in operations:
        perform(activity, *operation)
    assert [node for node in (1, 2) if activity.is_serving(node, 20 * SECOND)] == serving


def test_the_failures_of_a_node_under_a_fault_are_forgotten_when_it_is_healed():
    activity = Activity()
    for operation in [(1, "ok", 1), (2, "fail", 1), (9, "fail", 1), (9, "ok", 2)]:
        perform(activity, *operation)
    activity.on_fault(event("skip"))
    assert not activity.is_serving(1, 9 * SECOND)
    activity.on_fault(event("heal"))
    assert activity.is_serving(1, 9 * SECOND)


def test_the_last_writes_before_a_fault_and_at_the_end_are_read_back():
    activity = Activity()
    perform(activity, 0, "ok", key="kv.early")
    perform(activity, 0, "ok", f="read", key="kv.read")
    perform(activity, 0, "info", key="kv.refused")
    activity.on_fault(event("inject"))
    keys = [f"kv.{number}" for number in range(20)]
    for key in keys:
        perform(activity, 1, "ok", key=key)
    assert activity.last_keys() == ["kv.early", *keys[-LAST_WRITES:]]
    activity.forget_checked_keys()
    assert activity.last_keys() == keys[-LAST_WRITES:]
    assert (activity.refused_keys("kv."), activity.refused_keys("set.")) == (["kv.refused"], [])


def test_only_writes_that_a_fault_interrupts_and_leaves_unknown_are_doubtful():
    activity = Activity()

    def add(client, type, key, f="write"):
        activity.add(Op(index=0, time_ns=0, client=client, type=OpType(type), f=f, key=key))

    requests = [("info", "write"), ("ok", "write"), ("fail", "write"), ("info", "read")]
    for client, (_, f) in enumerate(requests):
        add(client, "invoke", f"kv.{client}", f)
    for number in range(2):
        activity.on_fault(FaultEvent(time_ns=0, type="inject", id=number, fault="kill", description=""))
    for client, (type, f) in enumerate(requests):
        add(client, type, f"kv.{client}", f)
    add(1, "invoke", "kv.later")
    add(1, "info", "kv.later")
    assert activity.doubtful_keys() == ["kv.0"]
    activity.forget_checked_keys()
    assert activity.doubtful_keys() == []
