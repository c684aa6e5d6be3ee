"""The trials that a search draws: each is valid, and a few have every kind of episode, size and scale."""

from contextlib import suppress
from dataclasses import replace

import pytest
from tests.harness.search.drawn import ETCD, episodes_in

from seatrial.env import Rng
from seatrial.harness.faults import registry
from seatrial.harness.faults.catalogue import GENERATORS
from seatrial.harness.faults.generators import endings, member_changes
from seatrial.harness.search.draw.facts import Facts
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.trial.settings.facts import Fact, Topic
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.harness.trial.settings.prepared import Prepared

pytestmark = pytest.mark.slow
ADDED = {endings.PURPOSE, member_changes.PURPOSE}  # These are episodes of their own only if they cannot join another.


@pytest.fixture(scope="module")
def trials():
    return list(map(Space.of(ETCD).trial, range(10)))


@pytest.mark.full
@pytest.mark.parametrize("environment", ["local", "netns", "exact"])
@pytest.mark.sampled(1)
def test_every_fault_and_size_gives_valid_trials_or_is_rejected_at_once(environment):
    searched = set()
    for seed, kind in enumerate(registry.names()):
        for nodes in (1, 2, 3, 5):
            space = None
            with suppress(BadTrial):
                options = {"environment": environment, "faults": (kind,), "nodes": nodes, "seed": 10 * seed + nodes}
                space = Space.of(ETCD | options, upgrade_from="3.5.0" if kind == "upgrade" else None)
            for number in range(2) if space else ():
                plan = Prepared.of(space.trial(space.base.seed + number)).plan
                assert {name for fault in plan.faults for name in fault.kinds} == {kind}
                assert kind in {fault.kind for fault in plan.faults} and plan.episodes()
                searched.add(kind)
    assert len(searched) > len(registry.names()) / 2
    assert ("preempt" in searched) == (environment == "exact")


def test_the_first_trials_have_every_kind_of_episode_and_the_second_five_nodes_and_large_values(trials):
    assert {episode.purpose for episode in episodes_in(trials)} == {one.purpose for one in GENERATORS} | ADDED
    assert [trial.nodes for trial in trials[:3]] == [3, 5, 1]
    assert [bool(trial.value_size) for trial in trials[:3]] == [False, True, False]


def mean_episodes(space, count=10):
    return sum(episode.purpose not in ADDED for episode in episodes_in(map(space.trial, range(count)))) / count


def test_trials_are_small_unless_the_user_counts_them_or_a_start_is_expensive():
    timed = Space.of(ETCD | {"seed": 0})
    counted, on_processes = replace(timed, counts_trials=True), Space.of(ETCD | {"environment": "local", "seed": 0})
    small, medium, large = map(mean_episodes, (timed, on_processes, counted))
    assert small <= 4 < medium < large


def test_most_trials_of_a_system_with_a_slow_failover_are_brief_and_so_is_the_first(tmp_path):
    file = tmp_path / "store.toml"
    file.write_text('name = "s"\ncommand = ["true"]\nfailover_time = "10s"\n[ports]\npeer = 7000\nhttp = 8000')
    space = Space.of({"system": str(file), "environment": "local", "nodes": 3, "workloads": ("kv",), "seed": 0})
    storms_s = [
        {fault["duration_us"] / 1e6 for fault in space.trial(seed).plan if fault["kind"] == "storm"}
        for seed in range(20)
    ]
    assert space.trial(0).duration_s < 120
    assert 2 <= sum(max(of_trial, default=0) > 40 for of_trial in storms_s) <= 8


def test_an_avoided_value_gives_way_to_another_one(trials):
    avoided, *kept = trials[0].tunables.items()
    other = Space.of(ETCD).without({avoided}, trials[0], Rng(0))
    assert avoided not in other.tunables.items() and set(kept) <= set(other.tunables.items())


def test_a_system_that_rejects_large_values_gets_none():
    refusing = Facts([Fact.observed(Topic.LARGE_VALUES, False, "HTTP 413")])
    assert Space.of(ETCD).trial(1, refusing).value_size is None
