"""The episodes of a search's trials."""

import math
from collections import Counter

import pytest
from tests.harness.search.drawn import ETCD, episodes_in

from seatrial.env import Rng
from seatrial.harness.faults.catalogue import GENERATORS
from seatrial.harness.faults.episodes import Scope, Setting
from seatrial.harness.faults.plan import parse_kinds
from seatrial.harness.search.draw.episodes import SMALL, Turn, draw_episodes
from seatrial.harness.search.draw.trials import Space

pytestmark = pytest.mark.slow


@pytest.mark.full
def test_the_kinds_of_episode_follow_their_weights():
    cycle = sum(generator.search * generator.cost for generator in GENERATORS)
    all_members = {"members_min": "3"}  # With two members, some kinds of episode cannot be drawn.
    space = Space.of(ETCD | {"nodes": 3, "workloads": ("watch", "operations"), "seed": 0, "options": all_members})
    trials = math.lcm(cycle, SMALL) // SMALL
    episodes = episodes_in(map(space.trial, range(trials)))
    turns = math.lcm(cycle, SMALL) // cycle
    drawn = Counter(episode.purpose for episode in episodes if episode.purpose != "minority")  # Endings take no turn.
    by_weight = Counter({one.purpose: one.search * turns for one in GENERATORS})
    assert not by_weight - drawn
    assert list(drawn - by_weight) == ["mixed"]  # for the faults that are due
    assert (drawn - by_weight).total() <= trials


@pytest.mark.full
def test_a_default_search_plans_every_fault_within_as_many_trials():
    space = Space.of(ETCD | {"nodes": 3, "seed": 5})
    trials = map(space.trial, range(5, 5 + len(space.kinds)))
    assert {fault["kind"] for trial in trials for fault in trial.plan} >= set(space.kinds)


def test_every_trial_has_each_named_fault_although_storms_lack_some():
    faults = ("kill", "restart", "kill-all", "flapping", "preempt", "power-failure")
    for trial in map(Space.of(ETCD | {"faults": faults, "nodes": 3}).trial, range(5)):
        assert {fault["kind"] for fault in trial.plan} >= set(faults)


def test_a_trial_with_operations_makes_up_for_the_interruption_that_the_trials_before_it_could_not_have():
    setting = Setting(nodes=3, duration_range_us=(200_000, 3_000_000), has_engine=True, has_operations=True)

    def interrupts(number, without_operations):
        turn = Turn(number=number, size=SMALL, has_operations=True, without_operations=without_operations)
        episodes = draw_episodes(Scope(parse_kinds("kill"), setting), turn, Rng(1))
        return "interruption" in {episode.purpose for episode in episodes}

    due = next(number for number in range(20) if interrupts(number, 0))
    assert [interrupts(due + 1, without_operations) for without_operations in (0, 1)] == [False, True]
