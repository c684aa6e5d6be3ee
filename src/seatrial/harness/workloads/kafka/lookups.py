"""Queries one Kafka broker for the coordinator of a group or the leader of a partition."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from aiokafka.conn import create_conn
from aiokafka.errors import for_code
from aiokafka.protocol.coordination import FindCoordinatorRequest
from aiokafka.protocol.metadata import MetadataRequest

from seatrial.harness.cluster.node import KafkaLogin
from seatrial.harness.workloads.bad_answers import UNREADABLE, describe
from seatrial.harness.workloads.kafka.aiokafka_clients import CLIENT_ERRORS, format_error
from seatrial.harness.workloads.kafka.raw_connections import GROUP
from seatrial.harness.workloads.kafka.security import for_aiokafka

CLIENT_ID: Final = "seatrial-judge"  # Kafka request faults do not affect this client ID.
TIMEOUT_S: Final = 1.5


class LookupFailed(Exception):
    """The broker did not respond, or does not know the leader or coordinator."""


class UnknownPartition(LookupFailed):
    """The broker's metadata has no such partition."""


async def find_coordinator(address: str, login: KafkaLogin, group: str) -> int:
    """Return the node that coordinates a consumer group. Raises LookupFailed."""
    response = await _send(address, login, FindCoordinatorRequest(group, GROUP))
    if response.error_code:
        raise LookupFailed(for_code(response.error_code).__name__)
    return int(response.coordinator_id)


async def find_leader(address: str, login: KafkaLogin, partition: str) -> int:
    """Return the node that leads `TOPIC/PARTITION`. Raises LookupFailed."""
    # Request all topics, because naming this one could create it.
    response = await _send(address, login, MetadataRequest(None))
    for _, topic, *_, partitions in response.topics or ():
        for _, index, leader, *_ in partitions or ():
            if f"{topic}/{index}" == partition:
                if leader < 0:
                    raise LookupFailed("an election is in progress")
                return int(leader)
    raise UnknownPartition("there is no such partition")


async def _send(address: str, login: KafkaLogin, request: Any) -> Any:
    host, _, port = address.rpartition(":")
    try:
        async with asyncio.timeout(TIMEOUT_S):
            connection = await create_conn(host, int(port), client_id=CLIENT_ID, **for_aiokafka(login))
            try:
                return await connection.send(request)
            finally:
                connection.close()
    except CLIENT_ERRORS as error:
        raise LookupFailed(format_error(error)) from error
    except UNREADABLE as error:
        raise LookupFailed(describe(type(request).__name__, error)) from error
