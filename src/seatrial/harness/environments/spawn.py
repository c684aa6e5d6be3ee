"""Starts and tears down a local cluster: its addresses, directories, proxies and nodes.

Invariant: however the context is left, no process, address or temporary directory remains. `process` explains how this
holds even if the harness is killed.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from seatrial.harness.cluster.cluster import RoutedDriver
from seatrial.harness.cluster.database_proxies import DatabaseProxy
from seatrial.harness.cluster.driver import Driver, LinkStyle, NoAnswer, companion_port, port_number
from seatrial.harness.cluster.errors import CannotRunHere, ClusterError, DeadlineExceeded, NodeExited
from seatrial.harness.cluster.links import Links, client_proxy, proxy_names, suffix_of
from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.cluster.ports import CLIENT_SLOT, AddressLease, claim_for_clients, lease_addresses, split_address
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.cluster.status import REPLICA
from seatrial.harness.drivers import registry
from seatrial.harness.drivers.companions import members_of
from seatrial.harness.drivers.notices import file_warnings_of
from seatrial.harness.drivers.packages import installer
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.companions import CompanionCluster
from seatrial.harness.environments.local.diagnosis import check_health_port, with_diagnosis
from seatrial.harness.environments.local.joining import Joins
from seatrial.harness.environments.local.netns.client import Network
from seatrial.harness.environments.local.netns.client import unavailable as without_namespaces
from seatrial.harness.environments.local.nodes import clean_environment, one_try
from seatrial.harness.environments.local.projects import ProjectCluster, ProjectDriver
from seatrial.harness.environments.local.temp_dirs import TemporaryWorkspace, sweep
from seatrial.harness.output.rundir import RunDirectory, copy_logs
from seatrial.harness.proxy.client import ProxyClient, ProxyError
from seatrial.harness.proxy.routes import Route
from seatrial.lifetimes.cancellation import cancel_and_wait, run_shielded

# The last byte of each address in the cluster's subnet: i for node i, 100 + i for its peer proxies, 150 + i for its
# client proxies, and 250 for the proxy API.
PROXY_SLOT = 100
FURTHER_PORTS = 20_000
API_SLOT = 250
API_PORT = 8474
JOIN_S = 10.0
PROXY_START_TIMEOUT_S = 30.0  # The proxy normally starts within a second, but the host may be busy.


@asynccontextmanager
async def spawn_cluster(
    what: int | ClusterSpec = 3,
    *,
    boot: bool = True,
    driver: Driver | None = None,
    before_boot: Callable[[ProcessCluster], None] = lambda cluster: None,
    kind: type[ProcessCluster] = ProcessCluster,
) -> AsyncIterator[ProcessCluster]:
    """Start a local cluster, wait until its nodes are ready, and tear it down on exit.

    Args:
        what: The cluster's spec, or a number of nodes of the built-in server.
        boot: Whether to start the nodes. If false, all nodes are initially down.
        driver: Replaces the driver that the spec names.
        before_boot: Called when the nodes are about to start.
        kind: The class of the cluster. Any other than the default gets a `driver` that is already prepared.

    Raises:
        ValueError: The spec is invalid.
        CannotRunHere: This host cannot run the cluster.
        NodeExited: A node exited during startup.
        DeadlineExceeded: A node did not become ready in time.
    """
    spec = ClusterSpec(nodes=what) if isinstance(what, int) else what
    driver = driver or registry.by_name(spec.system, spec.version, spec.options)
    if sys.platform != "linux":
        raise CannotRunHere(f"clusters of real processes require Linux, and this is {sys.platform}")
    spec = replace(
        spec, environment=driver.required_environment or spec.environment, nodes=driver.node_count or spec.nodes
    )
    if not boot and (late := [name for name, one in driver.companions.items() if one.start != "before"]):
        raise CannotRunHere(
            f"the companion {late[0]} starts after the nodes, so the cluster cannot begin with stopped nodes"
        )
    if spec.has_namespaces and (reason := await asyncio.to_thread(without_namespaces)):
        raise CannotRunHere(reason)
    if kind is ProcessCluster:
        await installer.interruptibly(partial(registry.prepare, driver))
    async with AsyncExitStack() as stack:
        lease = lease_addresses()
        stack.callback(lease.close)
        temporary = TemporaryWorkspace() if spec.directory is None else None
        if temporary is not None:
            stack.callback(temporary.close)
            sweep()
        run = RunDirectory(temporary.root if temporary is not None else Path(spec.directory or "").resolve())
        cluster: ProcessCluster
        if isinstance(driver, ProjectDriver):
            cluster = driver.create_cluster(spec, run, lease)
        else:
            places = node_places(spec, driver, run, lease)
            if spec.clients:
                places = _with_client_addresses(spec, places, driver, run, lease, stack)
            cluster = kind(spec, driver, run, places)
        stack.push_async_callback(lambda: run_shielded(cluster.close()))
        if temporary is not None:
            cluster.processes.remove_at_end(temporary.root)
        await _connect(cluster, lease, stack)
        for name in (name for name, one in driver.companions.items() if one.start == "before"):
            await _start_companion(cluster, name, stack)
        if isinstance(cluster, ProjectCluster):
            await cluster.boot(with_nodes=boot)
        elif boot:
            before_boot(cluster)
            await _boot_with_diagnosis(cluster)
        for name in (name for name, one in driver.companions.items() if one.start != "before"):
            await _start_companion(cluster, name, stack)
        yield cluster


async def _connect(cluster: ProcessCluster, lease: AddressLease, stack: AsyncExitStack) -> None:
    """Put a router, network namespaces or proxies between the nodes."""
    spec, driver = cluster.spec, cluster.driver
    if isinstance(driver, RoutedDriver):
        if spec.has_namespaces:
            raise CannotRunHere(f"the nodes of {driver.name} send no packets; use --env local")
        if spec.well_known:
            raise CannotRunHere(
                f"the nodes of {driver.name} have no address for a client; use `seatrial run` or pytest"
            )
        cluster.attach_router(await stack.enter_async_context(driver.routing(cluster.places, spec.seed)))
        return
    if spec.has_namespaces:
        await _network(cluster, lease)
    elif (spec.clients and not spec.forwards_clients) or (spec.links and spec.nodes > 1):
        cluster.attach(await _links(cluster, lease))
    if spec.links or spec.has_namespaces:
        cluster.make_place = partial(_newcomer, cluster, lease)
    if not (driver.companions or isinstance(cluster, ProjectCluster)):
        cluster.make_places = partial(_places_with_peer, cluster, lease)


async def _boot_with_diagnosis(cluster: ProcessCluster) -> None:
    check_health_port(cluster)
    try:
        await _boot(cluster)
    except ClusterError as error:
        notes = [*cluster.start_notes, *file_warnings_of(cluster.driver), *_keep_logs(cluster)]
        error.args = ("\n".join([with_diagnosis(cluster, error), *notes]),)
        raise


def _keep_logs(cluster: ProcessCluster) -> list[str]:
    """Copy the logs of a cluster that has not started, if its spec asks for that. Return the line to print."""
    if cluster.spec.keep_logs_in is None:
        return []
    kept = RunDirectory(cluster.spec.keep_logs_in)
    try:
        for node in cluster.nodes:
            copy_logs([*cluster.log_files(node), cluster.run.command_line(node)], kept.node(node))
    except OSError as error:
        return [f"the logs could not be kept: {error}"]
    return [f"logs: {kept.root / 'nodes'}"]


async def _boot(cluster: ProcessCluster) -> None:
    if cluster.driver.starts_in_order:
        await _join_nodes(cluster)
    else:
        await cluster.unless_exited(cluster.start_all())
    if cluster.driver.implements("form"):
        await cluster.unless_exited(_formed(cluster))
        await cluster.unless_exited(_prepared(cluster))


async def _join_nodes(cluster: ProcessCluster) -> None:
    """Start the nodes in order. If a node exits after a short wait for the first leader, repeat with the full wait."""
    election_s = cluster.driver.first_election_time
    if not (election_s and isinstance(election_s, int | float)):  # An older driver may have a method of that name.
        election_s = JOIN_S
    try:
        await cluster.unless_exited(_start_in_order(cluster, election_s))
    except NodeExited as exited:
        if exited.node not in cluster.nodes[1:] or election_s >= JOIN_S or not cluster.driver.tells_leader:
            raise
        if any(one.is_segfault for one in cluster.unexpected_exits):  # No lack of a leader explains that.
            raise
        await cluster.kill_all()
        cluster.unexpected_exits.clear()
        await cluster.unless_exited(_start_in_order(cluster, JOIN_S))


async def _start_in_order(cluster: ProcessCluster, election_s: float) -> None:
    """Start each node when the one before it has joined. If one cannot join yet, start the others at once."""
    starts: list[asyncio.Future[None]] = []
    one_at_a_time = True
    joins = Joins(cluster)
    with joins.retrying():
        try:
            for node in cluster.nodes:
                starts.append(asyncio.ensure_future(joins.start(node)))
                if one_at_a_time and node != cluster.nodes[-1]:
                    one_at_a_time = await _joins(cluster, node, starts[-1], election_s)
            await asyncio.gather(*starts)
            await joins.settle()
        finally:
            await cancel_and_wait(starts)


async def _joins(cluster: ProcessCluster, node: int, start: asyncio.Future[None], election_s: float) -> bool:
    """Return whether a starting node becomes ready, and knows a leader if the system reports one, within `JOIN_S`.

    Once the first node is ready, it has at most `election_s` to elect itself.
    """
    now = asyncio.get_running_loop().time
    deadline = now() + JOIN_S
    start_timeout_s = cluster.driver.start_timeout or cluster.spec.start_timeout
    # Some nodes become ready only once their peers run. Give up early, so that those start before this start times out.
    await asyncio.wait([start], timeout=min(JOIN_S, start_timeout_s / 4))
    if not start.done():
        return False
    is_first_node = node == cluster.nodes[0]
    if is_first_node:
        deadline = min(deadline, now() + election_s)
    while now() < deadline:
        start.result()  # This raises if the start has failed.
        if not cluster.driver.tells_leader:
            return True
        statuses = await cluster.status(node)
        # A replica reports its role but no leader. It counts as joined if an earlier node exists that it can follow.
        if any(status.leader or (status.role == REPLICA and not is_first_node) for status in statuses):
            return True
        await asyncio.sleep(0.1)
    return False


async def _start_companion(main: ProcessCluster, name: str, stack: AsyncExitStack) -> None:
    """Start every member of a companion service, and wait until they agree on a leader if they have one."""
    companion = CompanionCluster(name, main.driver.companion_drivers[name], main)
    stack.push_async_callback(lambda: run_shielded(companion.close()))
    try:
        if main.driver.companions[name].start == "once":
            return await companion.start_all()
        main.companions[name] = companion
        await _boot(companion)
        await companion.unless_exited(companion.wait_for_consensus(main.spec.start_timeout))
    except ClusterError as error:
        raise ClusterError(f"the companion {name} did not start: {error}") from error


async def _formed(cluster: ProcessCluster) -> None:
    """Call the driver's `form` method, which joins the started nodes into a cluster, and retry until it succeeds.

    Raises DeadlineExceeded if it does not succeed within the start timeout.
    """
    loop = asyncio.get_running_loop()
    timeout = max(cluster.spec.start_timeout, cluster.driver.start_timeout or 0)
    deadline = loop.time() + timeout
    while True:
        try:
            return await one_try(cluster.form(), "form", timeout)
        except NoAnswer as error:
            if loop.time() >= deadline:
                raise DeadlineExceeded("joined cluster", timeout, {0: str(error)}) from error
        await asyncio.sleep(0.1)


async def _prepared(cluster: ProcessCluster) -> None:
    """Wait until the driver's `after_start` has succeeded for each node of a new cluster. Raises DeadlineExceeded."""
    loop = asyncio.get_running_loop()
    timeout = cluster.driver.start_timeout or cluster.spec.start_timeout
    deadline = loop.time() + timeout
    while unprepared := cluster.unprepared_nodes():
        if loop.time() >= deadline:
            raise DeadlineExceeded("ready cluster", timeout, unprepared)
        await asyncio.sleep(0.05)


def node_places(
    spec: ClusterSpec, driver: Driver, run: RunDirectory, lease: AddressLease, added: int = 0
) -> dict[int, Node]:
    """Return the data directory, listen addresses and peer addresses of every node, including `added` later ones.

    If the cluster uses proxies, the peer addresses are those of the proxies.
    """
    everywhere = range(1, spec.nodes + added + 1)
    hosts = dict.fromkeys(driver.ports, everywhere)
    for name, companion in driver.companion_drivers.items():
        hosts |= {
            companion_port(name, port): members_of(driver.companions[name], spec.nodes) for port in companion.ports
        }
    places = {}
    for node in everywhere:
        place = _place(driver, run, lease, node)
        reached = {
            port: {peer: _peer_address(spec, driver, lease, node, peer, port) for peer in peers}
            for port, peers in hosts.items()
        }
        # The nodes that have no member of a companion take turns to use those of the others.
        remote = {port: reached[port][(node - 1) % len(on) + 1] for port, on in hosts.items() if node not in on}
        places[node] = replace(place, ports={**place.ports, **remote}, peers=reached.pop("peer"), reached=reached)
    return places


def _place(driver: Driver, run: RunDirectory, lease: AddressLease, node: int) -> Node:
    ports = (*driver.ports, *driver.companion_ports)
    listen = {port: Address.of(lease.address(node, port_number(driver, port, node))) for port in ports}
    return Node(id=node, directory=run.node(node) / "data", ports=listen)


def _with_client_addresses(
    spec: ClusterSpec,
    places: Mapping[int, Node],
    driver: Driver,
    run: RunDirectory,
    lease: AddressLease,
    stack: AsyncExitStack,
) -> dict[int, Node]:
    ports = driver.proxied_ports
    if not spec.well_known:
        return {
            node: replace(
                place, clients={name: lease.address(CLIENT_SLOT + node, port) for name, port in ports.items()}
            )
            for node, place in places.items()
        }
    before = int(run.client_ports.read_text()) if run.client_ports.exists() else None
    found = claim_for_clients(ports, len(places), before=before)
    stack.callback(found.close)
    run.root.mkdir(parents=True, exist_ok=True)
    run.client_ports.write_text(f"{found.added}\n")
    return {node: replace(place, clients=found.by_node[node]) for node, place in places.items()}


def _peer_address(
    spec: ClusterSpec, driver: Driver, lease: AddressLease, node: int, peer: int, name: str = "peer"
) -> Address:
    """Return the address at which a node reaches this port of a peer."""
    port = port_number(driver, name, peer)
    if not spec.links or spec.nodes == 1 or spec.has_namespaces or name not in driver.linked_ports:
        return Address.of(lease.address(peer, port))
    if driver.links == "per_destination":
        return Address.of(lease.address(PROXY_SLOT + peer, port))
    if node == peer:
        return Address.of(lease.address(node, port))
    # Give each port its own range, so that a system's adjacent ports do not collide.
    first = (
        port
        if name == "peer" and name not in driver.node_ports
        else FURTHER_PORTS + 100 * driver.linked_ports.index(name)
    )
    return Address.of(lease.address(PROXY_SLOT + node, first + peer))


async def _network(cluster: ProcessCluster, lease: AddressLease) -> None:
    """Create a network namespace for each node. The nodes keep the loopback addresses that they use without one."""
    network = Network(cluster.processes, cluster.run.root / "network", cluster.spec.seed)
    cluster.attach_network(network)
    if cluster.spec.clients:
        network.clients = await _links(cluster, lease)
    if isinstance(cluster, ProjectCluster):
        await cluster.connect()
        return
    for place in cluster.places:
        await network.add_node(place)
    declared = cluster.driver.message_format if cluster.spec.reads_messages else None
    if declared and declared.protocol == "udp":
        ports = {place.address(name).port for place in cluster.places for name in declared.ports}
        await network.read_datagrams(declared, sorted(ports))


async def _newcomer(cluster: ProcessCluster, lease: AddressLease, node: int) -> Node:
    """Allocate a joining node's addresses and directory, and create its network namespace or its proxies."""
    place = _place(cluster.driver, cluster.run, lease, node)
    upstream = {other.id: other.address() for other in (*cluster.places, place)}
    if cluster.network is not None:
        await cluster.network.add_node(place)
        return replace(place, peers=upstream, advertised=str(place.address()))
    links = cluster.proxies
    if links is None:  # the cluster had no links so far
        links = await _links(cluster, lease)
        for other in cluster.nodes:
            await links.set_caller(other, [cluster.node_state(other).pid])
        cluster.attach(links)
    ports, slot = cluster.driver.ports, PROXY_SLOT + node
    advertised = lease.address(slot, ports["peer"])
    peers = {other: lease.address(slot, ports["peer"] + other) for other in cluster.nodes}
    proxies = {f"to-{node}": (advertised, Route(None, node, "peer"))}
    proxies |= {f"{node}-{to}": (peers[to], Route(node, to, "peer")) for to in cluster.nodes}
    await links.add_node(
        node,
        [
            {"name": name, "listen": listen, "upstream": str(upstream[route.target]), "enabled": True, "route": route}
            for name, (listen, route) in proxies.items()
        ],
    )
    return replace(place, peers={other: Address.of(at) for other, at in peers.items()}, advertised=advertised)


async def _start_proxy(cluster: ProcessCluster, lease: AddressLease) -> ProxyClient:
    """Start the proxy, and return a client once it responds."""
    address = lease.address(API_SLOT, API_PORT)
    logs = cluster.run.root / "proxy"
    logs.mkdir(parents=True, exist_ok=True)
    argv = [sys.executable, "-m", "seatrial.harness.proxy", "--listen", address]
    argv += [] if cluster.has_engine else ["--private"]  # No other user can reach the engine's network.
    argv += ["--seed", str(cluster.spec.seed), "--parent-pid", str(os.getpid())]
    if cluster.driver.links == "per_destination":
        # Some systems, such as Galera, take the source address of a connection for the address of the peer.
        for node in cluster.nodes:
            own, advertised = (lease.address(slot, cluster.driver.ports["peer"]) for slot in (node, PROXY_SLOT + node))
            argv += ["--map-source", split_address(own)[0], split_address(advertised)[0]]
    declared = cluster.driver.message_format if cluster.spec.reads_messages else None
    if declared and declared.protocol != "udp":
        argv += ["--split-messages", msgspec.json.encode(declared).decode()]
    process = cluster.processes.spawn("the proxy", argv, environment=clean_environment({}), cwd=logs, logs=logs)
    loop, client = asyncio.get_running_loop(), ProxyClient(address)
    deadline = loop.time() + PROXY_START_TIMEOUT_S
    while True:
        process.check_alive()
        try:
            await client.check_ready()
            return client
        except ProxyError as error:
            if loop.time() >= deadline:
                raise DeadlineExceeded("response from the proxy", PROXY_START_TIMEOUT_S, {0: str(error)}) from error
        await asyncio.sleep(0.025)


async def _places_with_peer(cluster: ProcessCluster, lease: AddressLease, node: int) -> dict[int, Node]:
    """Create the network namespace or the proxies of a further node, and return the places of all nodes."""
    spec, driver = cluster.spec, cluster.driver
    places = node_places(spec, driver, cluster.run, lease, added=node - spec.nodes)
    clients = {
        name: lease.address(CLIENT_SLOT + node, driver.proxied_ports[name]) for name in cluster.places[0].clients
    }
    places[node] = replace(places[node], clients=clients)
    if cluster.network is not None:
        await cluster.network.add_node(places[node])
    if links := cluster.client_proxies:
        known = {proxy["name"] for proxy in _peer_proxies(cluster, lease, cluster.nodes)}
        proxies = _peer_proxies(cluster, lease, (*cluster.nodes, node)) if spec.nodes > 1 else []
        new = [proxy for proxy in proxies if proxy["name"] not in known]
        await links.add_peer(node, new, _client_proxies(driver, [places[node]]))
    return places


def _peer_proxies(cluster: ProcessCluster, lease: AddressLease, nodes: Sequence[int]) -> list[dict[str, Any]]:
    return [
        {
            "name": name + suffix_of(port),
            "listen": str(_peer_address(cluster.spec, cluster.driver, lease, source or target, target, port)),
            "upstream": lease.address(target, port_number(cluster.driver, port, target)),
            "route": Route(source, target, port),
            "enabled": True,
        }
        for name, (source, target) in proxy_names(LinkStyle(cluster.driver.links), nodes).items()
        for port in _proxied_peer_ports(cluster)
    ]


def _proxied_peer_ports(cluster: ProcessCluster) -> Sequence[str]:
    return cluster.driver.linked_ports if cluster.network is None and cluster.spec.links else ()


def _client_proxies(driver: Driver, places: Sequence[Node]) -> list[dict[str, Any]]:
    service = driver.service
    return [
        {
            "name": client_proxy(place.id, port),
            "listen": listen,
            "protocol": service.protocol if service and service.port == port else "",
            "upstream": str(place.address(port)),
            "enabled": True,
        }
        for place in places
        for port, listen in place.clients.items()
    ]


async def _links(cluster: ProcessCluster, lease: AddressLease) -> Links:
    """Create the proxies that carry the traffic between nodes and, if requested, between clients and nodes."""
    client = await _start_proxy(cluster, lease)
    style = LinkStyle(cluster.driver.links)
    ports = _proxied_peer_ports(cluster)
    for_clients, service = list(cluster.places[0].clients), cluster.driver.service
    proxies = _peer_proxies(cluster, lease, cluster.nodes)
    proxies += _client_proxies(cluster.driver, cluster.places) if for_clients else []
    try:
        await client.populate(proxies)
    except ProxyError as error:
        raise ClusterError(f"the proxies cannot be created: {error}") from error
    if service and service.protocol and service.port in for_clients:
        cluster.database_proxies += [
            DatabaseProxy(server=client, name=client_proxy(node, service.port), protocol=service.protocol, node=node)
            for node in cluster.nodes
        ]
    beside = list(cluster.driver.companion_ports)
    links = Links(client, style, cluster.nodes, ports=ports, client_ports=for_clients, companion_ports=beside)
    await links.follow()
    return links
