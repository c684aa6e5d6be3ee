"""The permissions that each request requires, and the responses when they are missing.

Requests are authorized here, before their handlers run. Unauthorized elements are removed from the request and added to
the response with Kafka's error code. Resources that the client may not describe are omitted from listings. Produce and
Fetch have their own codecs and check `ClientContext.access` themselves.

Invariant: a request without a row in GUARDS is rejected.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeAlias, TypeVar

from seatrial.server.kafka.auth.acls import CLUSTER_NAME, Access, Operation, Resource
from seatrial.server.kafka.auth.allowed_operations import NOT_ASKED, ON_CLUSTER, ON_GROUP, ON_TOPIC
from seatrial.server.kafka.context import Call, CloseConnection, Handler
from seatrial.server.kafka.protocol.apis import APIS, ApiKey
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.protocol.schemas import Field

T = TypeVar("T")
Serve: TypeAlias = Callable[[], Awaitable[Any]]  # handles the authorized part of the request
Guard: TypeAlias = Callable[[Access, Call, ApiKey, Serve], Awaitable[Any]]

REFUSED: Final[Mapping[Resource, ErrorCode]] = {
    Resource.TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    Resource.GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
    Resource.CLUSTER: ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    Resource.TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}
_IDENTITY: Final = frozenset({"name", "topic", "group_id", "transactional_id", "key", "user"})
_INDEX: Final = frozenset({"partition_index", "partition_id", "partition"})
_PARTITIONS: Final = frozenset({"partitions", "results_by_partition", "partition_result"})
_ERRORS: Final = frozenset({"error_code", "partition_error_code"})
# Maps a DescribeConfigs resource type to its ACL resource type. All other types refer to brokers.
_CONFIGURED: Final = {2: Resource.TOPIC, 32: Resource.GROUP}
_NOWHERE: Final = {"node_id": -1, "host": "", "port": -1}


@dataclass(frozen=True, slots=True)
class Need:
    """A permission that a request requires. Without it, the whole request is rejected.

    `named_by` is the request field that holds the resource's name, or None for the cluster resource. If a request
    leaves that field null, the permission is not required.
    """

    operation: Operation
    resource: Resource
    named_by: str | None = None

    def is_met(self, access: Access, request: Any) -> bool:
        name = CLUSTER_NAME if self.named_by is None else getattr(request, self.named_by)
        return name is None or access.allows(self.operation, self.resource, name)


@dataclass(frozen=True, slots=True)
class PerItemPermission:
    """A permission that is checked separately for each element of a request array, such as each topic.

    `elements` names that array, and `answers` names the response array that holds the results.
    """

    operation: Operation
    resource: Resource
    elements: str
    answers: str


def _guarded(
    *needs: Need, each: PerItemPermission | None = None, elements: str = "topics", answers: str = "topics"
) -> Guard:
    """Build a guard: a function that authorizes one kind of Kafka request and then calls its handler.

    Args:
        needs: The permissions that the whole request requires. If one is missing, the request is rejected.
        each: A permission to check separately for each item of the request, such as each topic.
        elements: The name of the request field that lists the items.
        answers: The name of the response field that gets an error for each item if the whole request is rejected.
    """

    async def guard(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
        request, stem = call.request, APIS[key].message
        for need in needs:
            if not need.is_met(access, request):
                return _all_refused(call, stem, REFUSED[need.resource], elements, answers)
        if each is None:
            return await serve()

        def allowed(element: Any) -> bool:
            name = _name_of(call, element)
            return name is None or access.allows(each.operation, each.resource, name)

        return await _without(call, stem, serve, each, allowed)

    return guard


async def _without(call: Call, stem: str, serve: Serve, each: PerItemPermission, allowed: Callable[[Any], bool]) -> Any:
    """Remove the unauthorized items, such as topics, from a request, and call the handler `serve` for the rest.

    `allowed` tests one item, and `each` names the request and response fields that list the items. Return the response,
    with an error added for each removed item. `stem` is the API's message name, such as "DeleteTopics".
    """
    left, refused = _split(getattr(call.request, each.elements) or (), allowed)
    if not refused:
        return await serve()
    told = _answers(stem, each.answers, refused, REFUSED[each.resource])
    if not left:  # some requests treat an empty list as "all"
        return message(f"{stem}Response").new(**{each.answers: told})
    setattr(call.request, each.elements, left)
    answer = await serve()
    setattr(answer, each.answers, [*getattr(answer, each.answers), *told])
    return answer


def _split(elements: Sequence[T], allowed: Callable[[T], bool]) -> tuple[list[T], list[T]]:
    """Partition the elements into (allowed, rejected)."""
    left: list[T] = []
    refused: list[T] = []
    for element in elements:
        (left if allowed(element) else refused).append(element)
    return left, refused


def _name_of(call: Call, element: Any) -> str | None:
    """Return the resource name of a request element, or None for an unknown topic id, which needs no permission."""
    if isinstance(element, str):
        return element
    name: str | None = getattr(element, "topic", None) or getattr(element, "name", None)
    if name or not any(getattr(element, "topic_id", b"")):
        return name or ""
    known = call.backend.metadata.topic_by_id(element.topic_id)
    return None if known is None else known.name


# ---- error responses -----------------------------------------------------------------------------------------------


def _all_refused(call: Call, stem: str, error: ErrorCode, elements: str, answers: str) -> Any:
    codec = message(f"{stem}Response")
    fields = {field.name for field in codec.schema.fields}
    values: dict[str, Any] = {}
    if "error_code" in fields:
        values["error_code"] = error
    if "error_message" in fields:
        values["error_message"] = None
    if answers in fields:
        values[answers] = _answers(stem, answers, getattr(call.request, elements, None) or (), error)
    return codec.new(**values)


def _answers(stem: str, array: str, elements: Sequence[Any], error: ErrorCode) -> list[Any]:
    schema = message(f"{stem}Response").schema
    field = next(field for field in schema.fields if field.name == array)
    return [_answer(stem, field, element, error) for element in elements]


def _answer(stem: str, field: Field, element: Any, error: ErrorCode) -> Any:
    """Build the error result for one rejected item of a request, such as a topic.

    `field` describes the response array that the result belongs in, and `stem` is the API's message name. Fields that
    identify the item are copied from `element`, and every error code is set to `error`.
    """
    values: dict[str, Any] = {}
    for part in field.fields:
        if part.name in _ERRORS:
            values[part.name] = error
        elif part.name == "error_message":
            values[part.name] = None
        elif part.name in _PARTITIONS and part.is_structure:
            inner = getattr(element, "partitions", None) or getattr(element, "partition_indexes", None) or ()
            values[part.name] = [_answer(stem, part, one, error) for one in inner]
        elif isinstance(element, str):
            if part.name in _IDENTITY:
                values[part.name] = element
        elif isinstance(element, int):
            if part.name in _INDEX:
                values[part.name] = element
        elif not part.is_structure and not part.is_array and hasattr(element, part.name):
            values[part.name] = getattr(element, part.name)
    return message(f"{stem}Response").structure(field.type_name)(**values)


# ---- requests with special rules -----------------------------------------------------------------------------------


async def _free(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    return await serve()


async def _metadata(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    request = call.request
    if request.topics is None or (call.version == 0 and not request.topics):
        answer = await serve()
        answer.topics = [topic for topic in answer.topics if _sees(access, topic.name)]
    else:
        creates = call.settings.auto_create_topics and request.allow_auto_topic_creation

        def allowed(wanted: Any) -> bool:
            name = _name_of(call, wanted)
            if name is None:
                return True
            is_made = creates and name not in call.backend.metadata.topics
            return _sees(access, name) and (not is_made or _creates(access, name))

        request.topics, refused = _split(request.topics, allowed)
        is_empty = not request.topics
        answer = await serve()
        told = _answers("Metadata", "topics", refused, ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        answer.topics = [*(() if is_empty else answer.topics), *told]  # version 0 treats an empty list as "all"
    for topic in answer.topics:
        _tell_rights(access, topic, ON_TOPIC, Resource.TOPIC, topic.name)
    return _with_cluster_rights(access, answer)


async def _describe_cluster(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    return _with_cluster_rights(access, await serve())


def _with_cluster_rights(access: Access, answer: Any) -> Any:
    if answer.cluster_authorized_operations != NOT_ASKED:
        may_ask = access.allows(Operation.DESCRIBE, Resource.CLUSTER)
        operations = access.operations(Resource.CLUSTER, CLUSTER_NAME, ON_CLUSTER) if may_ask else 0
        answer.cluster_authorized_operations = operations
    return answer


def _tell_rights(access: Access, told: Any, bits: int, resource: Resource, name: str | None) -> None:
    field = "topic_authorized_operations" if resource == Resource.TOPIC else "authorized_operations"
    if getattr(told, field) != NOT_ASKED and name:
        setattr(told, field, access.operations(resource, name, bits))


def _sees(access: Access, topic: str) -> bool:
    return access.allows(Operation.DESCRIBE, Resource.TOPIC, topic)


def _creates(access: Access, topic: str) -> bool:
    return access.allows(Operation.CREATE, Resource.CLUSTER) or access.allows(Operation.CREATE, Resource.TOPIC, topic)


async def _describe_topic_partitions(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    if call.request.topics:
        each = PerItemPermission(Operation.DESCRIBE, Resource.TOPIC, "topics", "topics")
        answer = await _without(call, "DescribeTopicPartitions", serve, each, lambda topic: _sees(access, topic.name))
    else:
        answer = await serve()
        answer.topics = [topic for topic in answer.topics if _sees(access, topic.name)]
    for topic in answer.topics:
        _tell_rights(access, topic, ON_TOPIC, Resource.TOPIC, topic.name)
    return answer


async def _create_topics(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    each = PerItemPermission(Operation.CREATE, Resource.TOPIC, "topics", "topics")
    answer = await _without(call, "CreateTopics", serve, each, lambda topic: _creates(access, topic.name))
    for topic in answer.topics:
        if not topic.error_code and not access.allows(Operation.DESCRIBE_CONFIGS, Resource.TOPIC, topic.name):
            topic.topic_config_error_code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
            topic.configs, topic.num_partitions, topic.replication_factor = (), -1, -1
    return answer


async def _delete_topics(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    each = PerItemPermission(
        Operation.DELETE, Resource.TOPIC, "topics" if call.version >= 6 else "topic_names", "responses"
    )

    def allowed(topic: Any) -> bool:
        name = _name_of(call, topic)
        return name is None or access.allows(Operation.DELETE, Resource.TOPIC, name)

    return await _without(call, "DeleteTopics", serve, each, allowed)


async def _find_coordinator(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    request = call.request
    resource = Resource.TRANSACTIONAL_ID if request.key_type == 1 else Resource.GROUP

    def allowed(name: str) -> bool:
        return access.allows(Operation.DESCRIBE, resource, name)

    if call.version < 4:
        if allowed(request.key):
            return await serve()
        return message("FindCoordinatorResponse").new(error_code=REFUSED[resource], error_message=None, **_NOWHERE)
    each = PerItemPermission(Operation.DESCRIBE, resource, "coordinator_keys", "coordinators")
    answer = await _without(call, "FindCoordinator", serve, each, allowed)
    for told in answer.coordinators:
        if told.error_code == REFUSED[resource]:
            told.node_id, told.host, told.port = _NOWHERE.values()
    return answer


async def _init_producer_id(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    name = call.request.transactional_id
    if name is not None:
        resource, may = Resource.TRANSACTIONAL_ID, access.allows(Operation.WRITE, Resource.TRANSACTIONAL_ID, name)
    else:
        resource, may = Resource.CLUSTER, access.allows(Operation.IDEMPOTENT_WRITE, Resource.CLUSTER)
        may = may or access.allows_on_some(Operation.WRITE, Resource.TOPIC)  # KIP-679
    if may:
        return await serve()
    return message("InitProducerIdResponse").new(error_code=REFUSED[resource], producer_id=-1, producer_epoch=-1)


async def _add_partitions(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    """Authorize AddPartitionsToTxn. If one topic is rejected, the others are not attempted."""
    request, array = call.request, "results_by_topic_v3_and_below"
    topics = request.v3_and_below_topics

    def error_results(topics: Sequence[Any], error: ErrorCode) -> list[Any]:
        return _answers("AddPartitionsToTxn", array, topics, error)

    results: list[Any] = []
    if not access.allows(Operation.WRITE, Resource.TRANSACTIONAL_ID, request.v3_and_below_transactional_id):
        results = error_results(topics, ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    else:
        others, refused = _split(topics, lambda topic: access.allows(Operation.WRITE, Resource.TOPIC, topic.name))
        if not refused:
            return await serve()
        results = error_results(refused, ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        results += error_results(others, ErrorCode.OPERATION_NOT_ATTEMPTED)
    return message("AddPartitionsToTxnResponse").new(**{array: results})


async def _offset_fetch(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    """Authorize an OffsetFetch request for each of its groups and topics. From version 8, it can name several groups.

    An unauthorized topic gets an error if the request names it. If the request is for all topics, it is omitted.
    """
    request, codec, many = call.request, message("OffsetFetchResponse"), call.version >= 8
    groups, refused_groups = _split(
        request.groups if many else [request], lambda g: access.allows(Operation.DESCRIBE, Resource.GROUP, g.group_id)
    )
    error = ErrorCode.GROUP_AUTHORIZATION_FAILED
    if many:
        request.groups = groups
        result = codec.structure("OffsetFetchResponseGroup")
    elif refused_groups:
        return _all_refused(call, "OffsetFetch", error, "topics", "topics")
    refused: dict[str, list[Any]] = {}

    def visible(topic: Any) -> bool:
        name = _name_of(call, topic)
        return name is None or _sees(access, name)  # an unknown topic id needs no permission

    for group in groups:
        if group.topics is not None:
            group.topics, unseen = _split(group.topics, visible)
            refused[group.group_id] = [_nothing_fetched(topic, many) for topic in unseen]
    answer = await serve()
    for told in answer.groups if many else [answer]:
        told.topics = [*filter(visible, told.topics), *refused.get(told.group_id if many else request.group_id, ())]
    if many:
        answer.groups = [
            *answer.groups,
            *(result(group_id=group.group_id, error_code=error) for group in refused_groups),
        ]
    return answer


def _nothing_fetched(topic: Any, many: bool) -> Any:
    """Build the result for a topic whose offsets the client may not read."""
    codec, plural = message("OffsetFetchResponse"), "s" if many else ""
    partition = codec.structure(f"OffsetFetchResponsePartition{plural}")
    error = ErrorCode.TOPIC_AUTHORIZATION_FAILED
    return codec.structure(f"OffsetFetchResponseTopic{plural}")(
        name=topic.name,
        **({"topic_id": topic.topic_id} if many else {}),
        partitions=[
            partition(partition_index=n, committed_offset=-1, error_code=error) for n in topic.partition_indexes
        ],
    )


async def _describe_groups(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    each = PerItemPermission(Operation.DESCRIBE, Resource.GROUP, "groups", "groups")
    answer = await _without(
        call, "DescribeGroups", serve, each, lambda name: access.allows(Operation.DESCRIBE, Resource.GROUP, name)
    )
    for group in answer.groups:
        _tell_rights(access, group, ON_GROUP, Resource.GROUP, group.group_id)
    return answer


async def _describe_consumer_groups(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    """Authorize a ConsumerGroupDescribe request for each of its groups.

    If a group is assigned a topic that the client may not describe, the response has an error in place of its members.
    """
    each = PerItemPermission(Operation.DESCRIBE, Resource.GROUP, "group_ids", "groups")
    answer = await _without(
        call, "ConsumerGroupDescribe", serve, each, lambda name: access.allows(Operation.DESCRIBE, Resource.GROUP, name)
    )
    for group in answer.groups:
        given = (part for member in group.members for part in (member.assignment, member.target_assignment))
        if not all(_sees(access, topic.topic_name) for part in given for topic in part.topic_partitions):
            group.error_code, group.members = ErrorCode.TOPIC_AUTHORIZATION_FAILED, ()
            group.error_message = "the group subscribes to topics that the client is not authorized to describe"
        _tell_rights(access, group, ON_GROUP, Resource.GROUP, group.group_id)
    return answer


async def _consumer_heartbeat(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    request, error = call.request, ErrorCode.NONE
    if not access.allows(Operation.READ, Resource.GROUP, request.group_id):
        error = ErrorCode.GROUP_AUTHORIZATION_FAILED
    elif not all(_sees(access, name) for name in request.subscribed_topic_names or ()):
        error = ErrorCode.TOPIC_AUTHORIZATION_FAILED
    return message("ConsumerGroupHeartbeatResponse").new(error_code=error) if error else await serve()


async def _list_groups(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    answer = await serve()
    if not access.allows(Operation.DESCRIBE, Resource.CLUSTER):
        answer.groups = [g for g in answer.groups if access.allows(Operation.DESCRIBE, Resource.GROUP, g.group_id)]
    return answer


async def _list_transactions(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    answer = await serve()
    answer.transaction_states = [
        told
        for told in answer.transaction_states
        if access.allows(Operation.DESCRIBE, Resource.TRANSACTIONAL_ID, told.transactional_id)
    ]
    return answer


async def _describe_transactions(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    each = PerItemPermission(Operation.DESCRIBE, Resource.TRANSACTIONAL_ID, "transactional_ids", "transaction_states")
    answer = await _without(
        call, "DescribeTransactions", serve, each, lambda name: access.allows(each.operation, each.resource, name)
    )
    for told in answer.transaction_states:
        told.topics = [topic for topic in told.topics if _sees(access, topic.topic)]
    return answer


async def _alter_credentials(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
    if access.allows(Operation.ALTER, Resource.CLUSTER):
        return await serve()
    codec, changes = message("AlterUserScramCredentialsResponse"), (*call.request.deletions, *call.request.upsertions)
    result = codec.structure("AlterUserScramCredentialsResult")
    refused = {"error_code": ErrorCode.CLUSTER_AUTHORIZATION_FAILED, "error_message": None}
    return codec.new(results=[result(user=user, **refused) for user in dict.fromkeys(one.name for one in changes)])


def _configs(operation: Operation, answers: str) -> Guard:
    """Build the function that authorizes a request to describe or alter configs.

    For a topic or a group, the client needs `operation` on that resource. For a broker, it needs `operation` on the
    cluster. `answers` names the response field that holds the results.
    """

    async def guard(access: Access, call: Call, key: ApiKey, serve: Serve) -> Any:
        stem = APIS[key].message
        left, told = [], []
        for wanted in call.request.resources:
            resource = _CONFIGURED.get(wanted.resource_type, Resource.CLUSTER)
            name = CLUSTER_NAME if resource == Resource.CLUSTER else wanted.resource_name
            if access.allows(operation, resource, name):
                left.append(wanted)
            else:
                told += _answers(stem, answers, [wanted], REFUSED[resource])
        call.request.resources = left
        answer = await serve()
        setattr(answer, answers, [*getattr(answer, answers), *told])
        return answer

    return guard


_GROUP_READ: Final = Need(Operation.READ, Resource.GROUP, "group_id")
_TRANSACTION: Final = Need(Operation.WRITE, Resource.TRANSACTIONAL_ID, "transactional_id")
_ALTER_CLUSTER: Final = Need(Operation.ALTER, Resource.CLUSTER)
_DESCRIBE_CLUSTER: Final = Need(Operation.DESCRIBE, Resource.CLUSTER)


def _topics(operation: Operation, answers: str = "topics") -> PerItemPermission:
    return PerItemPermission(operation, Resource.TOPIC, "topics", answers)


GUARDS: Final[Mapping[ApiKey, Guard]] = {
    ApiKey.LIST_OFFSETS: _guarded(each=_topics(Operation.DESCRIBE)),
    ApiKey.METADATA: _metadata,
    ApiKey.OFFSET_COMMIT: _guarded(_GROUP_READ, each=_topics(Operation.READ)),
    ApiKey.OFFSET_FETCH: _offset_fetch,
    ApiKey.FIND_COORDINATOR: _find_coordinator,
    ApiKey.JOIN_GROUP: _guarded(_GROUP_READ),
    ApiKey.HEARTBEAT: _guarded(_GROUP_READ),
    ApiKey.LEAVE_GROUP: _guarded(_GROUP_READ),
    ApiKey.SYNC_GROUP: _guarded(_GROUP_READ),
    ApiKey.DESCRIBE_GROUPS: _describe_groups,
    ApiKey.LIST_GROUPS: _list_groups,
    ApiKey.API_VERSIONS: _free,
    ApiKey.SASL_HANDSHAKE: _free,
    ApiKey.SASL_AUTHENTICATE: _free,
    ApiKey.CREATE_TOPICS: _create_topics,
    ApiKey.DELETE_TOPICS: _delete_topics,
    ApiKey.DELETE_RECORDS: _guarded(each=_topics(Operation.DELETE)),
    ApiKey.INIT_PRODUCER_ID: _init_producer_id,
    ApiKey.OFFSET_FOR_LEADER_EPOCH: _guarded(each=_topics(Operation.DESCRIBE)),
    ApiKey.ADD_PARTITIONS_TO_TXN: _add_partitions,
    ApiKey.ADD_OFFSETS_TO_TXN: _guarded(_TRANSACTION, _GROUP_READ),
    ApiKey.END_TXN: _guarded(_TRANSACTION),
    ApiKey.TXN_OFFSET_COMMIT: _guarded(_TRANSACTION, _GROUP_READ, each=_topics(Operation.READ)),
    ApiKey.DESCRIBE_ACLS: _guarded(_DESCRIBE_CLUSTER),
    ApiKey.CREATE_ACLS: _guarded(_ALTER_CLUSTER, elements="creations", answers="results"),
    ApiKey.DELETE_ACLS: _guarded(_ALTER_CLUSTER, elements="filters", answers="filter_results"),
    ApiKey.DESCRIBE_CONFIGS: _configs(Operation.DESCRIBE_CONFIGS, "results"),
    ApiKey.ALTER_CONFIGS: _configs(Operation.ALTER_CONFIGS, "responses"),
    ApiKey.DESCRIBE_LOG_DIRS: _guarded(_DESCRIBE_CLUSTER),
    ApiKey.DESCRIBE_QUORUM: _guarded(_DESCRIBE_CLUSTER, elements=""),
    ApiKey.CREATE_PARTITIONS: _guarded(each=_topics(Operation.ALTER, "results")),
    ApiKey.DELETE_GROUPS: _guarded(each=PerItemPermission(Operation.DELETE, Resource.GROUP, "groups_names", "results")),
    ApiKey.ELECT_LEADERS: _guarded(_ALTER_CLUSTER, elements="topic_partitions", answers="replica_election_results"),
    ApiKey.INCREMENTAL_ALTER_CONFIGS: _configs(Operation.ALTER_CONFIGS, "responses"),
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: _guarded(_ALTER_CLUSTER, answers="responses"),
    ApiKey.LIST_PARTITION_REASSIGNMENTS: _guarded(_DESCRIBE_CLUSTER, elements=""),
    ApiKey.OFFSET_DELETE: _guarded(
        Need(Operation.DELETE, Resource.GROUP, "group_id"), each=_topics(Operation.READ), elements=""
    ),
    ApiKey.DESCRIBE_CLIENT_QUOTAS: _guarded(Need(Operation.DESCRIBE_CONFIGS, Resource.CLUSTER)),
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: _guarded(_DESCRIBE_CLUSTER),
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: _alter_credentials,
    ApiKey.DESCRIBE_CLUSTER: _describe_cluster,
    ApiKey.DESCRIBE_PRODUCERS: _guarded(each=_topics(Operation.READ)),
    ApiKey.DESCRIBE_TRANSACTIONS: _describe_transactions,
    ApiKey.LIST_TRANSACTIONS: _list_transactions,
    ApiKey.CONSUMER_GROUP_HEARTBEAT: _consumer_heartbeat,
    ApiKey.CONSUMER_GROUP_DESCRIBE: _describe_consumer_groups,
    ApiKey.DESCRIBE_TOPIC_PARTITIONS: _describe_topic_partitions,
}


def authorized(access: Access, key: ApiKey, call: Call, handler: Handler) -> Coroutine[Any, Any, Any]:
    """Run the handler on the authorized part of a request and return its response, with errors for the rest."""

    async def serve() -> Any:
        answer = handler(call)
        return await answer if isinstance(answer, Coroutine) else answer

    async def whole() -> Any:
        guard = GUARDS.get(key)
        if guard is None:
            raise CloseConnection(f"{key.name} is denied because it has no authorization rule")
        return await guard(access, call, key, serve)

    return whole()
