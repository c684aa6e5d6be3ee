"""The FindCoordinator handler, for consumer groups and transactional producers.

The internal topics for groups and transactions are created on first use, so a cluster without them has no overhead. The
handler waits briefly for an unknown leader, because some clients retry immediately and others only after half a second.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

from seatrial.server.kafka.backend import BackendError
from seatrial.server.kafka.context import Call
from seatrial.server.kafka.controller import Refused
from seatrial.server.kafka.groups.backend import GroupBackend
from seatrial.server.kafka.groups.settings import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from seatrial.server.kafka.handlers.topics import NewTopic, create_internal_topic
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.transaction_backend import TransactionBackend

GROUP: Final = 0  # key types
TRANSACTION: Final = 1
_NOWHERE: Final = {"node_id": -1, "host": "", "port": -1}
WAIT_S: Final = 0.2  # how long to wait for a shard's leader, which is about one election
FIRST_WAIT_S: Final = 2.0  # how long to wait if the internal topic was just created
LOOK_S: Final = 0.01


def find_coordinator(call: Call) -> Any:
    """Handle FindCoordinator versions 0 to 6: return the coordinator of each group or transactional ID.

    The coordinator is the leader of the internal partition that stores the group or ID.
    """
    coordinators = _asked_for(call)
    if coordinators is None:
        return _found(call)
    keys = [call.request.key] if call.version < 4 else call.request.coordinator_keys
    if all(coordinators.leader_of(key) >= 0 for key in keys):
        return _found(call)
    return _wait_then_answer(call, coordinators, keys)


def _asked_for(call: Call) -> GroupBackend | TransactionBackend | None:
    key_type = call.request.key_type
    if key_type == TRANSACTION:
        return call.backend.transactions
    return call.backend.groups if key_type == GROUP else None


async def _wait_then_answer(call: Call, coordinators: GroupBackend | TransactionBackend, keys: list[str]) -> Any:
    loop = asyncio.get_running_loop()
    deadline = loop.time() + WAIT_S
    if not coordinators.are_created:
        deadline = loop.time() + FIRST_WAIT_S
        while call.request.key_type == TRANSACTION and not call.backend.knows_transactions():
            if loop.time() > deadline:
                return _found(call, "not all nodes of this cluster support transactions yet")
            await asyncio.sleep(LOOK_S)
        name = TRANSACTIONS_TOPIC if call.request.key_type == TRANSACTION else GROUPS_TOPIC
        topic = NewTopic(name, call.settings.groups.coordinators)
        try:
            await create_internal_topic(call.backend, call.settings, topic, call.settings.metadata_timeout_ms / 1000)
        except (Refused, BackendError) as error:
            return _found(call, f"the topic {name} could not be created: {error}")
        deadline = loop.time() + FIRST_WAIT_S
    while loop.time() < deadline and any(coordinators.leader_of(key) < 0 for key in keys):
        await asyncio.sleep(LOOK_S)
    return _found(call)


def _found(call: Call, reason: str = "the coordinator is not known at the moment") -> Any:
    codec = message("FindCoordinatorResponse")
    request = call.request
    if call.version < 4:
        return codec.new(**_coordinator(call, request.key_type, request.key, reason))
    coordinator = codec.structure("Coordinator")
    return codec.new(
        coordinators=[
            coordinator(key=key, **_coordinator(call, request.key_type, key, reason))
            for key in request.coordinator_keys
        ]
    )


def _coordinator(call: Call, key_type: int, key: str, reason: str) -> dict[str, Any]:
    coordinators = _asked_for(call)
    if coordinators is None:
        text = f"unknown coordinator key type {key_type}"
        return {"error_code": ErrorCode.INVALID_REQUEST, "error_message": text, **_NOWHERE}
    leader = coordinators.leader_of(key)
    node = next((node for node_id, node in call.backend.metadata.nodes.items() if node_id == leader), None)
    if node is None:
        return {"error_code": ErrorCode.COORDINATOR_NOT_AVAILABLE, "error_message": reason, **_NOWHERE}
    return {"error_message": None, "node_id": node.node_id, "host": node.kafka_host, "port": node.kafka_port}
