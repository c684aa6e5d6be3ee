"""Maelstrom node programs: for each workload a correct node is VALID, and one with a planted bug is INVALID."""

import sys
from pathlib import Path

import pytest
from tests import warm

from seatrial import scenario
from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.gossip import Broadcasts, TotalAvailability
from seatrial.env import Rng
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.cluster.node import Node
from seatrial.harness.drivers.maelstrom import driver
from seatrial.harness.drivers.maelstrom.router import topology_of
from seatrial.harness.drivers.maelstrom.services import STALE_STATES, services
from seatrial.harness.drivers.registry import by_name
from seatrial.harness.trial.judge.conditions import Claims, excused_kinds
from seatrial.harness.trial.live.phases import _missed_traffic
from seatrial.harness.workloads import runner
from seatrial.harness.workloads.node_choice import NodeChoice
from seatrial.harness.workloads.program import ProgramFailed
from seatrial.history import History, Op, OpType
from seatrial.lifetimes import cancellation
from seatrial.scenario import CheckFailed

NODE = Path(__file__).with_name("maelstrom_node.py")
BUGS = [
    ("echo", "truncates", "wrong-echo"),
    ("unique-ids", "counts", "duplicated"),
    ("broadcast", "no-retry", "lost"),
    ("g-set", "no-retry", "lost"),
    ("g-counter", "no-retry", "out-of-bounds"),
    ("pn-counter", "no-retry", "out-of-bounds"),
    ("kafka", "commits-ahead", "uncommitted-offset"),
    ("kafka", "local", "lost-write"),
    ("lin-kv", "local", "nonlinearizable"),
    ("lin-kv", "lww-kv", "nonlinearizable"),
    ("txn-list-append", "local", "incompatible-order"),
    ("txn-rw-register", "local", "G"),
]


@pytest.fixture(autouse=True)
def short_recovery(monkeypatch):
    monkeypatch.setattr(driver, "RECOVERY_S", 1.0)


async def partition(cluster, traffic):
    async with cluster.isolate(1):
        await traffic.progress(more=250, timeout=120)


def run(workload, bug="", fault=partition, **settings):
    """Run a workload through a fault, check it, and return the cluster's records."""

    async def body():
        system = f"maelstrom:{sys.executable} -IS {NODE} {workload} {bug}"
        async with scenario.local(system=system, **settings) as cluster:
            async with cluster.traffic(workload, rate=400) as traffic:
                await fault(cluster, traffic)
                await traffic.progress(more=30, timeout=120)
            await traffic.assert_valid()
            return cluster.records

    return cancellation.run(body())


@pytest.mark.full
@pytest.mark.parametrize(("workload", "bug", "anomaly"), BUGS)
@pytest.mark.sampled(2)
def test_a_correct_node_passes_and_a_planted_bug_is_found(workload, bug, anomaly, monkeypatch):
    run(workload)
    monkeypatch.setattr(runner, "QUIET_S_MAX", 0.5)
    with pytest.raises(CheckFailed) as failed:
        run(workload, bug)
    assert any(one.name.startswith(anomaly) for verdict in failed.value.verdicts for one in verdict.anomalies)


@pytest.mark.full
def test_ids_from_the_timestamp_oracle_are_unique():
    run("unique-ids", "lin-tso")


@pytest.mark.full
def test_a_run_reports_its_messages_per_operation(tmp_path):
    system = f"maelstrom:{sys.executable} -IS {NODE} unique-ids lin-tso"
    options = ["--system", system, "--workload", "unique-ids", "--nodes", "1", "--duration", "1s", "--out", tmp_path]
    done = warm.run([*warm.SEATRIAL, "run", "--faults", "none", *options])
    assert "2 messages per operation" in done.stdout, done.stdout + done.stderr


@pytest.mark.full
def test_a_power_failure_loses_only_what_was_not_synced(monkeypatch):
    async def blackout(cluster, traffic):
        if reason := cluster.unsupported_reason("power"):
            pytest.skip(reason)
        await traffic.progress(more=40, timeout=120)
        await cluster.power_failure()
        await cluster.start_all()

    # The restarted nodes gossip only if they get their topology again.
    run("broadcast", fault=blackout, needs=["power"])
    monkeypatch.setattr(runner, "QUIET_S_MAX", 0.5)
    with pytest.raises(CheckFailed, match="lost"):
        run("broadcast", "no-sync", fault=blackout, needs=["power"])


@pytest.mark.full
def test_a_partition_is_excused_only_if_the_nodes_never_talk():
    claims = Claims(kinds={"partition": ""})
    assert "partition" in excused_kinds(claims, run("unique-ids").faults)
    faults = run("g-set").faults
    assert faults[-1].bit and not excused_kinds(claims, faults)


def test_traffic_after_the_last_partition_withdraws_the_excuse():
    async def body():
        async with scenario.local(system=f"maelstrom:{sys.executable} -IS {NODE} g-set no-retry") as cluster:
            async with cluster.isolate(1):
                pass
            assert not list(_missed_traffic(cluster, cluster.records.faults))
            async with cluster.traffic("g-set", rate=400) as traffic:
                await traffic.progress(more=30, timeout=120)
            return list(_missed_traffic(cluster, cluster.records.faults))

    assert "no message during any partition, but did later" in cancellation.run(body())[0]


def test_a_client_returns_to_its_node_after_an_error():
    choice = NodeChoice([Node(id=1), Node(id=2)], Rng(1), start=0)
    choice.move_on()
    assert [choice.pick(None).id for _ in range(3)] == [2, 1, 1]


def test_up_refuses_nodes_that_no_client_can_reach():
    with pytest.raises(CannotRunHere, match="no address for a client"):
        run("echo", well_known=True)


def test_a_node_that_logs_to_stdout_gets_no_verdict():
    with pytest.raises(ProgramFailed, match=r"node \d \(n\d\) .*printed .*hello"):
        run("echo", "chatters")


@pytest.mark.parametrize(
    ("system", "options", "message"),
    [
        ("maelstrom:", {}, "has no command"),
        ("maelstrom:node {dir}", {}, "unknown placeholders: dir"),
        ("maelstrom:node", {"latncy": "1"}, "did you mean 'latency'"),
        ("maelstrom:node", {"latency": "5000"}, "at most 1s"),
        ("maelstrom:node", {"topology": "ring"}, "choose from grid, line"),
    ],
)
def test_a_bad_description_is_rejected(system, options, message):
    with pytest.raises(ValueError, match=message):
        by_name(system, None, options)


@pytest.mark.parametrize(
    ("shape", "neighbors"),
    [
        ("grid", ["13", "024", "1", "04", "13"]),
        ("line", ["1", "02", "13", "24", "3"]),
        ("tree", ["12", "034", "0", "1", "1"]),
        ("tree4", ["1234", "0", "0", "0", "0"]),
        ("total", ["1234", "0234", "0134", "0124", "0123"]),
    ],
)
def test_topologies(shape, neighbors):
    assert topology_of(shape, range(1, 6)) == {f"n{n}": [f"n{m}" for m in some] for n, some in enumerate(neighbors)}


def reads_after_writes(service):
    """Return what another node reads after each of 300 writes, and 300 times more at the end."""
    store, seen = services(Rng(1))[service], []
    for value in range(600):
        store("n0", {"type": "write", "key": "k", "value": value}) if value < 300 else None
        seen.append(store("n1", {"type": "read", "key": "k"}).get("value", -1))
    return seen


def test_each_store_is_as_weak_as_its_name_says():
    latest = [min(value, 299) for value in range(600)]
    assert reads_after_writes("lin-kv") == latest
    sequential, eventual = reads_after_writes("seq-kv"), reads_after_writes("lww-kv")
    assert sequential == sorted(sequential) != latest
    assert max(new - old for new, old in zip(latest, sequential, strict=True)) < STALE_STATES
    assert eventual != sorted(eventual)
    assert sequential[-1] == eventual[-1] == 299


def test_the_services_answer_with_maelstroms_codes():
    store, oracle = (services(Rng(1))[name] for name in ("lin-kv", "lin-tso"))
    cas = {"type": "cas", "key": [1], "from": 1, "to": True}
    requests = [cas, cas | {"create_if_not_exists": True}, cas, {"type": "write"}, {"type": "ts"}]
    assert [store("n0", request).get("code") for request in requests] == [20, None, 22, 12, 10]
    assert [oracle("n0", {"type": "ts"})["ts"] for _ in range(3)] == [0, 1, 2]


def history_of(*operations):
    """Build a history from (time in ms, f, argument, outcome, result)."""
    history = History()
    for client, (time_ms, f, argument, outcome, result) in enumerate(operations):
        for kind, value in ((OpType.INVOKE, argument), (OpType(outcome), result)):
            history.append(Op(index=len(history), time_ns=time_ms * 10**6, client=client, type=kind, f=f, value=value))
    return Evidence(history=history)


def test_the_figures_of_a_broadcast():
    sent = [(0, "broadcast", 1, "ok", 1), (10, "broadcast", 2, "ok", 2), (20, "broadcast", 3, "ok", 3)]
    stale = [(100, "read", None, "ok", [3]), (400, "read", None, "ok", [2, 3])]
    final = [(2000, "read", None, "ok", [1, 2, 3])]
    verdict = Broadcasts().check(history_of(*sent, *stale, *final))
    assert verdict.validity is Validity.VALID
    assert (verdict.stats["stable_ms_median"], verdict.stats["stable_ms_max"]) == (90, 400)
    assert Broadcasts().check(history_of(*sent, (30, "read", None, "ok", [1, 2, 3]))).validity is Validity.UNKNOWN


@pytest.mark.parametrize(("outcome", "validity"), [("ok", Validity.VALID), ("info", Validity.INVALID)])
def test_total_availability(outcome, validity):
    assert TotalAvailability().check(history_of((0, "generate", None, outcome, 1))).validity is validity
