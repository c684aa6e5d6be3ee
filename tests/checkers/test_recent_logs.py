"""Logs judged by their latest events: little is kept, nothing sound is accused, and a late violation is told."""

import random

import pytest

from seatrial.checkers.partition_log import PartitionLog
from seatrial.checkers.recent_logs import RecentLogs
from seatrial.history import Op, OpType

KEPT = 30


def events(seed, bug=""):
    """Of producers 0 to 2 and consumers 3 and 4; 0 and 4 are slower than all that is kept.  The bug comes late."""
    rng, log, positions, under_way = random.Random(seed), [], {3: 0, 4: 0}, {}
    for index, client in enumerate(rng.choices(range(5), [1, 20, 20, 20, 1], k=400)):
        f, kind, value = "poll" if client in positions else "append", OpType.INVOKE, None
        wrong = bug if index > 300 else ""
        if client in under_way:
            kind, value = OpType.OK, under_way.pop(client)
        elif f == "poll":
            under_way[client] = log[positions[client] + (wrong == "skips") :]
            positions[client] = len(log)
        else:
            value = index
            if wrong == "overwrites":
                log.pop()
            for _ in range(2 if wrong == "doubles" else 1):
                log.append([len(log), value])
            under_way[client] = log[-1]
        yield Op(index=index, time_ns=index, client=client, type=kind, f=f, key="t/0", value=value)


def told_at(ops):
    recent = RecentLogs(PartitionLog(), KEPT)
    for op in ops:
        recent.add(op)
        if op.index % 7 == 0:
            if recent.violation():
                return op.index
            assert len(recent) <= KEPT + 5
    return None


def test_slow_producers_and_consumers_are_not_accused_of_what_was_forgotten():
    assert [told_at(events(seed)) for seed in range(15)] == [None] * 15


@pytest.mark.parametrize("bug", ["skips", "overwrites", "doubles"])
def test_a_late_violation_is_told_soon(bug):
    assert 300 < told_at(events(1, bug)) < 330
