"""Systems that a name alone puts on trial, each beside a setting that loses data."""

from __future__ import annotations

import asyncio
import fcntl
import os
import subprocess
import sys
from pathlib import Path

import psutil
import pytest
from tests import warm

from seatrial.api import Address, Node
from seatrial.harness.cluster.driver import driver_lacks
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.drivers.registry import BUILT_IN, by_name, systems
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared

UNSYNCED = ("--nodes", "1", "--faults", "power-failure", "--duration", "6s", "--option")

pytestmark = [pytest.mark.slow, pytest.mark.external]


def exit_status(system: str, directory: Path, *words: str) -> tuple[int, str]:
    if missing := next(entry.unavailable for entry in systems() if entry.name == system):
        pytest.skip(str(missing))
    command = [*warm.SEATRIAL, "run", "--faults", "none", "--system", system, "--seed", "1", *words]
    done = warm.run(command, cwd=directory, timeout=400)
    return done.returncode, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("system", "faults"),
    [
        ("hashicorp-raft", "kill,partition"),
        ("nats", "kill:leader,partition"),
        ("openraft", "kill,partition,maintenance,transfer-leadership"),
        ("openraft", "kill,partition,maintenance --system-version 0.9.24"),
        # With the small batches of this seed, a former leader never catches up (see the known bugs).
        pytest.param("pysyncobj", "kill:leader,isolate --option appendEntriesBatchSizeBytes=65536", id="pysyncobj"),
        ("rabbitmq", "partition,maintenance,transfer-leadership"),
        ("zookeeper", "kill,partition"),
    ],
)
def test_it_keeps_what_it_acknowledged(system: str, faults: str, tmp_path: Path) -> None:
    status, said = exit_status(system, tmp_path, "--faults", *faults.split(), "--duration", "7s", "--rate", "50")
    assert status == 0, said


@pytest.mark.parametrize(
    ("system", "words"),
    [
        ("etcd", "--workload kv,operations --faults replace-node --option peer_auto_tls=true"),
        ("galera", "--faults wipe"),
        ("kafka", "--workload log --faults kill --option sasl.mechanism.inter.broker.protocol=PLAIN"),
        # After a kill, the operations can meet the bug of the full time index (see the known bugs).
        ("kafka", "--workload log,operations --faults pause --option sasl.mechanism.inter.broker.protocol=PLAIN"),
        ("kafka", "--faults replace-node --option sasl.mechanism.inter.broker.protocol=PLAIN"),
        ("mongodb", "--faults replace-node"),
        ("nats", "--workload stream --faults replace-node,wipe --option cipher=aes"),
        # With replicas, the operations can meet the race of interest retention (see the known bugs).
        ("nats", "--workload stream,operations --nodes 1 --faults pause --option cipher=aes"),
        ("openraft", "--faults replace-node"),
        ("patroni", "--faults replace-node:leader"),
        ("pysyncobj", "--faults replace-node:leader"),
        ("rabbitmq", "--faults replace-node:leader --system-version 4.2.5"),
        ("zookeeper", "--workload kv,operations --faults replace-node,wipe --option quorum.auth.enableSasl=true"),
        ("zookeeper", "--faults invalid-requests,kill"),
    ],
)
def test_its_operations_and_members_pass_with_its_security_settings(system: str, words: str, tmp_path: Path) -> None:
    status, said = exit_status(system, tmp_path, *words.split(), "--duration", "8s", "--rate", "20")
    assert status == 0, said
    assert "never answered" not in said


@pytest.mark.parametrize(
    ("version", "options", "can_replace"),
    [
        (None, {}, True),
        ("3.9.1", {}, True),
        ("3.8.1", {}, False),
        (None, {"kraft.version": "0"}, False),
        (None, {"upgrade_from": "3.8.1"}, False),
    ],
)
def test_kafka_replaces_nodes_only_if_its_quorum_can_be_dynamic(version, options, can_replace):
    assert (driver_lacks(by_name("kafka", version, options), "membership") is None) == can_replace


@pytest.mark.parametrize(
    ("version", "options", "can_replace"),
    [
        ("4.2.5", {}, True),
        ("4.10", {}, True),
        ("4.1.3", {}, False),
        (None, {}, False),
        ("4.2.5", {"queue_type": "classic"}, False),
        ("4.2.5", {"upgrade_from": "4.1.3"}, False),
    ],
)
def test_rabbitmq_replaces_nodes_only_if_raft_stores_its_members(version, options, can_replace):
    assert (driver_lacks(by_name("rabbitmq", version, options), "membership") is None) == can_replace


@pytest.mark.parametrize(("fault", "is_static"), [("kill", True), ("replace-node", False)])
def test_kafka_keeps_its_static_quorum_unless_a_node_is_replaced(fault, is_static, tmp_path):
    driver = Prepared.of(Trial(system="kafka", faults=(fault,)), with_workloads=False).driver
    ports = {name: Address("127.0.0.1", number) for name, number in driver.ports.items()}
    reached = {name: {1: address} for name, address in ports.items()}
    driver.configure(Node(id=1, ports=ports, peers=reached["peer"], reached=reached, directory=tmp_path))
    assert ("controller.quorum.voters=" in (tmp_path / "conf").read_text()) == is_static


@pytest.mark.parametrize("system", BUILT_IN)
def test_a_requested_version_is_fetched_or_rejected_but_never_ignored(system):
    driver = by_name(system, "98.7.6", {})
    assert "98.7.6" in f"{driver.unavailable()} {driver.packages()}"


def test_a_directory_with_the_name_of_a_client_library_does_not_hide_it(tmp_path):
    (tmp_path / "nats").mkdir()
    code = "from seatrial.harness.drivers.registry import by_name; print(by_name('nats', None, {}).name)"
    assert subprocess.check_output([sys.executable, "-c", code], cwd=tmp_path, text=True) == "nats\n"


def test_the_nodes_of_pysyncobj_import_the_requested_version():
    async def environment_of_a_node():
        async with spawn_cluster(ClusterSpec(system="pysyncobj", version="0.3.15", nodes=2)) as cluster:
            return psutil.Process(cluster.node_state(1).pid).environ()

    command = [sys.executable, "-c", "from pysyncobj.version import VERSION; print(VERSION)"]
    assert subprocess.check_output(command, env=asyncio.run(environment_of_a_node()), text=True) == "0.3.15\n"


def test_pysyncobj_does_not_report_a_term_that_it_is_still_storing():
    """A kill at that moment takes the term back, although the node has never used it."""

    async def terms_before_and_while_storing():
        async with spawn_cluster(ClusterSpec(system="pysyncobj", version="0.3.17", nodes=1)) as cluster:
            await cluster.wait_for_leader(60)
            (before,) = await cluster.status(1, timeout=60)
            await cluster.kill(1)
            # The node writes its next term to this file. A full pipe in its place blocks that write.
            os.mkfifo(path := cluster.addresses(1).directory / "data.journal.meta.tmp")
            with path.open("r+b", buffering=0) as pipe:
                pipe.write(bytes(fcntl.fcntl(pipe, fcntl.F_GETPIPE_SZ)))
                await cluster.start(1)
                descriptors = Path(f"/proc/{cluster.node_state(1).pid}/fd")
                while path.resolve() not in [Path(os.path.realpath(link)) for link in descriptors.iterdir()]:
                    await asyncio.sleep(0.05)
                (storing,) = await cluster.status(1, timeout=60)
                await cluster.kill(1)
            return before.term, storing.term

    assert asyncio.run(terms_before_and_while_storing()) == (1, 1)


@pytest.mark.parametrize(
    ("version", "drawn"), [("2.8.4", set()), ("2.9.3", {"cipher"}), ("2.10.22", {"cipher", "sync_interval"})]
)
def test_nats_gets_only_the_settings_that_its_release_knows(version: str, drawn: set[str], tmp_path: Path) -> None:
    pytest.importorskip("nats")
    driver = by_name("nats", version, {})
    assert {*driver.tunables, *driver.explore_options} & {"cipher", "sync_interval"} == drawn
    driver.configure(Node(id=1, directory=tmp_path))
    assert "sync_interval" not in (tmp_path / "nats.conf").read_text()


def test_a_nats_server_that_restarts_without_its_peers_does_not_lead():
    """Until a recovered stream has its Raft group again, the monitoring page names its own server as the leader."""

    async def statuses_of_a_lone_server():
        async with spawn_cluster(ClusterSpec(system="nats")) as cluster:
            await cluster.wait_for_consensus(60)
            await cluster.kill_all()
            await cluster.start(1)
            seen = []
            while len(seen) < 20:
                seen += [status for status in await cluster.status(1) if status.error is None]
                await asyncio.sleep(0.05)
            return seen

    assert {status.leader for status in asyncio.run(statuses_of_a_lone_server())} == {None}


def test_mongodb_is_linearizable_with_its_strongest_settings(tmp_path: Path) -> None:
    status, said = exit_status("mongodb", tmp_path, "--faults", "none", "--duration", "3s")
    assert status == 0, said


@pytest.mark.parametrize(
    ("system", "option"),
    [
        ("hashicorp-raft", "sync=false"),
        ("rabbitmq", "wal_sync_method=none"),
        # With this seed's frequent snapshots, the power failure leaves empty log files, and the server does not start.
        ("zookeeper", "forceSync=no --option snapCount=100000"),
    ],
)
def test_what_is_not_synced_is_lost_with_the_power(system: str, option: str, tmp_path: Path) -> None:
    status, said = exit_status(system, tmp_path, *UNSYNCED, *option.split())
    assert status == 1 and ("\nlost" in said or "nonlinearizable" in said), said
