"""A longer wait is advised only for replicas that were still advancing, or that cannot show whether they were."""

import pytest

from seatrial.harness.trial.judge.progress import ReplicaProgress
from seatrial.history import StatusSample


def statuses(status_of):
    return [
        StatusSample(time_ns=second * 10**9, node=node, group="g", **status_of(node, second))
        for second in range(31)
        for node in (1, 2, 3)
    ]


CASES = {
    "crawling": (lambda node, second: {"last_applied": second if node == 3 else 99}, True),
    "stopped early in the wait": (lambda node, second: {"last_applied": min(second, 9) if node == 3 else 99}, False),
    "only the others advance": (lambda node, second: {"last_applied": 0 if node == 3 else second}, False),
    "all advance alike": (lambda node, second: {"last_applied": second}, True),
    "digests change": (lambda node, second: {"digest": f"{node} {second}"}, True),
    "digests stay": (lambda node, second: {"digest": str(node)}, False),
    "endless elections": (lambda node, second: {"role": "candidate", "term": second}, False),
    "nothing to go by": (lambda node, second: {"role": "up"}, True),
}


@pytest.mark.parametrize(("status_of", "may_be_slow"), CASES.values(), ids=CASES)
def test_a_wait_was_too_short_only_if_the_awaited_replica_advanced_in_its_second_half(status_of, may_be_slow):
    assert ReplicaProgress(statuses(status_of)).may_be_slow(30) is may_be_slow
