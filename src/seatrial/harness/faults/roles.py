"""Finds the node that currently leads a partition or coordinates a consumer group, as the target of a fault."""

from __future__ import annotations

import asyncio
from typing import Final

from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.errors import CannotRunHere, ClusterError
from seatrial.harness.cluster.status import agreed_leader, of_group
from seatrial.harness.faults.targets import Role
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.inputs.system_names import shown_name

TIMEOUT_S: Final = 5.0  # long enough for an election
RETRY_S: Final = 0.1


def unknown_service(name: str, driver: Driver) -> str | None:
    """Return an error message unless the system has a service with this name."""
    if not driver.named_nodes:
        return f"there is no service {name!r}, because {shown_name(driver.name)} is not a Compose project"
    return None if name in driver.named_nodes else unknown_name_message("service", name, driver.named_nodes)


async def node_with(role: Role, cluster: Cluster) -> int:
    """Return the running node that has the role. Raises ClusterError if none has it within `TIMEOUT_S`.

    A consumer group has a coordinator even before its first member joins.
    """
    if role.startswith("service:"):
        if reason := unknown_service(role.removeprefix("service:"), cluster.driver):
            raise CannotRunHere(reason)
        return cluster.driver.named_nodes[role.removeprefix("service:")]
    # Imported here, because aiokafka is slow to import and most runs do not need it.
    from seatrial.harness.workloads.kafka.lookups import LookupFailed, UnknownPartition, find_coordinator, find_leader

    kind, _, name = role.partition(":")
    brokers = {node: found for node in cluster.nodes if (found := cluster.addresses(node)).kafka}
    if kind == "coordinator" and not brokers:
        raise ClusterError(f"the target {role} requires Kafka, which {cluster.driver.name} does not serve")
    lookup = find_coordinator if kind == "coordinator" else find_leader
    now = asyncio.get_running_loop().time
    deadline, last = now() + TIMEOUT_S, "no node reports one"
    while now() < deadline:
        is_group = False
        if kind == "leader" and cluster.driver.tells_leader:
            # A leader that a majority confirms is more reliable than one broker's metadata.
            statuses = await cluster.statuses()
            if (leader := agreed_leader(statuses, name, cluster.nodes)) is not None:
                return leader
            is_group = bool(of_group(statuses, name))
        failures = []
        for node in (node for node in cluster.running() if node in brokers):
            try:
                holder = await lookup(brokers[node].kafka or "", brokers[node].kafka_login, name)
                if holder in cluster.running():
                    return holder
                failures.append(LookupFailed(f"it named node {holder}, which is not running"))
            except LookupFailed as error:
                failures.append(error)
            last = f"node {node}: {failures[-1]}"
        if failures and not is_group and all(isinstance(failure, UnknownPartition) for failure in failures):
            raise ClusterError(f"there is no partition or group {name!r}; write for example leader:orders/0")
        await asyncio.sleep(RETRY_S)
    raise ClusterError(f"{name} had no {kind} for {TIMEOUT_S:g} s (last lookup: {last})")
