"""The fault `messages` on real nodes of our own server: it bites, tells what it did, and is undone."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import httpx
import pytest

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.faults.base import Injection, injected
from seatrial.harness.faults.messages import MESSAGE_RULES, Messages
from seatrial.harness.faults.nemesis import run_plan
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.targets import Target
from seatrial.harness.scripted.waiting import eventually
from seatrial.history import FaultEvent
from seatrial.server.transport.filters import RULES

DUMMY = str(Path(__file__).parents[1] / "cluster" / "testdata" / "dummy.toml")


def with_cluster(scenario: Callable[[Cluster], Awaitable[None]], **settings: Any) -> None:
    async def run() -> None:
        async with spawn_cluster(ClusterSpec(**{"options": {"test_hooks": "true"}, **settings})) as cluster:
            await cluster.wait_for_consensus(15)
            await scenario(cluster)

    asyncio.run(run())


async def filters_of(cluster: Cluster, node: int) -> list[Any]:
    async with httpx.AsyncClient(trust_env=False) as http:
        response = await http.get(f"{cluster.addresses(node).http}/api/v1/test/filters")
    told: list[Any] = response.json()["filters"]
    return told


async def until_counted(cluster: Cluster, node: int, counter: str = "delayed") -> int:
    """Wait until this counter of the node's filters is not zero, and return its value."""
    deadline = time.monotonic() + 10
    while True:
        count = sum(int(one["counters"].get(counter, 0)) for one in await filters_of(cluster, node))
        if count:
            return count
        assert time.monotonic() < deadline, f"no message was {counter}"


def test_plans_name_only_rules_that_the_server_has_and_numbers_that_it_takes() -> None:
    for name, least, most in MESSAGE_RULES:
        rule = RULES[name]
        assert rule.fair, f"{name} lies: a red verdict would not be a bug"
        assert (least > 0 or most > 0) == bool(rule.value), name
        assert rule.whole or most <= 1, f"{name} takes a probability"


@pytest.mark.slow
@pytest.mark.full
def test_a_plan_of_message_faults_bites_on_every_node_and_leaves_no_filter() -> None:
    async def scenario(cluster: Cluster) -> None:
        events: list[FaultEvent] = []
        began = time.monotonic_ns()
        now_ns = lambda: time.monotonic_ns() - began  # noqa: E731
        for rule, value, counter in [("delay-messages", 20_000, "delayed"), ("lose-heartbeats", 0.5, "dropped")]:
            settings = {"rule": rule, "value": value, "direction": "both"}
            fault = PlannedFault(
                at_us=0, duration_us=60_000_000, kind="messages", target=Target.LEADER, settings=settings
            )
            stop, before = asyncio.Event(), len(events)
            running = asyncio.ensure_future(
                run_plan(FaultPlan((fault,)), cluster, events.append, now_ns=now_ns, rng=Rng(3), stop=stop)
            )
            try:  # The fault lasts until it has affected a message, because its node can be descheduled.
                await eventually(lambda: len(events) > before, 30)  # noqa: B023
                await until_counted(cluster, *events[-1].targets, counter)
            finally:
                stop.set()
            await running
        heals = [event for event in events if event.type == "heal"]
        assert [event.bit for event in heals] == [True, True], events
        assert heals[0].evidence["delayed"] > 0 and heals[1].evidence["dropped"] > 0
        assert [await filters_of(cluster, node) for node in cluster.nodes] == [[], [], []]
        assert cluster.links.cuts.links() == ()
        await cluster.wait_for_consensus(15)

    with_cluster(scenario)


@pytest.mark.slow
@pytest.mark.full
def test_filters_are_attached_again_when_their_node_is_back_and_counted_over_its_lives() -> None:
    async def scenario(cluster: Cluster) -> None:
        injection: Injection
        fault = Messages(rule="delay-messages", value=1_000)
        async with injected(fault, cluster, (2,), Rng(1)) as injection:
            await until_counted(cluster, 2)
            await cluster.kill(2)
            await cluster.start(2)
            assert len(await filters_of(cluster, 2)) == 2
            second = await until_counted(cluster, 2)
        evidence = injection.evidence or {}
        assert "lost" not in evidence
        assert evidence["delayed"] > second > 0
        assert injection.bit is True
        assert await filters_of(cluster, 2) == []

    with_cluster(scenario)


@pytest.mark.slow
@pytest.mark.full
def test_what_a_frozen_node_had_counted_goes_with_its_process_and_the_evidence_says_so() -> None:
    async def scenario(cluster: Cluster) -> None:
        async with injected(Messages(rule="drop-appends"), cluster, (2,), Rng(1)) as injection:
            await cluster.pause(2)
            await cluster.kill(2)
            await cluster.start(2)
            assert len(await filters_of(cluster, 2)) == 2
        assert injection.evidence["lost"] == ["node 2: its process exited before its filter counters were read"]

    with_cluster(scenario)


@pytest.mark.slow
@pytest.mark.full
def test_a_rule_that_the_nodes_do_not_have_is_refused_with_those_they_have() -> None:
    async def scenario(cluster: Cluster) -> None:
        with pytest.raises(ClusterError, match="drop-appends"):
            async with injected(Messages(rule="drop-everything"), cluster, (1,), Rng(1)):
                raise AssertionError("it was injected")
        assert await filters_of(cluster, 1) == []

    with_cluster(scenario, nodes=2)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("settings", "says"), [({"options": {}}, "test_hooks=true"), ({"system": DUMMY}, "system builtin")]
)
def test_nodes_without_hooks_are_left_alone_and_the_skip_says_why(settings: dict[str, Any], says: str) -> None:
    async def run() -> None:
        async with spawn_cluster(ClusterSpec(**{"nodes": 2, **settings})) as cluster:
            reason = Messages().unavailable(cluster)
            assert reason is not None and says in reason

    if settings.get("system"):
        settings = {**settings, "options": {}}
    asyncio.run(run())
