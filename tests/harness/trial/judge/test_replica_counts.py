"""A node counts as current only on a sign that a forwarded read cannot imitate."""

import pytest
from tests.harness.trial.judge.records import SECOND, on_nodes

from seatrial.checkers.counts import CountKind, total
from seatrial.harness.trial.judge.replica_counts import counts_of_replicas
from seatrial.harness.trial.judge.timeline import Timeline
from seatrial.history import StatusSample

WRITES = [(at, 1 if at < 10 else 3, "write", at, "ok") for at in (3, 11, 19)]


def of_node_3(kind, *reads, **records):
    return total(counts_of_replicas(Timeline(on_nodes(*WRITES, *reads, **records))), kind, "3")


@pytest.mark.parametrize(
    ("returns_at", "read_at", "reader", "expected"),
    [(13, 19.5, 3, 1), (11.5, 19.5, 3, 0), (13, 5, 3, 0), (13, 19.5, 1, 0)],
)
def test_a_node_answers_from_its_own_data_once_it_is_the_only_current_one(returns_at, read_at, reader, expected):
    faults = [("kill", (3,), 2, 4), ("kill", (1,), 10, returns_at), ("kill", (2,), 12, 20)]
    assert of_node_3(CountKind.MISSED_RETURNED_ALONE, (read_at, reader, "read", 3, "ok"), faults=faults) == expected


@pytest.mark.parametrize("kind", [CountKind.MAJORITIES_COMPLETED, CountKind.WRITES_RETURNED])
def test_a_position_overrules_weaker_signs(kind):
    faults, read = [("kill", (3,), 2, 4), ("kill", (1,), 10, 20)], (30, 3, "read", 3, "ok")
    stuck = [StatusSample(time_ns=0, node=3, group="", last_applied=0)]
    assert [of_node_3(kind, read, faults=faults, statuses=statuses) for statuses in ([], stuck)] == [1, 0]


@pytest.mark.parametrize(("restarts_at", "expected"), [(6, 1), (25, 0)])
@pytest.mark.parametrize(
    "kind",
    [CountKind.SERVED_ALONE, CountKind.MISSED_RETURNED_ALONE, CountKind.MISSED_RETURNED, CountKind.DIGESTS_AGREED],
)
def test_contents_count_only_if_they_were_seen_after_the_last_restart(kind, restarts_at, expected):
    """The node serves alone from 12 to 20 s, and the nodes report their digests at 21 s."""
    restart = ("kill", (1, 2, 3), restarts_at, restarts_at + 1)
    faults = [("kill", (3,), 2, 4), ("kill", (1,), 10, 13), ("kill", (2,), 12, 20), restart]
    faults.sort(key=lambda fault: fault[2])
    digests = [StatusSample(time_ns=21 * SECOND, node=node, group="", digest="same") for node in (1, 2, 3)]
    assert of_node_3(kind, (19.5, 3, "read", 3, "ok"), faults=faults, statuses=digests) == expected


def test_a_read_after_the_restart_does_not_renew_an_earlier_promotion():
    faults = [("kill", (3,), 2, 4), ("kill", (1,), 10, 13), ("kill", (2,), 12, 20), ("kill", (1, 2, 3), 25, 26)]
    assert not of_node_3(CountKind.MISSED_RETURNED_ALONE, (30, 3, "read", 3, "ok"), faults=faults)
