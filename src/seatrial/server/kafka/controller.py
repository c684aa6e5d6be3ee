"""Proposes metadata commands and maps their failures to Kafka error codes.

Any node accepts a command and forwards it to the controller, as Kafka brokers do since KRaft, so clients with stale
metadata are served too.

Invariant: REQUEST_TIMED_OUT is the only error after which the command may still take effect.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final

from seatrial.server.kafka.backend import Backend, BackendError
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.metadata import Command, MetadataError, MetadataResult, encode_command

_MAX_TIMEOUT_MS: Final = 300_000

_METADATA_ERRORS: Final[Mapping[MetadataError, ErrorCode]] = {
    MetadataError.TOPIC_ALREADY_EXISTS: ErrorCode.TOPIC_ALREADY_EXISTS,
    MetadataError.UNKNOWN_TOPIC: ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    MetadataError.UNKNOWN_NODE: ErrorCode.INVALID_REPLICA_ASSIGNMENT,
    MetadataError.INVALID_ASSIGNMENT: ErrorCode.INVALID_REPLICA_ASSIGNMENT,
    MetadataError.CLUSTER_ID_MISMATCH: ErrorCode.INCONSISTENT_CLUSTER_ID,
    MetadataError.CHANGE_PENDING: ErrorCode.REASSIGNMENT_IN_PROGRESS,
    MetadataError.NO_VOTER_LEFT: ErrorCode.INVALID_REPLICA_ASSIGNMENT,
    MetadataError.FORMER_REPLICA: ErrorCode.REASSIGNMENT_IN_PROGRESS,
    MetadataError.PARTITIONS_DIFFER: ErrorCode.INVALID_PARTITIONS,
    MetadataError.UNKNOWN_CREDENTIAL: ErrorCode.RESOURCE_NOT_FOUND,
}


FIRST_ATTEMPT_S: Final = 1.0
_MAY_PASS: Final = (ErrorCode.NOT_CONTROLLER, ErrorCode.REQUEST_TIMED_OUT)


class Refused(Exception):
    """A request was rejected or timed out."""

    def __init__(self, error: ErrorCode, text: str) -> None:
        super().__init__(text)
        self.error = error
        self.text = text


async def propose(backend: Backend, command: Command, timeout_s: float) -> MetadataResult:
    """Execute a command and return its result. Raises Refused."""
    encoded = encode_command(command, request_id=backend.new_request_id())
    try:
        result = await backend.propose_metadata(encoded, timeout_s)
    except BackendError as error:
        # Both errors are retriable. After REQUEST_TIMED_OUT, the command may still take effect.
        code = ErrorCode.NOT_CONTROLLER if error.definite else ErrorCode.REQUEST_TIMED_OUT
        raise Refused(code, str(error)) from error
    if result.error:
        raise Refused(_METADATA_ERRORS[result.error], result.message)
    return result


async def propose_again(backend: Backend, command: Command, timeout_s: float) -> MetadataResult:
    """Propose an idempotent command, and retry with a doubling timeout. Raises Refused.

    Retries are needed because a command that was forwarded to a leader that then crashed is silently lost.
    """
    now, patience_s = asyncio.get_running_loop().time, FIRST_ATTEMPT_S
    deadline = now() + timeout_s
    while True:
        left = deadline - now()
        try:
            return await propose(backend, command, min(patience_s, left))
        except Refused as refused:
            if refused.error not in _MAY_PASS or left <= patience_s:
                raise
            patience_s *= 2


def timeout_s(timeout_ms: int) -> float:
    """Clamp a client's timeout and convert it to seconds."""
    return min(max(timeout_ms, 1), _MAX_TIMEOUT_MS) / 1000
