"""Finds out why the faults of a test could not work, so that the test does not pass without having tested anything.

Invariant: an obstacle is something that was observed. A fault that merely met no traffic has none.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Final, cast

from seatrial.checkers.access import access_of
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.environments.local.bypass import Sockets, describe_bypasses
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.process_tree import family
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.trial.live.probes import Probes
from seatrial.history import FaultEvent, OpType
from seatrial.scenario import ScenarioCluster

BYPASSED: Final = "a network fault cannot work, because the nodes bypass the proxies"
# The evidence of faults that could not reach what they were meant to hit, and what it means.
OUT_OF_REACH: Final = {
    "calls_unexamined": "the system calls of its targets could not be examined",
    "processes_not_skewed": "the clocks of its targets could not be changed",
    "connections_unreadable": "the connections of the clients could not be read",
    "failures": "each of its requests failed",
}
NO_FILES: Final = (
    "no node was seen to write to its data directory, although writes were acknowledged; "
    "let the nodes keep their data in {data_dir}"
)


async def direct_peer_connections(cluster: ScenarioCluster) -> list[str]:
    """Describe the open connections that reach another node's port for peers without its proxy."""
    inner = _with_proxied_links(cluster)
    if inner is None:
        return []
    pids = {node: family(inner.node_state(node).pid) for node in inner.running()}
    try:
        sockets = await asyncio.to_thread(Sockets, pids)
    except PermissionError:  # `bypasses_of` reports that, if the faults have no effect.
        return []
    ports = inner.driver.ports
    for_peers = {ports[name] for name in inner.driver.linked_ports if name in ports}
    direct = [bypass for bypass in sockets.bypasses() if bypass.protocol == "tcp" and bypass.port in for_peers]
    return [f"{BYPASSED}: {text}" for text in describe_bypasses(direct, ports)]


async def bypasses_of(cluster: ScenarioCluster, *, faults_took_effect: bool) -> list[str]:
    """Describe the traffic that the test's network faults have missed.

    If no fault took effect, any direct traffic counts, and the nodes may be paused to catch brief connections.
    """
    inner = _with_proxied_links(cluster)
    if inner is None or faults_took_effect:
        return await direct_peer_connections(cluster)
    try:
        return [f"{BYPASSED}: {text}" for text in await Probes(inner, FaultPlan.from_data([])).find_bypasses()]
    except ClusterError as error:
        return [f"the network faults had no effect, and the nodes' connections could not be examined: {error}"]


def _with_proxied_links(cluster: ScenarioCluster) -> ProcessCluster | None:
    inner = cast(ProcessCluster, cluster._inner)
    return inner if inner.proxies is not None and not inner.has_packets else None


def obstacles_in_evidence(cluster: ScenarioCluster) -> Iterator[str]:
    """Describe each healed fault that had no effect because it could not reach its targets."""
    heals = [event for event in cluster.records.faults if event.type == "heal"]
    for heal in heals:
        if heal.bit is False and (obstacle := _obstacle_of(heal)):
            yield f"the fault '{heal.description}' could not work: {obstacle}"
    if _has_data_elsewhere(cluster):
        yield f"a power failure cannot lose anything: {NO_FILES}"


def _obstacle_of(heal: FaultEvent) -> str:
    evidence = heal.evidence or {}
    note = str(evidence.get("note", ""))
    if heal.has(Trait.LOSES_UNSYNCED_DATA):
        return "" if "unused" in evidence else note
    meanings = [meaning for name, meaning in OUT_OF_REACH.items() if evidence.get(name)]
    return "; ".join(filter(None, [*meanings, note])) if meanings else ""


def _has_data_elsewhere(cluster: ScenarioCluster) -> bool:
    """Return whether all nodes were without power at once after an acknowledged write, and none had written a file."""
    events = [event for event in cluster.records.faults if event.has(Trait.LOSES_UNSYNCED_DATA)]
    if not events or cluster.companions or any(event.bit for event in events):
        return False
    without_power: set[int] = set()
    blackout_ns = 0
    for event in events:
        if event.type == "heal":
            without_power.difference_update(event.targets)
        elif event.type == "inject":
            without_power.update(event.targets)
        if without_power.issuperset(cluster.nodes):
            blackout_ns = event.time_ns
    if without_power:  # The evidence of a fault is known only once it has been healed.
        return False
    earlier = (op for op in cluster.records.history if op.time_ns < blackout_ns)
    return any(op.type is OpType.OK and access_of(op) == "write" for op in earlier)
