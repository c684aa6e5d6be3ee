"""Session clients of the `log` workload. Each appends and asks a given node for the partition's end offset.

The query is a linearizable fetch (`client.id=…?read=linearizable`) sent directly to the node, so the source of each
result is known. An error or a redirect is `fail`, because a read has no effect.
"""

from __future__ import annotations

import asyncio
from typing import Final

from aiokafka import TopicPartition
from aiokafka.conn import AIOKafkaConnection, create_conn

from seatrial.harness.workloads.base import Completion, Endpoint, Request
from seatrial.harness.workloads.kafka.aiokafka_clients import CLIENT_ERRORS, AsyncAppendClient, format_error
from seatrial.harness.workloads.kafka.fetch import Fetched, fetch_request, fetched
from seatrial.harness.workloads.kafka.librdkafka_settings import split_key
from seatrial.harness.workloads.kafka.security import for_aiokafka
from seatrial.history import OpType
from seatrial.inputs.addresses import parse_address

DEMAND: Final = "?read=linearizable"
WAIT_MS: Final = 500
ANSWER_S: Final = 2.0
CONNECT_S: Final = 1.0
NEVER_MS: Final = 3_600_000  # the library's timeout; ANSWER_S applies first
LAST_RECORDS: Final = 1  # max_bytes, so that at most one batch is returned


class SessionClient(AsyncAppendClient):
    """A client that appends records (`append`) and asks a given node for a partition's end offset (`tail`)."""

    def __init__(self, servers: str, name: str, endpoints: dict[int, Endpoint], *, idempotent: bool) -> None:
        self._name = name
        self._endpoints = endpoints
        super().__init__(servers, name, idempotent=idempotent)
        self._connections: dict[int, AIOKafkaConnection] = {}
        self._ends: dict[str, int] = {}  # the last end offset received, by key

    async def perform(self, request: Request) -> Completion:
        if request.f == "append":
            return await super().perform(request)
        assert request.node is not None and request.key is not None, "a tail request must have a node and a partition"
        try:
            async with asyncio.timeout(ANSWER_S):
                answer = await self._asked(request.node, request.key)
        except CLIENT_ERRORS as error:
            self._hang_up(request.node)
            return Completion(type=OpType.FAIL, error=format_error(error), node=request.node)
        if answer.error_code or answer.preferred >= 0:
            return Completion(type=OpType.FAIL, error=answer.describe(), node=request.node)
        self._ends[request.key] = answer.high_watermark
        return Completion(type=OpType.OK, value=answer.high_watermark, node=request.node)

    async def _asked(self, node: int, key: str) -> Fetched:
        connection = await self._connection(node)
        offset = self._ends.get(key, 0)
        request = fetch_request(
            TopicPartition(*split_key(key)), offset, wait_ms=WAIT_MS, min_bytes=0, max_bytes=LAST_RECORDS
        )
        return fetched(await connection.send(request), node=node, offset=offset)

    async def _connection(self, node: int) -> AIOKafkaConnection:
        known = self._connections.get(node)
        if known is not None and known.connected():
            return known
        address, secured = self._endpoints[node].kafka, for_aiokafka(self._endpoints[node].kafka_login)
        assert address is not None, "the node must have a Kafka address"
        host, port = parse_address(address)
        async with asyncio.timeout(CONNECT_S):
            made = await create_conn(
                host, port, client_id=f"{self._name}{DEMAND}", request_timeout_ms=NEVER_MS, **secured
            )
        self._connections[node] = made
        return made

    def _hang_up(self, node: int) -> None:
        if (connection := self._connections.pop(node, None)) is not None:
            connection.close()

    async def reconnect(self) -> None:
        for node in list(self._connections):
            self._hang_up(node)
        await super().reconnect()
