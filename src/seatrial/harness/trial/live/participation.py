"""Observes whether each node has exchanged any byte with another, and whether the silent ones store anything."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from pathlib import Path

from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.trial.judge.participation import Participation


async def observe_participation(
    cluster: ProcessCluster, since_ns: int, find_direct_contacts: Callable[[], Awaitable[Collection[int]]]
) -> Participation | None:
    """Return None if the cluster does not show it. The load began at the wall time `since_ns`. Raises ClusterError."""
    if len(cluster.nodes) == 1 or cluster.driver.companions or cluster.driver.named_nodes:
        return None  # Such nodes may talk only to another service.
    silent = await cluster.silent_nodes()
    if silent is None:
        return None
    if silent and cluster.proxies is not None:
        silent = silent.difference(await find_direct_contacts())
    nodes = sorted(silent)
    return Participation(
        silent=nodes,
        writing=[node for node in nodes if _has_changed(cluster.data_directory(node), since_ns)],
        restarted=[node for node in nodes if cluster.node_state(node).incarnation > 1],
    )


def _has_changed(directory: Path, since_ns: int) -> bool:
    try:
        return any(path.lstat().st_mtime_ns > since_ns for path in directory.rglob("*"))
    except OSError:  # The node has just removed a file, or hides its files.
        return True
