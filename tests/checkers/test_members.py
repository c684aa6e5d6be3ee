"""The checkers of replicas count the members of the end, and a node whose change has no outcome need not keep up."""

import pytest

from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.catch_up import CatchUp
from seatrial.checkers.replica_equality import ReplicaEquality
from seatrial.history import FaultEvent, History, StatusSample
from seatrial.membership import Membership, Standing

SECOND = 10**9


def with_node_3_behind(standing, digest="old"):
    def sample(node, second, applied, digest):
        role = "leader" if node == 1 else "follower"
        return StatusSample(
            time_ns=second * SECOND, node=node, group="kv", role=role, last_applied=applied, digest=digest
        )

    statuses = [sample(1, 0, 5, "old")]
    for second in range(1, 40):
        statuses += [sample(1, second, 9, "new"), sample(2, second, 9, "new"), sample(3, second, 5, digest)]
    membership = Membership((1, 2, 3)).changed(3, standing)
    change = FaultEvent(time_ns=0, type="heal", id=0, fault="any", description="", membership=membership)
    return Evidence(history=History(), faults=[change], statuses=statuses, nodes=(1, 2, 3))


@pytest.mark.parametrize(
    ("standing", "must_keep_up"),
    [(Standing.VOTER, True), (Standing.LEARNER, True), (Standing.UNDECIDED, False), (Standing.REMOVED, False)],
)
def test_only_a_member_must_keep_up(standing, must_keep_up):
    evidence = with_node_3_behind(standing)
    expected = (Validity.INVALID, Validity.UNKNOWN) if must_keep_up else (Validity.VALID, Validity.VALID)
    assert (CatchUp().check(evidence).validity, ReplicaEquality().check(evidence).validity) == expected


def test_a_removed_node_must_have_had_the_same_state_at_the_same_index():
    assert ReplicaEquality().check(with_node_3_behind(Standing.REMOVED, digest="wrong")).validity is Validity.INVALID
