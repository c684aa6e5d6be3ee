import math
from itertools import combinations

import pytest

from seatrial.history import FaultEvent, membership_at, parse_record, to_json
from seatrial.membership import Membership, Standing


def subsets(nodes):
    return [set(some) for count in range(len(nodes) + 1) for some in combinations(nodes, count)]


@pytest.mark.parametrize("voters", [(1,), (1, 2), (1, 2, 3), (1, 2, 3, 4)])
@pytest.mark.parametrize("undecided", [(), (5,), (5, 6)])
def test_a_majority_is_one_under_every_outcome_of_the_undecided_changes(voters, undecided):
    membership = Membership(voters, undecided, learners=(7,), removed=(8,))
    outcomes = [{*voters, *added} for added in subsets(undecided)]
    for nodes in subsets((*voters, *undecided, 7, 8)):
        assert membership.is_majority(nodes) == all(2 * len(nodes & one) > len(one) for one in outcomes)


def test_a_learner_is_a_replica_that_the_cluster_can_spare():
    membership = Membership((1, 2, 3)).changed(3, Standing.LEARNER)
    assert membership.replicas == (1, 2, 3)
    assert membership.can_spare([3])
    assert not membership.can_spare([2])
    assert membership.describe() == "members 1, 2, with the learner 3"


def test_the_members_at_any_time_are_read_from_the_stored_fault_events():
    removing = Membership((1, 2), undecided=(3,))
    removed = removing.changed(3, Standing.REMOVED)
    events = [
        FaultEvent(time_ns=time_ns, type="inject", id=0, fault="any", description="", membership=membership)
        for time_ns, membership in [(10, removing), (20, removed), (30, None)]
    ]
    stored = [parse_record(to_json(event), FaultEvent) for event in events]
    everyone = Membership((1, 2, 3))
    found = [membership_at(stored, time_ns, [1, 2, 3]) for time_ns in (9, 10, 25, math.inf)]
    assert found == [everyone, removing, removed, everyone]
