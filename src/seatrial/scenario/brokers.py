"""Kafka connections to a cluster: a client for metadata, and one connection per node for records.

The codec and connections are aiokafka's, so the tester shares no code with the system under test.

Invariant: `AttemptFailed.definite` reports whether a request can have reached a broker. A connection with a timed-out
request is closed, so that no later request waits behind it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Any, Final

from aiokafka import TopicPartition
from aiokafka.client import AIOKafkaClient
from aiokafka.conn import AIOKafkaConnection, create_conn

from seatrial.harness.cluster.node import KafkaLogin
from seatrial.harness.cluster.ports import split_address
from seatrial.harness.scripted.errors import NotSupported
from seatrial.harness.workloads.kafka.aiokafka_clients import (
    BACKOFF_MS,
    CLIENT_ERRORS,
    close_with_timeout,
    format_error,
    shared_settings,
    start_client,
)
from seatrial.harness.workloads.kafka.security import ANYBODY, Servers, for_aiokafka
from seatrial.scenario.recording_cluster import RecordedCluster
from seatrial.scenario.retries import AttemptFailed

CLIENT_ID: Final = "seatrial-scenario"
CONTROL_S: Final = 1.5  # timeout for metadata and for connecting
NEVER_MS: Final = 3_600_000  # An effectively infinite timeout for aiokafka. This module applies its own timeouts.


class Brokers:
    """The connections to one cluster's brokers for one topic."""

    def __init__(self, cluster: RecordedCluster, topic: str) -> None:
        self._cluster = cluster
        self._topic = topic
        self._clients: dict[int | None, AIOKafkaClient] = {}
        self._connections: dict[tuple[int, str], AIOKafkaConnection] = {}  # by node and client id
        self._nodes: dict[int, int] = {}  # by broker id

    def address(self, node: int) -> str:
        """Return a node's Kafka address. Raises NotSupported if it has none."""
        address = self._cluster.addresses(node).kafka
        if address is None:
            raise NotSupported("this system does not serve the Kafka protocol; use the system builtin or kafka")
        return address

    def login(self, node: int) -> KafkaLogin:
        return self._cluster.addresses(node).kafka_login

    def note_brokers(self, brokers: Iterable[Sequence[Any]]) -> None:
        """Find the node of each broker in some metadata by its address. A broker's id need not be its node's."""
        nodes: dict[str, int] = {}
        for node in self._cluster.nodes:
            place = self._cluster.addresses(node)
            nodes |= dict.fromkeys(map(str, [place.kafka, *place.ports.values(), *place.clients.values()]), node)
        for broker, host, port, *_ in brokers:
            if node := nodes.get(f"{host}:{port}", 0):
                self._nodes[broker] = node

    def node_of(self, broker: int) -> int:
        """Return the node of a broker. Raises AttemptFailed if it is unknown, and ids differ from nodes."""
        if broker in self._nodes:
            return self._nodes[broker]
        if broker > 0 and all(known == node for known, node in self._nodes.items()):
            return broker
        raise AttemptFailed(f"broker {broker} has not advertised the Kafka address of any node", definite=True)

    def broker_of(self, node: int) -> int:
        return next((broker for broker, known in self._nodes.items() if known == node), node)

    async def client(self, via: int | None = None, *, renew: bool = False) -> AIOKafkaClient:
        """Return a Kafka client that gets its metadata from the node `via`, or from any node if `via` is None.

        Clients are cached. With `renew`, a cached client refreshes its metadata first. Raises AttemptFailed.
        """
        try:
            async with asyncio.timeout(CONTROL_S):
                client = self._clients.get(via)
                if client is None:
                    return await self._opened(via)
                if renew:
                    await client.force_metadata_update()
                return client
        except CLIENT_ERRORS as error:
            whom = "any node" if via is None else f"node {via}"
            raise AttemptFailed(f"no connection to {whom}: {format_error(error)}", definite=True) from error

    async def _opened(self, via: int | None) -> AIOKafkaClient:
        nodes = self._cluster.running() if via is None else (via,)
        servers = Servers(map(self.address, nodes), self.login(nodes[0]) if nodes else ANYBODY)
        client = AIOKafkaClient(
            **shared_settings(servers, CLIENT_ID)
            # No periodic refresh is needed, because the metadata is refreshed after each failure.
            | {"retry_backoff_ms": BACKOFF_MS, "metadata_max_age_ms": NEVER_MS}
        )
        client.add_topic(self._topic)
        try:
            await start_client(client.bootstrap())
        except BaseException:
            await close_with_timeout(client.close())
            raise
        self.note_brokers(client.cluster.brokers())
        other = self._clients.setdefault(via, client)
        if other is not client:  # another request opened one meanwhile
            await close_with_timeout(client.close())
        return other

    async def leader(self, client: AIOKafkaClient, partition: int) -> int:
        """Return the node that leads a partition according to the client's metadata. Raises AttemptFailed."""
        place = TopicPartition(self._topic, partition)
        if client.cluster.leader_for_partition(place) in (None, -1):
            try:
                async with asyncio.timeout(CONTROL_S):
                    await client.force_metadata_update()
            except CLIENT_ERRORS as error:
                raise AttemptFailed(
                    f"no node reported the leader of {place.topic}/{partition}", definite=True
                ) from error
        if (leader := client.cluster.leader_for_partition(place)) in (None, -1):
            raise AttemptFailed(f"no leader of {place.topic}/{partition} is known", definite=True)
        self.note_brokers(client.cluster.brokers())
        return self.node_of(leader)

    async def send(self, node: int, request: Any, seconds: float, *, client_id: str = CLIENT_ID) -> Any:
        """Send a Kafka request to a node, and wait up to `seconds` for its response.

        Raises AttemptFailed on failure. Its `definite` attribute is true if the request was never sent.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        try:
            async with asyncio.timeout(min(seconds, CONTROL_S)):
                connection = await self._connection(node, client_id)
        except CLIENT_ERRORS as error:
            raise AttemptFailed(
                f"node {node} does not accept connections: {format_error(error)}", definite=True
            ) from error
        try:
            async with asyncio.timeout_at(deadline):
                return await connection.send(request)
        except CLIENT_ERRORS as error:
            self._connections.pop((node, client_id), None)
            connection.close()
            raise AttemptFailed(f"node {node}: {format_error(error)}", definite=False) from error

    async def _connection(self, node: int, client_id: str) -> AIOKafkaConnection:
        known = self._connections.get((node, client_id))
        if known is not None and known.connected():
            return known
        host, port = split_address(self.address(node))
        secured = for_aiokafka(self.login(node))
        made = await create_conn(host, port, client_id=client_id, request_timeout_ms=NEVER_MS, **secured)
        other = self._connections.get((node, client_id))
        if other is not None and other.connected():  # another request opened one meanwhile
            made.close()
            return other
        self._connections[node, client_id] = made
        return made

    async def close(self) -> None:
        for client in self._clients.values():
            await close_with_timeout(client.close())
        for connection in self._connections.values():
            connection.close()
        self._clients.clear()
        self._connections.clear()
