"""Targets that name the leader of a partition or the coordinator of a group, in plans and on a simulated cluster."""

from __future__ import annotations

import pytest

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Setting
from seatrial.harness.faults.nemesis import run_plan
from seatrial.harness.faults.plan import SECOND_US, FaultPlan, build_fault, parse_kinds
from seatrial.harness.faults.planner import generate_episodes
from seatrial.harness.faults.single_requests import ERRORS, RequestError
from seatrial.history import FaultEvent
from seatrial.scenario import ScenarioCluster
from seatrial.server.kafka.groups.settings import GROUPS_TOPIC, GroupSettings, shard_of


def plan_of(faults: str) -> FaultPlan:
    return generate_episodes(
        parse_kinds(faults), Setting(nodes=3, duration_range_us=(1000, SECOND_US)), duration_us=3 * SECOND_US, seed=1
    )


@pytest.mark.parametrize("role", ["coordinator:shop", "coordinator:a:b", "leader:orders/0"])
def test_a_role_survives_writing_and_reading_a_plan(role: str) -> None:
    plan = plan_of(f"kill:{role}")
    assert {fault["target"] for fault in plan.to_data()} == {role}
    assert FaultPlan.from_data(plan.to_data()) == plan


@pytest.mark.parametrize("role", ["coordinator", "coordinator:", "boss:shop"])
def test_an_incomplete_role_is_rejected(role: str) -> None:
    with pytest.raises(ValueError, match="coordinator:GROUP"):
        parse_kinds(f"kill:{role}")


def test_generated_errors_are_those_that_kafka_returns_for_the_api() -> None:
    for seed in range(50):
        rules = RequestError(**RequestError.draw(Rng(seed))).rules()
        assert rules[0]["api"] == "Produce" and all(rule["error"] in ERRORS[rule["api"]] for rule in rules)
    with pytest.raises(ValueError, match="one for each"):
        build_fault("request-error", {"api": "Produce,Fetch,EndTxn", "error": "NOT_COORDINATOR,INVALID_RECORD"})


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.environments("sim", reason="leaders must not move between the fault and the comparison")
async def test_a_plan_finds_the_coordinator_and_the_leader_of_an_unreplicated_partition(
    cluster: ScenarioCluster,
) -> None:
    async def target_of(role: str) -> tuple[int, ...]:
        events: list[FaultEvent] = []
        plan = FaultPlan.from_data([{"at_us": 0, "duration_us": 1, "kind": "request-error", "target": role}])
        await run_plan(plan, cluster, events.append, now_ns=cluster.records.now_ns, rng=cluster.rng)
        assert events[0].type == "inject", events
        return events[0].targets

    log = cluster.log("single", partitions=3, replication=1)
    await log.create()
    for partition in range(3):
        assert await target_of(f"leader:single/{partition}") == (await log.leader(partition),)
    for group in ("a", "b", "c"):
        targets = await target_of(f"coordinator:{group}")
        shard = f"{GROUPS_TOPIC}/{shard_of(group, GroupSettings().coordinators)}"
        assert targets == (await cluster.wait_for_leader(group=shard),)
