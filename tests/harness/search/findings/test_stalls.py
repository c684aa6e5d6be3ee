"""The statuses during a stall tell failed elections from none, and say nothing about a leader that keeps its office."""

import pytest

from seatrial.harness.search.findings.stalls import Stall, stall_between
from seatrial.history import StatusSample

END = 20


def statuses(*nodes, group=lambda node: ""):
    """Each node is a function from the time to its role and term. Node 1 leads at first."""
    samples = [StatusSample(time_ns=0, node=1, group=group(1), role="leader", term=1)]
    for time in range(1, END):
        for node, (role, term) in enumerate((status(time) for status in nodes), 1):
            samples.append(StatusSample(time_ns=time, node=node, group=group(node), role=role, term=term))
    return samples


def campaigns(time):
    return "candidate", time


def follows(time):
    return "follower", 1


def leads(time):
    return "leader", 1


def is_down(time):
    return None, None


def wins_late(time):
    return ("leader", 2) if time > 15 else ("follower", 1)


@pytest.mark.parametrize(
    ("nodes", "stall"),
    [
        ((is_down, campaigns, campaigns), Stall.FAILED_ELECTIONS),
        ((leads, campaigns, campaigns), Stall.FAILED_ELECTIONS),
        ((is_down, follows, follows), Stall.NO_ELECTION),
        ((leads, follows, campaigns), None),
        ((leads, follows, follows), None),
        ((is_down, wins_late, follows), None),
        ((is_down, is_down, is_down), None),
    ],
)
def test_a_stall_is_named_only_if_most_nodes_show_it(nodes, stall):
    assert stall_between(0, END, statuses(*nodes)) is stall


def test_statuses_without_roles_or_of_several_groups_show_nothing():
    assert stall_between(0, END, statuses(follows, follows, follows)[1:]) is None
    assert stall_between(0, END, statuses(campaigns, campaigns, campaigns, group=str)) is None
