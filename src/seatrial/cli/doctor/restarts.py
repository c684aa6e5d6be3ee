"""Restarts a node to find two habits that make later restarts look like bugs of the protocol."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from seatrial.harness.cluster.errors import ClusterError, NodeExited
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.lifetimes.cancellation import cancel_and_wait

POLL_S: Final = 0.005
START_S: Final = 5.0
JOIN_S: Final = 2.0  # A node that cannot join may first try for this long.
JOIN_ONCE: Final = (
    "let it join only while its data directory is empty, or move the arguments for joining to `first_command`, "
    'where "{*join_arguments}" marks their place'
)
REPORT_LOADED_TERM: Final = (
    "a run that sees this is INVALID with term-went-back. If the node has only not yet loaded its term, let its status "
    "fail until it has; if it does not store its term, that is a bug"
)


@dataclass(slots=True)
class Restart:
    """The behavior of a node just after a restart. `terms` has the first term that it reported for each group."""

    terms: dict[str, int] = field(default_factory=dict)
    exit: NodeExited | None = None


async def stumbles_at_restart(cluster: ProcessCluster) -> list[str]:
    """Restart the last node, first beside the others and then alone. The cluster is left without its majority."""
    driver, node = cluster.driver, cluster.nodes[-1]
    joins_again = len(cluster.nodes) > 1 and isinstance(driver, TomlDriver) and driver.joins_at_each_start
    terms = {status.group: status.term for status in await cluster.status(node) if status.term}
    if "kill" not in driver.survives_on_all_nodes or not (terms or joins_again):
        return []
    stumbles: dict[str, str] = {}
    for stopped, situation in ([node], "beside the others"), (cluster.nodes, "while the others were down"):
        await asyncio.gather(*(cluster.kill(one) for one in stopped if one in cluster.running()))
        restart = await _watch_start(cluster, node, linger_s=JOIN_S if joins_again else 0)
        if forgotten := [term for group, term in terms.items() if restart.terms.get(group) == 0]:
            observed = f"node {node} reported the term 0 just after a restart, and {forgotten[0]} before it"
            stumbles.setdefault("term", f"{observed}; {REPORT_LOADED_TERM}")
        if restart.exit is not None:
            if joins_again:
                observed = f"node {node} joins the cluster again at each restart, and exited when restarted {situation}"
                stumbles["join"] = f"{observed} ({restart.exit.summary}); {JOIN_ONCE}"
            break
    return list(stumbles.values())


async def _watch_start(cluster: ProcessCluster, node: int, *, linger_s: float) -> Restart:
    """Start a node, and watch it until `linger_s` after it has become ready or has reported its term."""
    restart, exits = Restart(), len(cluster.unexpected_exits)
    now = asyncio.get_running_loop().time
    deadline = now() + START_S

    async def start() -> None:
        with suppress(ClusterError):  # An exit is recorded, and a node need not become ready without its peers.
            await cluster.start(node)

    starting = asyncio.ensure_future(start())
    try:
        while now() < deadline and restart.exit is None:
            await asyncio.sleep(POLL_S)
            was_ready = starting.done()
            for status in await cluster.status(node):
                if status.term is not None:
                    restart.terms.setdefault(status.group, status.term)
            if was_ready or restart.terms:
                deadline = min(deadline, now() + linger_s)
            restart.exit = next((one for one in cluster.unexpected_exits[exits:] if one.node == node), None)
    finally:
        await cancel_and_wait([starting])
    return restart
