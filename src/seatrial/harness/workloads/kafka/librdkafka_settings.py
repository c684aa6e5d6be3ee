"""librdkafka settings for a cluster whose leaders crash and pause.

With them, an operation finishes within about 2 s, and a client notices a new leader within about 1 s.

Source: librdkafka's CONFIGURATION.md (the names and their limits).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from seatrial.harness.workloads.base import Endpoint, Unsupported
from seatrial.harness.workloads.kafka.security import ANYBODY, Servers, for_librdkafka, login_of
from seatrial.history import Json

OPERATION_MS = 1500  # after this, an append's outcome is unknown
POLL_S = 0.25  # an empty poll returns after this
NO_RETRY_MS = 60_000  # longer than the timeout of any append


def bootstrap(endpoints: Sequence[Endpoint]) -> Servers:
    """Return the bootstrap list of all nodes that have a Kafka address."""
    speaking = [endpoint for endpoint in endpoints if endpoint.kafka is not None]
    return Servers((endpoint.kafka or "" for endpoint in speaking), speaking[0].kafka_login if speaking else ANYBODY)


def speakers(endpoints: Sequence[Endpoint], workload: str) -> list[Endpoint]:
    """Return the nodes that have a Kafka address. Raises Unsupported, naming the workload, if there are none."""
    speaking = [endpoint for endpoint in endpoints if endpoint.kafka is not None]
    if not speaking:
        raise Unsupported(f"workload {workload} requires Kafka, but no node of this system has a Kafka address")
    return speaking


def split_key(key: str | None) -> tuple[str, int]:
    """Split a key such as "log/2" into ("log", 2)."""
    assert key is not None, "a log operation must have a partition as its key"
    topic, _, partition = key.rpartition("/")
    return topic, int(partition)


def _shared(servers: str, client_id: str) -> dict[str, Json]:
    return {
        "bootstrap.servers": servers,
        **for_librdkafka(login_of(servers)),
        "client.id": client_id,
        "broker.address.family": "v4",
        "socket.timeout.ms": 1000,
        "socket.connection.setup.timeout.ms": 1000,  # the smallest value that librdkafka accepts
        "socket.nagle.disable": True,
        "api.version.request.timeout.ms": 1000,
        "reconnect.backoff.ms": 20,
        "reconnect.backoff.max.ms": 200,
        "retry.backoff.ms": 20,
        "retry.backoff.max.ms": 200,
        "topic.metadata.refresh.fast.interval.ms": 100,
        # A paused leader closes no connection, so only a metadata refresh reveals its successor.
        "topic.metadata.refresh.interval.ms": 500,
        "metadata.recovery.strategy": "rebootstrap",
        # librdkafka logs every lost connection to stderr. Errors are reported through the operations instead.
        "log_level": 0,
    }


def producer_settings(servers: str, client_id: str, *, idempotent: bool) -> dict[str, Json]:
    """Return the settings of a producer: idempotent with librdkafka's retries, or plain without retries."""
    settings = _shared(servers, client_id) | {
        "acks": "all",
        "linger.ms": 0,
        "message.timeout.ms": OPERATION_MS,
        "request.timeout.ms": 1000,
        "enable.idempotence": idempotent,
    }
    if not idempotent:
        settings |= {
            "message.send.max.retries": 0,
            "retry.backoff.ms": NO_RETRY_MS,
            "retry.backoff.max.ms": NO_RETRY_MS,
            "max.in.flight.requests.per.connection": 1,
        }
    return settings


def consumer_settings(
    servers: str, client_id: str, *, rack: str | None = None, statistics: Callable[[str], None] | None = None
) -> dict[str, Json]:
    """Return the settings of a consumer that joins no group, commits nothing and never resets offsets silently.

    `rack` lets the leader redirect it to a replica in that rack (KIP-392).
    """
    settings = _shared(servers, client_id) | {
        "group.id": client_id,  # required by the library, never used
        "enable.auto.commit": False,
        "enable.auto.offset.store": False,
        "auto.offset.reset": "error",
        "enable.partition.eof": True,
        "isolation.level": "read_uncommitted",
        "fetch.wait.max.ms": 100,
        "fetch.error.backoff.ms": 20,
        "fetch.queue.backoff.ms": 20,
        "check.crcs": True,
    }
    if rack is not None:
        settings["client.rack"] = rack
    if statistics is not None:
        settings |= {"statistics.interval.ms": 50, "stats_cb": statistics}
    return settings
