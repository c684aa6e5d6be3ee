"""Groups of the consumer protocol: who gets what, when, and who is sent away; epochs are those of Apache Kafka 4.3."""

from __future__ import annotations

import random

import pytest
from consumer_members import AWAY, Coordination, E, Member, Topics, of, settle
from fake_groups import reaching

from seatrial.server.kafka.groups.messages import GroupState, Identity
from seatrial.server.kafka.groups.settings import GroupLimits


def two_members() -> tuple[Coordination, Member, Member]:
    at = Coordination(Topics(t=2))
    one, two = Member(at, "one", "t"), Member(at, "two", "t")
    settle(one)
    settle(one, two)
    assert (one.owned, two.owned) == (of("t", 0), of("t", 1))
    return at, one, two


# ---- the way to the target -----------------------------------------------------------------------------------------


def test_a_second_member_gets_its_share_once_the_first_has_given_it_up() -> None:
    at = Coordination(Topics(t=2))
    one, two = Member(at, "one", "t"), Member(at, "two", "t")
    first = one.beat()
    assert (first.epoch, first.assigned, first.interval_ms) == (2, of("t", 0, 1), 1_000)
    assert (one.beat().assigned, at.group.state) == (None, GroupState.STABLE)
    joined = two.beat()
    assert (joined.epoch, joined.assigned, at.group.state) == (3, set(), GroupState.RECONCILING)
    one.slow = True
    revoked = one.beat()
    assert (revoked.epoch, revoked.assigned) == (2, of("t", 0))
    assert (two.beat().assigned, one.beat().epoch) == (None, 2)  # it still reads the other one
    one.slow, one.owned = False, of("t", 0)
    assert one.beat().epoch == 3
    assert two.beat().assigned == of("t", 1)
    assert at.group.state == GroupState.STABLE


def test_a_member_without_subscriptions_changes_no_epoch() -> None:
    at, one, _ = two_members()
    idle = Member(at, "idle")
    assert (idle.beat().epoch, at.stored.head.epoch, one.beat().assigned) == (3, 3, None)
    assert Member(Coordination(Topics(t=2)), "first").beat().epoch == 1


def test_a_heartbeat_that_changes_nothing_writes_nothing() -> None:
    at, one, two = two_members()
    writes = at.writes
    for member in (one, two, one):
        assert member.beat().assigned is None
    assert at.writes == writes


def test_partitions_of_who_leaves_go_to_the_others() -> None:
    at, one, two = two_members()
    left = two.leave()
    assert (left.error, left.epoch) == (E.NONE, -1)
    answer = one.beat()
    assert (answer.epoch, answer.assigned) == (4, of("t", 0, 1))
    one.leave()
    assert at.group.state == GroupState.EMPTY and at.group.is_forgettable


def test_a_member_that_does_not_revoke_its_partitions_in_time_is_removed() -> None:
    at = Coordination(Topics(t=2))
    one, two = Member(at, "one", "t"), Member(at, "two", "t")
    settle(one)
    two.beat()
    one.slow = True
    one.beat()
    at.wait(4_000)
    two.beat()
    assert one.beat().epoch == 2
    with reaching("a consumer that did not give up its partitions in time was removed from the group"):
        at.wait(1_001)
    assert one.request().epoch == 2 and one.beat().error == E.UNKNOWN_MEMBER_ID
    assert two.beat().assigned == of("t", 0, 1)


def test_another_coordinator_goes_on_waiting_for_partitions_that_are_to_be_given_up() -> None:
    at = Coordination(Topics(t=2))
    one, two = Member(at, "one", "t"), Member(at, "two", "t")
    settle(one)
    two.beat()
    one.slow = True
    one.beat()
    with reaching("a coordinator went on waiting for partitions that a member had to give up"):
        at.elect()
    assert (one.beat().epoch, two.beat().assigned) == (2, None)
    at.wait(5_001)
    assert one.beat().error == E.UNKNOWN_MEMBER_ID
    assert two.beat().assigned == of("t", 0, 1)


def test_a_session_ends_without_heartbeats() -> None:
    at, one, two = two_members()
    at.wait(9_000)
    one.beat()
    with reaching("a consumer's session ended without a heartbeat"):
        at.wait(1_001)
    assert two.beat().error == E.UNKNOWN_MEMBER_ID
    assert one.beat().assigned == of("t", 0, 1)


def test_topics_that_come_grow_and_go_are_noticed_with_the_next_heartbeat() -> None:
    at, one, two = two_members()
    at.topics.make("other", 5)
    writes = at.writes
    settle(one, two)
    assert at.writes == writes
    at.topics.make("t", 4)
    settle(one, two)
    assert one.owned | two.owned == of("t", 0, 1, 2, 3) and len(one.owned) == 2
    at.topics.delete("t")
    settle(one, two)
    assert one.owned == two.owned == set()


def test_a_coordinator_that_does_not_know_the_topics_yet_takes_nothing_away() -> None:
    at, one, _ = two_members()
    behind = Topics(t=2)
    behind.applied_index = at.topics.applied_index - 1
    at.topics = behind
    at.elect()
    with reaching("a coordinator waited until it knew the topics that its predecessor knew"):
        assert one.beat().error == E.COORDINATOR_LOAD_IN_PROGRESS
    behind.applied_index += 1
    writes = at.writes
    assert (one.beat().assigned, at.writes) == (of("t", 0), writes)


def test_another_subscription_changes_what_is_read() -> None:
    at, one, two = two_members()
    at.topics.make("u", 1)
    one.beat(topics=("u",))
    settle(one, two)
    assert (one.owned, two.owned) == (of("u", 0), of("t", 0, 1))


def test_an_expression_stands_for_all_topics_that_it_matches_and_none_of_the_cluster_s_own() -> None:
    at = Coordination(Topics(in_a=1, in_b=1, out=1, __consumer_offsets=3))
    one = Member(at, "one", pattern="(^in_.*|__.*)")
    settle(one)
    assert one.owned == of("in_a", 0) | of("in_b", 0)
    at.topics.make("in_c", 1)
    settle(one)
    assert of("in_c", 0) <= one.owned
    one.beat(pattern="", topics=("out",))
    settle(one)
    assert one.owned == of("out", 0)


def test_the_assignor_that_most_members_ask_for_is_used() -> None:
    at = Coordination(Topics(t=3, u=3))
    members = [Member(at, name, "t", "u", assignor="range") for name in ("b", "a")]
    settle(*members)
    b, a = (member.owned for member in members)
    assert (a, b) == (of("t", 0, 1) | of("u", 0, 1), of("t", 2) | of("u", 2))
    assert at.group.assignor == "range"


def test_a_large_group_makes_one_target_for_many_who_come_together() -> None:
    at = Coordination(Topics(t=300))
    members = [Member(at, f"m{number}", "t") for number in range(100)]
    for member in members:
        member.beat()
    assert at.group.state == GroupState.ASSIGNING
    at.wait(200)
    assert at.stored.head.target_epoch == at.stored.head.epoch == 101
    settle(*members)
    assert {len(member.owned) for member in members} == {3}


# ---- epochs --------------------------------------------------------------------------------------------------------


def test_an_epoch_that_is_not_the_member_s_is_fenced() -> None:
    _, one, _ = two_members()
    assert one.epoch == 3
    for epoch in (4, 1):
        assert one.at.beat(one.request(epoch=epoch)).error == E.FENCED_MEMBER_EPOCH
    assert one.beat().error == E.NONE


def test_the_epoch_before_is_taken_from_who_lost_the_answer_with_the_next() -> None:
    at = Coordination(Topics(t=2))
    one, two = Member(at, "one", "t"), Member(at, "two", "t")
    settle(one)
    two.beat()
    one.beat()
    lost = one.request()
    assert at.beat(lost).epoch == 3
    assert at.beat(one.request(owned=None)).error == E.FENCED_MEMBER_EPOCH  # it does not show what it has
    assert at.beat(one.request(owned=frozenset(of("t", 0, 1)))).error == E.FENCED_MEMBER_EPOCH
    assert at.beat(lost).epoch == 3


def test_a_member_that_is_not_known_is_told_to_join() -> None:
    at, _, _ = two_members()
    stranger = Member(at, "three", "t")
    assert at.beat(stranger.request(epoch=1)).error == E.UNKNOWN_MEMBER_ID
    assert at.leave(Identity("three"), -1).error == E.UNKNOWN_MEMBER_ID


def test_a_rejoining_member_starts_empty_and_gets_its_share_at_once() -> None:
    at, one, _ = two_members()
    again = Member(at, "one", "t")
    assert again.beat().assigned == of("t", 0)
    assert at.group.members["one"].assigned == ((*next(iter(of("t", 0))), 3),)
    assert one.beat().error == E.NONE  # the same member to the coordinator, as in Kafka


def test_a_full_group_takes_nobody_else() -> None:
    at = Coordination(Topics(t=2), GroupLimits(max_members=1))
    settle(Member(at, "one", "t"))
    assert Member(at, "two", "t").beat().error == E.GROUP_MAX_SIZE_REACHED
    at = Coordination(Topics(t=2), GroupLimits(max_record_bytes=100))
    one = Member(at, "one", "t" * 60)
    settle(one)
    assert Member(at, "two", "t" * 60).beat().error == E.GROUP_MAX_SIZE_REACHED
    assert one.beat(topics=("u" * 90, "t")).error == E.NONE
    one.leave()
    assert Member(at, "two", "t" * 60).beat().error == E.NONE


# ---- static members ------------------------------------------------------------------------------------------------


def test_a_static_member_that_is_away_finds_its_partitions_again() -> None:
    at = Coordination(Topics(t=2))
    one, two = Member(at, "one", "t", instance="i1"), Member(at, "two", "t", instance="i2")
    settle(one, two)
    had, epoch = set(two.owned), at.stored.head.epoch
    assert Member(at, "early", "t", instance="i2").beat().error == E.UNRELEASED_INSTANCE_ID
    assert two.leave(AWAY).epoch == AWAY
    assert one.beat().assigned is None
    back = Member(at, "back", "t", instance="i2")
    with reaching("a static member came back under another id and took its own place"):
        assert (back.beat().assigned, at.stored.head.epoch) == (had, epoch)
    assert at.beat(two.request()).error == E.FENCED_INSTANCE_ID
    assert two.leave().error == E.FENCED_INSTANCE_ID
    assert set(at.stored.members) == {"one", "back"}


def test_a_static_member_that_stays_away_is_forgotten_with_its_session() -> None:
    at = Coordination(Topics(t=2))
    one, two = Member(at, "one", "t"), Member(at, "two", "t", instance="i2")
    settle(one, two)
    two.leave(AWAY)
    at.wait(5_000)
    one.beat()
    at.wait(5_001)
    settle(one)
    assert one.owned == of("t", 0, 1)


# ---- offsets -------------------------------------------------------------------------------------------------------


def test_offsets_are_taken_for_partitions_that_the_member_had_in_that_epoch() -> None:
    at, _, _ = two_members()
    commit = at.group.refuse_commit
    kept, given_up, new = of("t", 0), of("t", 1), of("t", 1)
    assert commit(Identity("one"), 3, kept, knows_epochs=True) == E.NONE
    assert commit(Identity("one"), 2, kept, knows_epochs=True) == E.NONE
    assert commit(Identity("one"), 2, given_up, knows_epochs=True) == E.STALE_MEMBER_EPOCH
    assert commit(Identity("one"), 4, kept, knows_epochs=True) == E.STALE_MEMBER_EPOCH
    assert commit(Identity("two"), 2, new, knows_epochs=True) == E.STALE_MEMBER_EPOCH
    assert commit(Identity("three"), 3, kept, knows_epochs=True) == E.UNKNOWN_MEMBER_ID
    assert commit(Identity(""), -1, kept, knows_epochs=True) == E.UNKNOWN_MEMBER_ID
    assert commit(Identity("one"), 3, kept, knows_epochs=False) == E.UNSUPPORTED_VERSION


def test_anybody_may_set_the_offsets_of_an_empty_group() -> None:
    at, one, two = two_members()
    one.leave()
    two.leave()
    assert at.group.refuse_commit(Identity(""), -1, of("t", 0), knows_epochs=False) == E.NONE
    assert at.group.die() == E.NONE
    assert Member(at, "one", "t").beat().error == E.COORDINATOR_NOT_AVAILABLE


# ---- everything at once --------------------------------------------------------------------------------------------


@pytest.mark.full
@pytest.mark.parametrize("seed", range(60))
def test_whatever_happens_no_partition_has_two_readers_and_the_group_comes_to_rest(seed: int) -> None:
    """Members come, leave, die, are slow and lose answers; topics change; coordinators follow each other."""
    rng = random.Random(seed)
    at = Coordination(Topics(t=4, u=3))
    members: list[Member] = []
    epochs: dict[str, int] = {}
    for step in range(150):
        chance = rng.random()
        if chance < 0.08 and len(members) < 6:
            members.append(Member(at, f"m{step}", *rng.choice([("t",), ("u",), ("t", "u")])))
        elif chance < 0.11 and members:
            members.pop(rng.randrange(len(members))).leave()
        elif chance < 0.13 and members:
            members.pop(rng.randrange(len(members)))  # it dies: its partitions stay its own until its session ends
        elif chance < 0.17:
            at.elect()
        elif chance < 0.19:
            at.topics.make(*rng.choice([("t", 5), ("u", 4), ("v", 1)]))
        elif chance < 0.25:
            at.wait(rng.randrange(3_000))
        elif members:
            member = rng.choice(members)
            member.slow = rng.random() < 0.3
            request = member.request()
            answer = at.beat(request)
            if rng.random() < 0.85:
                member.hear(request, answer)
            else:
                member.is_unsure = True
        known = {name for name, record in at.stored.members.items() if record.epoch > 0}
        reading = [one for member in members if member.identity.member_id in known for one in member.owned]
        assert len(reading) == len(set(reading)), step
        for name, record in at.stored.members.items():
            assert record.epoch >= epochs.get(name, 0) and at.stored.head.epoch >= record.epoch
            epochs[name] = record.epoch
    for member in members:
        member.slow = False
    if not members:
        return
    for _ in range(12):
        for member in members:
            member.beat()
        at.wait(1_000)
    settle(*members)
    wanted = {name for member in members for name in member.subscription["topics"]}
    everything = {one for name in wanted for one in of(name, *range(len(at.topics.topics[name].partitions)))}
    assert {one for member in members for one in member.owned} == everything
    assert at.group.state == GroupState.STABLE
