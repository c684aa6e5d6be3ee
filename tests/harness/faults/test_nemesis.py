"""Faults take effect, report it, and are undone.

Their mechanisms are tested on real processes of a dummy system, and the nemesis's decisions in virtual time.
"""

from __future__ import annotations

import asyncio
import json
import signal
import sys
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from tests.harness.trial.conftest import run_simulated

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import CannotRunHere, ClusterError
from seatrial.harness.cluster.links import PROOF
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.faults import registry
from seatrial.harness.faults.base import NoTarget, choose_nodes, injected, start_again
from seatrial.harness.faults.nemesis import run_plan
from seatrial.harness.faults.observer import Observer
from seatrial.harness.faults.plan import FaultPlan, Load, PlannedFault
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.triggers import Trigger
from seatrial.harness.scripted.waiting import eventually
from seatrial.history import FaultEvent, to_json

pytestmark = pytest.mark.slow
DUMMY = str(Path(__file__).parents[1] / "cluster" / "testdata" / "dummy.toml")


@pytest.fixture(autouse=True)
def _direct_interpreter(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let `python3` be this interpreter. A version manager's wrapper would double the cost of a node."""
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=":")


def with_cluster(scenario: Callable[[Cluster], Awaitable[None]], **settings: Any) -> None:
    async def run() -> None:
        async with spawn_cluster(ClusterSpec(**{"system": DUMMY, **settings})) as cluster:
            await cluster.wait_for_consensus(10)
            await scenario(cluster)

    asyncio.run(run())


def planned(
    kind: str, at_ms: int = 0, duration_ms: int = 400, target: Target | tuple[int, ...] = Target.ONE, **rest: Any
) -> PlannedFault:
    return PlannedFault(at_us=at_ms * 1000, duration_us=duration_ms * 1000, kind=kind, target=target, **rest)


def stopwatch() -> Callable[[], int]:
    loop = asyncio.get_running_loop()
    began = loop.time()
    return lambda: round((loop.time() - began) * 1e9)


async def run(cluster: Cluster, *faults: PlannedFault, **settings: Any) -> list[FaultEvent]:
    """Run a plan of these faults; its events, each of which can be written to a run directory."""
    events: list[FaultEvent] = []
    settings = {"rng": Rng(7), "now_ns": stopwatch(), **settings}
    await run_plan(FaultPlan(faults), cluster, events.append, **settings)
    assert all(json.loads(to_json(event)) for event in events)
    return events


def assert_whole(cluster: Cluster) -> None:
    assert cluster.running() == cluster.nodes
    assert cluster.links.cuts.links() == ()


NETWORK_FAULTS: list[tuple[str, dict[str, Any], str]] = [
    ("partition", {}, "bytes_held"),
    ("partition", {"mode": "reset"}, "connections_reset"),
    ("isolate", {}, "bytes_held"),
    ("cut", {"direction": "out"}, "bytes_held"),
    ("cut", {"direction": "in"}, "bytes_held"),
    ("latency", {"latency_ms": 20, "jitter_ms": 5}, "bytes_delayed"),
    ("bandwidth", {"kilobytes_per_second": 1}, "bytes_delayed"),
    ("timeout", {}, "bytes_dropped"),
    ("reset", {}, "connections_reset"),
    ("flapping", {"period_ms": 100}, "cuts"),
    ("bridge", {}, "bytes_held"),
]
PROCESS_FAULTS: list[tuple[str, dict[str, Any], str]] = [
    ("kill", {}, "processes"),
    ("terminate", {}, "processes"),
    ("restart", {}, "processes"),
    ("pause", {}, "process_states"),
]


async def run_until_it_takes_effect(cluster: Any, fault: PlannedFault) -> list[FaultEvent]:
    """Keep a link fault active until the proxy has counted an effect. A node that is descheduled sends no heartbeat."""

    async def effects() -> int:
        proxies = (await cluster.links._client._ask("GET", "/proxies")).values()
        toxics = [toxic for proxy in proxies for toxic in proxy["counters"]["toxics"].values()]
        return sum(toxic.get(name, 0) for toxic in toxics for name in PROOF)

    async def took_effect() -> bool:
        return await effects() > before

    before, stop = await effects(), asyncio.Event()
    running = asyncio.ensure_future(run(cluster, replace(fault, duration_us=60_000_000), stop=stop))
    try:
        await asyncio.sleep(fault.duration_us / 1e6)
        await eventually(took_effect, 30)
    finally:
        stop.set()
    return await running


@pytest.mark.full
@pytest.mark.parametrize("faults", [NETWORK_FAULTS, PROCESS_FAULTS], ids=["network", "processes"])
def test_a_fault_bites_takes_out_its_target_and_heals(
    faults: list[tuple[str, dict[str, Any], str]],
) -> None:
    async def scenario(cluster: Cluster) -> None:
        for kind, settings, proof in faults:
            one = planned(kind, duration_ms=500, target=Target.HALF, settings=settings)
            inject, heal = await (run_until_it_takes_effect if faults is NETWORK_FAULTS else run)(cluster, one)
            assert (inject.type, heal.type, inject.id, heal.id) == ("inject", "heal", 0, 0), kind
            assert inject.description == heal.description
            assert heal.bit, heal
            assert heal.evidence is not None and heal.evidence[proof], heal
            (hit,) = inject.targets
            takes_out = registry.by_name(kind).takes_out
            assert inject.majority is not None, kind
            assert (set(inject.majority) == set(cluster.nodes)) == (not takes_out), kind
            # A bridge leaves two majorities, with either side.
            assert kind == "bridge" or (hit not in inject.majority) == takes_out, kind
            assert heal.majority == cluster.nodes, kind
            assert_whole(cluster)
            await cluster.wait_for_consensus(10)

    with_cluster(scenario)


@pytest.mark.full
def test_the_evidence_of_a_kill_is_the_exit_status_and_the_new_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DUMMY_SILENCE_S", "60")  # Node 1 stays the leader even if it is descheduled.

    async def scenario(cluster: Cluster) -> None:
        before = {node: cluster.node_state(node).pid for node in cluster.nodes}
        _, heal = await run(cluster, planned("kill", duration_ms=100, target=Target.LEADER))
        assert heal.evidence is not None
        (process,) = heal.evidence["processes"]
        assert process == {
            "node": 1,
            "pid": before[1],
            "exit_status": -signal.SIGKILL,
            "new_pid": cluster.node_state(1).pid,
        }
        assert process["new_pid"] != process["pid"]
        assert cluster.unexpected_exits == []

    with_cluster(scenario, links=False)


@pytest.mark.full
def test_a_partition_of_nodes_that_say_nothing_did_not_bite() -> None:
    async def scenario(cluster: Cluster) -> None:
        await cluster.pause_all()
        await asyncio.sleep(0.1)  # what was on its way has arrived
        fault = planned("partition").build()
        async with injected(fault, cluster, (1,), Rng(1)) as injection:
            assert injection.bit is None
        assert injection.bit is False

    with_cluster(scenario)


def test_killing_all_is_only_done_by_name_and_leaves_no_majority() -> None:
    async def scenario(cluster: Cluster) -> None:
        refused, *rest = await run(cluster, planned("kill", target=Target.ALL))
        assert rest == []
        assert refused.type == "skip"
        assert refused.reason == "it would make nodes 1, 2 and 3 unavailable, but the members 1, 2, 3 can spare only 1"
        inject, heal = await run(cluster, planned("kill-all", target=Target.ALL, over_budget=True))
        assert inject.targets == (1, 2, 3)
        assert inject.majority is None
        assert heal.bit and heal.majority == (1, 2, 3)

    run_simulated(scenario)


@pytest.mark.full
def test_after_killing_all_a_majority_goes_on_alone_and_loses_its_leader_as_the_others_come_back() -> None:
    async def scenario(cluster: Cluster) -> None:
        before = {node: cluster.node_state(node).pid for node in cluster.nodes}
        settings = {"in_turns": True}
        one = planned("kill-all", duration_ms=100, target=Target.ALL, over_budget=True, settings=settings)
        _, heal = await run(cluster, one)
        assert heal.bit and heal.evidence is not None
        *first, last = [(process["node"], process["pid"]) for process in heal.evidence["processes"]]
        assert dict(first) == before
        again, pid = last
        assert pid not in (before[again], cluster.node_state(again).pid), "it was killed once more"
        assert_whole(cluster)

    with_cluster(scenario)


@pytest.mark.full
def test_killing_all_waits_for_nodes_that_another_fault_is_starting_again() -> None:
    """It killed one that a terminated node was becoming, whose fault then had no evidence: a trial was UNKNOWN."""

    async def scenario(cluster: Cluster) -> None:
        plan = [
            planned("terminate", duration_ms=200),
            planned("kill-all", at_ms=205, target=Target.ALL, over_budget=True),
        ]
        events = await run(cluster, *plan)
        told = [(event.type, event.fault) for event in events]
        assert told == [("inject", "terminate"), ("heal", "terminate"), ("inject", "kill-all"), ("heal", "kill-all")]
        assert all(event.bit for event in events if event.type == "heal")

    with_cluster(scenario, links=False)


def test_overlapping_faults_wait_for_room_in_the_budget() -> None:
    async def scenario(cluster: Cluster) -> None:
        plan = [
            planned(kind, at_ms=at_ms, duration_ms=300) for kind, at_ms in (("pause", 0), ("kill", 50), ("isolate", 60))
        ]
        events = await run(cluster, *plan)
        assert [event.type for event in events] == ["inject", "heal"] * 3
        assert all(event.majority is not None for event in events)

    run_simulated(scenario)


def test_two_faults_can_restart_one_node_at_the_same_moment() -> None:
    async def scenario(cluster: Cluster) -> None:
        await cluster.kill(1)
        await asyncio.gather(start_again(cluster, [1]), start_again(cluster, [1]))
        assert cluster.running() == cluster.nodes

    with_cluster(scenario, nodes=1, links=False)


@pytest.mark.full
@pytest.mark.parametrize("kind", ["kill", "power-failure"])
def test_a_crash_of_several_nodes_omits_one_that_is_already_down(kind: str) -> None:
    async def scenario(cluster: Cluster) -> None:
        if reason := registry.by_name(kind)().unavailable(cluster):
            pytest.skip(reason)
        first = planned("kill", 0, 300, (1,), over_budget=True, ordered=True)
        second = planned(kind, 100, 100, (1, 2), over_budget=True, ordered=True)
        events = await run(cluster, first, second)
        assert [event.targets for event in events if event.type == "inject"] == [(1,), (2,)]
        assert [cluster.node_state(node).incarnation for node in cluster.nodes] == [2, 2, 1]

    with_cluster(scenario, needs=["power"])


@pytest.mark.full
def test_a_power_failure_that_fails_halfway_leaves_no_node_down() -> None:
    async def scenario(cluster: Cluster) -> None:
        fault = registry.by_name("power-failure")()
        if reason := fault.unavailable(cluster):
            pytest.skip(reason)
        await cluster.kill(1)
        with pytest.raises(ClusterError, match="node 1"):
            async with injected(fault, cluster, (1, 2), Rng(1)):
                pass
        assert cluster.running() == (2, 3)
        assert cluster.node_state(2).incarnation == 2

    with_cluster(scenario, needs=["power"], links=False)


def test_a_fault_that_takes_several_nodes_waits_until_so_many_may_be_out() -> None:
    async def scenario(cluster: Cluster) -> None:
        plan = [planned("pause", duration_ms=500), planned("isolate", at_ms=50, target=Target.HALF)]
        events = await run(cluster, *plan)
        assert [(event.type, event.fault, len(event.targets)) for event in events] == [
            ("inject", "pause", 1), ("heal", "pause", 1), ("inject", "isolate", 2), ("heal", "isolate", 2),
        ]  # fmt: skip

    run_simulated(scenario, nodes=5)


def test_a_node_that_one_fault_has_taken_out_is_not_hit_by_another_before_it_is_back() -> None:
    """A node that had given up on its full disk was started again while the next sync was to fail: it was accused."""

    async def scenario(cluster: Cluster) -> None:
        plan = [planned("pause", duration_ms=500, target=(1,)), planned("kill", at_ms=50, target=(1,))]
        events = await run(cluster, *plan)
        assert [(event.type, event.fault) for event in events] == [
            ("inject", "pause"), ("heal", "pause"), ("inject", "kill"), ("heal", "kill"),
        ]  # fmt: skip

    run_simulated(scenario, nodes=5)


def test_a_fault_keeps_its_distance_to_a_late_one_on_the_same_node(tmp_path: Path) -> None:
    """A kill came 40 ms after a full disk and not a second, so that there was nothing to lose."""
    source = tmp_path / "tardy.py"
    source.write_text(
        """import asyncio
from seatrial.api import Fault
class Tardy(Fault):
    async def inject(self, cluster, nodes, rng):
        await asyncio.sleep(1.5)
        yield
"""
    )

    async def scenario(cluster: Cluster) -> None:
        events = await run(
            cluster,
            planned(f"{source}:Tardy", duration_ms=1500, target=(1,)),
            planned("pause", at_ms=200, duration_ms=10, target=(1,), over_budget=True),
            planned("latency", at_ms=200, duration_ms=10, target=(2,)),
        )
        at_ms = {(event.type, event.fault): event.time_ns / 1e6 for event in events}
        assert at_ms["inject", "tardy"] + 199 <= at_ms["inject", "pause"] < at_ms["heal", "tardy"]
        assert at_ms["inject", "latency"] < at_ms["inject", "pause"]

    run_simulated(scenario)


def test_what_only_slows_a_node_down_is_done_to_one_that_is_there() -> None:
    async def scenario(cluster: Cluster) -> None:
        plan = [
            planned("isolate", duration_ms=1000, target=(1, 2)),
            *(planned("latency", at_ms=100 + number) for number in range(8)),
        ]
        events = await run(cluster, *plan)
        assert all(event.bit for event in events if event.type == "heal")
        healed = next(place for place, event in enumerate(events) if (event.type, event.fault) == ("heal", "isolate"))
        # The faults start concurrently, so the first event can belong to any of them.
        assert not any({1, 2}.issuperset(event.targets) for event in events[:healed] if event.fault == "latency")

    run_simulated(scenario, nodes=5)


def test_a_fault_that_finds_no_room_in_time_is_skipped_with_the_reason() -> None:
    async def scenario(cluster: Cluster) -> None:
        await cluster.kill(2)
        (skip,) = await run(cluster, planned("pause"), patience=0.5)
        assert skip.type == "skip"
        assert skip.reason == "nodes [2] were still down when the fault's wait for them timed out"
        assert_whole(cluster)

    run_simulated(scenario)


@pytest.mark.full
def test_a_fault_that_this_cluster_cannot_have_is_skipped_with_the_reason() -> None:
    async def scenario(cluster: Cluster) -> None:
        (skip,) = await run(cluster, planned("partition"))
        assert skip.reason == "the cluster was started without links (ClusterSpec.links)"
        fault = planned("majorities-ring", target=Target.ALL).build()
        assert fault.unavailable(cluster) == "majorities-ring needs at least 4 nodes; the cluster has 3"

    with_cluster(scenario, links=False)


def test_a_fault_that_is_rejected_when_it_begins_is_not_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    attempts = []

    async def reject(node: int) -> None:
        attempts.append(node)
        raise CannotRunHere("it uses io_uring")

    async def scenario(cluster: Cluster) -> None:
        monkeypatch.setattr(cluster, "pause", reject)
        (skip,) = await run(cluster, planned("pause", target=(1,)), patience=30)
        assert (skip.reason, attempts) == ("it uses io_uring", [1])

    run_simulated(scenario)


@pytest.mark.full
def test_a_ring_of_majorities_bites_and_leaves_no_connected_majority() -> None:
    async def scenario(cluster: Cluster) -> None:
        inject, heal = await run(cluster, planned("majorities-ring", target=Target.ALL, over_budget=True))
        assert inject.majority is None
        assert heal.bit and heal.majority == (1, 2, 3, 4, 5)

    with_cluster(scenario, nodes=5)


def test_a_leader_that_nobody_knows_is_not_hit() -> None:
    async def scenario(cluster: Cluster) -> None:
        await cluster.kill(2)
        await cluster.kill(3)
        with pytest.raises(NoTarget, match="there was no leader for 2 s"):
            await choose_nodes(Target.LEADER, cluster, Rng(1))

    run_simulated(scenario)


def test_a_fault_that_is_still_tried_when_the_run_ends_tells_why() -> None:
    async def scenario(cluster: Cluster) -> None:
        stop = asyncio.Event()
        running = asyncio.ensure_future(run(cluster, planned("latency", target=(7,)), stop=stop))
        await asyncio.sleep(0.1)
        stop.set()
        (skip,) = await running
        assert (skip.type, skip.reason) == ("skip", "there is no node 7; the cluster has [1, 2, 3]")

    run_simulated(scenario)


def test_stopping_early_heals_at_once_and_starts_nothing_more() -> None:
    async def scenario(cluster: Cluster) -> None:
        stop = asyncio.Event()
        asyncio.get_running_loop().call_later(0.5, stop.set)
        plan = [planned("isolate", duration_ms=60_000), planned("pause"), planned("pause", at_ms=30_000)]
        async with asyncio.timeout(20):
            heal, inject, *skips = sorted(await run(cluster, *plan, stop=stop), key=lambda event: event.type)
        assert [skip.out_of_time for skip in skips] == [True] * (len(plan) - 1)
        assert (inject.type, heal.type, heal.fault) == ("inject", "heal", "isolate")
        assert_whole(cluster)

    run_simulated(scenario)


@pytest.mark.full
def test_cancelling_heals_before_it_goes_on() -> None:
    async def cancel_under(cluster: Cluster, kind: str) -> None:
        injected = asyncio.Event()
        events: list[FaultEvent] = []

        def emit(event: FaultEvent) -> None:
            events.append(event)
            injected.set()

        plan = FaultPlan((planned(kind, duration_ms=60_000),))
        running = asyncio.ensure_future(run_plan(plan, cluster, emit, now_ns=stopwatch(), rng=Rng(1)))
        await asyncio.wait_for(injected.wait(), 10)
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await asyncio.wait_for(running, 20)
        assert [event.type for event in events] == ["inject", "heal"]
        assert events[1].reason == "the run was ended"
        assert_whole(cluster)

    async def scenario(cluster: Cluster) -> None:
        for kind in ("isolate", "pause", "kill", "flapping"):
            await cancel_under(cluster, kind)

    with_cluster(scenario)


@pytest.mark.full
def test_what_others_broke_is_whole_at_the_end_too() -> None:
    async def scenario(cluster: Cluster) -> None:
        await cluster.kill(1)
        await cluster.pause(2)
        assert await run(cluster) == []
        assert_whole(cluster)

    with_cluster(scenario)


def test_a_plan_with_a_wrong_setting_is_refused_before_anything_is_done() -> None:
    async def scenario(cluster: Cluster) -> None:
        before = [cluster.node_state(node) for node in cluster.nodes]
        with pytest.raises(ValueError, match="pause: there is no setting 'hard'; there are: none"):
            await run(cluster, planned("kill"), planned("pause", settings={"hard": True}))
        assert [cluster.node_state(node) for node in cluster.nodes] == before

    run_simulated(scenario)


@pytest.mark.parametrize(
    ("load", "has_recovered", "waited_s"), [(Load.SERVED, False, 3), (Load.SERVED, True, 15), (Load.STEADY, False, 15)]
)
def test_writes_are_not_awaited_again_while_an_established_stall_lasts(load, has_recovered, waited_s) -> None:
    writes = Trigger(writes=1, patient=True, within_us=15_000_000, otherwise="inject")
    stalling = planned("kill", duration_ms=8000, until=writes, ordered=True, load=load)
    following = planned("kill", at_ms=8001, when=writes, ordered=True, load=load)
    events: list[FaultEvent] = []

    class Clients(Observer):
        def has_written_since(self, time_ns: int) -> bool:
            return has_recovered and len(events) > 1

    async def scenario(cluster: Cluster) -> None:
        plan = FaultPlan((stalling, following))
        await run_plan(plan, cluster, events.append, rng=Rng(7), now_ns=stopwatch(), observer=Clients())

    run_simulated(scenario)
    assert [event.type for event in events] == ["inject", "heal", "inject", "heal"]
    assert (events[2].time_ns - events[1].time_ns) / 1e9 == pytest.approx(waited_s, abs=0.5)


def test_the_same_seed_hits_the_same_nodes() -> None:
    async def scenario(cluster: Cluster) -> None:
        plan = [planned("latency", at_ms=at_ms, duration_ms=10) for at_ms in (0, 50, 100, 150)]

        async def targets(count: int) -> list[tuple[int, ...]]:
            # If no heartbeat falls into these short faults, the nemesis adds retries, which have higher ids.
            by_id = {event.id: event.targets for event in await run(cluster, *plan[:count], rng=Rng(3))}
            return [by_id[number] for number in range(count)]

        first = await targets(4)
        assert await targets(4) == first
        assert await targets(2) == first[:2]

    run_simulated(scenario)


@pytest.mark.parametrize(("needed", "tries"), [(1, 1), (3, 3), (9, 4)])
def test_a_kind_that_never_bit_gets_more_chances(needed: int, tries: int, tmp_path: Path) -> None:
    source = tmp_path / "shy.py"
    source.write_text(
        f"""from seatrial.api import Effect, Fault
done = []
class Shy(Fault):
    takes_out = False
    async def inject(self, cluster, nodes, rng):
        done.append(nodes)
        effect = Effect()
        yield effect
        effect.counted["bytes"] = len(done) >= {needed}
"""
    )

    async def scenario(cluster: Cluster) -> None:
        shy = planned(f"{source}:Shy", duration_ms=10)
        events = await run(cluster, shy, planned("latency", duration_ms=10, target=(1,)))
        assert [event.bit for event in events if event.type == "heal" and event.fault == "shy"] == [
            number >= needed for number in range(1, tries + 1)
        ]
        numbers = [event.id for event in events if event.type == "inject"]
        assert len(set(numbers)) == len(numbers)

    run_simulated(scenario)


@pytest.mark.parametrize(("episode", "effects"), [(0, [False, True]), (None, [False] * 4)])
def test_only_a_generated_fault_is_retried_with_its_broadest_settings(episode, effects, tmp_path: Path) -> None:
    source = tmp_path / "late.py"
    source.write_text(
        """from seatrial.api import Effect, Fault
class Late(Fault):
    takes_out = False
    broadest = {"nth": 1}
    nth: int = 1
    async def inject(self, cluster, nodes, rng):
        yield Effect(bit=self.nth == 1)
"""
    )

    async def scenario(cluster: Cluster) -> None:
        late = planned(f"{source}:Late", duration_ms=10, settings={"nth": 10}, ordered=True, episode=episode)
        assert [event.bit for event in await run(cluster, late) if event.type == "heal"] == effects

    run_simulated(scenario)


@pytest.mark.full
@pytest.mark.parametrize("is_slow", [False, True])
def test_a_node_that_outlives_its_grace_period_is_killed_and_restarted(tmp_path, is_slow):
    description = Path(DUMMY).read_text().replace("{here}", str(Path(DUMMY).parent))
    if is_slow:
        description = description.replace("command = [", """command = ["sh", "-c", 'trap "" TERM; exec "$@"', "sh", """)
    (tmp_path / "slow.toml").write_text(description)

    async def scenario(cluster):
        fault = planned("restart", target=(1,), settings={"grace_ms": 200 if is_slow else 60_000})
        _, heal = await run(cluster, fault)
        assert heal.bit and heal.evidence.get("processes_killed_at_timeout", 0) == is_slow
        assert_whole(cluster)

    with_cluster(scenario, system=str(tmp_path / "slow.toml"))


@pytest.mark.parametrize(("line", "outcome"), [("no snapshot was saved", "skip"), ("saved a snapshot", "heal")])
def test_a_fault_may_require_a_snapshot(line: str, outcome: str) -> None:
    async def scenario(cluster: Cluster) -> None:
        with cluster.log_files(1)[0].open("a") as log:
            print(line, file=log)
        events = await run(cluster, planned("pause", 0, 10, (1,), over_budget=True, requires_snapshot=True))
        assert events[-1].type == outcome

    with_cluster(scenario, nodes=1, links=False)
