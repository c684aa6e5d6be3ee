"""The order of an ending's steps, and the nodes that it keeps away."""

import pytest
from tests.harness.faults.test_nemesis import assert_whole, planned, run
from tests.harness.trial.conftest import run_simulated

from seatrial.harness.faults.observer import Observer
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.triggers import Trigger

pytestmark = pytest.mark.slow
EPISODE = {"ordered": True, "episode": 0}


def ending(kind, target, **rest):
    return planned(kind, at_ms=5001, duration_ms=2000, target=target, ending=True, **EPISODE, **rest)


def events_of(*faults, nodes=3, **settings):
    events = []

    async def scenario(cluster):
        events.extend(await run(cluster, *faults, **settings))
        assert_whole(cluster)

    run_simulated(scenario, nodes=nodes)
    return [event for event in events if event.id < len(faults)]


def test_the_last_fault_stays_until_the_minority_is_away_even_if_its_own_event_ends_it_early():
    first = planned("isolate", duration_ms=5000, target=Target.LEADER, until=Trigger(leader_change=True), **EPISODE)
    cut, away, healed, back = events_of(first, ending("pause", Target.FOLLOWER, overlap_us=700_000))
    assert [(one.id, one.type) for one in (away, healed, back)] == [(1, "inject"), (0, "heal"), (1, "heal")]
    assert away.is_ending and not cut.is_ending and away.time_ns < 5e9
    assert (healed.time_ns - away.time_ns) / 1e9 == pytest.approx(0.7, abs=0.1)
    assert (back.time_ns - healed.time_ns) / 1e9 == pytest.approx(2, abs=0.1)


def test_it_keeps_the_largest_minority_away_and_reads_from_the_others():
    read = []

    class Clients(Observer):
        async def keep_reading(self, nodes):
            read.extend(nodes)

    away, _ = events_of(ending("isolate", (4,)), nodes=5, observer=Clients())
    assert len(away.targets) == 2 and 4 in away.targets
    assert sorted([*read, *away.targets]) == [1, 2, 3, 4, 5]


def test_a_node_that_is_about_to_start_is_not_kept_away():
    _, away, *_ = events_of(planned("kill", duration_ms=5000, target=(2,), **EPISODE), ending("isolate", (2,)))
    assert away.is_ending and away.targets != (2,)


def test_a_skipped_ending_releases_the_last_fault_and_skips_the_later_ones():
    crash = planned("kill", duration_ms=5000, target=Target.ALL, over_budget=True, **EPISODE)
    events = events_of(crash, ending("isolate", Target.LEADER), planned("pause", at_ms=5002, **EPISODE))
    assert {event.id: event.type for event in events} == {0: "heal", 1: "skip", 2: "skip"}
