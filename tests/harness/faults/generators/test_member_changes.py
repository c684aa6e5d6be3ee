"""A drawn trial changes its members in steps that last, and its later episodes are for the members of their time."""

from collections import Counter

import pytest

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.faults.episodes import Scope, Setting, end_us, plan_of
from seatrial.harness.faults.generators.member_changes import growth_in
from seatrial.harness.faults.generators.rounds import Distribution, draw_rounds
from seatrial.harness.faults.plan import FaultPlan, parse_kinds
from seatrial.harness.search.draw.episodes import MEDIUM, Turn, draw_episodes

KINDS = "kill,partition,pause,latency,replace-node,remove-member,add-member"


def scope_of(nodes, kinds=KINDS, members_min=None):
    setting = Setting(nodes=nodes, duration_range_us=(200_000, 3_000_000), members_min=members_min or nodes // 2 + 1)
    return Scope(parse_kinds(kinds), setting)


def trials(scope, count=25, **options):
    return [draw_episodes(scope, Turn(number=seed, size=MEDIUM), Rng(seed), **options) for seed in range(count)]


def changes_in(episode):
    return [fault for fault in episode.faults if fault.has(Trait.CHANGES_MEMBERS)]


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [3, 5])
def test_every_episode_names_only_members_and_a_change_outlasts_its_episode(nodes):
    seen = Counter()
    for episodes in trials(scope_of(nodes), count=40):
        members = set(range(1, nodes + 1))
        for episode in episodes:
            changes = changes_in(episode)
            others = [fault for fault in episode.faults if fault not in changes]
            members -= {fault.target[0] for fault in changes if fault.kind == "remove-member"}
            for fault in others:
                named = [fault.target, *(trigger.on for trigger in fault.triggers)]
                assert all(members.issuperset(some) for some in named if isinstance(some, tuple))
                assert len(members) == nodes or not fault.has(Trait.ERASES_DATA)
                assert len(members) >= 3 or not fault.ending
                assert all(end_us([change]) > end_us([fault]) for change in changes)
            assert len(members) > nodes // 2
            for addition in (fault for fault in changes if fault.kind == "add-member"):
                members |= set(addition.target)
                assert len(members) == nodes
            seen.update((change.kind, bool(others)) for change in changes)
        assert FaultPlan.from_data(plan_of(episodes).to_data()) == plan_of(episodes)
    assert seen["remove-member", True] and seen["add-member", True]


@pytest.mark.slow
def test_the_faults_that_a_user_names_are_in_every_trial():
    for episodes in trials(scope_of(3), count=8, needs_every_fault=True):
        assert {fault.kind for episode in episodes for fault in episode.faults} >= set(KINDS.split(","))


@pytest.mark.slow
@pytest.mark.parametrize("scope", [scope_of(5, "kill,partition,add-member"), scope_of(5, members_min=5)])
def test_no_member_is_removed_unless_that_is_requested_and_the_system_can_shrink(scope):
    assert not any(changes_in(episode) for episodes in trials(scope, count=8) for episode in episodes)
    assert not any(growth_in(draw_rounds(Distribution.MIXED, scope, None, Rng(seed))) for seed in range(20))


@pytest.mark.parametrize(("nodes", "growths"), [(3, {0}), (5, {0, -1, -2})])
def test_rounds_leave_at_least_three_members_if_a_node_can_be_added(nodes, growths):
    episodes = [draw_rounds(Distribution.MIXED, scope_of(nodes), None, Rng(seed)) for seed in range(40)]
    assert {growth_in(episode) for episode in episodes} == growths
    assert any("add-member" in episode.faults[0].kinds for episode in episodes)
