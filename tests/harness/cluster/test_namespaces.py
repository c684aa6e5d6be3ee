"""Nodes in network namespaces of their own: every packet can be cut, lost, delayed and doubled, and clients get in."""

from __future__ import annotations

import asyncio
import ctypes
import os
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import httpx
import pytest

from seatrial.harness.cluster.errors import CannotRunHere, ClusterError
from seatrial.harness.cluster.node import Address
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.linux import ptrace
from seatrial.harness.environments.local.netns.client import COMMAND, unavailable
from seatrial.harness.environments.local.process import die_with_parent
from seatrial.harness.environments.spawn import spawn_cluster

pytestmark = [pytest.mark.slow, pytest.mark.skipif(unavailable() is not None, reason=str(unavailable()))]
TESTDATA = Path(__file__).parent / "testdata"
CAP_NET_ADMIN, CAP_SYS_ADMIN, PR_CAPBSET_DROP = 12, 21, 24
QUESTIONS = 40

# Answers every datagram at a port that no driver names, and prints a dot after each answer.
ANSWERING = """
import socket, sys
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.bind(("0.0.0.0", 9999))
print("ready", flush=True)
while True:
    data, who = s.recvfrom(99)
    s.sendto(data, who)
    print(end=".", flush=True)
"""
# Asks so many times; prints how many answers came, and after how long the first.  It waits so long for another one.
ASKING = """
import socket, sys, time
address, questions, wanted, patience_s = sys.argv[1], *map(float, sys.argv[2:])
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
s.settimeout(patience_s)
begun = time.monotonic()
for number in range(int(questions)):
    s.sendto(b"%d" % number, (address, 9999))
answers, first = 0, 0
try:
    while answers < wanted:
        s.recv(99)
        first = first or time.monotonic() - begun
        answers += 1
except TimeoutError:
    pass
print(answers, first)
"""


def with_nodes(scenario: Callable[[ProcessCluster], Awaitable[None]], nodes: int = 2, *, boot: bool = True) -> None:
    async def run() -> None:
        spec = ClusterSpec(system=str(TESTDATA / "dummy.toml"), nodes=nodes, environment="netns")
        async with spawn_cluster(spec, boot=boot) as cluster:
            await scenario(cluster)

    asyncio.run(run())


def inside(cluster: ProcessCluster, node: int, program: str, *arguments: object) -> subprocess.Popen[str]:
    """A program beside the node, in its namespace."""
    assert cluster.network is not None
    return subprocess.Popen(
        [sys.executable, "-I", "-S", "-c", program, *map(str, arguments)],
        stdout=subprocess.PIPE,
        text=True,
        preexec_fn=die_with_parent(os.getpid(), cluster.network.namespace(node)),
    )


def host_of(cluster: ProcessCluster, node: int) -> str:
    return Address.of(cluster.addresses(node).peer).host


async def answers(
    cluster: ProcessCluster, *, at: str = "", wanted: int = QUESTIONS, patience_s: float = 20
) -> tuple[int, float]:
    """How many answers node 1 has from node 2 by UDP, or from this address, and after how many seconds the first."""
    asking = inside(cluster, 1, ASKING, at or host_of(cluster, 2), QUESTIONS, wanted, patience_s)
    count, first = (await asyncio.to_thread(asking.communicate))[0].split()
    return int(count), float(first)


async def silence(cluster: ProcessCluster, at: str = "") -> bool:
    """Whether nobody answers."""
    return (await answers(cluster, at=at, patience_s=0.5))[0] == 0


@pytest.mark.full
def test_every_packet_of_a_link_is_cut_lost_delayed_or_doubled() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        answering = inside(cluster, 2, ANSWERING, host_of(cluster, 2))
        try:
            assert answering.stdout is not None and answering.stdout.readline() == "ready\n"
            assert (await answers(cluster))[0] == QUESTIONS
            async with cluster.cut(2, 1) as cut:
                assert await silence(cluster)
                # Keep the cut until node 2 has answered both rounds of questions.
                await asyncio.wait_for(asyncio.to_thread(answering.stdout.read, 2 * QUESTIONS), 30)
            assert cut.by_link["2->1"]["bytes_held"], "the questions arrived, and were answered"
            async with cluster.cut(1, 2, mode="reset") as cut:
                assert await silence(cluster)
            assert cut.bit and cut.evidence["packets_dropped"] >= QUESTIONS
            async with cluster.packet_loss([(1, 2)], percent=50) as lost:
                assert 0 < (await answers(cluster, patience_s=3))[0] < QUESTIONS
            assert lost.bit
            async with cluster.packet_duplication([(1, 2), (2, 1)], percent=100) as twice:
                assert (await answers(cluster, wanted=4 * QUESTIONS))[0] == 4 * QUESTIONS
            assert twice.evidence["packets_duplicated"] >= 3 * QUESTIONS
            async with cluster.latency([(1, 2), (2, 1)], 100, 20) as slow:
                count, first_s = await answers(cluster)
                assert count == QUESTIONS and first_s >= 0.16
            assert slow.bit
            everybody = host_of(cluster, 2).rpartition(".")[0] + ".255"
            assert await silence(cluster, everybody), "what no link carries could not be cut"
            assert (await answers(cluster))[0] == QUESTIONS, "all of it is over"
        finally:
            answering.kill()
            answering.communicate()

    with_nodes(scenario, boot=False)


@pytest.mark.full
def test_clients_outside_reach_a_node_exactly_while_it_listens() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        async with httpx.AsyncClient(trust_env=False, timeout=20) as http:
            url = f"{cluster.http_url(1)}/health"
            async with cluster.isolate(1):
                assert (await http.get(url)).status_code == 200, "clients are not cut off"
            await cluster.kill(1)
            deadline = time.monotonic() + 10
            while True:
                try:
                    await http.get(url)
                except httpx.ConnectError:
                    break
                except httpx.TransportError:  # it was let in when the node had just ended
                    assert time.monotonic() < deadline
            await cluster.start(1)
            assert (await http.get(url)).status_code == 200

    with_nodes(scenario)


@pytest.mark.full
@pytest.mark.parametrize("mode", ["hold", "timeout", "reset"])
def test_nodes_agree_again_after_a_cut(mode: str) -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        await cluster.wait_for_consensus(20)
        links = cluster.links_of(3)
        async with cluster.timeout(links) if mode == "timeout" else cluster.cut_links(links, mode=mode) as cut:
            assert cluster.connected_majority() == (1, 2)
            await asyncio.sleep(1)
        assert cut.bit
        await cluster.wait_for_consensus(20)

    with_nodes(scenario, nodes=3)


@pytest.mark.full
@pytest.mark.parametrize("privilege", [CAP_SYS_ADMIN, CAP_NET_ADMIN])
def test_who_may_not_make_network_namespaces_does_it_in_a_user_namespace(privilege: int) -> None:
    """As a user without privileges, and root in a container."""

    def without_privilege() -> None:
        ctypes.CDLL(None).prctl(PR_CAPBSET_DROP, privilege)

    tried = subprocess.run(COMMAND, capture_output=True, text=True, timeout=60, preexec_fn=without_privilege)
    assert not tried.stdout
    # What is done to a process that runs is done from outside its user namespace.
    how = "silent" if ptrace.unavailable() is None else "raise"
    harness = subprocess.Popen(
        [sys.executable, str(TESTDATA / "harness.py"), str(TESTDATA / "dummy.toml"), how, "netns"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=without_privilege,
    )
    said, errors = harness.communicate(timeout=60)
    assert said.startswith("{") and "the test failed" in errors, "all nodes were ready"


def test_without_namespaces_it_is_refused_with_what_to_allow() -> None:
    limit = Path("/proc/sys/user/max_net_namespaces")
    refused = subprocess.run(
        ["unshare", "--user", "--map-root-user", "sh", "-c", f'echo 0 > {limit} && exec "$@"', "sh", *COMMAND],
        capture_output=True,
        text=True,
        timeout=60,
    )
    if refused.stderr:
        pytest.skip(refused.stderr.strip())
    assert "network namespaces are refused here" in refused.stdout and "sysctl" in refused.stdout


def test_packets_are_lost_in_namespaces_alone() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        with pytest.raises(CannotRunHere, match="--env netns"):
            cluster.packet_loss([(1, 2)], percent=50)

    async def run() -> None:
        async with spawn_cluster(ClusterSpec(system=str(TESTDATA / "dummy.toml"), nodes=2), boot=False) as cluster:
            await scenario(cluster)

    asyncio.run(run())


def test_a_network_that_has_ended_is_told() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        (network,) = [process for process in cluster.processes.alive if process.name == "the network"]
        os.kill(network.pid, 9)
        with pytest.raises(ClusterError, match="the network"):
            async with cluster.isolate(1):
                pass
        await network.wait()
        assert [exited.who for exited in cluster.crashes()] == ["the network"]

    with_nodes(scenario, boot=False)
