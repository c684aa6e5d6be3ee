"""One real Apache Kafka broker, run from the Java clients' jars, for comparing its responses with ours.

Groups rebalance and get a target assignment without delay, so that no response depends on the host's speed. ACLs are
enabled, and every client may do everything.
"""

from __future__ import annotations

import os
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from java_client import CURRENT, JVM, TOOL_DEADLINE_S, jars, unavailable

CLUSTER: Final = "c2VhdHJpYWwtdHJpYWxzYQ"
START_S: Final = 180
SETTINGS: Final = {
    "process.roles": "broker,controller",
    "node.id": "1",
    "broker.rack": "rack-1",
    "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,CLIENT:PLAINTEXT",
    "controller.listener.names": "CONTROLLER",
    "inter.broker.listener.name": "CLIENT",
    "offsets.topic.num.partitions": "1",
    "offsets.topic.replication.factor": "1",
    "log.cleaner.backoff.ms": "100",
    "log.cleaner.dedupe.buffer.size": "4000000",
    "group.initial.rebalance.delay.ms": "0",
    "group.consumer.assignment.interval.ms": "0",
    "transaction.state.log.num.partitions": "1",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
}


def lacking() -> str | None:
    """Why there can be none here, or None."""
    reason = unavailable(CURRENT.version)
    if reason is None and not any(jars(CURRENT.version).glob("kafka_*.jar")):
        return f"{jars(CURRENT.version)} has no broker: remove it, and scripts/fetch-kafka-clients.sh fetches it whole"
    return reason


def _free_port(host: str) -> int:
    with socket.socket() as found:
        found.bind((host, 0))
        return int(found.getsockname()[1])


@contextmanager
def apache_kafka(directory: Path, host: str) -> Iterator[str]:
    """Its address, as soon as it answers."""
    client, controller = (f"{host}:{_free_port(host)}" for _ in range(2))
    settings = SETTINGS | {
        "controller.quorum.voters": f"1@{controller}",
        "listeners": f"CONTROLLER://{controller},CLIENT://{client}",
        "advertised.listeners": f"CLIENT://{client}",
        "log.dirs": str(directory / "logs"),
    }
    conf = directory / "conf"
    conf.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    environment = {**os.environ, "CLASSPATH": f"{jars(CURRENT.version)}/*"}
    format_it = [*JVM, "kafka.tools.StorageTool", "format", "-t", CLUSTER, "-c", str(conf)]
    subprocess.run(format_it, env=environment, check=True, capture_output=True, timeout=TOOL_DEADLINE_S)
    log = directory / "log"
    with log.open("wb") as told:
        process = subprocess.Popen([*JVM, "kafka.Kafka", str(conf)], env=environment, stdout=told, stderr=told)
    try:
        end = time.monotonic() + START_S
        while not _listens(client):
            assert process.poll() is None and time.monotonic() < end, log.read_text()[-3000:]
            time.sleep(0.2)
        yield client
    finally:
        process.kill()
        process.wait()


def _listens(address: str) -> bool:
    host, _, port = address.rpartition(":")
    try:
        socket.create_connection((host, int(port)), 1).close()
    except OSError:
        return False
    return True
