"""Companion services, which run beside each node and have their own faults."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path

import httpx
import pytest

from seatrial.api import Companion, Driver, Rng
from seatrial.cli.parser import run_arguments
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.drivers.registry import by_name
from seatrial.harness.environments.local.netns.client import unavailable as without_namespaces
from seatrial.harness.environments.local.process_tree import inspect
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.faults.base import injected
from seatrial.harness.faults.plan import build_fault
from seatrial.harness.trial.judge.checking import verdict_of_exits
from seatrial.harness.trial.settings.resolver import resolve

NODE = Path(__file__).parents[1] / "cluster" / "testdata" / "dummy_node.py"
WAIT_S = 60


def describe(file: Path, peer: int, *, links: str = "per_destination", more: str = "") -> str:
    """Write a system whose nodes send heartbeats and report the nodes that they have heard from."""
    command = [sys.executable, "-I", "-S", str(NODE), "{node}", "{data_dir}", "{peer_address}", "{http_address}"]
    file.write_text(
        f'name = "{file.stem}"\nlinks = "{links}"\ncommand = {json.dumps([*command, "{peers}"])}\n'
        f"ports = {{ peer = {peer}, http = {peer + 500} }}\n"
        'peers = { format = "{node}={address}" }\nendpoints = { http = "http://{http_address}" }\n'
        f'health = {{ url = "http://{{http_address}}/status" }}\n{more}'
    )
    return str(file)


def with_registry(directory: Path, links: str = "per_destination") -> str:
    describe(directory / "registry.toml", 7100, links=links)
    more = '[environment]\nREGISTRY = "{registry_http_address}"\n[companions.registry]\nsystem = "registry.toml"\n'
    return describe(directory / "store.toml", 7000, links=links, more=more)


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(WAIT_S):
        while not condition():
            await asyncio.sleep(0.02)


async def until_hears(cluster: Cluster, node: int, expected: list[int]) -> None:
    async with httpx.AsyncClient(trust_env=False, verify=False, timeout=WAIT_S) as http, asyncio.timeout(WAIT_S):
        while (await http.get(f"{cluster.http_url(node)}/status")).json()["raft"]["heard"] != expected:
            await asyncio.sleep(0.02)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("environment", "links"), [("local", "per_destination"), ("local", "per_link"), ("netns", "per_link")]
)
def test_a_companion_fails_separately_from_its_node_but_shares_its_network(environment, links, tmp_path) -> None:
    if environment == "netns" and (reason := without_namespaces()):
        pytest.skip(reason)
    spec = ClusterSpec(system=with_registry(tmp_path, links), nodes=2, environment=environment)

    async def scenario() -> list[int]:
        async with spawn_cluster(spec) as cluster:
            registry = cluster.companions["registry"]
            assert cluster.command(1).environment["REGISTRY"] in registry.http_url(1)
            await until_hears(registry, 1, [1, 2])
            async with cluster.isolate(2):
                await until_hears(registry, 1, [1])

            await cluster.kill(2)
            assert not cluster.still_serving(2)
            await registry.restart(1)  # Its new connections need the proxy of node 2.
            await until_hears(registry, 2, [1, 2])
            await cluster.start(2)

            before = cluster.node_state(2)
            for kind in ("kill-companion", "pause-companion"):
                async with injected(build_fault(kind, {}), cluster, [2], Rng(1)) as injection:
                    await until_hears(registry, 1, [1])
                    await until_hears(cluster, 1, [1, 2])
                assert injection.bit and injection.evidence["service"] == "registry"
                await until_hears(registry, 1, [1, 2])
            assert cluster.node_state(2) == before and not cluster.crashes()
            return [registry.node_state(node).pid for node in registry.nodes]

    assert not any(map(inspect, asyncio.run(scenario())))


@pytest.mark.slow
@pytest.mark.full
def test_the_crash_of_a_companion_is_reported_and_healing_restarts_it(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with spawn_cluster(ClusterSpec(system=with_registry(tmp_path), nodes=1)) as cluster:
            registry = cluster.companions["registry"]
            os.kill(registry.node_state(1).pid, signal.SIGUSR1)
            await until(cluster.crashes)
            (anomaly,) = verdict_of_exits(cluster.crashes()).anomalies
            assert anomaly.message.startswith("registry on node 1 was killed by signal")
            await cluster.heal_everything(WAIT_S)
            assert registry.running() == (1,)
            wrong = build_fault("kill-companion", {"service": "registri"})
            assert "did you mean 'registry'" in (wrong.unavailable(cluster) or "")

    asyncio.run(scenario())


class Broken(Driver):
    ports = {"peer": 7100}

    def start(self, node):
        return ["sh", "-c", "echo no licence >&2; exit 3"]


class NeedsBroken(Driver):
    companions = {"broken": Companion(Broken)}


@pytest.mark.slow
def test_a_companion_that_does_not_start_is_named_with_its_log() -> None:
    async def scenario() -> None:
        async with spawn_cluster(ClusterSpec(system=f"{__file__}:NeedsBroken", nodes=1)):
            pass

    with pytest.raises(ClusterError, match=r"(?s)the companion broken did not start.*status 3.*no licence"):
        asyncio.run(scenario())


@pytest.mark.parametrize(
    ("links", "table", "error"),
    [
        ("per_link", 'system = "etcd"', 'must set links = "per_destination"'),
        ("per_destination", 'system = "etdc"', "did you mean 'etcd'"),
        ("per_destination", 'sytem = "etcd"', "did you mean 'system'"),
        ("per_destination", "system = 3", "expected the name of a system"),
        ("per_destination", 'system = "store.toml"', "cannot have companions of its own"),
        ("per_destination", 'system = "twin.toml"', r"port peer \(7000\) conflicts with the port peer"),
    ],
)
def test_an_invalid_companion_is_rejected(links: str, table: str, error: str, tmp_path: Path) -> None:
    describe(tmp_path / "twin.toml", 7000)
    with pytest.raises(ValueError, match=error):
        by_name(describe(tmp_path / "store.toml", 7000, links=links, more=f"[companions.other]\n{table}\n"), None, {})


def test_only_a_system_with_a_companion_gets_its_faults(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def all_faults(system: str) -> set[str]:
        return set(resolve({"system": system, "faults": ("all",)}).faults)

    alone = describe(tmp_path / "alone.toml", 7000)
    assert all_faults(with_registry(tmp_path)) - all_faults(alone) == {"kill-companion", "pause-companion"}
    assert run_arguments(["run", "--system", alone, "--faults", "kill-companion", "--out", str(tmp_path / "o")]) == 64
    assert "has no companion service" in capsys.readouterr().err


class ReportsSources(Driver):
    """Each node connects from its own address, and writes down the source address of the connection that it accepts."""

    links = "per_destination"
    SCRIPT = """if True:
        import pathlib, socket, sys, time
        host, port, peer, result = sys.argv[1:]
        server = socket.create_server((host, int(port)))
        while True:
            try:
                socket.create_connection((peer, int(port)), source_address=(host, 0)).close()
            except OSError:
                pass
            server.settimeout(0.05)
            try:
                with open(result, "a") as file:
                    print(server.accept()[1][0], file=file)
            except TimeoutError:
                pass
    """

    def start(self, node):
        peer = node.peer(3 - node.id).host
        return [sys.executable, "-I", "-S", "-c", self.SCRIPT, *node.address(), peer, node.directory / "sources"]


@pytest.mark.slow
@pytest.mark.full
def test_a_node_that_binds_its_source_address_appears_to_connect_from_its_advertised_address() -> None:
    async def scenario() -> None:
        async with spawn_cluster(ClusterSpec(system=f"{__file__}:ReportsSources", nodes=2)) as cluster:
            sources, advertised = cluster.data_directory(1) / "sources", cluster.places[0].peer(2).host
            await until(lambda: sources.exists() and advertised in sources.read_text().split())

    asyncio.run(scenario())
