"""Finds out why the faults of a test could not work, so that the test does not pass without having tested anything.

Invariant: an obstacle is something that was observed. A fault that merely met no traffic has none.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Final

from seatrial.fault_traits import Trait
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.environments.local.bypass import Sockets, describe_bypasses
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.process_tree import family
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.trial.live.probes import Probes
from seatrial.history import FaultEvent
from seatrial.scenario.cluster import ScenarioCluster
from seatrial.scenario.tracking import native_processes

ON_LINKS: Final = ("links", "messages")
ON_DISKS: Final = ("disks", "calls")
BYPASSED: Final = "a network fault cannot work, because the nodes bypass the proxies"
# The evidence of faults that could not reach what they were meant to hit, and what it means.
OUT_OF_REACH: Final = {
    "calls_unexamined": "the system calls of its targets could not be examined",
    "nodes_with_asynchronous_io": "the writes of its targets could not be tracked",
    "processes_not_skewed": "the clocks of its targets could not be changed",
    "connections_unreadable": "the connections of the clients could not be read",
    "failures": "each of its requests failed",
}


async def obstacles_of(cluster: ScenarioCluster) -> list[str]:
    """Return the reasons why some of the test's faults could not work."""
    obstacles = [*_obstacles_in_evidence(cluster), *cluster.data_reach.obstacles]
    last_events = {event.id: event for event in cluster.records.faults}

    def have_missed(needs: tuple[str, ...]) -> list[bool]:
        return [last_events[number].bit is False for number, need in cluster._faults.needs.items() if need in needs]

    on_disks = have_missed(ON_DISKS)
    if on_disks and all(on_disks) and (reach := await cluster.data_reach.examine()).misses_writes:
        obstacles.append(reach.describe_obstacle())
    if on_links := have_missed(ON_LINKS):
        obstacles += await _bypasses_of(cluster, faults_took_effect=not all(on_links))
    return obstacles


async def direct_peer_connections(cluster: ScenarioCluster) -> list[str]:
    """Describe the open TCP connections that reach another node without a proxy, except at its ports for clients."""
    inner = _with_proxied_links(cluster)
    if inner is None:
        return []
    pids = {node: family(inner.node_state(node).pid) for node in inner.running()}
    try:
        sockets = await asyncio.to_thread(Sockets, pids)
    except PermissionError:  # `_bypasses_of` reports that, if the proxies carry nothing.
        return []
    ports = inner.driver.ports
    for_clients = {number for name, number in ports.items() if name in inner.driver.client_ports}
    direct = [bypass for bypass in sockets.bypasses() if bypass.protocol == "tcp" and bypass.port not in for_clients]
    texts = describe_bypasses(direct, ports, has_system_file=isinstance(inner.driver, TomlDriver))
    return [f"{BYPASSED}: {text}" for text in texts]


async def _bypasses_of(cluster: ScenarioCluster, *, faults_took_effect: bool) -> list[str]:
    """Describe the traffic that the test's network faults have missed.

    If the proxies have carried nothing, any direct traffic counts, and nodes may be paused to catch brief connections.
    """
    inner = _with_proxied_links(cluster)
    if inner is None or inner.proxies is None:
        return []
    try:
        carried = None if faults_took_effect else await inner.proxies.carried_bytes()
        if carried is None or carried.total():
            return await direct_peer_connections(cluster)
        return [f"{BYPASSED}: {text}" for text in await Probes(inner, FaultPlan.from_data([])).find_bypasses()]
    except ClusterError as error:
        return [f"the network faults had no effect, and the nodes' connections could not be examined: {error}"]


def _with_proxied_links(cluster: ScenarioCluster) -> ProcessCluster | None:
    inner = native_processes(cluster._inner)
    return inner if inner is not None and inner.proxies is not None and not inner.has_packets else None


def _obstacles_in_evidence(cluster: ScenarioCluster) -> Iterator[str]:
    """Describe each healed fault that could not reach its targets. A power failure must reach all of them."""
    heals = [event for event in cluster.records.faults if event.type == "heal"]
    for heal in heals:
        if (heal.bit is False or heal.has(Trait.LOSES_UNSYNCED_DATA)) and (obstacle := _obstacle_of(heal)):
            yield f"the fault '{heal.description}' could not work: {obstacle}"


def _obstacle_of(heal: FaultEvent) -> str:
    evidence = heal.evidence or {}
    note = str(evidence.get("note", ""))
    meanings = [meaning for name, meaning in OUT_OF_REACH.items() if evidence.get(name)]
    return "; ".join(filter(None, [*meanings, note])) if meanings else ""
