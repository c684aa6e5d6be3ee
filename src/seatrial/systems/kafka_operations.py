"""Kafka's operations for a driver without an edition. kafka_users.py has those of the edition 0.7."""

from typing import Any

from kafka.protocol import admin, consumer, metadata, producer
from kafka.record import MemoryRecordsBuilder

from seatrial.api import Address, Client, Failed, Node, operation
from seatrial.systems.kafka_requests import LENGTH as LENGTH  # A copy of an earlier kafka_members.py imports it.
from seatrial.systems.kafka_requests import (
    PREFIX,
    SECURITY_DISABLED,
    SERVER_TIMEOUT_MS,
    TOPIC_EXISTS,
    UNKNOWN_TOPIC,
    UNKNOWN_USER,
    Rejected,
    Tolerating,
    send_in_turn,
    without_errors,
)

OFFSETS_TOPIC = "operations"  # Groups commit offsets of this topic, because those of a deleted one expire.
TOPIC = 2  # a type of resource
LITERAL = 3  # a type of pattern
ALLOW = 3
ANY = 1
SET = 0
SCRAM_SHA_256 = 1
LATEST = -1
ALL_REPLICAS = -1
ACL_OPERATIONS = (3, 4, 8)  # read, write, describe


async def exchange(node: Node, request: Any, version: int, client_id: str = "operations") -> Any:
    """Send a request to one broker, and return the fields of its response."""
    request.API_VERSION = version
    request.with_header(client_id=client_id)
    data = await send_in_turn(Address.of(node.kafka or ""), request.encode(header=True))
    return request.header.get_response_class().decode(data, header=True).to_dict()


class AdminOperations(Client):
    """Each key stands for a topic, a group, a user and a producer. A broker describes them from its own metadata."""

    timeout = 5

    async def send(self, request: Any, version: int, to: Node | None = None, client_id: str = "operations") -> Any:
        return without_errors(await exchange(to or self.node, request, version, client_id))

    async def describe(self, request: Any, version: int) -> Any:
        """Return the response. It is empty if the user does not exist, or the cluster has no ACLs."""
        response = {}
        with Tolerating(UNKNOWN_USER), Tolerating(SECURITY_DISABLED):
            response = await self.send(request, version)
        return {name: value for name, value in response.items() if name != "throttle_time_ms"}

    async def topic(self, key: str) -> Any:
        """Return the topic's metadata. It lists no partitions only if the topic does not exist."""
        wanted = [metadata.MetadataRequest.MetadataRequestTopic(name=PREFIX + key)]
        request = metadata.MetadataRequest(topics=wanted, allow_auto_topic_creation=False)
        (topic,) = (await exchange(self.node, request, 10))["topics"]
        if topic["error_code"] not in (0, UNKNOWN_TOPIC):
            raise Rejected(topic["error_code"])
        return topic

    def broker(self, id: int) -> Node:
        for node in self.nodes:
            if node.id == id:
                return node
        raise Failed("no broker is in charge")

    def leader(self, topic: Any) -> Node:
        leaders = {partition["partition_index"]: partition["leader_id"] for partition in topic["partitions"]}
        return self.broker(leaders.get(0, -1))

    async def coordinator(self, key: str) -> Node:
        response = await exchange(self.node, metadata.FindCoordinatorRequest(key=PREFIX + key, key_type=0), 2)
        return self.broker(response["node_id"])

    async def add_topic(self, name: str, policy: str) -> None:
        topic: tuple[Any, ...] = (name, 1, min(3, len(self.nodes)), [], [("cleanup.policy", policy)])
        await self.send(admin.CreateTopicsRequest(topics=[topic], timeout_ms=SERVER_TIMEOUT_MS), 4)

    async def create_schema(self) -> None:
        with Tolerating(TOPIC_EXISTS):
            await self.add_topic(OFFSETS_TOPIC, "delete")
        await self.coordinator("")  # The first such request creates the topic of the offsets.

    @operation()
    async def create_topic(self, key: str, value: int) -> None:
        await self.add_topic(PREFIX + key, "delete" if value % 2 else "compact,delete")

    @operation()
    async def produce(self, key: str, value: int) -> Any:
        records = MemoryRecordsBuilder(magic=2, compression_type=0, batch_size=1 << 16)
        for number in range(value):
            records.append(timestamp=None, key=bytes(number), value=b"record")
        records.close()
        data = [(PREFIX + key, [(0, bytes(records.buffer()))])]
        request = producer.ProduceRequest(acks=ALL_REPLICAS, timeout_ms=SERVER_TIMEOUT_MS, topic_data=data)
        leader = self.leader(await self.topic(key))
        response = await self.send(request, 7, leader, client_id=PREFIX + key)
        (partition,) = response["responses"][0]["partition_responses"]
        return {"end_offset": partition["base_offset"] + value}

    @operation()
    async def delete_records(self, key: str, value: int) -> None:
        before = [(PREFIX + key, [(0, value if value % 2 else LATEST)])]
        request = admin.DeleteRecordsRequest(topics=before, timeout_ms=SERVER_TIMEOUT_MS)
        await self.send(request, 1, self.leader(await self.topic(key)))

    @operation()
    async def add_partitions(self, key: str, value: int) -> None:
        topics = [(PREFIX + key, 2 + value % 2, None)]
        await self.send(admin.CreatePartitionsRequest(topics=topics, timeout_ms=SERVER_TIMEOUT_MS), 1)

    @operation()
    async def set_retention(self, key: str, value: int) -> None:
        resource = (TOPIC, PREFIX + key, [("retention.ms", SET, f"{value}000")])
        await self.send(admin.IncrementalAlterConfigsRequest(resources=[resource]), 0)

    @operation(resets=True)
    async def delete_topic(self, key: str, value: int) -> None:
        await self.send(admin.DeleteTopicsRequest(topic_names=[PREFIX + key], timeout_ms=SERVER_TIMEOUT_MS), 3)

    @operation()
    async def commit_offset(self, key: str, value: int) -> None:
        offsets = [(OFFSETS_TOPIC, [(0, value, "")])]
        request = consumer.OffsetCommitRequest[5](group_id=PREFIX + key, member_id="", topics=offsets)
        await self.send(request, 5, await self.coordinator(key))

    @operation()
    async def delete_group(self, key: str, value: int) -> None:
        await self.send(admin.DeleteGroupsRequest(groups_names=[PREFIX + key]), 1, await self.coordinator(key))

    @operation()
    async def set_password(self, key: str, value: int) -> None:
        credential = (PREFIX + key, SCRAM_SHA_256, 4096 + value, b"salt", bytes(32))
        await self.send(admin.AlterUserScramCredentialsRequest(deletions=[], upsertions=[credential]), 0)

    @operation()
    async def delete_user(self, key: str, value: int) -> None:
        deletions = [(PREFIX + key, SCRAM_SHA_256)]
        await self.send(admin.AlterUserScramCredentialsRequest(deletions=deletions, upsertions=[]), 0)

    @operation()
    async def set_quota(self, key: str, value: int) -> None:
        entity = [("client-id", PREFIX + key)]
        is_removal = value % 3 == 0
        change = ("producer_byte_rate", value * 1e6, is_removal)
        await self.send(admin.AlterClientQuotasRequest(entries=[(entity, [change])]), 0)

    @operation()
    async def allow(self, key: str, value: int) -> None:
        acl = (TOPIC, PREFIX + key, LITERAL, f"User:{PREFIX}{key}", "*", ACL_OPERATIONS[value % 3], ALLOW)
        await self.send(admin.CreateAclsRequest(creations=[acl]), 1)

    @operation()
    async def revoke(self, key: str, value: int) -> None:
        await self.send(admin.DeleteAclsRequest(filters=[(TOPIC, PREFIX + key, LITERAL, None, None, ANY, ANY)]), 1)

    @operation(reads=True)
    async def describe_topic(self, key: str) -> Any:
        topic = await self.topic(key)
        replicas = {str(partition["partition_index"]): partition["replica_nodes"] for partition in topic["partitions"]}
        answer = {"id": topic["topic_id"], "replicas": replicas}
        with Tolerating(UNKNOWN_TOPIC):
            request = admin.DescribeConfigsRequest(resources=[(TOPIC, PREFIX + key, ["retention.ms"])])
            (result,) = (await self.send(request, 1))["results"]
            answer["retention"] = result["configs"][0]["value"]
        return answer

    @operation(reads=True, grows=["end_offset"])
    async def end_offset(self, key: str) -> Any:
        """Ask the leader. The start offset is omitted, because Kafka stores it only at intervals."""
        topic = await self.topic(key)
        if not topic["partitions"]:
            return None
        request = consumer.ListOffsetsRequest[5](replica_id=-1, topics=[(PREFIX + key, [(0, -1, LATEST)])])
        response = await self.send(request, 5, self.leader(topic))
        return {"end_offset": response["topics"][0]["partitions"][0]["offset"]}

    @operation(reads=True)
    async def committed_offset(self, key: str) -> Any:
        request = consumer.OffsetFetchRequest(group_id=PREFIX + key, topics=[(OFFSETS_TOPIC, [0])])
        response = await self.send(request, 5, await self.coordinator(key))
        return response["topics"][0]["partitions"][0]["committed_offset"]

    @operation(reads=True)
    async def describe_user(self, key: str) -> Any:
        user = admin.DescribeUserScramCredentialsRequest.UserName(name=PREFIX + key)
        quotas = admin.DescribeClientQuotasRequest(components=[("client-id", 0, PREFIX + key)], strict=True)
        acls = admin.DescribeAclsRequest(TOPIC, PREFIX + key, LITERAL, None, None, ANY, ANY, version=1)
        return {
            "credentials": await self.describe(admin.DescribeUserScramCredentialsRequest(users=[user]), 0),
            "quotas": await self.describe(quotas, 0),
            "acls": await self.describe(acls, 1),
        }
