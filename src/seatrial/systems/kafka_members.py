"""Removes a node from Kafka's dynamic quorum and from its brokers, and adds it again. Each step can be repeated.

Kafka keeps a record only while an in-sync replica does. So a node is removed only if others hold all of its partitions,
and its addition is complete only when it is in sync again.

Changes go directly to the active controller, because a broker would go on forwarding them after they have timed out.
"""

import struct
from typing import NamedTuple

from kafka.errors import for_code
from kafka.protocol.metadata import MetadataRequest

from seatrial.api import Node, NotReady
from seatrial.systems.kafka_requests import LENGTH, SERVER_TIMEOUT_MS, exchange, send_in_turn, without_errors

HEADER = struct.Struct(">hhih")  # API key, version, correlation id, length of the client id
ERROR_CODE = struct.Struct(">h")
SASL_HANDSHAKE, SASL_AUTHENTICATE, UNREGISTER_BROKER, ADD_VOTER, REMOVE_VOTER = 17, 36, 64, 80, 81
BROKER_NOT_REGISTERED, DUPLICATE_VOTER, VOTER_NOT_FOUND = 102, 126, 127
NO_TAGS = b"\0"
ONE_ITEM = b"\2"  # the length of a compact array


class Partition(NamedTuple):
    name: str
    replicas: set[int]
    in_sync: set[int]


class Controller(NamedTuple):
    """The active controller. `login` is the name and the password for SASL/PLAIN, or "" if it needs none."""

    node: Node
    cluster_id: str
    login: str

    async def remove(self, node: Node, directory_id: bytes) -> None:
        for partition in await self.partitions_of(node):
            # A broker that is in sync could become the only such replica before it is unregistered.
            is_shrinking = node.id in partition.in_sync and partition.in_sync != partition.replicas
            if is_shrinking or not partition.in_sync - {node.id}:
                raise NotReady(f"too few replicas of {partition.name} are in sync: {sorted(partition.in_sync)}")
        await self.change(UNREGISTER_BROKER, struct.pack(">i", node.id), BROKER_NOT_REGISTERED)
        for partition in await self.partitions_of(node):
            if node.id in partition.in_sync or not partition.in_sync:
                raise NotReady(f"node {node.id} has not handed over {partition.name}")
        voter = struct.pack(">i16s", node.id, directory_id)
        await self.change(REMOVE_VOTER, compact(self.cluster_id) + voter, VOTER_NOT_FOUND)

    async def add(self, node: Node, directory_id: bytes) -> None:
        host, port = node.peers[node.id]
        voter = struct.pack(">ii16s", SERVER_TIMEOUT_MS, node.id, directory_id)
        listeners = ONE_ITEM + compact("CONTROLLER") + compact(host) + struct.pack(">H", port) + NO_TAGS
        await self.change(ADD_VOTER, compact(self.cluster_id) + voter + listeners, DUPLICATE_VOTER)
        for partition in await self.partitions_of(node):
            if node.id not in partition.in_sync:
                raise NotReady(f"node {node.id} has not caught up with {partition.name}")

    async def partitions_of(self, node: Node) -> list[Partition]:
        """Return the partitions of which the node has a replica, according to the broker beside this controller."""
        response = await exchange(self.node, MetadataRequest(topics=None, allow_auto_topic_creation=False), 10)
        partitions = []
        for topic in response["topics"]:
            without_errors({"error_code": topic["error_code"]})
            for partition in topic["partitions"]:
                name = f"{topic['name']}-{partition['partition_index']}"
                partitions.append(Partition(name, set(partition["replica_nodes"]), set(partition["isr_nodes"])))
        return [partition for partition in partitions if node.id in partition.replicas]

    async def change(self, api_key: int, fields: bytes, already_done: int) -> None:
        """Send a request that kafka-python lacks. The error code `already_done` means that an earlier one succeeded."""
        request = encoded(api_key, 0, NO_TAGS + fields + NO_TAGS)
        response = await send_in_turn(self.node.address("peer"), *self.login_requests(), request)
        (code,) = ERROR_CODE.unpack_from(response, 9)  # It follows the correlation id, the tags and the throttle time.
        if code not in (0, already_done):
            raise NotReady(f"the controller responded with {for_code(code).__name__} ({code})")

    def login_requests(self) -> list[bytes]:
        """Return the requests that begin a connection. If the login fails, the controller closes the connection."""
        if not self.login:
            return []
        token = f"\0{self.login}\0{self.login}".encode()
        handshake = encoded(SASL_HANDSHAKE, 1, struct.pack(">h5s", 5, b"PLAIN"))
        return [handshake, encoded(SASL_AUTHENTICATE, 0, LENGTH.pack(len(token)) + token)]


def encoded(api_key: int, version: int, body: bytes) -> bytes:
    return HEADER.pack(api_key, version, 1, 0) + body


def compact(text: str) -> bytes:
    """Encode a string of fewer than 127 bytes."""
    return bytes([len(text.encode()) + 1]) + text.encode()
