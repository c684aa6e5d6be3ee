"""Tests of a scenario's node checks, with given statuses and exits, in virtual time."""

import asyncio
from contextlib import suppress
from types import SimpleNamespace

import pytest
from tests.harness.trial.live.in_memory import KILL

from seatrial.api import Client
from seatrial.checkers.base import Validity
from seatrial.env import RealClock, Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.driver import Driver, Status
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.cluster.node import Node
from seatrial.harness.cluster.node_group import NodeState
from seatrial.harness.cluster.status import NodeStatus
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.history import Assertion
from seatrial.scenario import CheckFailed, ScenarioCluster
from seatrial.scenario.traffic import Traffic
from seatrial.sim import simulate


class Store(Driver):
    async def status(self, node):
        return Status(leader=1)


class Given(Cluster):
    """Two nodes without processes. `state` returns a node's applied index and digest."""

    def __init__(self, state):
        super().__init__()
        self.driver, self.nodes, self.unexpected_exits = Store(), (1, 2), []
        self.state, self.down, self.asserted = state, set(), []

    def node_state(self, node):
        return NodeState(node=node, state="down" if node in self.down else "running", pid=1, incarnation=1)

    async def start(self, node, timeout=None):
        self.down.discard(node)

    def addresses(self, node):
        return Node(id=node)

    def assertions(self):
        return self.asserted

    async def _ask(self, node, *, digest):
        applied, content = self.state(node)
        role = "leader" if node == 1 else "follower"
        return (NodeStatus(node=node, group="g", role=role, leader=1, term=1, last_applied=applied, digest=content),)


Given.__abstractmethods__ = frozenset()


def cluster_with(*exits, env="local", state=lambda node: (1, "a")):
    cluster = ScenarioCluster(Given(state), SimpleNamespace(clock=RealClock(), env=env, open_load_http=None), seed=0)
    cluster._inner.unexpected_exits += exits
    return cluster


def exit_of(who="node 2", status=3, **facts):
    exited = NodeExited(who, status, "panic")
    vars(exited).update(facts)
    return exited


def fails(check):
    try:
        check()
    except CheckFailed:
        return True
    return False


@pytest.mark.parametrize(
    ("exited", "prepare", "is_crash"),
    [
        (exit_of(), None, True),
        (exit_of(status=-6), None, True),
        (exit_of(status=1), None, True),
        (exit_of("the router of node 1"), lambda cluster: cluster.expect_crash(), True),
        (exit_of(), lambda cluster: cluster.expect_crash(1), True),
        (exit_of(), lambda cluster: cluster.expect_crash(2), False),
        (exit_of(), lambda cluster: cluster.expect_crash(), False),
        (exit_of(), lambda cluster: cluster.may_exit.update([2]), False),
        (exit_of(status=-11), lambda cluster: cluster.may_exit.update([2]), True),
        (exit_of(status=-11), lambda cluster: cluster.expect_crash(2), False),
        (exit_of(), lambda cluster: cluster.member_left(2), True),  # It had crashed before.
        (exit_of(), lambda cluster: cluster.crashes(), True),
        (exit_of(incarnation=1), lambda cluster: asyncio.run(cluster.start(2)), True),
        (exit_of(status=0), None, True),
        (exit_of(status=-9), None, True),
        (exit_of(starting=True), None, True),
        (exit_of(starting=True, status=0), None, True),
    ],
)
@pytest.mark.parametrize("check", ["demand_no_crash", "demand_at_end"])
def test_an_exit_is_a_crash_unless_the_test_accounts_for_it(exited, prepare, is_crash, check):
    cluster = cluster_with(exited)
    if prepare:
        prepare(cluster)
    assert fails(getattr(cluster.node_checks, check)) is cluster.node_checks.have_failed is is_crash
    assert not fails(getattr(cluster_with(exited, env="sim").node_checks, check))


@pytest.mark.parametrize(("status", "is_crash"), [(3, False), (-11, True)])
def test_a_removed_node_may_exit_but_not_with_a_segfault(status, is_crash):
    cluster = cluster_with()
    cluster.member_left(2)
    cluster._inner.unexpected_exits.append(exit_of(status=status))
    assert fails(cluster.node_checks.demand_no_crash) is is_crash


def test_a_crash_is_reported_once_at_the_end_but_fails_each_check():
    cluster = cluster_with(exit_of())
    assert [fails(cluster.node_checks.demand_at_end) for _ in range(2)] == [True, False]
    assert fails(cluster.check) and fails(cluster.check)
    assert len(cluster.records.verdicts) == 1


def test_an_expected_crash_does_not_reach_the_next_test():
    cluster = cluster_with(exit_of("node 1"), exit_of())
    cluster.expect_crash(1)
    cluster.node_checks.excuse_expected()
    assert [crash.node for crash in cluster.crashes()] == [2]


def test_an_exit_that_the_host_caused_is_unknown():
    with pytest.raises(CheckFailed, match="UNKNOWN: the host's disk was full"):
        cluster_with(exit_of(cause="the host's disk was full")).node_checks.demand_at_end()


@pytest.mark.parametrize(("outcome", "is_failure"), [("held", False), ("failed", True), ("unreadable", True)])
def test_the_systems_assertions_count_at_the_end(outcome, is_failure):
    cluster = cluster_with()
    cluster._inner.asserted.append(Assertion(name="balanced", outcome=outcome, node=1))
    assert fails(cluster.node_checks.demand_at_end) is cluster.node_checks.have_failed is is_failure


def now():
    return asyncio.get_running_loop().time()


@pytest.mark.parametrize(
    ("state", "setting", "anomalies", "seconds"),
    [
        (lambda node: (1, "a"), "", set(), 0),
        (lambda node: (1, str(node)), "", {"replica-divergence"}, 0),
        (lambda node: (3 - node, str(node)), "", {"replica-stuck", "replica-behind"}, 30),
        (lambda node: (node, str(node)), "", {"replica-stuck", "replica-behind"}, 30),
        (lambda node: (int(10 * now()) - 50 * node, str(node)), "", set(), 3),
        (lambda node: (3 - node, str(node)), "fault active", set(), 0),
        (lambda node: (1, "a"), "node down", set(), 0),
        (lambda node: (1, str(node)), "node removed", set(), 0),
    ],
    ids=["sound", "diverged", "stuck", "stuck leader", "busy", "fault active", "node down", "node removed"],
)
def test_replicas_are_compared_when_they_can_be(state, setting, anomalies, seconds):
    async def main(_):
        cluster = cluster_with(state=state)
        await cluster.statuses()
        async with Traffic([], cluster, cluster.node_checks, Rng(1)).running() as traffic:
            cluster._inner.down = {2} if setting == "node down" else set()
            if setting == "node removed":
                cluster.member_left(2)
            if setting == "fault active":
                cluster._faults.begin("partition", 2)
        began, found = now(), set()
        try:
            await traffic.assert_valid(30)
        except CheckFailed as failure:
            found = {anomaly.name for verdict in failure.verdicts for anomaly in verdict.anomalies}
        assert found == anomalies and seconds <= now() - began < seconds + 2
        recorded = [verdict.validity for verdict in cluster.records.verdicts]
        assert Validity.VALID in recorded and (Validity.UNKNOWN in recorded) is ("replica-behind" in anomalies)

    simulate(main, seed=1)


def test_a_replica_that_is_cut_off_after_a_first_check_is_not_stuck_at_the_second():
    async def main(_):
        cluster = cluster_with()
        async with Traffic([], cluster, cluster.node_checks, Rng(1)).running() as traffic:
            await asyncio.sleep(1)
            await traffic.assert_valid(30)
            cluster._faults.begin("partition", 2)
            cluster._inner.state = lambda node: (2, "b") if node == 1 else (1, "a")
            for _ in range(30):
                await asyncio.gather(*(cluster.status(node, digest=True) for node in cluster.nodes))
                await asyncio.sleep(1)
            await traffic.assert_valid(30)
        return {verdict.validity for verdict in cluster.records.verdicts}

    assert simulate(main, seed=1).value == {Validity.VALID}


def test_a_response_that_another_has_overtaken_is_not_recorded():
    async def main(_):
        cluster, answers = cluster_with(), iter([(0.2, 1), (0.1, 2)])

        async def ask(node, *, digest):
            delay, applied = next(answers)
            await asyncio.sleep(delay)
            return (NodeStatus(node=node, group="g", role="leader", last_applied=applied),)

        cluster._inner._ask = ask
        await asyncio.gather(cluster.status(1), cluster.status(1))
        return [sample.last_applied for sample in cluster.records.statuses]

    assert simulate(main, seed=1).value == [2]


@pytest.mark.parametrize(
    ("is_checked", "is_repaired", "fails_in", "warnings"),
    [(True, True, "episode", 1), (False, True, "", 0)],
)
def test_a_test_may_repair_the_cluster_after_an_episode(is_checked, is_repaired, fails_in, warnings):
    values = {}

    class Registers(Client):
        async def read(self, key):
            return values.get(key)

        async def write(self, key, value):
            values[key] = value

    async def main(_):
        cluster = cluster_with()
        workload = KvWorkload(kind=Registers, open_http=LeanHttp, rate=10, clients=2)
        step = "episode"
        with suppress(CheckFailed):
            async with Traffic([workload], cluster, cluster.node_checks, Rng(1)).running() as traffic:
                async with traffic._episode(KILL, is_checked=is_checked):
                    cluster._inner.state = lambda node: (3 - node, "a")
                if is_repaired:
                    cluster._inner.state = lambda node: (2, "a")
                await traffic.progress(5)
            step = "assert_valid"
            await traffic.assert_valid()
            step = ""
        assert (step, len(cluster.node_checks.omissions())) == (fails_in, warnings)

    simulate(main, seed=1)
