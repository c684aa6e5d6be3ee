"""The wait for the replicas of a healed cluster to have the same state, in virtual time."""

from itertools import chain, repeat

import pytest
from tests.harness.trial.live.in_memory import TIMEOUT, in_virtual_time, now

from seatrial.harness.cluster.status import UP, NodeStatus
from seatrial.harness.trial.live.convergence import converged, have_unequal_indexes, newest_states


def statuses(*states, group="g"):
    """Return the statuses of nodes with these pairs of an applied index and a digest."""
    return {
        node: [NodeStatus(node=node, group=group, role=UP, last_applied=applied, digest=digest)]
        for node, (applied, digest) in enumerate(states, 1)
    }


async def outcome(*polls, timeout=TIMEOUT, expects_digests=True):
    """Return the difference and the seconds waited. The last of the polls is repeated."""
    answers = chain(polls, repeat(polls[-1]))

    async def ask():
        return next(answers)

    began = now()
    return await converged(ask, timeout, expects_digests=expects_digests), now() - began


SAME = statuses((5, "a"), (5, "a"))
BEHIND = statuses((5, "a"), (4, "b"))
DIVERGED = statuses((5, "a"), (5, "b"))


@in_virtual_time
async def test_equal_replicas_need_no_wait_and_are_compared_even_without_time():
    assert await outcome(SAME) == (None, 0)
    difference, _ = await outcome(DIVERGED, timeout=0)
    assert difference.in_state and difference.text == "group g: {1: 'a', 2: 'b'}"


@in_virtual_time
async def test_digests_at_one_index_differ_only_if_three_polls_in_a_row_show_it():
    assert (await outcome(DIVERGED, DIVERGED, BEHIND, DIVERGED, DIVERGED, SAME))[0] is None
    difference, seconds = await outcome(DIVERGED, DIVERGED, DIVERGED, SAME)
    assert difference.in_state and seconds < 1


@pytest.mark.parametrize(
    ("lasting", "in_state"), [(BEHIND, False), (statuses((None, "a"), (None, "b")), True)], ids=["behind", "no index"]
)
@in_virtual_time
async def test_a_replica_that_may_only_be_late_gets_the_whole_timeout(lasting, in_state):
    assert (await outcome(*[lasting] * 10, SAME))[0] is None
    difference, seconds = await outcome(lasting)
    assert difference.in_state is in_state and TIMEOUT <= seconds < TIMEOUT + 1


def moving(polls):
    """Return polls in which the replicas agree on an index that keeps rising, and the second has no digest."""
    return [statuses((applied, "a"), (applied, None)) for applied in range(polls)]


@in_virtual_time
async def test_replicas_are_compared_once_their_background_work_has_ended():
    assert (await outcome(*moving(4), BEHIND, SAME))[0] is None
    difference, _ = await outcome(*moving(4), BEHIND, DIVERGED)
    assert difference.in_state


@in_virtual_time
async def test_a_digest_that_never_comes_is_no_difference():
    assert await outcome(*moving(1000), expects_digests=False) == (None, 0)
    difference, seconds = await outcome(*moving(1))
    assert difference is None and seconds < 1
    for polls, waited_s in ((moving(1000), TIMEOUT / 2), ([*moving(1), BEHIND], TIMEOUT)):
        difference, seconds = await outcome(*polls)
        assert difference is None and waited_s <= seconds < waited_s + 1


@pytest.mark.parametrize("period", [2, 3, 4, 5])
@in_virtual_time
async def test_the_last_statuses_agree_if_the_indexes_never_rest_and_are_equal_now_and_then(period):
    polls = []

    async def ask():
        applied = len(polls)
        polls.append(statuses((applied, None), (applied - bool(applied % period), None)))
        return polls[-1]

    assert await converged(ask, 30, expects_digests=True) is None
    assert not have_unequal_indexes(polls[-1])


@in_virtual_time
async def test_different_groups_are_not_compared_with_each_other():
    other = statuses((5, "b"), (5, "b"), group="h")
    further = statuses((9, "c"), (9, "c"), group="i")
    sharded = {node: SAME[node] + other[node] + further[node] for node in SAME}
    assert await outcome(sharded) == (None, 0)
    assert have_unequal_indexes(BEHIND) and not have_unequal_indexes(sharded)


def test_a_write_changes_the_newest_state_but_a_replica_that_catches_up_does_not():
    assert newest_states(BEHIND) == newest_states(SAME) != newest_states(statuses((6, "c"), (5, "a")))
    assert newest_states(statuses((None, "a"))) != newest_states(statuses((None, "b")))
