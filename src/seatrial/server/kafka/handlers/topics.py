"""Handlers for CreateTopics and DeleteTopics, and automatic topic creation.

Requests are validated here with Kafka's error codes. Conflicts that only the replicated state can decide, such as a
name that was taken concurrently, are decided when the command is applied.
"""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from seatrial.server.kafka.backend import Backend, BrokerSettings
from seatrial.server.kafka.capacity import refuse_excess
from seatrial.server.kafka.context import Call
from seatrial.server.kafka.controller import Refused, propose, propose_again, timeout_s
from seatrial.server.kafka.groups.settings import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.topic_configs import inherited, refuse_config, refuse_promise, topic_entries
from seatrial.server.state.metadata import CreateTopic, DeleteTopic, Topic
from seatrial.server.state.placement import assign_replicas

MAX_NAME_LENGTH: Final = 249
CREATED_AT_ONCE: Final = 64  # topics of one request that are created concurrently
LOOK_S: Final = 0.005  # polling interval for leaders
NO_LEADER_S: Final = 3.0  # stop waiting if no further partition gets a leader for this long
DEFAULT: Final = -1  # use the broker's default
# These topics use a private format. Clients cannot list, read or delete them.
INTERNAL_TOPICS: Final = frozenset({GROUPS_TOPIC, TRANSACTIONS_TOPIC})
_NAME: Final = re.compile(r"[a-zA-Z0-9._-]+")


class NewTopic(NamedTuple):
    """A topic to create.

    `partitions` and `replication_factor` may be DEFAULT to use the broker's settings. Alternatively, `manual` maps each
    partition number to the nodes that hold its replicas.
    """

    name: str
    partitions: int = DEFAULT
    replication_factor: int = DEFAULT
    manual: Mapping[int, Sequence[int]] = {}
    configs: Mapping[str, str | None] = {}


def refuse_name(name: str) -> str | None:
    """Return the reason why a topic name is invalid by Kafka's rules, or None."""
    if not name:
        return "a topic name must not be empty"
    if name in (".", ".."):
        return "a topic name must not be '.' or '..'"
    if len(name) > MAX_NAME_LENGTH:
        return f"a topic name may have at most {MAX_NAME_LENGTH} characters, but this one has {len(name)}"
    if not _NAME.fullmatch(name):
        return f"topic name {name!r} is invalid; use only letters, digits, '.', '_' and '-'"
    if name in INTERNAL_TOPICS:
        kept = "consumer groups" if name == GROUPS_TOPIC else "transactions"
        return f"topic {name!r} is internal: it stores {kept} and cannot be accessed directly"
    return None


def known_topic(backend: Backend, name: str) -> Topic:
    """Return an existing topic that is not internal. Raises Refused."""
    topic = backend.metadata.topics.get(name)
    if topic is None or name in INTERNAL_TOPICS:
        raise Refused(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {name!r}")
    return topic


def plan_topic(backend: Backend, settings: BrokerSettings, topic: NewTopic) -> CreateTopic:
    """Return the command that creates a topic. Raises Refused."""
    reason = refuse_name(topic.name)
    if reason is not None:
        raise Refused(ErrorCode.INVALID_TOPIC_EXCEPTION, reason)
    if topic.name in backend.metadata.topics:
        raise Refused(ErrorCode.TOPIC_ALREADY_EXISTS, f"topic {topic.name!r} already exists")
    similar = _similar(backend, topic.name)
    if similar is not None:
        text = (
            f"topic {topic.name!r} collides with topic {similar!r}, because metric names do not distinguish '.' "
            "from '_'"
        )
        raise Refused(ErrorCode.INVALID_TOPIC_EXCEPTION, text)
    for name in sorted(topic.configs):
        reason = refuse_config(name, topic.configs[name])
        if reason is not None:
            raise Refused(ErrorCode.INVALID_CONFIG, reason)
    configs = {name: value for name, value in topic.configs.items() if value is not None}
    assignments = _manual_assignments(backend, topic) if topic.manual else _assignments(backend, settings, topic)
    refuse_excess(backend, assignments)
    reason = refuse_promise(configs, min(map(len, assignments)), settings)
    if reason is not None:
        raise Refused(ErrorCode.INVALID_CONFIG, reason)
    return CreateTopic(topic.name, assignments, configs)


def _similar(backend: Backend, name: str) -> str | None:
    """Return an existing topic whose name differs only in '.' and '_'."""
    alike = name.replace(".", "_")
    if "_" not in alike:
        return None
    return next((other for other in backend.metadata.topics if other.replace(".", "_") == alike), None)


def _manual_assignments(backend: Backend, topic: NewTopic) -> tuple[tuple[int, ...], ...]:
    if topic.partitions != DEFAULT or topic.replication_factor != DEFAULT:
        raise Refused(
            ErrorCode.INVALID_REQUEST, "with a manual assignment, partitions and replication factor must both be -1"
        )
    if sorted(topic.manual) != list(range(len(topic.manual))):
        raise Refused(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            f"partitions must be numbered consecutively from 0, not {sorted(topic.manual)}",
        )
    for partition, replicas in topic.manual.items():
        refuse_replicas(backend, partition, replicas)
    return tuple(tuple(topic.manual[partition]) for partition in range(len(topic.manual)))


def refuse_replicas(backend: Backend, partition: int, replicas: Sequence[int]) -> None:
    """Raise Refused if the nodes are not a valid replica set for a partition."""
    unknown = sorted(set(replicas) - set(backend.metadata.nodes))
    if unknown or not replicas or len(set(replicas)) != len(replicas):
        text = f"partition {partition} must be assigned to distinct, known nodes, not {list(replicas)}"
        raise Refused(ErrorCode.INVALID_REPLICA_ASSIGNMENT, text)


def _assignments(backend: Backend, settings: BrokerSettings, topic: NewTopic) -> tuple[tuple[int, ...], ...]:
    partitions = settings.default_partitions if topic.partitions == DEFAULT else topic.partitions
    if not 1 <= partitions <= settings.max_partitions:
        text = f"a topic must have 1 to {settings.max_partitions} partitions, not {partitions}"
        raise Refused(ErrorCode.INVALID_PARTITIONS, text)
    factor = topic.replication_factor
    if factor == DEFAULT:
        factor = settings.default_replication_factor
    return place(backend, partitions, factor)


def place(backend: Backend, partitions: int, factor: int) -> tuple[tuple[int, ...], ...]:
    """Assign replicas for new partitions. Raises Refused if there are too few nodes."""
    nodes = backend.metadata.placeable
    alive = [node for node in backend.alive_nodes() if node in nodes]
    # Use nodes that are down if too few are up, because a majority of the replicas is enough.
    usable = alive if len(alive) >= factor else sorted(nodes)
    if not 1 <= factor <= len(usable):
        text = f"replication factor {factor} exceeds the number of registered nodes ({len(usable)})"
        raise Refused(ErrorCode.INVALID_REPLICATION_FACTOR, text)
    racks = {int(node): nodes[node].rack for node in nodes if node in usable}
    return assign_replicas(racks, partitions=partitions, replication_factor=factor, first=backend.metadata.next_group)


async def create_topic_on_use(backend: Backend, settings: BrokerSettings, name: str, seconds: float) -> None:
    """Create the topic unless another node just did, and wait for its leaders. Raises Refused."""
    deadline = asyncio.get_running_loop().time() + seconds
    await _make_sure(backend, plan_topic(backend, settings, NewTopic(name)), seconds)
    await until_led(backend, name, deadline)


async def create_internal_topic(backend: Backend, settings: BrokerSettings, topic: NewTopic, seconds: float) -> None:
    """Create the internal topic unless it exists. Raises Refused."""
    if topic.name not in backend.metadata.topics:
        await _make_sure(backend, CreateTopic(topic.name, _assignments(backend, settings, topic)), seconds)


async def _make_sure(backend: Backend, command: CreateTopic, seconds: float) -> None:
    try:
        await propose_again(backend, command, seconds)
    except Refused as refused:
        if refused.error != ErrorCode.TOPIC_ALREADY_EXISTS:  # another node created it first
            raise


async def until_led(backend: Backend, name: str, deadline: float) -> None:
    """Wait until a topic's partitions have leaders, because some clients do not recover if one is missing at first.

    The wait ends at `deadline`, on the loop's clock, or if no further partition gets a leader for NO_LEADER_S. The
    topic exists even then.
    """
    now = asyncio.get_running_loop().time
    topic, moved = backend.metadata.topics.get(name), now()
    waiting = [p.index for p in topic.partitions if backend.node_id in p.replicas] if topic else []
    while waiting and name in backend.metadata.topics and now() < min(deadline, moved + NO_LEADER_S):
        replica = backend.partition(name, waiting[-1])
        if replica is None or replica.leader_id < 0:
            await asyncio.sleep(LOOK_S)
        else:
            waiting.pop()
            moved = now()


async def create_topics(call: Call) -> Any:
    """Handle CreateTopics versions 2 to 7. Up to CREATED_AT_ONCE topics are created concurrently."""
    request, limit = call.request, call.settings.max_partitions
    named = Counter(topic.name for topic in request.topics)
    sizes = [max(topic.num_partitions, len(topic.assignments), 1) for topic in request.topics]
    # A topic that exceeds the limit by itself is rejected separately.
    wanted = sum(size for size in sizes if size <= limit)
    turn = asyncio.Semaphore(CREATED_AT_ONCE)
    now = asyncio.get_running_loop().time
    deadline = now() + timeout_s(request.timeout_ms)  # for the whole request

    async def one(topic: Any) -> Any:
        refused = None
        placed = [item.partition_index for item in topic.assignments]
        if wanted > limit:
            text = (
                f"the request creates {wanted} partitions, but the limit for one request is {limit}; split the request"
            )
            refused = Refused(ErrorCode.POLICY_VIOLATION, text)
        elif named[topic.name] > 1:
            text = f"the request names topic {topic.name!r} more than once"
            refused = Refused(ErrorCode.INVALID_REQUEST, text)
        elif len(set(placed)) < len(placed):
            refused = Refused(ErrorCode.INVALID_REPLICA_ASSIGNMENT, "the request assigns a partition more than once")
        async with turn:
            answer = await _create_one(call, topic, refused, deadline - now())
        if not answer.error_code and not request.validate_only:
            await until_led(call.backend, topic.name, deadline)
        return answer

    once = {topic.name: topic for topic in request.topics}.values()
    return message("CreateTopicsResponse").new(topics=await asyncio.gather(*map(one, once)))


async def _create_one(call: Call, topic: Any, refused: Refused | None, seconds: float) -> Any:
    codec = message("CreateTopicsResponse")
    result = codec.structure("CreatableTopicResult")
    try:
        if refused is not None:
            raise refused
        wanted = NewTopic(
            topic.name,
            topic.num_partitions,
            topic.replication_factor,
            {item.partition_index: item.broker_ids for item in topic.assignments},
            {item.name: item.value for item in topic.configs},
        )
        if call.request.validate_only:
            plan = plan_topic(call.backend, call.settings, wanted)
            assignments, configs, topic_id = plan.assignments, plan.configs, bytes(16)
        else:
            if seconds <= 0:
                raise Refused(ErrorCode.REQUEST_TIMED_OUT, "the request timed out before this topic was created")
            created = (await propose(call.backend, plan_topic(call.backend, call.settings, wanted), seconds)).topic
            assert created is not None
            assignments = tuple(partition.replicas for partition in created.partitions)
            configs, topic_id = created.configs, created.topic_id
    except Refused as refused:
        return result(name=topic.name, error_code=refused.error, error_message=refused.text)
    shown = codec.structure("CreatableTopicConfigs")
    return result(
        name=topic.name,
        topic_id=topic_id,
        error_message=None,
        num_partitions=len(assignments),
        replication_factor=len(assignments[0]),
        configs=[
            shown(name=entry.name, value=entry.value, config_source=entry.source)
            for entry in topic_entries(configs, inherited(call.backend, call.settings))
        ],
    )


async def delete_topics(call: Call) -> Any:
    """Handle DeleteTopics versions 1 to 6. From version 6, topics can also be identified by ID."""
    request = call.request
    if call.version >= 6:
        wanted = [(topic.name, topic.topic_id) for topic in request.topics]
    else:
        wanted = [(name, bytes(16)) for name in request.topic_names]
    results = [_delete_one(call, name, topic_id) for name, topic_id in wanted]
    return message("DeleteTopicsResponse").new(responses=await asyncio.gather(*results))


async def _delete_one(call: Call, name: str | None, topic_id: bytes) -> Any:
    result = message("DeleteTopicsResponse").structure("DeletableTopicResult")
    try:
        topic = _find(call.backend, name, topic_id)
        await propose(call.backend, DeleteTopic(topic.topic_id), timeout_s(call.request.timeout_ms))
    except Refused as refused:
        return result(name=name, topic_id=topic_id, error_code=refused.error, error_message=refused.text)
    return result(name=topic.name, topic_id=topic.topic_id)


def _find(backend: Backend, name: str | None, topic_id: bytes) -> Topic:
    if name in INTERNAL_TOPICS:
        raise Refused(ErrorCode.INVALID_TOPIC_EXCEPTION, f"topic {name!r} is internal and cannot be deleted")
    if name is not None:
        if any(topic_id):
            raise Refused(ErrorCode.INVALID_REQUEST, "give either a topic name or a topic id, not both")
        named = backend.metadata.topics.get(name)
        if named is None:
            raise Refused(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {name!r}")
        return named
    if not any(topic_id):
        raise Refused(ErrorCode.INVALID_REQUEST, "the request identifies no topic; give a topic name or a topic id")
    found = backend.metadata.topic_by_id(topic_id)
    if found is None or found.name in INTERNAL_TOPICS:
        raise Refused(ErrorCode.UNKNOWN_TOPIC_ID, f"no topic has id {topic_id.hex()}")
    return found
