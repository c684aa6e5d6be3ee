"""The endings in which a minority stays away."""

from dataclasses import replace

import pytest

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Episode, Scope, Setting, end_us, episodes_of, plan_of
from seatrial.harness.faults.generators.endings import with_endings
from seatrial.harness.faults.plan import FaultPlan, Load, PlannedFault, parse_kinds
from seatrial.harness.faults.targets import Target

SETTING = Setting(nodes=3, duration_range_us=(200_000, 3_000_000))
KINDS = "kill,pause,isolate,transfer-leadership"
KILL = Episode(faults=[PlannedFault(at_us=0, duration_us=500_000, kind="kill", target=(2,))])


def drawn(kinds=KINDS, episode=KILL, **facts):
    return with_endings([episode] * 100, Scope(parse_kinds(kinds), replace(SETTING, **facts)), Rng(1))


def endings_among(episodes):
    return [fault for episode in episodes for fault in episode.faults if fault.ending]


def test_about_half_of_the_episodes_end_with_a_minority_that_stays_until_a_stall_is_proven():
    episodes = drawn()
    endings = endings_among(episodes)
    assert 35 < len(endings) < 65
    assert {fault.kind for fault in endings} == {"kill", "pause", "isolate"}
    assert {fault.target for fault in endings} == {Target.LEADER, Target.FOLLOWER, Target.TRIGGER}
    for fault in endings:
        assert fault.when or fault.at_us > end_us(KILL.faults)
        assert fault.duration_us > SETTING.majority_wait_us and fault.until.patient and fault.until.elsewhere


@pytest.mark.parametrize("kind", ["kill", "wipe"])
def test_an_ending_during_an_election_is_an_episode_that_begins_by_cutting_the_leader_off(kind):
    episodes = drawn(episode=Episode(faults=[replace(KILL.faults[0], kind=kind)]))
    elections = [episode.faults for episode in episodes if episode.faults[-1].when]
    assert elections
    for cut, absence in elections:
        assert (cut.kind, cut.target) == ("isolate", Target.LEADER) and cut.flood
        assert absence.ending and absence.overlap_us == SETTING.failover_us


def test_a_stored_plan_keeps_its_endings_and_their_load():
    plan = plan_of(episodes := drawn())
    assert FaultPlan.from_data(plan.to_data()) == plan and len(episodes_of(plan)) == len(episodes)
    assert all((fault.load is Load.SERVED) == fault.ending for fault in plan.faults)
    assert not any(fault.ending or fault.settings.get("to_stopped") for fault in plan.without_endings().faults)


def test_an_ending_has_only_the_requested_faults():
    assert {fault.kind for episode in drawn("kill,pause:leader") for fault in episode.faults} == {"kill"}


@pytest.mark.parametrize(
    "limits",
    [
        {"nodes": 2},
        {"majority_wait_us": 0},
        {"writes_need_all_nodes": True},
        {"kinds": "latency,kill:leader"},
        {"episode": replace(KILL, load=Load.RELAPSE)},
    ],
)
def test_there_is_none_if_no_majority_has_to_serve_or_no_write_may_follow(limits):
    assert not endings_among(drawn(**limits))


@pytest.mark.parametrize(
    "limits",
    [
        {"survives_on_all_nodes": ("kill",)},
        {"is_leaderless": True},
        {"episode": Episode(faults=[replace(KILL.faults[0], kind="wipe")]), "tells_leader": False},
    ],
)
def test_it_follows_a_full_heal_if_the_recovery_may_need_the_absent_nodes(limits):
    ended = [episode for episode in drawn(**limits) if endings_among([episode])]
    assert ended and all(episode.faults[0].ending for episode in ended)


@pytest.mark.parametrize(("crash_us", "follows_heal"), [(600_000, True), (100_000, False)])
def test_it_follows_a_full_heal_if_no_node_runs_at_the_end_of_the_episode(crash_us, follows_heal):
    crash = replace(KILL.faults[0], target=Target.ALL, duration_us=crash_us)
    episodes = drawn(episode=Episode(faults=[crash, *KILL.faults]), tells_leader=False)
    ended = [episode for episode in episodes if endings_among([episode])]
    assert {episode.faults[0].ending for episode in ended} == {follows_heal}


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ([{"ordered": False}], "requires that each fault"),
        ([{}, {"at_us": 5}], "only one fault"),
        ([{"kind": "latency"}], "keeps no node away"),
        ([{"overlap_us": -1}], "overlap_us must be"),
    ],
)
def test_an_ending_that_cannot_run_is_rejected(changes, message):
    ending = {"kind": "kill", "target": "leader", "at_us": 0, "duration_us": 1, "ending": True}
    with pytest.raises(ValueError, match=message):
        FaultPlan.from_data(ending | {"ordered": True, "episode": 0} | change for change in changes)
