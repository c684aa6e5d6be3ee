"""The cluster of a test behaves like the cluster that it wraps, and has the workloads of `seatrial run`."""

import asyncio
import inspect
from types import SimpleNamespace

import pytest

from seatrial.api import Client, Companion
from seatrial.env import RealClock
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.node_group import NodeState
from seatrial.harness.drivers import registry
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.simulated.cluster import SimulatedCluster
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.recording_cluster import RecordedCluster


class Idle(Cluster):
    """A cluster that has a driver but no processes."""

    def __init__(self, system="etcd"):
        super().__init__()
        self.driver, self.nodes, self.unexpected_exits = registry.by_name(system, None, {}), (1, 2, 3), []
        self.machines = SimpleNamespace(unsupported_reason=lambda need: "no seccomp")
        self.down = set()

    def node_state(self, node):
        return NodeState(node=node, state="down" if node in self.down else "running", pid=1, incarnation=1)


Idle.__abstractmethods__ = frozenset()


def fixture_over(inner):
    return ScenarioCluster(inner, SimpleNamespace(clock=RealClock(), env="local", open_load_http=None), seed=0)


@pytest.mark.parametrize("inner", [ProcessCluster, SimulatedCluster])
def test_each_member_that_a_cluster_overrides_is_forwarded(inner):
    members = [name for name in dir(Cluster) if not name.startswith(("__", "_abc"))]
    overridden = {n for n in members if inspect.getattr_static(inner, n) is not inspect.getattr_static(Cluster, n)}
    assert "kill" in overridden
    assert overridden - vars(RecordedCluster).keys() == set(), "forward these in scenario/recording_cluster.py"


def test_the_wrapper_has_no_state_of_its_own():
    inner = Idle()
    cluster = fixture_over(inner)
    public = [name for name in vars(inner) if not name.startswith("_") and name != "down"]
    assert [name for name in public if getattr(cluster, name, None) is not getattr(inner, name)] == []
    private = {name for name in vars(inner) if name.startswith("_")}
    inherited = {name: inspect.getattr_static(Cluster, name) for name in set(dir(Cluster)) - set(vars(RecordedCluster))}
    functions = {name: getattr(member, "fget", member) for name, member in inherited.items()}
    using = [n for n, f in functions.items() if inspect.isfunction(f) and private & set(f.__code__.co_names)]
    assert using == [], "forward these in scenario/recording_cluster.py"


def test_a_companion_can_be_killed():
    inner = Idle()
    assert "no companion" in fixture_over(inner).unsupported_reason("companions")
    inner.driver.companions, inner.companions["etcd"] = {"etcd": Companion("etcd")}, Idle()
    assert fixture_over(inner).companions.keys() == {"etcd"}
    fixture_over(inner).inject("kill-companion", 1)


@pytest.mark.parametrize("arguments", [(), ("set",), ("stream",)])
def test_traffic_uses_the_client_of_the_driver(arguments):
    class Lacking(Client):
        pass

    inner = Idle()
    inner.driver.clients = {"kv": Lacking, "stream": Lacking}
    with pytest.raises(ValueError, match="needs Lacking to implement"):
        fixture_over(inner).traffic(*arguments)


def test_a_workload_with_fixed_keys_runs_once_on_a_cluster():
    cluster = fixture_over(Idle())
    cluster.traffic("txn", "set")
    cluster.traffic("set")
    with pytest.raises(ValueError, match="txn already ran"):
        cluster.traffic("txn")


@pytest.mark.full
def test_named_workloads_run_twice_without_sharing_keys(simulate):
    async def body(cluster):
        for _ in range(2):
            async with cluster.traffic("set", "kv") as traffic:
                await traffic.progress(more=20)
            await traffic.assert_valid()
        return {op.key.split(".")[0] for op in cluster.records.history}

    assert simulate(body) == {"traffic-1-set", "traffic-1-kv", "traffic-2-set", "traffic-2-kv"}


def test_watch_reports_the_error_that_ended_its_sampling():
    class Broken(Idle):
        answers_at_once = True

        async def _ask(self, node, *, digest):
            raise RuntimeError("a bug in the driver")

    async def watch():
        async with fixture_over(Broken()).watch():
            await asyncio.sleep(0)

    with pytest.raises(RuntimeError, match="a bug in the driver"):
        asyncio.run(watch())
