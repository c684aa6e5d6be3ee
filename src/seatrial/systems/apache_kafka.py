"""Apache Kafka without ZooKeeper. Its jars are fetched from Maven Central. Requires java and mvn on the PATH.

seatrial run --system kafka --faults kill
"""

import asyncio
import base64
import json
import re
import shlex
import struct
import sys
from collections.abc import AsyncGenerator, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from kafka.admin import KafkaAdminClient
from kafka.structs import TopicPartition

from seatrial.api import Driver, Effect, Fault, Node, Rng, Service, Status, Target
from seatrial.systems.java import CHEAP_START, java_lacks

if TYPE_CHECKING:
    from seatrial.systems.kafka_members import Controller

JAVA = shlex.join(("java", "-Xmx384m", *CHEAP_START, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"))
API_VERSIONS = struct.pack(">ihhih", 10, 18, 0, 1, 0)  # size, API key, version, correlation id, empty client id
HAS_KAFKA_PYTHON_3 = hasattr(KafkaAdminClient, "alter_partition_reassignments")
SASL = "sasl.mechanism.inter.broker.protocol"
LOGIN = 'org.apache.kafka.common.security.plain.PlainLoginModule required username="n" password="n" user_n="n";'
CLUSTER_ID = "c2VhdHJpYWwtdHJpYWxzYQ"
KRAFT_VERSION = "kraft.version"  # With 1, the quorum of controllers is dynamic.


def operations_clients() -> dict[str, type]:
    if not HAS_KAFKA_PYTHON_3:
        return {}
    from seatrial.systems.kafka_users import UserOperations

    return {"operations": UserOperations}


class Kafka(Driver):
    """Apache Kafka (4.4.0, or another version of Maven Central); each node is a broker and a controller.

    Options are broker settings, such as min.insync.replicas, and kraft.version=1 for a dynamic quorum.
    """

    default_version = "4.4.0"
    program = "kafka_2.*.jar"
    version_command = (*JAVA.split(), "kafka.Kafka", "--version")
    ports = {"peer": 9093, "broker": 9094, "kafka": 9092}
    service = Service("kafka", {"BOOTSTRAP_SERVERS": "{nodes}"})
    failover_time = 10
    leaders_share_terms = False
    links = "per_destination"
    start_timeout = 90
    survives_on_all_nodes = ("kill",)  # Kafka does not sync, and relies on a replica that keeps its power.
    clients = operations_clients()
    search_workloads: Sequence[str] = ("transactions", "groups", "consumers", "compacted")
    tunables = {
        "log.segment.bytes": (None, 1 << 20),
        "log.roll.ms": (None, 5000),
        "log.cleaner.backoff.ms": (None, 500),
        "metadata.log.max.record.bytes.between.snapshots": (None, 4096),
        "replica.lag.time.max.ms": (None, 5000),
        "authorizer.class.name": (None, "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        SASL: (None, None, "PLAIN"),
    }
    members_min = sys.maxsize  # Only its controller is removed, and the partitions keep their replicas on its broker.
    options_for = {"membership": {KRAFT_VERSION: "1"}}

    def __init__(self, version: str | None = None, options: Mapping[str, Any] | None = None) -> None:
        super().__init__(version, options)
        if (version or "").startswith("3."):  # The consumer protocol is available from 4.0.
            self.search_workloads = [name for name in self.search_workloads if name != "consumers"]
        if str(self.options.get("min.insync.replicas", 1)) not in ("1", "2"):  # The internal topics have 3 replicas.
            self.majority_serves = False
        self.is_before_3_9 = bool(re.match(r"3\.[0-8]\.", version or ""))
        self.is_dynamic = str(self.options.get(KRAFT_VERSION)) == "1" and not self.is_before_3_9
        self.removed: set[int] = set()  # These nodes are no longer formatted as initial voters.
        self.directory_ids: dict[int, bytes] = {}  # of the voters that have been added

    def implements(self, method: str) -> bool:
        if method not in ("remove_member", "add_member"):
            return super().implements(method)
        if self.is_before_3_9 or not HAS_KAFKA_PYTHON_3:
            return False
        if self.older_build and not self.older_build.implements(method):  # That build formats the cluster.
            return False
        has_chosen_quorum = KRAFT_VERSION in self.options or "controller.quorum.voters" in self.options
        return self.is_dynamic or not has_chosen_quorum

    def unavailable(self) -> str | None:
        return java_lacks(8 if (self.version or "").startswith("3.") else 17)

    def packages(self) -> dict[str, Any]:
        itself = f"org.apache.kafka:kafka_2.13:{self.version or self.default_version}"
        return {} if self.is_user_build else {"maven": [itself, "org.slf4j:slf4j-simple:1.7.36"]}

    def configure(self, node: Node) -> None:
        quorum = {"controller.quorum.voters": ",".join(f"{id}@{address}" for id, address in node.peers.items())}
        if self.is_dynamic:
            quorum = {"controller.quorum.bootstrap.servers": ",".join(map(str, node.peers.values()))}
        listens = {
            "CONTROLLER": node.address("peer"),
            "BROKER": node.address("broker"),
            "CLIENT": node.address("kafka"),
        }
        advertised = {
            "BROKER": node.peer(node.id, "broker"),
            "CLIENT": node.clients.get("kafka", node.address("kafka")),
        }
        # Since 3.9, a controller tells the others its address. Earlier versions reject this entry.
        if not self.is_before_3_9:
            advertised["CONTROLLER"] = node.peers[node.id]
        settings = {
            "process.roles": "broker,controller",
            "node.id": node.id,
            **quorum,
            "listeners": ",".join(f"{name}://{address}" for name, address in listens.items()),
            "advertised.listeners": ",".join(f"{name}://{address}" for name, address in advertised.items()),
            "listener.security.protocol.map": ",".join(f"{name}:PLAINTEXT" for name in listens),
            "controller.listener.names": "CONTROLLER",
            "inter.broker.listener.name": "BROKER",
            "log.dirs": node.directory / "logs",
            "offsets.topic.num.partitions": 1,
            "offsets.topic.replication.factor": min(3, len(node.peers)),
            "transaction.state.log.num.partitions": 1,
            "transaction.state.log.replication.factor": min(3, len(node.peers)),
            "transaction.state.log.min.isr": min(2, len(node.peers)),
            "default.replication.factor": len(node.peers),
            # By default, a starting broker exits after a minute without a controller, which would count as a crash.
            "initial.broker.registration.timeout.ms": 3_600_000,
            "log.cleaner.dedupe.buffer.size": 4_000_000,
            **self.security_settings(),
            **self.options,
        }
        (node.directory / "conf").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))

    def security_settings(self) -> dict[str, str]:
        """Return what the tunables of security also need. Clients never log in, and may do everything."""
        settings = {"super.users": "User:ANONYMOUS;User:n"} if "authorizer.class.name" in self.options else {}
        if self.options.get(SASL) != "PLAIN":
            return settings
        return settings | {
            "listener.security.protocol.map": "CONTROLLER:SASL_PLAINTEXT,BROKER:SASL_PLAINTEXT,CLIENT:PLAINTEXT",
            "sasl.enabled.mechanisms": "PLAIN",
            "sasl.mechanism.controller.protocol": "PLAIN",
            "listener.name.controller.plain.sasl.jaas.config": LOGIN,
            "listener.name.broker.plain.sasl.jaas.config": LOGIN,
        }

    def start(self, node: Node) -> list[object]:
        conf = shlex.quote(str(node.directory / "conf"))
        marker = shlex.quote(str(node.directory / "logs" / "meta.properties"))
        formatting = f"{JAVA} kafka.tools.StorageTool format --ignore-formatted -t {CLUSTER_ID} -c {conf}"
        if self.is_dynamic and node.id in self.removed:
            formatting += " --no-initial-controllers"
        elif self.is_dynamic:
            voters = (f"{id}@{address}:{uuid_text(first_directory_id(id))}" for id, address in node.peers.items())
            formatting += f" --initial-controllers {','.join(voters)}"
        # The tool would do nothing after the first start, but a JVM is expensive to start.
        return ["sh", "-c", f"[ -e {marker} ] || {formatting} && exec {JAVA} kafka.Kafka {conf}"]

    async def status(self, node: Node) -> Status:
        """Return the active controller and its epoch from this node's KRaft state.

        Fail if the node does not respond.
        """
        reader, writer = await asyncio.open_connection(*node.address("peer"))
        try:
            writer.write(API_VERSIONS)
            await reader.readexactly(4)
        finally:
            writer.close()
        state = json.loads((node.directory / "logs" / "__cluster_metadata-0" / "quorum-state").read_text())
        return Status(leader=state["leaderId"] if state["leaderId"] in node.peers else None, term=state["leaderEpoch"])

    async def remove_member(self, node: Node, leader: Node) -> None:
        self.removed.add(node.id)
        await self.controller(leader).remove(node, self.directory_ids.get(node.id, first_directory_id(node.id)))

    async def add_member(self, node: Node, leader: Node) -> None:
        self.directory_ids[node.id] = stored_directory_id(node)
        await self.controller(leader).add(node, self.directory_ids[node.id])

    def controller(self, leader: Node) -> "Controller":
        from seatrial.systems.kafka_members import Controller  # It requires kafka-python 3.

        return Controller(self.client_view(leader), CLUSTER_ID, login="n" if self.options.get(SASL) == "PLAIN" else "")

    def documented(self, anomaly: str, faults: Collection[str]) -> str | None:
        if not anomaly.startswith("lost") and anomaly != "answer-changed":
            return None
        if str(self.options.get("unclean.leader.election.enable")).lower() == "true":
            return "unclean.leader.election.enable lets a replica that is out of sync lead, which may lose records"
        if any("power" in fault for fault in faults) and "log.flush.interval.messages" not in self.options:
            return "Kafka does not sync before it acknowledges, and relies on an in-sync replica that keeps its power"
        return None


def first_directory_id(node: int) -> bytes:
    """Return the id of an initial voter's directory. Kafka identifies a voter by its number and by this id."""
    return b"seatrial" + node.to_bytes(8)


def stored_directory_id(node: Node) -> bytes:
    """Return the id that the node's directory got when it was formatted."""
    lines = (node.directory / "logs" / "meta.properties").read_text().splitlines()
    properties = dict(line.split("=", 1) for line in lines if "=" in line)
    return base64.urlsafe_b64decode(properties["directory.id"] + "==")


def uuid_text(id: bytes) -> str:
    return base64.urlsafe_b64encode(id).decode().rstrip("=")


class MoveLeaders(Fault):
    """Repeatedly move the leadership of each partition to another broker, as before a planned restart."""

    takes_out = False
    targets = (Target.ALL,)
    every_s: float = 2

    def unavailable(self, cluster: Any) -> str | None:
        if not HAS_KAFKA_PYTHON_3:
            return f"{self.name} requires kafka-python 3.0.5 or later"
        return super().unavailable(cluster)

    async def inject(self, cluster: Any, nodes: Sequence[int], rng: Rng) -> AsyncGenerator[Effect, None]:
        effect = Effect(description="planned changes of leaders")
        changing = asyncio.create_task(self.change(cluster, list(cluster.nodes), effect))
        yield effect
        changing.cancel()
        await asyncio.gather(changing, return_exceptions=True)

    async def change(self, cluster: Any, order: list[int], effect: Effect) -> None:
        admin = await asyncio.to_thread(KafkaAdminClient, bootstrap_servers=[cluster.addresses(n).kafka for n in order])
        try:
            while True:
                order = order[1:] + order[:1]
                await asyncio.to_thread(self.prefer, admin, order)
                effect.counted["changes"] += 1
                await asyncio.sleep(self.every_s)
        finally:
            admin.close()

    def prefer(self, admin: Any, order: list[int]) -> None:
        """Set every partition's replicas to the broker IDs in `order`, and elect the first broker as the leader."""
        topics = [topic for topic in admin.describe_topics() if not topic["is_internal"]]
        partitions = [
            TopicPartition(topic["name"], one["partition_index"]) for topic in topics for one in topic["partitions"]
        ]
        admin.alter_partition_reassignments(dict.fromkeys(partitions, order))
        admin.elect_leaders(0, {topic["name"]: [p["partition_index"] for p in topic["partitions"]] for topic in topics})
