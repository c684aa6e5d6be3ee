"""The requests that follow a change of the leader."""

from seatrial.harness.workloads.handovers import Handovers, Need
from seatrial.history import FaultEvent


def in_storm():
    handovers, errands = Handovers(), []
    handovers.is_active = True
    handovers.listeners.append(errands.append)
    handovers.on_commit(1)
    return handovers, errands


def fault(kind, node):
    return FaultEvent(time_ns=0, type="inject", id=1, fault=kind, description=kind, targets=(node,))


def test_a_leader_that_is_cut_off_is_written_and_later_asked_for_its_successors_first_write():
    handovers, errands = in_storm()
    handovers.on_fault(fault("isolate", 1))
    handovers.on_election(2)
    handovers.on_commit(2)
    handovers.on_commit(2)
    assert errands == [(Need.STRANDED_WRITE, 1), (Need.READ_OF_STRANDED, 2), (Need.READ_OF_ACKNOWLEDGED, 1)]


def test_a_follower_and_a_dead_leader_get_no_write():
    handovers, errands = in_storm()
    handovers.on_fault(fault("isolate", 2))
    handovers.on_fault(fault("kill", 1))
    assert not errands
