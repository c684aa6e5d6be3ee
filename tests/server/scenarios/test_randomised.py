"""Randomised: faults drawn from the seed, of one kind, of every kind, and while members change, under load.

Rule: a fault that did not bite proves nothing: each claims its evidence, and that clients are served again.  Seeds
play the part of examples here: one seed is one plan.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Callable
from itertools import cycle
from pathlib import Path

import pytest
from leadership import elected, safe
from tests import warm

from seatrial.env import Rng
from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.faults.nemesis import run_plan
from seatrial.harness.faults.plan import (
    FIRST_AT_US,
    SECOND_US,
    FaultPlan,
    Pace,
    PlannedFault,
    every_kind,
    parse_kinds,
    plan_one,
)
from seatrial.harness.faults.registry import FAULTS
from seatrial.harness.workloads.base import Workload
from seatrial.harness.workloads.kafka.groups import GroupsWorkload
from seatrial.harness.workloads.kafka.transactions import TransactionsWorkload
from seatrial.history import FaultEvent
from seatrial.scenario import OperationError, ScenarioCluster, eventually

QUICK = Pace(on_us=(300_000, 600_000), calm_us=(150_000, 300_000))


async def carried_out(cluster: ScenarioCluster, plan: FaultPlan) -> list[FaultEvent]:
    """Strike as planned, and heal; what was done."""
    events: list[FaultEvent] = []
    begun_us = cluster.clock.now_us()
    await run_plan(
        plan,
        cluster,
        events.append,
        now_ns=lambda: (cluster.clock.now_us() - begun_us) * 1000,
        rng=cluster.rng.child("nemesis"),
    )
    return events


def plan_for(cluster: ScenarioCluster, kinds: str, seconds: float) -> FaultPlan:
    """Plan the kinds of fault one after another, in an order of the seed's, for as long as they fit."""
    rng, choices = Rng(cluster.seed).child("plan"), list(parse_kinds(kinds))
    rng.shuffle(choices)
    faults: list[PlannedFault] = []
    at_us = rng.integer(*FIRST_AT_US)
    for choice in cycle(choices):
        fault = plan_one(choice, at_us, QUICK, rng, tells_leader=True)
        if at_us + fault.duration_us > seconds * SECOND_US:
            break
        faults.append(fault)
        at_us += fault.duration_us + rng.integer(*QUICK.calm_us)
    return FaultPlan(tuple(faults))


def seconds_for_one(kind: str) -> float:
    """In which every plan of this kind has room for a strike, however late it begins and however long it lasts."""
    _, longest_us = FAULTS[kind].duration_range_us or QUICK.on_us
    return (FIRST_AT_US[1] + longest_us) / SECOND_US


async def survives(cluster: ScenarioCluster, plan: FaultPlan, *, log: bool | Workload) -> list[FaultEvent]:
    """The plan is carried out under load; nothing that was acknowledged is lost or stale, and the cluster goes on."""
    async with cluster.traffic(kv=True, log=log, rate=20) as traffic:
        await traffic.progress(more=3, timeout=20)
        events = await carried_out(cluster, plan)
        await traffic.progress(more=3, timeout=20)
    await cluster.wait_for_consensus(timeout=30)
    await traffic.assert_valid()
    if isinstance(log, bool):  # `safe` would check the history of another workload as a plain log
        await safe(cluster)
    return events


def bitten(events: list[FaultEvent]) -> set[str]:
    """The kinds that did something."""
    return {event.fault for event in events if event.type == "heal" and event.bit}


# A request fault only takes effect under a workload that sends such requests.
KAFKA_LOAD: dict[str, Callable[[], bool | Workload]] = {
    **dict.fromkeys(("request-error", "drop-response", "delay-response"), lambda: True),
    "fence-producer": lambda: TransactionsWorkload(transformers=1, outputs=2, appenders=1, rate=20),
    "rebalance": lambda: GroupsWorkload(partitions=2, appenders=1, members=2, rate=20),
}


@pytest.mark.full
@pytest.mark.parametrize(
    "kind",
    sorted(kind for kind, fault in FAULTS.items() if fault.needs in ("", "links", "messages")),
)
@pytest.mark.cluster(nodes=4, system="own")
async def test_each_kind_of_fault_under_load(cluster: ScenarioCluster, kind: str) -> None:
    """Strikes of one kind, at targets of the seed's: they bite, and cost the clients no acknowledged operation."""
    plan = plan_for(cluster, kind, seconds_for_one(kind))
    events = await survives(cluster, plan, log=kind in KAFKA_LOAD and KAFKA_LOAD[kind]())
    struck = [event for event in events if event.type == "inject"]
    assert struck, f"{plan} came to nothing: {events}"
    # A rule for single messages may find none of its kind in a second; a process or a link is always hit.
    assert bitten(events) == {kind} or kind == "messages", events


@pytest.mark.full
@pytest.mark.real
@pytest.mark.cluster(nodes=5, timeout=150)
async def test_faults_of_every_kind_in_turn(cluster: ScenarioCluster) -> None:
    """Chaos: kinds of faults follow each other in an order of the seed's, over logs and registers of five nodes."""
    # Rules for messages last as long as all of a simulated plan; they have a test of their own.
    has = {"links", "messages"} if cluster.system == "own" and cluster.env != "sim" else {"links"}
    kinds = every_kind(nodes=5, has=has)
    plan = plan_for(cluster, ",".join(kinds), 3 if cluster.env == "sim" else 6)
    events = await survives(cluster, plan, log=cluster.system == "own")
    assert len(bitten(events)) >= 3, events


@pytest.mark.full
@pytest.mark.environments("sim", reason="only a simulated machine has such disks, clocks and power")
async def test_faults_of_disks_clocks_and_power(cluster: ScenarioCluster) -> None:
    """Full and slow disks, clocks that jump and drift, and power cuts that lose what was not synced, each at a node of
    the seed's: a minority at a time, so that everything acknowledged stays."""
    rng = cluster.rng.child("machines")
    async with cluster.traffic(kv=True, rate=20) as traffic:
        await traffic.progress(more=3)
        for number in range(5):
            node = rng.choice(cluster.nodes)
            kind = ("full", "slow", "clock", "power", "torn")[number]
            await _strike(cluster, node, kind, rng.child(f"strike {number}"))
            await cluster.start_all()
            await traffic.progress(more=2, timeout=20)
    await cluster.wait_for_consensus(timeout=20)
    await traffic.assert_valid()
    await safe(cluster)


async def _strike(cluster: ScenarioCluster, node: int, kind: str, rng: Rng) -> None:
    pause = rng.uniform(0.2, 0.6)
    if kind in ("power", "torn"):
        await cluster.power_failure([node])
        if kind == "torn":
            assert "was torn" in await cluster.damage(node, "torn-tail")
        await asyncio.sleep(pause)
        return
    contexts = {
        "full": lambda: cluster.disk_full(node),
        "slow": lambda: cluster.slow_disk(node, rng.uniform(5, 80)),
        "clock": lambda: cluster.clock_skew(node, offset_ms=rng.uniform(-5000, 5000), drift_ppm=rng.integer(-200, 200)),
    }
    async with contexts[kind]() as injection:
        await asyncio.sleep(pause)
    assert injection.bit or kind == "full", f"{injection} did nothing"


@pytest.mark.full
@pytest.mark.cluster(system="own", timeout=120)
async def test_faults_while_members_come_and_go(cluster: ScenarioCluster) -> None:
    """A node is added, given the lead and removed again while links are cut and nodes die: whatever of it is carried
    out, the members agree in the end, and hold everything that was acknowledged."""
    await elected(cluster)
    plan = plan_for(cluster, "isolate,kill,latency", 2)
    async with cluster.traffic(kv=True, rate=20) as traffic:
        faults = asyncio.ensure_future(carried_out(cluster, plan))
        added = await cluster.members.add(timeout=30)
        with contextlib.suppress(OperationError, DeadlineExceeded):  # it, or who leads, may be cut off now
            await cluster.members.transfer(added, group="kv", timeout=5)
        events = await faults
        assert added in cluster.nodes
        await cluster.members.remove(added, timeout=30)
        await traffic.progress(more=3, timeout=20)
    assert bitten(events)
    assert added not in cluster.nodes
    await cluster.wait_for_consensus(timeout=30)
    await traffic.assert_valid()
    await safe(cluster)


@pytest.mark.cluster(nodes=5)
async def test_random_kills_leave_it_alive_as_long_as_a_majority_is(cluster: ScenarioCluster) -> None:
    """Nodes die and come back in an order of the seed's: it serves whenever three of five are up, and only then."""
    rng = cluster.rng.child("lives")
    await elected(cluster)
    for turn in range(6):
        node = rng.choice(cluster.nodes)
        if node in cluster.running():
            await cluster.kill(node)
        else:
            await cluster.start(node)
        if len(cluster.running()) >= 3:
            await cluster.kv.put("x", turn)
            assert await cluster.kv.get("x") == turn
        elif cluster.running():
            with pytest.raises(OperationError):
                await cluster.kv.put("refused", turn, timeout=0.7, retries=False)
    await cluster.start_all()
    await eventually(lambda: len(cluster.running()) == 5)
    await safe(cluster)


@pytest.mark.slow
def test_seatrial_run_with_all_faults(tmp_path: Path) -> None:
    """`seatrial run --faults all`: chaos with every kind of fault that the simulator has, and no checker objects."""
    out, nodes = tmp_path / "run", 5
    options = f"--env sim --faults all --duration 40s --seed 7 --nodes {nodes} --json"
    done = warm.run([*warm.SEATRIAL, "run", *options.split(), "--out", out], timeout=390)
    judged = {one["checker"]: one["validity"] for one in json.loads(done.stdout)["checkers"]}
    del judged["assumptions"]  # The plan has no time to repeat each kind of fault until it takes effect.
    assert set(judged.values()) == {"VALID"}, done.stdout
    trial = (out / "trial.toml").read_text()
    assert all(f'"{kind}"' in trial for kind in every_kind(nodes=nodes, has={"links", "messages"})), trial
    events = [json.loads(line) for line in (out / "faults.jsonl").read_text().splitlines()]
    assert len({event["fault"] for event in events if event["type"] == "heal" and event.get("bit")}) >= 6, events
