"""Real clients of a cluster that speaks TLS, has them log in, and lets them do what ACLs allow."""

from __future__ import annotations

import asyncio
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from aiokafka.errors import TopicAuthorizationFailedError
from client_brokers import ELECTION_TIMEOUT_MS, until
from confluent_kafka import Consumer, KafkaError, Producer
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)
from confluent_kafka.cimpl import NewTopic
from java_client import CURRENT, run_tool
from java_client import unavailable as java_unavailable
from kafka.errors import TopicAuthorizationFailedError as RefusedByKafkaPython
from kcat_client import unavailable as kcat_unavailable

from kafka import KafkaConsumer, KafkaProducer
from seatrial.harness.cluster.node import KafkaLogin
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.workloads.kafka.security import for_aiokafka

pytestmark = pytest.mark.slow
DEADLINE_S = 90
PASSWORD = "alice's secret"
VALUES = [str(number).encode() for number in range(20)]


class Secured(NamedTuple):
    """Three nodes.  Topic `allowed` is alice's, `other` is not.  directory: for files of the test's own."""

    servers: str
    authority: str
    directory: Path

    def librdkafka(self, mechanism: str, user: str = "alice", password: str = PASSWORD) -> dict[str, Any]:
        """Its settings."""
        return {
            "bootstrap.servers": self.servers,
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": self.authority,
            "sasl.mechanisms": mechanism,
            "sasl.username": user,
            "sasl.password": password,
        }

    def java(self, mechanism: str, user: str = "alice", password: str = PASSWORD) -> Path:
        """A file with the settings of Kafka's own tools."""
        path = self.directory / f"{user}-{mechanism}.properties"
        module = "plain.PlainLoginModule" if mechanism == "PLAIN" else "scram.ScramLoginModule"
        path.write_text(
            "security.protocol=SASL_SSL\nssl.truststore.type=PEM\n"
            f"ssl.truststore.location={self.authority}\nsasl.mechanism={mechanism}\n"
            f"sasl.jaas.config=org.apache.kafka.common.security.{module} required "
            f'username="{user}" password="{password}";\n'
        )
        return path


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    directory = tmp_path_factory.mktemp("secured")
    users = directory / "users.toml"
    users.write_text('root = "of all"\n')
    options = {
        "tls": True,
        "kafka_sasl": ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"],
        "users_file": users,
        "acls": True,
        "super_users": "root",
        "election_timeout_ms": ELECTION_TIMEOUT_MS,
    }
    spec = ClusterSpec(options=options, links=False, start_timeout=60.0)
    with asyncio.Runner() as runner:
        context = spawn_cluster(spec)
        cluster = runner.run(context.__aenter__())
        try:
            addresses = [cluster.addresses(node) for node in cluster.nodes]
            made = Secured(
                ",".join(one.kafka or "" for one in addresses), addresses[0].kafka_login.authority, directory
            )
            # Nodes accept connections before they have elected a controller and registered their addresses.
            root = AdminClient(made.librdkafka("PLAIN", "root", "of all"))
            until(lambda: set(root.list_topics(timeout=DEADLINE_S).brokers), lambda known: known == set(cluster.nodes))
            runner.run(cluster.wait_for_consensus(DEADLINE_S))
            prepare(AdminClient(made.librdkafka("PLAIN", "root", "of all")))
            runner.run(cluster.wait_for_consensus(DEADLINE_S))  # a node that lags would reject alice's login
            yield made
        finally:
            runner.run(context.__aexit__(None, None, None))


def prepare(root: AdminClient) -> None:
    """The topics, alice, and her rights."""
    for topic in root.create_topics([NewTopic(name, 1, 3) for name in ("allowed", "other")]).values():
        topic.result(DEADLINE_S)
    for mechanism in (ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512):
        alice = UserScramCredentialUpsertion("alice", ScramCredentialInfo(mechanism, 4096), PASSWORD.encode())
        root.alter_user_scram_credentials([alice])["alice"].result(DEADLINE_S)
    rights = [
        (ResourceType.TOPIC, "allow", ResourcePatternType.PREFIXED, AclOperation.ALL),
        (ResourceType.GROUP, "alice-", ResourcePatternType.PREFIXED, AclOperation.READ),
    ]
    acls = [
        AclBinding(kind, name, pattern, "User:alice", "*", operation, AclPermissionType.ALLOW)
        for kind, name, pattern, operation in rights
    ]
    for made in root.create_acls(acls).values():
        made.result(DEADLINE_S)


def confluent(secured: Secured, mechanism: str, topic: str, group: str) -> list[bytes]:
    settings, failures = secured.librdkafka(mechanism), []
    producer = Producer(settings)
    for value in VALUES:
        producer.produce(topic, value, on_delivery=lambda error, _: failures.append(error))
    assert producer.flush(DEADLINE_S) == 0
    if any(failures):
        assert {error.code() for error in failures} == {KafkaError.TOPIC_AUTHORIZATION_FAILED}
        raise PermissionError
    consumer = Consumer({**settings, "group.id": group, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    found: list[bytes] = []
    while len(found) < len(VALUES):
        found += [record.value() for record in consumer.consume(len(VALUES) - len(found), DEADLINE_S)]
    consumer.close()
    return found


def kafka_python(secured: Secured, mechanism: str, topic: str, group: str) -> list[bytes]:
    settings = {
        "bootstrap_servers": secured.servers.split(","),
        "security_protocol": "SASL_SSL",
        "ssl_cafile": secured.authority,
        "sasl_mechanism": mechanism,
        "sasl_plain_username": "alice",
        "sasl_plain_password": PASSWORD,
    }
    producer = KafkaProducer(**settings)
    try:
        for sent in [producer.send(topic, value) for value in VALUES]:
            sent.get(DEADLINE_S)
    except RefusedByKafkaPython as error:
        raise PermissionError from error
    finally:
        producer.close(5)
    consumer = KafkaConsumer(topic, group_id=group, auto_offset_reset="earliest", **settings)
    found = [next(consumer).value for _ in VALUES]
    consumer.close()
    return found


def aiokafka(secured: Secured, mechanism: str, topic: str, group: str) -> list[bytes]:
    async def run() -> list[bytes]:
        settings = {
            "bootstrap_servers": secured.servers,
            **for_aiokafka(KafkaLogin(authority=secured.authority)),
            "security_protocol": "SASL_SSL",
            "sasl_mechanism": mechanism,
            "sasl_plain_username": "alice",
            "sasl_plain_password": PASSWORD,
        }
        async with AIOKafkaProducer(**settings) as producer:
            try:
                for value in VALUES:
                    await producer.send_and_wait(topic, value)
            except TopicAuthorizationFailedError as error:
                raise PermissionError from error
        async with AIOKafkaConsumer(topic, group_id=group, auto_offset_reset="earliest", **settings) as consumer:
            return [(await consumer.getone()).value for _ in VALUES]

    return asyncio.run(asyncio.wait_for(run(), DEADLINE_S))


def kcat(secured: Secured, mechanism: str, topic: str, group: str) -> list[bytes]:
    settings = [word for item in secured.librdkafka(mechanism).items() for word in ("-X", "=".join(item))]

    def ran(*words: str, given: bytes = b"") -> bytes:
        ended = subprocess.run(["kcat", *settings, *words], input=given, capture_output=True, timeout=DEADLINE_S)
        if b"authorization failed" in ended.stderr.lower():
            raise PermissionError
        assert ended.returncode == 0, ended.stderr
        return ended.stdout

    ran("-P", "-t", topic, given=b"\n".join(VALUES))
    return ran("-C", "-t", topic, "-e", "-q").splitlines()[-len(VALUES) :]


def java(secured: Secured, mechanism: str, topic: str, group: str) -> list[bytes]:
    where = ("--bootstrap-server", secured.servers, "--topic", topic)
    settings, tools = str(secured.java(mechanism)), "org.apache.kafka.tools"
    given = b"\n".join(VALUES[:1] if topic == "other" else VALUES)  # it waits a second after each refusal
    run_tool(CURRENT.version, f"{tools}.ConsoleProducer", *where, "--command-config", settings, given=given)
    more = ("--from-beginning", "--max-messages", str(len(VALUES)), "--group", group, "--command-config", settings)
    printed = run_tool(CURRENT.version, f"{tools}.consumer.ConsoleConsumer", *where, *more)
    found = printed.encode().splitlines()
    if not set(found) & set(VALUES):  # it gave up and told why, and ends with status 0 all the same
        raise PermissionError(printed)
    return found


def needs(reason: str | None) -> list[pytest.MarkDecorator]:
    return [pytest.mark.external, pytest.mark.skipif(reason is not None, reason=str(reason))]


CLIENTS = [
    confluent,
    kafka_python,
    aiokafka,
    pytest.param(kcat, marks=needs(kcat_unavailable())),
    pytest.param(java, marks=needs(java_unavailable(CURRENT.version))),
]


def kcat_s_scram_is_wrong(client: object, mechanism: str) -> bool:
    """Its librdkafka (before 2.6.1) sends a wrong nonce, which Kafka 4 refuses as well (CVE-2024-56128)."""
    return client is kcat and mechanism != "PLAIN"


@pytest.mark.full
@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
@pytest.mark.parametrize("client", CLIENTS)
def test_a_user_writes_and_reads_what_she_may_and_nothing_else(
    client: Callable[[Secured, str, str, str], list[bytes]], mechanism: str, secured: Secured
) -> None:
    if kcat_s_scram_is_wrong(client, mechanism):
        pytest.skip(str(kcat_s_scram_is_wrong.__doc__))
    name = f"{client.__name__}-{mechanism}"
    root = AdminClient(secured.librdkafka("PLAIN", "root", "of all"))
    root.create_topics([NewTopic(f"allowed-{name}", 1, 3)])[f"allowed-{name}"].result(DEADLINE_S)
    assert client(secured, mechanism, f"allowed-{name}", f"alice-{name}") == VALUES
    with pytest.raises(PermissionError):
        client(secured, mechanism, "other", f"alice-{name}")


@pytest.mark.external
@pytest.mark.skipif(java_unavailable(CURRENT.version) is not None, reason=str(java_unavailable(CURRENT.version)))
def test_kafka_s_own_tools_make_users_and_rights(secured: Secured) -> None:
    root = ("--bootstrap-server", secured.servers, "--command-config", str(secured.java("PLAIN", "root", "of all")))
    user = ("--entity-type", "users", "--entity-name", "bob")
    configs = (CURRENT.version, "kafka.admin.ConfigCommand", *root)
    run_tool(*configs, "--alter", *user, "--add-config", "SCRAM-SHA-512=[password=bobs]")
    assert "iterations=4096" in run_tool(*configs, "--describe", *user)
    acls = (CURRENT.version, "org.apache.kafka.tools.AclCommand", *root)
    run_tool(*acls, "--add", "--allow-principal", "User:bob", "--producer", "--topic", "other")
    assert "principal=User:bob" in run_tool(*acls, "--list", "--topic", "other")
    bob = AdminClient(secured.librdkafka("SCRAM-SHA-512", "bob", "bobs"))
    assert set(bob.list_topics(timeout=DEADLINE_S).topics) == {"other"}
    run_tool(*acls, "--remove", "--force", "--allow-principal", "User:bob", "--producer", "--topic", "other")
    until(lambda: set(bob.list_topics(timeout=DEADLINE_S).topics), lambda topics: not topics)  # bob's node may lag
