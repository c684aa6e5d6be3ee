"""The plans of episodes: their shapes, their budget, and their execution in the simulator."""

import json
from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from seatrial.cli.parser import run_arguments
from seatrial.env import Rng
from seatrial.harness.faults.episodes import Scope, Setting
from seatrial.harness.faults.generators.mixed import draw_mixed
from seatrial.harness.faults.plan import SECOND_US, Choice, FaultPlan, PlannedFault, parse_kinds
from seatrial.harness.faults.planner import generate_episodes
from seatrial.harness.faults.registry import FAULTS, by_name
from seatrial.harness.faults.targets import NEED_LEADER, Target, budget_of
from seatrial.harness.output.rundir import RunDirectory


def plan(kinds, seed, nodes=5, **setting):
    setting = Setting(nodes=nodes, duration_range_us=(200_000, 9 * SECOND_US), **setting)
    faults = generate_episodes(parse_kinds(kinds), setting, duration_us=1000 * SECOND_US, seed=seed).faults
    return [fault for fault in faults if fault.kind != "storm"]  # test_storms.py covers those.


def plans(kinds, **setting):
    return [plan(kinds, seed, **setting) for seed in range(4)]


def active(faults, at_us):
    return [fault for fault in faults if fault.at_us <= at_us < fault.at_us + fault.duration_us]


@settings(max_examples=25)
@given(
    st.lists(st.sampled_from(sorted(FAULTS)) | st.just("kill"), min_size=1, max_size=5),
    st.integers(1, 7),
    st.sampled_from([(1000, 1000), (200_000, 1_800_000), (5_000_000, 5_000_000), (200_000, 60_000_000)]),
    st.booleans(),
    st.integers(0, 2**32),
)
def test_a_plan_has_exactly_the_requested_kinds_and_survives_json(kinds, nodes, range_us, tells_leader, seed):
    choices = [Choice(kind) for kind in kinds if FAULTS[kind].nodes_min <= nodes]
    setting = Setting(nodes=nodes, duration_range_us=range_us, tells_leader=tells_leader)
    generated = generate_episodes(choices, setting, duration_us=20 * SECOND_US, seed=seed)
    assert generated == generate_episodes(choices, setting, duration_us=20 * SECOND_US, seed=seed)
    assert FaultPlan.from_data(json.loads(json.dumps(generated.to_data()))) == generated
    assert {kind for fault in generated.faults for kind in fault.kinds} == {choice.kind for choice in choices}
    generated.require_nodes(nodes)
    for fault in () if tells_leader else generated.faults:
        assert fault.target not in NEED_LEADER and "leaders" not in fault.needs


@pytest.mark.parametrize("nodes", [2, 3, 5])
def test_only_faults_that_are_marked_exceed_the_budget(nodes):
    for faults in plans("kill,pause,isolate,slow-disk", nodes=nodes):
        budgeted = [fault for fault in faults if by_name(fault.kind).takes_out and not fault.over_budget]
        assert max(len(active(budgeted, fault.at_us)) for fault in budgeted) <= budget_of(nodes)


def test_a_requested_target_is_kept_and_its_outage_lasts_until_the_failover():
    for faults in plans("partition:leader"):
        assert {(fault.target, fault.over_budget, fault.when) for fault in faults} == {(Target.LEADER, False, None)}
        assert any(fault.until and fault.until.leader_change and fault.duration_us == 9 * SECOND_US for fault in faults)


def test_every_node_is_crashed_at_once_and_restarted_in_different_orders():
    orders = set()
    for faults in plans("kill", nodes=3):
        for fault in faults:
            together = [other for other in faults if other.at_us == fault.at_us]
            if len(together) == 3:
                orders.add(tuple(other.target for other in sorted(together, key=lambda other: other.duration_us)))
                assert len({other.duration_us for other in together}) > 1
    assert len(orders) > 1


def test_one_node_is_down_while_all_others_are_restarted_in_turn():
    def others_during(long, faults):
        return {fault.target for fault in faults if long in active(faults, fault.at_us) and not fault.over_budget}

    assert any(len(others_during(fault, faults)) == 5 for faults in plans("kill") for fault in faults)


def test_faults_are_triggered_by_elections_recoveries_and_snapshot_transfers():
    triggers = [fault.when for faults in plans("kill", snapshot_transfer="receiving") for fault in faults if fault.when]
    assert {trigger.needs for trigger in triggers} == {"leaders", "calls", "logs"}
    assert {trigger.log for trigger in triggers} == {"", "receiving"}
    assert {trigger.otherwise for trigger in triggers} == {"inject"}


def test_each_kind_hits_the_leader_and_a_follower_and_each_crash_all_nodes_before_anything_random():
    kinds = ("kill", "power-failure", "partition", "slow-disk")
    expected = {(kind, target) for kind in kinds for target in ("leader", "follower")}
    for faults in plans(",".join(kinds)):
        basic = {(fault.kind, fault.target) for fault in (*faults[:14], faults[-1])}
        assert basic == expected | {("kill", "all"), ("power-failure", "all")}


def test_outages_hit_every_node_if_the_leader_is_unknown():
    for faults in plans("pause", tells_leader=False):
        assert {fault.target for fault in faults if fault.required} == {(node,) for node in range(1, 6)}


def test_a_crash_that_the_system_need_not_survive_never_hits_a_majority_at_once():
    for faults in plans("kill,power-failure", survives_on_all_nodes=("kill",)):
        assert {fault.kind for fault in faults if fault.target is Target.ALL} == {"kill"}
        cuts = [fault for fault in faults if fault.kind == "power-failure"]
        assert max(len(active(cuts, fault.at_us)) for fault in cuts) < 3
        assert {fault.target for fault in cuts} >= {(node,) for node in range(1, 6)}


@pytest.mark.parametrize("kinds", ["kill,partition,pause,isolate", "kill,power-failure,latency,partition"])
def test_the_kinds_get_similar_shares(kinds):
    counts = Counter(fault.kind for faults in plans(kinds, nodes=3) for fault in faults)
    assert max(counts.values()) < 1.5 * min(counts.values())


def test_a_drawn_episode_starts_at_once_and_may_crash_all_nodes():
    setting = Setting(nodes=3, duration_range_us=(200_000, SECOND_US))
    episodes = [draw_mixed(Scope([Choice("kill")], setting), Rng(seed)).faults for seed in range(50)]
    assert {min(fault.at_us for fault in faults) for faults in episodes} == {0}
    assert any(faults[0].target is Target.ALL for faults in episodes)


@pytest.mark.parametrize(
    ("starts", "episodes"),
    [
        ([(0, 0), (20, 0), (40, 1)], [[0, 1], [2]]),
        ([(0, 0), (10, 1), (40, 2)], [[0, 1], [2]]),
        ([(0, 0), (20, None)], []),
    ],
)
def test_a_plan_is_split_only_where_no_fault_is_active(starts, episodes):
    fields = {"duration_us": 10, "kind": "kill", "target": Target.ONE, "ordered": True}
    faults = tuple(PlannedFault(at_us=at_us, episode=episode, **fields) for at_us, episode in starts)
    assert FaultPlan(faults).episodes() == episodes


@pytest.mark.slow
@pytest.mark.full
def test_the_built_in_server_passes_episodes_in_the_simulator(tmp_path):
    words = "run --env sim --workload kv --faults kill,isolate:leader --duration 30s --seed 1"
    assert run_arguments([*words.split(), "--rate", "30", "--out", str(tmp_path)]) == 0
    events = RunDirectory(tmp_path).load_faults()
    assert any("became the leader" in str(event.evidence) for event in events)
    reached = json.loads((tmp_path / "verdict.json").read_text())["reached"]
    assert reached["elections"] > 0 and reached["restarts"] > 0 and reached["longest_outage_s"] > 0


@pytest.mark.parametrize("kind", ["kill", "partition"])
def test_a_stale_follower_returns_only_after_the_leader_has_failed(kind):
    for faults in plans(kind):
        follower, leader = (fault for fault in faults if "stale follower" in fault.episode_name)
        assert (follower.target, leader.target) == ("follower", "leader")
        assert active(faults, leader.at_us) == [follower, leader]
        assert follower.settings.get("mode") != "hold"
    assert not any("stale" in fault.episode_name for fault in plan(kind, 1, survives_on_all_nodes=()))


def test_three_nodes_are_cut_off_while_the_links_are_slow():
    for faults in plans("latency,isolate"):
        delay, *cuts = (fault for fault in faults if fault.episode_name == "isolate under latency")
        assert len({cut.target for cut in cuts}) == 3
        assert all(active(faults, cut.at_us) == [delay, cut] for cut in cuts)


def test_a_node_crashes_while_its_disk_is_full_and_restarts_afterwards():
    for faults in plans("disk-full,kill"):
        full, kill = (fault for fault in faults if fault.episode_name == "kill during disk-full")
        assert kill.target == full.target
        assert full.at_us < kill.at_us < full.at_us + full.duration_us < kill.at_us + kill.duration_us
