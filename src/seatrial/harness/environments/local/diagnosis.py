"""Compares what a cluster's processes really do with what their driver declares, and names the fix for each difference.

Invariant: a finding is observed in /proc or in a node's directory. It never changes a verdict.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from enum import IntEnum
from pathlib import Path
from typing import Final, NamedTuple

from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.cluster.node import Node
from seatrial.harness.environments.local.bypass import ANY_HOST, Socket, listeners_of
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.linux import disk_faults
from seatrial.harness.environments.local.open_files import HOLDS_NO_DATA, open_for_writing
from seatrial.harness.environments.local.process_tree import family
from seatrial.harness.environments.local.shared_files import shared_paths
from seatrial.inputs.plugins import file_of

CAUSES_MAX: Final = 3
USE_NETNS: Final = 'set env = "netns"'
ADDRESS_IN_USE: Final = re.compile(r"address (already )?in use|EADDRINUSE", re.IGNORECASE)


class Weight(IntEnum):
    """How strongly a finding suggests the cause of a failed start."""

    INCIDENTAL = 0  # Working systems have it too.
    MISMATCH = 1  # A node departs from its description.
    CONFLICT = 2  # Nodes compete for one resource.


class Mismatch(NamedTuple):
    """A difference from the description, with its fix. It is an error if a trial cannot be trusted because of it."""

    text: str
    is_error: bool = False
    weight: Weight = Weight.MISMATCH


def _processes(cluster: ProcessCluster) -> Iterator[tuple[Node, list[int]]]:
    """Yield the nodes that are running, each with its processes."""
    for place in cluster.places:
        state = cluster.node_state(place.id)
        # The cluster learns of an exit only some time after it.
        if state.state != "down" and (pids := family(state.pid)):
            yield place, pids


def port_findings(cluster: ProcessCluster) -> list[Mismatch]:
    """Return the undeclared, unused and wildcard ports. Each is reported once, for the first node that has it."""
    found: dict[object, Mismatch] = {}
    for node, pids in _processes(cluster):
        try:
            sockets = listeners_of(pids)
        except PermissionError as error:
            return [Mismatch(f"the ports of node {node.id} could not be examined: {error}")]
        declared = {node.address(name).port: name for name in cluster.driver.ports}
        reachable = set()
        for one in sorted(
            one for one in sockets if one.protocol == "tcp" or not cluster.has_packets or one.local.port in declared
        ):
            name, at, said = declared.get(one.local.port), one.local, f"node {node.id} listens on {one.local}"
            if name is None:
                users = "clients" if cluster.has_packets else "nodes or clients"
                fix = f"if {users} use this port, declare it under [ports]"
                fix = fix if one.protocol == "tcp" else f"if nodes use this port, {USE_NETNS}"
                found.setdefault(
                    (one.protocol, at.port),
                    Mismatch(f"{said} ({one.protocol}), which is not declared; {fix}", weight=Weight.INCIDENTAL),
                )
            elif _hosts_on(at.port, sockets).isdisjoint((ANY_HOST, node.address(name).host)):
                fix = f"make it listen on {{{name}_host}}"
                found.setdefault(("host", name), Mismatch(f"{said} instead of {node.address(name)}; {fix}"))
            if at.host == ANY_HOST and not cluster.has_packets and one.protocol == "tcp":
                fix = f"make it listen on {{{name or 'peer'}_host}}, or {USE_NETNS}"
                found.setdefault(
                    ("any", name or at.port), Mismatch(f"{said}, which other nodes and hosts share; {fix}")
                )
            reachable.add(name)
        if not family(pids[0]):  # It has exited meanwhile, which has closed its ports.
            continue
        for name in sorted(set(declared.values()) - reachable):
            fix = f"pass it {{{name}_address}}, or correct [ports]"
            found.setdefault(name, Mismatch(f"node {node.id} does not listen on its port {name}; {fix}"))
    return list(found.values())


def _hosts_on(port: int, sockets: Iterable[Socket]) -> set[str]:
    return {one.local.host for one in sockets if one.local.port == port}


def file_findings(cluster: ProcessCluster) -> list[Mismatch]:
    """Return the files outside a node's data directory that it holds open for writing, or created where it runs."""
    for node, pids in _processes(cluster):
        home = cluster.run.node(node.id)
        created = (Path(parent, name) for parent, _, names in os.walk(home) for name in names)
        expected = (node.directory, cluster.run.command_line(node.id), home / "assertions")
        outside = sorted(
            str(path)
            for path in {*created, *(file.path for file in open_for_writing(pids).files)}
            if not any(map(path.is_relative_to, expected)) and not HOLDS_NO_DATA.search(str(path))
        )
        if outside:
            listed = ", ".join(outside[:3]) + (f" and {len(outside) - 3} more files" if outside[3:] else "")
            fix = "disk faults, power failures and wipes reach only {data_dir}, so make it store its data there"
            return [Mismatch(f"node {node.id} writes {listed} outside its data directory; {fix}", is_error=True)]
    return []


def sharing_findings(cluster: ProcessCluster) -> list[Mismatch]:
    """Return one finding for each kind of path that nodes share. Namespaces do not separate these."""
    shared = shared_paths({node.id: pids for node, pids in _processes(cluster)})
    found: dict[str, Mismatch] = {}
    for (kind, path), nodes in shared.items():
        if HOLDS_NO_DATA.search(path) or path == "/tmp/":
            continue
        fix = "give each node its own, below {data_dir}"
        if number := re.search(r"\b\d{4,5}\b", Path(path).name):
            fix = f'if {number[0]} derives from a port, give each node its own [ports], such as "7000 + {{node}}"'
        text = f"nodes {', '.join(map(str, nodes))} share the {kind} {path}; {fix}"
        found.setdefault(kind, Mismatch(text, is_error=kind != "directory", weight=Weight.CONFLICT))
    return list(found.values())


def fault_limits(cluster: ProcessCluster) -> Iterator[str]:
    """Yield the reasons why faults cannot work on this program, for the first node that has any."""
    for node, pids in _processes(cluster):
        if interface := disk_faults.asynchronous_io(pids):
            yield f"power-failure cannot work: {disk_faults.describe_asynchronous_io(node.id, interface)}"
            return
        if mapped := disk_faults.mapped_files(pids, node.directory):
            yield f"power-failure does not lose what node {node.id} stores in its mapping of {', '.join(mapped[:3])}"
            return


def check_health_port(cluster: ProcessCluster) -> None:
    """Raise CannotRunHere if the health check can never succeed, because only declared ports lead into a namespace."""
    node = cluster.addresses(cluster.nodes[0])
    found = re.match(rf"\w+://{re.escape(node.address().host)}:(\d+)", node.ready or "")
    if cluster.has_packets and found and int(found[1]) not in {address.port for address in node.ports.values()}:
        raise CannotRunHere(
            f"the health check uses port {found[1]}, which is not declared; add it to [ports], because only declared "
            "ports can be reached in a network namespace"
        )


def strongest(findings: Iterable[Mismatch]) -> list[Mismatch]:
    """Return the few findings with the best evidence, the best first."""
    return sorted(findings, key=lambda finding: (finding.is_error, finding.weight), reverse=True)[:CAUSES_MAX]


def with_diagnosis(cluster: ProcessCluster, error: Exception) -> str:
    """Return the message of an error that kept the cluster from starting, followed by its likely causes."""
    exited = bool(cluster.unexpected_exits)  # The other nodes were then interrupted before they listened.
    findings = sharing_findings(cluster) + ([] if exited else port_findings(cluster))
    if any(finding.weight is Weight.CONFLICT for finding in findings):
        findings = [finding for finding in findings if finding.weight is Weight.CONFLICT]
    causes = [finding.text for finding in strongest(findings)]
    if not cluster.has_packets and ADDRESS_IN_USE.search(str(error)):
        causes = [f"all nodes share one host, so each must listen on {{peer_host}} and declared ports, or {USE_NETNS}"]
    if cluster.driver.description_error or file_of(cluster.spec.system) is None:  # Named systems are described well.
        causes = []
    return "\n".join([str(error), *(f"  possible cause: {cause}" for cause in causes)])
