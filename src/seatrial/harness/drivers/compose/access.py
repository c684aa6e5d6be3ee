"""Connects a project's services to each other and to the host: addresses, published ports and database proxies.

A database's name resolves to a second address. Its connections pass the faults of the network like any other, and then
reach the proxy on the host through a Unix socket.
"""

from __future__ import annotations

import asyncio
import tempfile
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from seatrial.harness.cluster.database_proxies import DatabaseProxy
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.links import client_proxy
from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.cluster.ports import CLIENT_SLOT, AddressLease, ClientAddresses
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.drivers.compose.databases import Database
from seatrial.harness.drivers.compose.layout import ComposeLayout
from seatrial.harness.drivers.packages.installer import announce
from seatrial.harness.environments.local.netns.client import Network
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.proxy.client import ProxyClient, ProxyError
from seatrial.lifetimes.cancellation import cancel_and_wait

PIECE_BYTES: Final = 1 << 16


class Access:
    """The ways into the services of one run. `places` holds their directories and their addresses on the host."""

    def __init__(self, spec: ClusterSpec, driver: ComposeLayout, run: RunDirectory, lease: AddressLease) -> None:
        self._spec = spec
        self._driver = driver
        self._run = run
        self._lease = lease
        self._stack = AsyncExitStack()
        self._relays: set[asyncio.Task[None]] = set()
        self._published = self._claim_published() if spec.clients else {}
        self.database_proxies: list[DatabaseProxy] = []
        own = {node: self._place(name, node) for name, node in driver.named_nodes.items()}
        # A client also finds the ports that only other services have.
        others = {label: address for place in reversed(own.values()) for label, address in place.ports.items()}
        peers = {node: own[node].address() for node in range(1, spec.nodes + 1)}
        self.places = {
            node: replace(place, ports=others | dict(place.ports), peers=peers) for node, place in own.items()
        }

    async def close(self) -> None:
        await self._stack.aclose()
        await cancel_and_wait(list(self._relays))

    def _claim_published(self) -> dict[str, tuple[str, int]]:
        """Reserve the published addresses, and return the service and the port behind each."""
        found = {}
        for name, service in self._driver.services.items():
            for target, allowed in service.published_ports():
                candidates = (f"127.0.0.1:{port}" for port in allowed)
                if address := next(filter(self._claim, candidates), None):
                    found[address] = name, target
                else:
                    other = self._lease.address(self._driver.named_nodes[name], self._driver.on_host(target))
                    announce(
                        f"warning: the port {allowed[0]} of 127.0.0.1 is taken or needs root; {name} is at {other}"
                    )
        return found

    def _claim(self, address: str) -> bool:
        claim = ClientAddresses({0: {"": address}}, 0)
        self._stack.callback(claim.close)
        return claim.claim()

    def _is_database(self, name: str, port: int) -> bool:
        return name in self._driver.databases and self._driver.databases[name].port == port

    def _place(self, name: str, node: int) -> Node:
        inside = self._driver.ports_of(name)
        numbers = {label: self._driver.on_host(port) for label, port in inside.items()}
        clients = {}
        if self._spec.clients and node <= self._spec.nodes:
            published = {port: address for address, port in self._published.items() if not self._is_database(*port)}
            for label, port in inside.items():
                clients[label] = published.get((name, port)) or self._lease.address(CLIENT_SLOT + node, numbers[label])
        numbers["peer"] = self._driver.ports["peer"]
        ports = {label: Address.of(self._lease.address(node, port)) for label, port in numbers.items()}
        return Node(id=node, directory=self._run.node(node) / "data", ports=ports, clients=clients)

    async def open(self, network: Network) -> None:
        """Create the namespaces of the services, and forward their ports. Raises ClusterError."""
        driver = self._driver
        (self._run.root / "services").mkdir(parents=True, exist_ok=True)
        for name, node in driver.named_nodes.items():
            with suppress(FileExistsError):
                (self._run.root / "services" / name).symlink_to(f"../nodes/{node}")
            await network.add_host(node, driver.addresses.of[name])
            for label, port in driver.ports_of(name).items():
                await network.forward(self.places[node].ports[label], node, Address(driver.addresses.of[name][0], port))
        for address, (name, port) in self._published.items():
            node = driver.named_nodes[name]
            if address not in self.places[node].clients.values() and not self._is_database(name, port):
                await network.forward(Address.of(address), node, Address(driver.addresses.of[name][0], port))
        driver.addresses.fronts.clear()
        if network.clients is not None:
            for name, database in driver.databases.items():
                await self._add_proxy(network, network.clients.server, name, database)

    async def _add_proxy(self, network: Network, server: ProxyClient, name: str, database: Database) -> None:
        place = self.places[self._driver.named_nodes[name]]
        listen = Address.of(self._lease.address(CLIENT_SLOT + place.id, self._driver.ports["peer"]))
        upstream = self._lease.address(place.id, database.port)
        published = [address for address, port in self._published.items() if port == (name, database.port)]
        for number, address in enumerate([str(listen), *published]):
            proxy = DatabaseProxy(
                server=server,
                name=client_proxy(place.id, f"{database.protocol}{number}"),
                protocol=database.protocol,
                service=name,
                select=partial(database.select, place.directory),
            )
            settings = {"name": proxy.name, "listen": address, "upstream": upstream, "protocol": proxy.protocol}
            try:
                await server.populate([{**settings, "enabled": True}])
            except ProxyError as error:
                raise ClusterError(f"the proxy of {name} cannot be created: {error}") from error
            self.database_proxies.append(proxy)
        path = Path(self._stack.enter_context(tempfile.TemporaryDirectory(prefix="seatrial-")), "proxy")
        relay = await asyncio.start_unix_server(partial(self._accept, listen), path, backlog=1024)
        self._stack.callback(relay.close)
        front = self._driver.addresses.fronts[name] = self._driver.addresses.allocate(name)
        await network.divert(place.id, Address(front, database.port), path)

    def _accept(self, proxy: Address, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.create_task(_relay(proxy, reader, writer))
        self._relays.add(task)
        task.add_done_callback(self._relays.discard)


async def _relay(proxy: Address, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
    async with AsyncExitStack() as stack:
        stack.callback(client.close)
        with suppress(OSError):  # The client sees the connection end.
            responses, server = await asyncio.open_connection(*proxy)
            stack.callback(server.close)
            stack.push_async_callback(cancel_and_wait, [asyncio.create_task(_copy(requests, server))])
            await _copy(responses, client)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        while data := await reader.read(PIECE_BYTES):
            writer.write(data)
            await writer.drain()
        writer.write_eof()
    except OSError:
        writer.close()
