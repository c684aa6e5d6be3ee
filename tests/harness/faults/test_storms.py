"""Storms: what is drawn, and how the rules are executed on real processes."""

import asyncio
import time
from collections import Counter
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from seatrial.env import Rng
from seatrial.harness.cluster.cues import Cue, CueKind, Cues
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.faults.episodes import Scope, Setting
from seatrial.harness.faults.generators.storms import draw_storm, draw_succession, planned_storm
from seatrial.harness.faults.nemesis import run_plan
from seatrial.harness.faults.plan import FaultPlan, parse_kinds
from seatrial.harness.faults.planner import generate_episodes
from seatrial.harness.faults.storm import Aim, Reaction, Step, Storm

DUMMY = str(Path(__file__).parents[1] / "cluster" / "testdata" / "dummy.toml")
THREE = Setting(nodes=3, duration_range_us=(200_000, 3_000_000), has_engine=True)
LONG = (60_000, 60_000)


def storms(faults, count=200, setting=THREE):
    scope = Scope(parse_kinds(faults), setting)
    return [draw_storm(scope, Rng(seed)).faults[0] for seed in range(count)]


def test_a_storm_has_only_requested_faults_that_may_overlap():
    drawn = storms("kill,partition,latency,disk-full,pause:leader")
    assert {kind for storm in drawn for kind in storm.kinds} == {"kill", "partition", "latency"}
    assert len({frozenset(storm.kinds) for storm in drawn}) == 6, "each subset with an outage occurs"


def test_a_succession_takes_out_each_new_leader_and_nothing_else_but_on_its_clock():
    scope = Scope(parse_kinds("kill,isolate,pause,clock-jump,latency"), THREE)
    for seed in range(30):
        rules = draw_succession(scope, Rng(seed)).faults[0].build().reactions
        cued = [rule for rule in rules if rule.on not in (CueKind.CLOCK, CueKind.START)]
        assert {rule.aim for rule in cued} == {Aim.LEADER}
        assert CueKind.ELECTION in {rule.on for rule in cued}


def test_a_storm_depends_only_on_its_seed_and_survives_storage():
    drawn = storms("kill,isolate,reorder", 20)
    assert drawn == storms("kill,isolate,reorder", 20)
    assert all(FaultPlan.from_data([storm.to_data()]).faults == (storm,) for storm in drawn)


@pytest.mark.parametrize(("has_operations", "unused"), [(True, set()), (False, {CueKind.OPERATION})])
def test_durations_span_orders_of_magnitude_and_every_cue_gets_reactions(has_operations, unused):
    drawn = storms("kill,latency", setting=replace(THREE, has_operations=has_operations))
    reactions = [reaction for storm in drawn for reaction in storm.build().reactions]
    assert {reaction.on for reaction in reactions} == set(CueKind) - unused
    assert min(reaction.duration_ms[0] for reaction in reactions) < 2
    assert max(reaction.duration_ms[1] for reaction in reactions) > 2000


@pytest.mark.parametrize(
    ("faults", "nodes", "expected"),
    [("kill,partition", 3, True), ("kill", 1, False), ("latency", 3, False), ("kill:one", 3, False)],
)
def test_storms_fill_the_time_after_the_obligations(faults, nodes, expected):
    setting = Setting(nodes=nodes, duration_range_us=THREE.duration_range_us)
    plan = generate_episodes(parse_kinds(faults), setting, duration_us=90_000_000, seed=1)
    assert any(fault.kind == "storm" for fault in plan.faults) == expected


@pytest.mark.parametrize(
    ("reaction", "message"),
    [
        ({"on": "log", "kind": "disk-full"}, "disk-full cannot be part of a storm"),
        ({"on": "log", "kind": "storm"}, "storm cannot be part of a storm"),
        ({"on": "log", "kind": "kil"}, "kil"),
        ({"on": "log", "kind": "kill", "settings": {"mode": "hold"}}, "mode"),
        ({"on": "clock", "kind": "kill"}, "requires a delay_ms"),
        ({"on": "vote", "kind": "kill"}, "vote"),
    ],
)
def test_a_wrong_rule_is_rejected(reaction, message):
    settings = {"reactions": [{"duration_ms": [1, 2], **reaction}]}
    with pytest.raises(ValueError, match=message):
        FaultPlan.from_data([{"kind": "storm", "target": "all", "at_us": 0, "duration_us": 1, "settings": settings}])


@pytest.mark.parametrize(("nodes", "kinds"), [(3, set()), (5, {"partition"})])
def test_in_a_large_cluster_a_leader_may_be_cut_off_with_a_follower(nodes, kinds):
    scope = Scope(parse_kinds("kill,isolate,partition"), Setting(nodes=nodes, duration_range_us=(1, 10**6)))
    reactions = [rule for seed in range(20) for rule in draw_storm(scope, Rng(seed)).faults[0].build().reactions]
    assert {rule.kind for rule in reactions if rule.aim is Aim.MINORITY} == kinds


def test_some_storms_have_slow_disks_throughout():
    def is_slow_throughout(planned):
        slow = [rule for rule in planned.build().reactions if rule.kind == "slow-disk" and rule.on is CueKind.START]
        return any(rule.aim is Aim.ALL and rule.duration_ms[0] == round(planned.duration_us / 1000) for rule in slow)

    assert 60 < sum(map(is_slow_throughout, storms("power-failure,slow-disk"))) < 140


def test_only_the_least_frequent_log_lines_are_rare():
    cues, heard = Cues(), []
    with cues.listening(heard.append):
        for line in ["voted", "elected"] * 20 + ["snapshot", "voted", "snapshot"] + ["snapshot"] * 20:
            cues.emit(Cue(CueKind.LOG, 1, line))
    assert [cue.what for cue in heard if cue.kind is CueKind.RARE_LOG] == ["snapshot"] * 4


def test_a_storm_cannot_be_requested_as_a_kind():
    with pytest.raises(ValueError, match="a storm consists of other faults"):
        parse_kinds("storm")


def run_storm(reactions, script, *, leader=None, steps=(), majority_assumed_by="", system=DUMMY, **settings):
    """Run a storm until `script` returns, and return its events. The script gets the cluster and a way to wait."""

    async def main():
        events, stop = [], asyncio.Event()

        async def until(kind, count):
            async with asyncio.timeout(60):
                while sum(event.type == kind and event.fault != "storm" for event in events) < count or not events:
                    await asyncio.sleep(0.01)

        async with spawn_cluster(ClusterSpec(system=system)) as cluster:
            cluster.survival.majority_assumed_by = majority_assumed_by
            cluster.cues.leader = leader
            storm = Storm(reactions=tuple(reactions), script=steps, **{"patience": 1000, **settings})
            began = time.monotonic_ns()
            plan = FaultPlan((planned_storm(storm, 100_000_000),))
            running = asyncio.ensure_future(
                run_plan(
                    plan, cluster, events.append, now_ns=lambda: time.monotonic_ns() - began, rng=Rng(1), stop=stop
                )
            )
            try:
                await until("inject", 0)
                await script(cluster, until)
            finally:
                stop.set()
                await running
            assert (cluster.running(), cluster.links.cuts.links()) == (cluster.nodes, ())
        return events

    return asyncio.run(main())


@pytest.fixture
def durable(tmp_path):
    """The dummy system, declared to survive a crash of all nodes, so that a storm may crash any of them."""
    described = Path(DUMMY).read_text().replace("{here}", str(Path(DUMMY).parent))
    (tmp_path / "durable.toml").write_text(f'survives_on_all_nodes = ["kill", "power-failure"]\n{described}')
    return str(tmp_path / "durable.toml")


def summary(events):
    return [(event.type, event.fault, *event.targets) for event in events]


def elect(cluster, node):
    cluster.cues.emit(Cue(CueKind.ELECTION, node, "became the leader"))


@pytest.mark.slow
@pytest.mark.full
def test_faults_follow_cues_overlap_and_are_all_undone():
    async def script(cluster, until):
        for node in (1, 2, 3):
            elect(cluster, node)
            await until("inject", node)
        cluster.cues.emit(Cue(CueKind.COMMIT, 3))

    events = run_storm([Reaction(on=CueKind.ELECTION, kind="isolate", duration_ms=LONG)], script)
    assert summary(events[:4]) == [("inject", "storm"), *(("inject", "isolate", node) for node in (1, 2, 3))]
    assert events[3].majority is None
    assert events[1].evidence == {"trigger": "node 1 became the leader"}
    assert Counter(event.id for event in events) == dict.fromkeys(range(4), 2)
    assert (events[-1].evidence, events[-1].bit) == ({"faults": 3, "elections": 3, "commits": 1}, True)


@pytest.mark.slow
@pytest.mark.full
def test_the_oldest_outage_ends_for_a_majority_and_a_storm_without_commits_has_no_effect():
    async def script(cluster, until):
        elect(cluster, 1)
        await until("inject", 1)
        elect(cluster, 2)
        await until("heal", 1)
        await until("inject", 2)
        assert cluster.connected_majority() == (1, 3)

    events = run_storm([Reaction(on=CueKind.ELECTION, kind="isolate", duration_ms=LONG)], script, standstill=0.01)
    assert (events[-1].fault, events[-1].bit) == ("storm", False)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(("standstill", "links_cut"), [(100, 0), (None, 4)])
def test_an_outage_ends_if_a_connected_majority_makes_no_progress(standstill, links_cut):
    async def script(cluster, until):
        elect(cluster, 1)
        await until("inject", 1)
        await (until("heal", 1) if standstill else asyncio.sleep(1))
        assert len(cluster.links.cuts.links()) == links_cut

    reactions = [Reaction(on=CueKind.ELECTION, kind="isolate", duration_ms=(90_000, 90_000))]
    run_storm(reactions, script, failover_ms=1000, patience=1.5, standstill=standstill)


@pytest.mark.slow
@pytest.mark.full
def test_a_storm_without_writes_ends_its_slowdown_and_then_itself():
    async def script(cluster, until):
        await until("heal", 1)
        await asyncio.sleep(2)  # Its timers are on this loop, and come first.

    slowdown = Reaction(on=CueKind.START, kind="latency", aim=Aim.ALL, duration_ms=(90_000, 90_000))
    events = run_storm([slowdown], script, failover_ms=200, patience=1, standstill=0.2)
    assert summary(events)[2:] == [("heal", "latency", 1, 2, 3), ("heal", "storm")]
    assert "no write was acknowledged" in events[-1].evidence["ended_by"]


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(("restart_share", "kills"), [(1e-9, 1), (None, 2)])
def test_no_process_is_stopped_once_restarts_have_used_their_share(restart_share, kills, durable):
    async def script(cluster, until):
        elect(cluster, 1)
        await until("heal", 1)
        elect(cluster, 2)
        await until("inject", 3 if kills == 2 else 2)

    kill = Reaction(on=CueKind.ELECTION, kind="kill", duration_ms=(1, 1))
    later = Reaction(on=CueKind.RECOVERY, kind="isolate", aim=Aim.ALL, delay_ms=(500, 500), duration_ms=LONG)
    events = run_storm([kill, later], script, system=durable, restart_share=restart_share)
    assert sum((event.type, event.fault) == ("inject", "kill") for event in events) == kills


@pytest.mark.slow
@pytest.mark.full
def test_a_rule_for_followers_spares_the_leader():
    async def script(cluster, until):
        elect(cluster, 1)
        for node in (1, 2):
            cluster.cues.emit(Cue(CueKind.RECOVERY, node))
        await until("inject", 1)

    events = run_storm([Reaction(on=CueKind.RECOVERY, kind="isolate", aim=Aim.FOLLOWER, duration_ms=LONG)], script)
    assert [event.targets for event in events if event.type == "inject"] == [(), (2,)]


@pytest.mark.slow
@pytest.mark.full
def test_a_rare_log_line_is_a_cue_and_a_fault_can_hit_one_link():
    async def script(cluster, until):
        with cluster.log_files(2)[1].open("a") as log:
            print("voted for n3 in term 17", file=log)
        await until("inject", 1)
        assert len(cluster.links.cuts.links()) == 2

    events = run_storm([Reaction(on=CueKind.LOG, kind="partition", aim=Aim.LINK, duration_ms=LONG)], script)
    assert events[1].evidence == {"trigger": "node 2 logged: voted for * in term *"}


@pytest.mark.slow
@pytest.mark.full
def test_a_crash_that_is_slow_to_begin_keeps_other_crashes_from_its_nodes(durable):
    async def script(cluster, until):
        elect(cluster, 1)
        await asyncio.sleep(0.05)
        cluster.cues.emit(Cue(CueKind.RECOVERY, 1))
        await until("inject", 1)

    slow = {"written_back_s": 3}
    reactions = [
        Reaction(on=CueKind.ELECTION, kind="power-failure", aim=Aim.ALL, settings=slow, duration_ms=(1, 1)),
        Reaction(on=CueKind.RECOVERY, kind="kill", duration_ms=LONG),
    ]
    events = run_storm(reactions, script, system=durable)
    assert (events[1].fault, events[1].targets) == ("power-failure", (1, 2, 3))


@pytest.mark.slow
@pytest.mark.full
def test_a_storm_pauses_until_a_write_is_acknowledged():
    async def script(cluster, until):
        await asyncio.sleep(0.7)
        elect(cluster, 1)
        await asyncio.sleep(0.05)
        cluster.cues.emit(Cue(CueKind.COMMIT, 3))
        elect(cluster, 2)
        await until("inject", 1)

    reaction = Reaction(on=CueKind.ELECTION, kind="isolate", duration_ms=LONG)
    events = run_storm([reaction], script, failover_ms=60_000, patience=0.01)
    assert [event.targets for event in events if event.type == "inject"] == [(), (2,)]


@pytest.mark.slow
@pytest.mark.full
def test_a_storm_spares_a_majority_that_a_checker_may_assume():
    async def script(cluster, until):
        await until("inject", 1)
        for node in cluster.nodes:
            elect(cluster, node)
        await asyncio.sleep(0.2)

    reactions = [
        Reaction(on=CueKind.CLOCK, kind="isolate", aim=Aim.ONE, delay_ms=(10, 10), duration_ms=LONG),
        Reaction(on=CueKind.ELECTION, kind="isolate", duration_ms=LONG),
    ]
    events = run_storm(reactions, script, majority_assumed_by="the checker mine")
    assert len(events) == 4
    assert all(event.majority for event in events)
    assert "the checker mine may assume" in events[-1].evidence["not_tested"]


@pytest.mark.parametrize(
    ("template", "message"),
    [
        ("*-*-*:*:*.* [ERROR] raft: failed to get log: index=*", "[ERROR] raft: failed to get log: index=*"),
        ('{"level":"warn","ts":"*-*-*:*:*.*","caller":"raft.go:*","msg":"leader failed to se', "leader failed to se"),
        ('voted for * with "msg":"yes"', 'voted for * with "msg":"yes"'),
        ("* *", "* *"),
    ],
)
def test_a_log_line_that_triggers_a_fault_is_quoted_from_its_message(template, message):
    assert Cue(CueKind.RARE_LOG, 2, template).sentence == f"node 2 logged: {message}"


@pytest.mark.slow
@pytest.mark.full
def test_the_seats_of_a_script_are_counted_from_the_leader_at_its_start():
    async def script(cluster, until):
        await until("inject", 2)
        assert len(cluster.links.cuts.links()) == 2

    step = partial(Step, on=CueKind.CLOCK, duration_ms=LONG[0])
    steps = step(kind="partition", aim=Aim.LINK, seats=(2, 0)), step(kind="pause", aim=Aim.ONE, seats=(1,))
    events = run_storm([], script, leader=2, steps=steps)
    assert {event.targets: event.struck["seats"] for event in events[1:3]} == {(1,): (2, 0), (3,): (1,)}


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("stores_data", [True, False])
def test_a_storm_crashes_all_nodes_once_they_store_data_and_has_no_effect_otherwise(stores_data):
    async def script(cluster, until):
        if stores_data:
            (cluster.run.node(1) / "data" / "first").write_text("write")
        cluster.cues.observe_write(1)
        elect(cluster, 1)
        await (until("inject", 1) if stores_data else asyncio.sleep(0.01))

    kill = Reaction(on=CueKind.ELECTION, kind="kill", aim=Aim.ALL, duration_ms=LONG)
    late = Step(delay_ms=200_000, kind="pause", aim=Aim.ONE, duration_ms=1)
    end = run_storm([kill], script, steps=(late,))[-1]
    assert (end.bit, end.rules[0]["injected"], end.rules[1]) == (stores_data, stores_data, {"injected": 0})
    assert ("wrote nothing" in end.rules[0].get("reason", "")) != stores_data
