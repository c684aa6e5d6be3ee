"""Each request of the protocol, from nobody, with a wrong password, without a right, and with the one that it takes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from secure_nodes import ROOT, RawClient, SecureNodes, errors_in
from server_processes import leased_network

from seatrial.server.kafka.auth.acls import CLUSTER_NAME, Operation, Permission, Resource
from seatrial.server.kafka.auth.authorization import GUARDS
from seatrial.server.kafka.protocol.apis import APIS, ApiKey
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.security import LITERAL, PREFIXED

TOPIC, GROUP, CLUSTER, TRANSACTION = Resource.TOPIC, Resource.GROUP, Resource.CLUSTER, Resource.TRANSACTIONAL_ID
NO_TOPIC, NO_GROUP = ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.GROUP_AUTHORIZATION_FAILED
NO_CLUSTER, NO_TRANSACTION = (
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
)
NO_RIGHT = {NO_TOPIC, NO_GROUP, NO_CLUSTER, NO_TRANSACTION}
NAMES = {TOPIC: "t", GROUP: "g", CLUSTER: CLUSTER_NAME, TRANSACTION: "x"}
# These are served before anybody logs in; the others in this set tell everybody who has.
FIRST = {ApiKey.API_VERSIONS, ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE}
FREE = {*FIRST, ApiKey.DESCRIBE_CLUSTER}


class Case(NamedTuple):
    """A request that names topic t, group g and transactional id x; who has no right gets `refusal` and nothing else.

    refusal: None where things are left out instead, and `shown` finds them in the answer.
    """

    rights: Sequence[tuple[Operation, Resource]]
    refusal: ErrorCode | None
    fields: Callable[[Callable[..., Any]], dict[str, Any]] = lambda make: {}
    shown: Callable[[Any], Any] = lambda answer: ()
    version: int | None = None  # the newest


def topics(name: str, partition: str | None = None, **more: Any) -> Callable[[Callable[..., Any]], dict[str, Any]]:
    """A request's `topics`, each with `partitions` of a structure of its own, or with plain numbers."""

    def fields(make: Callable[..., Any]) -> dict[str, Any]:
        partitions = [0] if partition is None else [make(partition, partition_index=0)]
        return {"topics": [make(name, name="t", partitions=partitions)], **more}

    return fields


def config(kind: int, name: str, structure: str) -> Callable[[Callable[..., Any]], dict[str, Any]]:
    return lambda make: {"resources": [make(structure, resource_type=kind, resource_name=name)]}


READ, WRITE, CREATE, DELETE = Operation.READ, Operation.WRITE, Operation.CREATE, Operation.DELETE
ALTER, DESCRIBE = Operation.ALTER, Operation.DESCRIBE
MEMBER = {"group_id": "g", "member_id": "m"}
CASES: dict[ApiKey, Case] = {
    ApiKey.PRODUCE: Case(
        [(WRITE, TOPIC)],
        NO_TOPIC,
        lambda make: {
            "acks": -1,
            "transactional_id": None,
            "topic_data": [
                make("TopicProduceData", name="t", partition_data=[make("PartitionProduceData", index=0, records=b"?")])
            ],
        },
        version=12,  # later ones have the topic's id
    ),
    ApiKey.FETCH: Case(
        [(READ, TOPIC)],
        NO_TOPIC,
        lambda make: {"topics": [make("FetchTopic", topic="t", partitions=[make("FetchPartition", partition=0)])]},
        version=12,
    ),
    ApiKey.LIST_OFFSETS: Case([(DESCRIBE, TOPIC)], NO_TOPIC, topics("ListOffsetsTopic", "ListOffsetsPartition")),
    ApiKey.METADATA: Case(
        [(DESCRIBE, TOPIC)], NO_TOPIC, lambda make: {"topics": [make("MetadataRequestTopic", name="t")]}
    ),
    ApiKey.OFFSET_COMMIT: Case(
        [(READ, GROUP), (READ, TOPIC)],
        NO_GROUP,
        topics("OffsetCommitRequestTopic", "OffsetCommitRequestPartition", **MEMBER),
        version=9,
    ),
    ApiKey.OFFSET_FETCH: Case(
        [(DESCRIBE, GROUP), (DESCRIBE, TOPIC)],
        NO_GROUP,
        lambda make: {
            "groups": [
                make(
                    "OffsetFetchRequestGroup",
                    group_id="g",
                    member_id=None,
                    topics=[make("OffsetFetchRequestTopics", name="t", partition_indexes=[0])],
                )
            ]
        },
        version=9,
    ),
    ApiKey.FIND_COORDINATOR: Case([(DESCRIBE, GROUP)], NO_GROUP, lambda make: {"coordinator_keys": ["g"]}),
    ApiKey.JOIN_GROUP: Case([(READ, GROUP)], NO_GROUP, lambda make: {**MEMBER, "session_timeout_ms": 1}),
    ApiKey.HEARTBEAT: Case([(READ, GROUP)], NO_GROUP, lambda make: MEMBER),
    ApiKey.LEAVE_GROUP: Case([(READ, GROUP)], NO_GROUP, lambda make: {"group_id": "g"}),
    ApiKey.SYNC_GROUP: Case([(READ, GROUP)], NO_GROUP, lambda make: MEMBER),
    ApiKey.DESCRIBE_GROUPS: Case([(DESCRIBE, GROUP)], NO_GROUP, lambda make: {"groups": ["g"]}),
    ApiKey.LIST_GROUPS: Case([(DESCRIBE, GROUP)], None, shown=lambda answer: answer.groups),
    ApiKey.CREATE_TOPICS: Case(
        [(CREATE, TOPIC)],
        NO_TOPIC,
        lambda make: {
            "topics": [make("CreatableTopic", name="t", num_partitions=1, replication_factor=1)],
            "timeout_ms": 5000,
        },
    ),
    ApiKey.DELETE_TOPICS: Case(
        [(DELETE, TOPIC)],
        NO_TOPIC,
        lambda make: {"topics": [make("DeleteTopicState", name="t")], "timeout_ms": 5000},
    ),
    ApiKey.DELETE_RECORDS: Case(
        [(DELETE, TOPIC)], NO_TOPIC, topics("DeleteRecordsTopic", "DeleteRecordsPartition", timeout_ms=5000)
    ),
    ApiKey.INIT_PRODUCER_ID: Case(
        [(WRITE, TRANSACTION)],
        NO_TRANSACTION,
        lambda make: {"transactional_id": "x", "transaction_timeout_ms": 0, "producer_id": -1, "producer_epoch": -1},
    ),
    ApiKey.OFFSET_FOR_LEADER_EPOCH: Case(
        [(DESCRIBE, TOPIC)],
        NO_TOPIC,
        lambda make: {
            "topics": [make("OffsetForLeaderTopic", topic="t", partitions=[make("OffsetForLeaderPartition")])]
        },
    ),
    ApiKey.ADD_PARTITIONS_TO_TXN: Case(
        [(WRITE, TRANSACTION), (WRITE, TOPIC)],
        NO_TRANSACTION,
        lambda make: {
            "v3_and_below_transactional_id": "x",
            "v3_and_below_topics": [make("AddPartitionsToTxnTopic", name="t", partitions=[0])],
        },
    ),
    ApiKey.ADD_OFFSETS_TO_TXN: Case(
        [(WRITE, TRANSACTION), (READ, GROUP)],
        NO_TRANSACTION,
        lambda make: {"transactional_id": "x", "group_id": "g"},
    ),
    ApiKey.END_TXN: Case([(WRITE, TRANSACTION)], NO_TRANSACTION, lambda make: {"transactional_id": "x"}),
    ApiKey.TXN_OFFSET_COMMIT: Case(
        [(WRITE, TRANSACTION), (READ, GROUP), (READ, TOPIC)],
        NO_TRANSACTION,
        topics("TxnOffsetCommitRequestTopic", "TxnOffsetCommitRequestPartition", transactional_id="x", group_id="g"),
    ),
    ApiKey.DESCRIBE_ACLS: Case(
        [(DESCRIBE, CLUSTER)],
        NO_CLUSTER,
        lambda make: {
            "resource_type_filter": 1,
            "resource_name_filter": None,
            "pattern_type_filter": 1,
            "principal_filter": None,
            "host_filter": None,
            "operation": 1,
            "permission_type": 1,
        },
    ),
    ApiKey.CREATE_ACLS: Case([(ALTER, CLUSTER)], NO_CLUSTER, lambda make: {"creations": [make("AclCreation")]}),
    ApiKey.DELETE_ACLS: Case([(ALTER, CLUSTER)], NO_CLUSTER, lambda make: {"filters": [make("DeleteAclsFilter")]}),
    ApiKey.DESCRIBE_CONFIGS: Case(
        [(Operation.DESCRIBE_CONFIGS, TOPIC)], NO_TOPIC, config(2, "t", "DescribeConfigsResource")
    ),
    ApiKey.ALTER_CONFIGS: Case([(Operation.ALTER_CONFIGS, TOPIC)], NO_TOPIC, config(2, "t", "AlterConfigsResource")),
    ApiKey.INCREMENTAL_ALTER_CONFIGS: Case(
        [(Operation.ALTER_CONFIGS, CLUSTER)], NO_CLUSTER, config(4, "1", "AlterConfigsResource")
    ),
    ApiKey.DESCRIBE_LOG_DIRS: Case([(DESCRIBE, CLUSTER)], NO_CLUSTER, lambda make: {"topics": None}),
    ApiKey.DESCRIBE_QUORUM: Case([(DESCRIBE, CLUSTER)], NO_CLUSTER, lambda make: {"topics": []}),
    ApiKey.CREATE_PARTITIONS: Case(
        [(ALTER, TOPIC)],
        NO_TOPIC,
        lambda make: {
            "topics": [make("CreatePartitionsTopic", name="t", count=1, assignments=None)],
            "timeout_ms": 5000,
        },
    ),
    ApiKey.DELETE_GROUPS: Case([(DELETE, GROUP)], NO_GROUP, lambda make: {"groups_names": ["g"]}),
    ApiKey.ELECT_LEADERS: Case(
        [(ALTER, CLUSTER)],
        NO_CLUSTER,
        lambda make: {"topic_partitions": [make("TopicPartitions", topic="t", partitions=[0])], "timeout_ms": 5000},
    ),
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: Case(
        [(ALTER, CLUSTER)],
        NO_CLUSTER,
        lambda make: {
            "topics": [make("ReassignableTopic", name="t", partitions=[make("ReassignablePartition", replicas=[1])])],
            "timeout_ms": 5000,
        },
    ),
    ApiKey.LIST_PARTITION_REASSIGNMENTS: Case([(DESCRIBE, CLUSTER)], NO_CLUSTER, lambda make: {"topics": None}),
    ApiKey.OFFSET_DELETE: Case(
        [(DELETE, GROUP), (READ, TOPIC)],
        NO_GROUP,
        topics("OffsetDeleteRequestTopic", "OffsetDeleteRequestPartition", group_id="g"),
    ),
    ApiKey.DESCRIBE_CLIENT_QUOTAS: Case([(Operation.DESCRIBE_CONFIGS, CLUSTER)], NO_CLUSTER),
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: Case([(DESCRIBE, CLUSTER)], NO_CLUSTER, lambda make: {"users": None}),
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: Case(
        [(ALTER, CLUSTER)],
        NO_CLUSTER,
        lambda make: {"deletions": [make("ScramCredentialDeletion", name="u", mechanism=1)]},
    ),
    ApiKey.DESCRIBE_PRODUCERS: Case(
        [(READ, TOPIC)],
        NO_TOPIC,
        lambda make: {"topics": [make("TopicRequest", name="t", partition_indexes=[0])]},
    ),
    ApiKey.DESCRIBE_TRANSACTIONS: Case(
        [(DESCRIBE, TRANSACTION)], NO_TRANSACTION, lambda make: {"transactional_ids": ["x"]}
    ),
    ApiKey.LIST_TRANSACTIONS: Case([(DESCRIBE, TRANSACTION)], None, shown=lambda answer: answer.transaction_states),
    ApiKey.CONSUMER_GROUP_HEARTBEAT: Case(
        [(READ, GROUP), (DESCRIBE, TOPIC)], NO_GROUP, lambda make: {**MEMBER, "subscribed_topic_names": ["t"]}
    ),
    ApiKey.CONSUMER_GROUP_DESCRIBE: Case([(DESCRIBE, GROUP)], NO_GROUP, lambda make: {"group_ids": ["g"]}),
    ApiKey.DESCRIBE_TOPIC_PARTITIONS: Case(
        [(DESCRIBE, TOPIC)],
        NO_TOPIC,
        lambda make: {"topics": [make("TopicRequest", name="t")], "response_partition_limit": 10, "cursor": None},
    ),
}


def test_every_request_has_a_rule_and_a_case() -> None:
    """A new request needs both: the rule in `kafka.authorization`, and a line above."""
    own = {ApiKey.PRODUCE, ApiKey.FETCH}  # ask by themselves, as the matrix shows
    assert {*GUARDS, *own} == set(APIS)
    assert {*CASES, *FREE} == set(APIS)


def allowing(make: Callable[..., Any], user: str, operation: int, resource: int, name: str, **more: Any) -> Any:
    fields = {"resource_pattern_type": LITERAL, "host": "*", "permission_type": Permission.ALLOW, **more}
    return make(
        "AclCreation",
        resource_type=resource,
        resource_name=name,
        principal=f"User:{user}",
        operation=operation,
        **fields,
    )


def maker(key: ApiKey) -> Callable[..., Any]:
    """Makes structures of a request, by name."""
    codec = message(f"{APIS[key].message}Request")
    return lambda structure, /, **fields: codec.structure(structure)(**fields)


@pytest.fixture
def run(tmp_path: Path) -> Callable[..., None]:
    def start(scenario: Callable[[SecureNodes], Any], **settings: Any) -> None:
        async def whole(prefix: str) -> None:
            nodes = SecureNodes(tmp_path, prefix, **settings)
            try:
                await nodes.start_founders()
                await asyncio.wait_for(scenario(nodes), 100)
            finally:
                await nodes.close()

        with leased_network() as prefix:
            asyncio.run(whole(prefix))

    return start


async def done(root: RawClient, key: ApiKey, version: int | None = None, /, **fields: Any) -> None:
    """As a client does it: again, while the coordinator is about to be one."""
    for _ in range(1000):
        found = set(errors_in(answer := await root.ask(key, version, **fields)))
        if not found & {ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.NOT_COORDINATOR, 15}:
            break
        await asyncio.sleep(0.02)
    assert found == {0}, answer


async def prepare(root: RawClient) -> None:
    """Topic t, an offset of group g, and a transaction of x."""
    make = maker(ApiKey.CREATE_TOPICS)
    created = make("CreatableTopic", name="t", num_partitions=1, replication_factor=1)
    await done(root, ApiKey.CREATE_TOPICS, topics=[created], timeout_ms=9000)
    for kind, name in ((0, "g"), (1, "x")):
        await done(root, ApiKey.FIND_COORDINATOR, key_type=kind, coordinator_keys=[name])
    fields = {"transactional_id": "x", "transaction_timeout_ms": 9000, "producer_id": -1, "producer_epoch": -1}
    await done(root, ApiKey.INIT_PRODUCER_ID, **fields)
    make = maker(ApiKey.OFFSET_COMMIT)
    topic = make("OffsetCommitRequestTopic", name="t", partitions=[make("OffsetCommitRequestPartition")])
    fields = {"group_id": "g", "generation_id_or_member_epoch": -1, "group_instance_id": None}
    await done(root, ApiKey.OFFSET_COMMIT, 9, topics=[topic], **fields)  # the last with names


@pytest.mark.slow
@pytest.mark.full
def test_each_request_takes_its_right_and_no_other(run: Callable[..., None]) -> None:
    async def scenario(nodes: SecureNodes) -> None:
        users = {f"may-{int(key)}": f"secret-{int(key)}" for key in CASES}
        nodes.know({ROOT[0]: ROOT[1], "idle": "secret", **users})
        nodes.nodes[1]._security.users.reload_if_changed(1e9)
        root = await nodes.connect(ROOT)
        await prepare(root)
        (named,) = (await root.ask(ApiKey.METADATA, topics=None)).topics
        make = maker(ApiKey.PRODUCE)
        records = [make("PartitionProduceData", index=0, records=b"?")]
        data = [make("TopicProduceData", topic_id=named.topic_id, partition_data=records)]
        idle = await nodes.connect(("idle", "secret"))
        refused = await idle.ask(ApiKey.PRODUCE, acks=-1, transactional_id=None, topic_data=data)
        assert set(errors_in(refused)) - {0} == {NO_TOPIC}, refused  # by its id too
        make = maker(ApiKey.CREATE_ACLS)
        acls = [
            allowing(make, f"may-{int(key)}", operation, resource, NAMES[resource])
            for key, case in CASES.items()
            for operation, resource in case.rights
        ]
        assert set(errors_in(await root.ask(ApiKey.CREATE_ACLS, creations=acls))) == {0}
        for key, case in CASES.items():
            fields = case.fields(maker(key))

            nobody = await nodes.connect()
            with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
                await nobody.ask(key, case.version, **fields)

            wrong = await nodes.connect()
            assert (await wrong.log_in(f"may-{int(key)}", "guessed")).error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
            assert await wrong.is_hung_up_on()

            idle = await (await nodes.connect(("idle", "secret"))).ask(key, case.version, **fields)
            if case.refusal is None:
                assert not case.shown(idle) and set(errors_in(idle)) <= {0}, (key.name, idle)
            else:
                assert set(errors_in(idle)) - {0} == {case.refusal}, (key.name, idle)

            fields = case.fields(maker(key))  # anew: a refusal must not be what the next one is served
            able = await (await nodes.connect((f"may-{int(key)}", users[f"may-{int(key)}"]))).ask(
                key, case.version, **fields
            )
            assert not NO_RIGHT & set(errors_in(able)), (key.name, able)
            assert case.refusal is not None or case.shown(able), (key.name, able)
            if key == ApiKey.DELETE_TOPICS:
                await asyncio.sleep(0)
                assert "t" not in nodes.nodes[1].broker.metadata.topics
                make = maker(ApiKey.CREATE_TOPICS)
                again = make("CreatableTopic", name="t", num_partitions=1, replication_factor=1)
                await root.ask(ApiKey.CREATE_TOPICS, topics=[again], timeout_ms=9000)

    run(scenario)


@pytest.mark.slow
def test_a_denial_beats_every_permission_and_prefixes_and_hosts_count(run: Callable[..., None]) -> None:
    async def scenario(nodes: SecureNodes) -> None:
        nodes.know({ROOT[0]: ROOT[1], "alice": "secret"})
        nodes.nodes[1]._security.users.reload_if_changed(1e9)
        root, alice = await nodes.connect(ROOT), await nodes.connect(("alice", "secret"))
        make = maker(ApiKey.CREATE_ACLS)

        async def seen() -> set[str]:
            return {topic.name for topic in (await alice.ask(ApiKey.METADATA, topics=None)).topics}

        async def change(**acl: Any) -> None:
            acl = {"user": "alice", "operation": Operation.READ, "resource": TOPIC, **acl}
            answer = await root.ask(ApiKey.CREATE_ACLS, creations=[allowing(make, **acl)])
            assert set(errors_in(answer)) == {0}, answer

        creatable = maker(ApiKey.CREATE_TOPICS)
        names = ("orders", "orders-old", "other")
        wanted = [creatable("CreatableTopic", name=name, num_partitions=1, replication_factor=1) for name in names]
        await root.ask(ApiKey.CREATE_TOPICS, topics=wanted, timeout_ms=9000)
        assert await seen() == set()
        await change(name="*", host="192.0.2.1")
        assert await seen() == set(), "it is for another host"
        await change(name="ord", resource_pattern_type=PREFIXED)
        assert await seen() == {"orders", "orders-old"}
        await change(name="orders-old", user="*", permission_type=Permission.DENY, operation=Operation.ALL)
        assert await seen() == {"orders"}
        await change(name="*", user="*")
        assert await seen() == {"orders", "other"}
        any_acl = maker(ApiKey.DELETE_ACLS)(
            "DeleteAclsFilter",
            resource_type_filter=1,
            resource_name_filter=None,
            pattern_type_filter=1,
            principal_filter="User:*",
            host_filter=None,
            operation=1,
            permission_type=1,
        )
        deleted = await root.ask(ApiKey.DELETE_ACLS, filters=[any_acl])
        assert [acl.resource_name for acl in deleted.filter_results[0].matching_acls] == ["*", "orders-old"]
        assert await seen() == {"orders", "orders-old"}

    run(scenario)
