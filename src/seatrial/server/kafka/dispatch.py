"""Turns a request frame into the buffers of its response.

Invariant: a request is parsed and its work is started before `handle` returns. Only the response may come later.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Coroutine, Mapping, Sequence
from functools import cache
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from seatrial.server.kafka.backend import Backend, BrokerSettings, Sendable
from seatrial.server.kafka.context import Call, ClientContext, CloseConnection, Handler
from seatrial.server.kafka.handlers import fetch, produce
from seatrial.server.kafka.handlers.api_versions import api_versions, unsupported_api_versions
from seatrial.server.kafka.handlers.cluster import describe_cluster, init_producer_id, metadata
from seatrial.server.kafka.handlers.list_offsets import list_offsets, offset_for_leader_epoch
from seatrial.server.kafka.handlers.topics import create_topics, delete_topics
from seatrial.server.kafka.metadata_cache import PartitionAnswers
from seatrial.server.kafka.protocol.apis import APIS, Api, ApiKey
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.primitives import MalformedMessage, read_string, skip_tagged_fields

if TYPE_CHECKING:
    from seatrial.server.kafka.request_faults import RequestFault

__all__ = ["ClientContext", "CloseConnection", "Dispatcher", "Response"]

Response: TypeAlias = list[Sendable]  # a whole frame, with its 4-byte length

# The size limit for requests that only list names, because processing a huge list would block all other work. Requests
# that carry records or consumer group data may be as large as a frame.
NAMES_BYTES_MAX: Final = 4 << 20
_LARGE: Final = frozenset(
    {ApiKey.PRODUCE, ApiKey.JOIN_GROUP, ApiKey.SYNC_GROUP, ApiKey.OFFSET_COMMIT, ApiKey.TXN_OFFSET_COMMIT}
)

_HEADER: Final = struct.Struct(">hhih")  # api key, api version, correlation id, length of the client id (-1: null)
_RESPONSE_HEADER: Final = struct.Struct(">ii")  # frame length, correlation id

HANDLERS: Final[Mapping[ApiKey, Handler]] = {
    ApiKey.LIST_OFFSETS: list_offsets,
    ApiKey.METADATA: metadata,
    ApiKey.API_VERSIONS: api_versions,
    ApiKey.CREATE_TOPICS: create_topics,
    ApiKey.DELETE_TOPICS: delete_topics,
    ApiKey.INIT_PRODUCER_ID: init_producer_id,
    ApiKey.OFFSET_FOR_LEADER_EPOCH: offset_for_leader_epoch,
    ApiKey.DESCRIBE_CLUSTER: describe_cluster,
}  # the APIs that producers and consumers need, apart from Produce and Fetch, which have their own codecs


@cache
def group_handlers() -> Mapping[ApiKey, Handler]:
    """Return the handlers for consumer groups and transactions."""
    # Imported on first use, because they take 10 ms to import and a node should start listening quickly.
    from seatrial.server.kafka.handlers.classic_groups import heartbeat, join_group, leave_group, sync_group
    from seatrial.server.kafka.handlers.consumer_groups import consumer_group_describe, consumer_group_heartbeat
    from seatrial.server.kafka.handlers.find_coordinator import find_coordinator
    from seatrial.server.kafka.handlers.group_admin import delete_groups, describe_groups, list_groups
    from seatrial.server.kafka.handlers.group_offsets import (
        offset_commit,
        offset_delete,
        offset_fetch,
        txn_offset_commit,
    )
    from seatrial.server.kafka.handlers.transactions import add_offsets_to_txn, add_partitions_to_txn, end_txn

    return {
        ApiKey.OFFSET_COMMIT: offset_commit,
        ApiKey.OFFSET_FETCH: offset_fetch,
        ApiKey.FIND_COORDINATOR: find_coordinator,
        ApiKey.JOIN_GROUP: join_group,
        ApiKey.HEARTBEAT: heartbeat,
        ApiKey.LEAVE_GROUP: leave_group,
        ApiKey.SYNC_GROUP: sync_group,
        ApiKey.DESCRIBE_GROUPS: describe_groups,
        ApiKey.LIST_GROUPS: list_groups,
        ApiKey.DELETE_GROUPS: delete_groups,
        ApiKey.OFFSET_DELETE: offset_delete,
        ApiKey.ADD_PARTITIONS_TO_TXN: add_partitions_to_txn,
        ApiKey.ADD_OFFSETS_TO_TXN: add_offsets_to_txn,
        ApiKey.END_TXN: end_txn,
        ApiKey.TXN_OFFSET_COMMIT: txn_offset_commit,
        ApiKey.CONSUMER_GROUP_HEARTBEAT: consumer_group_heartbeat,
        ApiKey.CONSUMER_GROUP_DESCRIBE: consumer_group_describe,
    }


@cache
def admin_handlers() -> Mapping[ApiKey, Handler]:
    """Return the handlers for infrequent requests, importing them on first use."""
    from seatrial.server.kafka.auth.sasl import sasl_authenticate, sasl_handshake
    from seatrial.server.kafka.handlers.configs import alter_configs, describe_configs, incremental_alter_configs
    from seatrial.server.kafka.handlers.describe import describe_log_dirs, describe_quorum, describe_topic_partitions
    from seatrial.server.kafka.handlers.partitions import create_partitions, delete_records, elect_leaders
    from seatrial.server.kafka.handlers.reassignments import alter_partition_reassignments, list_partition_reassignments
    from seatrial.server.kafka.handlers.security import (
        alter_user_scram_credentials,
        create_acls,
        delete_acls,
        describe_acls,
        describe_client_quotas,
        describe_user_scram_credentials,
    )
    from seatrial.server.kafka.handlers.transaction_admin import (
        describe_producers,
        describe_transactions,
        list_transactions,
    )

    return {
        ApiKey.DELETE_RECORDS: delete_records,
        ApiKey.DESCRIBE_ACLS: describe_acls,
        ApiKey.CREATE_ACLS: create_acls,
        ApiKey.DELETE_ACLS: delete_acls,
        ApiKey.DESCRIBE_CLIENT_QUOTAS: describe_client_quotas,
        ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: describe_user_scram_credentials,
        ApiKey.ALTER_USER_SCRAM_CREDENTIALS: alter_user_scram_credentials,
        ApiKey.SASL_HANDSHAKE: sasl_handshake,
        ApiKey.SASL_AUTHENTICATE: sasl_authenticate,
        ApiKey.DESCRIBE_CONFIGS: describe_configs,
        ApiKey.ALTER_CONFIGS: alter_configs,
        ApiKey.DESCRIBE_LOG_DIRS: describe_log_dirs,
        ApiKey.DESCRIBE_QUORUM: describe_quorum,
        ApiKey.CREATE_PARTITIONS: create_partitions,
        ApiKey.ELECT_LEADERS: elect_leaders,
        ApiKey.INCREMENTAL_ALTER_CONFIGS: incremental_alter_configs,
        ApiKey.ALTER_PARTITION_REASSIGNMENTS: alter_partition_reassignments,
        ApiKey.LIST_PARTITION_REASSIGNMENTS: list_partition_reassignments,
        ApiKey.DESCRIBE_TOPIC_PARTITIONS: describe_topic_partitions,
        ApiKey.DESCRIBE_PRODUCERS: describe_producers,
        ApiKey.DESCRIBE_TRANSACTIONS: describe_transactions,
        ApiKey.LIST_TRANSACTIONS: list_transactions,
    }


class Dispatcher:
    """The request dispatcher for all connections of one broker."""

    def __init__(self, backend: Backend, settings: BrokerSettings, faults: Sequence[RequestFault] = ()) -> None:
        self._faults = faults  # tests add and remove them while the node runs
        self._backend = backend
        self._settings = settings
        self.partition_answers = PartitionAnswers()

    def handle(self, frame: bytes | memoryview, client: ClientContext) -> Response | asyncio.Future[Response] | None:
        """Start one request. `frame` excludes the length prefix and must not change while the request is served.

        Returns the response, a future of it, or None if the client expects none (acks=0). The call or the future raises
        CloseConnection if the frame is not a request that the broker can respond to.
        """
        data = memoryview(frame)
        if client.sasl is not None and client.sasl.takes_tokens:
            return asyncio.ensure_future(client.sasl.answer_raw(client, bytes(data)))
        try:
            return self._handle(data, client)
        except MalformedMessage as error:
            raise CloseConnection(f"malformed request: {error}") from error

    def _handle(self, data: memoryview, client: ClientContext) -> Response | asyncio.Future[Response] | None:
        if len(data) < _HEADER.size:
            raise MalformedMessage(f"{len(data)} bytes are too few for a request header")
        api_key, version, correlation_id, length = _HEADER.unpack_from(data)
        api = APIS.get(api_key)
        if api is None:
            raise CloseConnection(f"request with the unknown API key {api_key}")
        if not api.serves(version):
            if api.key == ApiKey.API_VERSIONS:
                body = message("ApiVersionsResponse").encode(unsupported_api_versions(), 0)
                return _framed(correlation_id, (body,), flexible=False)
            raise CloseConnection(
                f"{api.message} version {version} is not supported; use a version from {api.min_served} to "
                f"{api.max_served}"
            )
        if client.sasl is not None and (reason := client.sasl.why_early(api.key)) is not None:
            raise CloseConnection(reason)
        if len(data) > NAMES_BYTES_MAX and api.key not in _LARGE:
            raise CloseConnection(
                f"the {api.message} request has {len(data)} bytes; the limit is {NAMES_BYTES_MAX} bytes"
            )
        position = _HEADER.size
        client_id: str | None = None
        if length >= 0:
            client_id, position = read_string(data, position, length)
        client.client_id = client_id
        if version >= api.flexible_from:
            position = skip_tagged_fields(data, position)
        return self._serve(api, version, correlation_id, data, position, client)

    def _serve(
        self, api: Api, version: int, correlation_id: int, data: memoryview, position: int, client: ClientContext
    ) -> Response | asyncio.Future[Response] | None:
        # An ApiVersions response header never has tagged fields, since the client may not know the version (KIP-511).
        flexible = version >= api.flexible_from and api.key != ApiKey.API_VERSIONS

        def reply(body: Sequence[Sendable]) -> Response:
            return _framed(correlation_id, body, flexible=flexible)

        if not self._faults:
            return self._start(api, version, data, position, client, reply)
        from seatrial.server.kafka.request_faults import Incoming, serve_under  # only with --test-hooks

        incoming = Incoming(
            api=api.message,
            version=version,
            client_id=client.client_id or "",
            body=data[position:],
            backend=self._backend,
            serve=lambda: self._start(api, version, data, position, client, reply),
            reply=reply,
        )
        return serve_under(self._faults, incoming)

    def _start(
        self, api: Api, version: int, data: memoryview, position: int, client: ClientContext, reply: produce.Reply
    ) -> Response | asyncio.Future[Response] | None:
        if api.key == ApiKey.PRODUCE:
            return produce.serve(self._backend, self._settings, client, data, position, version, reply)
        if api.key == ApiKey.FETCH:
            return fetch.serve(self._backend, self._settings, client, data, position, version, reply)
        request, _ = message(f"{api.message}Request").decode(data, position, version)
        handler = HANDLERS.get(api.key) or admin_handlers().get(api.key) or group_handlers()[api.key]
        call = Call(self._backend, self._settings, client, version, request, self.partition_answers)
        if client.access is None:
            answer = handler(call)
        else:
            from seatrial.server.kafka.auth.authorization import authorized  # only if ACLs are enabled

            answer = authorized(client.access, api.key, call, handler)
        response_codec = message(f"{api.message}Response")
        if not isinstance(answer, Coroutine):
            return reply((response_codec.encode(answer, version),))

        async def later(coroutine: Coroutine[Any, Any, Any]) -> Response:
            return reply((response_codec.encode(await coroutine, version),))

        task = asyncio.get_running_loop().create_task(later(answer))
        # Close the coroutine in case the task was cancelled before it started.
        task.add_done_callback(lambda _: answer.close())
        return task


def _framed(correlation_id: int, body: Sequence[Sendable], *, flexible: bool) -> Response:
    """Return the length prefix, the response header (version 1 if flexible, otherwise 0) and the body."""
    tags = b"\0" if flexible else b""
    length = 4 + len(tags) + sum(map(len, body))
    return [_RESPONSE_HEADER.pack(length, correlation_id) + tags, *body]
