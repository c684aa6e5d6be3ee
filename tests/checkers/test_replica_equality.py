"""A digest that is not read together with its index shows a difference only at rest."""

import pytest

from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.replica_equality import ReplicaEquality
from seatrial.history import History, StatusSample


def check(answers, *, atomic=False, load_ended_ns=0):
    """Node 1 rests at the indexes 1, 5 and 9, with the digests a, b and c. Node 2 gives these answers."""
    sound = [(1, "a"), (1, "a"), (5, "b"), (5, "b"), (9, "c"), (9, "c")]
    statuses = [
        StatusSample(time_ns=time, node=node, group="g", role="up", last_applied=index, digest=digest)
        for node, series in ((1, sound), (2, answers))
        for time, (index, digest) in enumerate(series)
    ]
    evidence = Evidence(history=History(), statuses=statuses, duration_ns=load_ended_ns)
    return ReplicaEquality(atomic=atomic).check(evidence)


@pytest.mark.parametrize(
    "answers",
    [
        pytest.param([(1, "a"), (5, "a"), (9, "c")], id="under load"),
        pytest.param([(1, "a"), (5, "a"), (5, "b"), (9, "c")], id="digest read first"),
        pytest.param([(1, "a"), (5, "b"), (5, "c"), (9, "c")], id="index read first"),
    ],
)
def test_the_digest_of_a_moving_replica_counts_only_if_the_status_is_atomic(answers):
    verdict = check(answers)
    assert verdict.validity is Validity.VALID and "atomic" in verdict.reason
    assert check(answers, atomic=True).validity is Validity.INVALID


@pytest.mark.parametrize(
    "answers",
    [
        pytest.param([(1, "a"), (5, "x"), (5, "x"), (9, "c")], id="repeated, and later overwritten"),
        pytest.param([(5, "x"), (5, "y"), (5, "z"), (9, "c")], id="changes at one index"),
        pytest.param([(1, "a"), (9, "x")], id="at the end"),
    ],
)
def test_a_difference_at_rest_is_a_divergence(answers):
    assert {anomaly.name for anomaly in check(answers).anomalies} == {"replica-divergence"}


def test_a_record_that_ends_under_load_has_no_final_state():
    assert not check([(1, "a"), (9, "b")], load_ended_ns=9).anomalies
