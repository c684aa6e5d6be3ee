"""Reads a whole partition from a chosen node with librdkafka, and verifies that this node served the read.

Kafka clients fetch from the leader, but with KIP-392 the leader redirects a consumer to a replica in the consumer's
rack. Each node of a test cluster has its own rack, so a rack selects a node.

librdkafka's "end of partition" event names the broker that was being read. The reader first reads until this event
comes from the chosen node. It then rewinds and reads everything again, until that node sends the event at or beyond the
leader's high watermark. During the second pass, the library's statistics (sampled every 50 ms) must show no other
broker serving the partition. If any of these checks fails, the read fails, whatever records it returned.
"""

from __future__ import annotations

import json
import re
import threading
import time
from collections.abc import Callable

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.kafka.librdkafka_clients import ThreadedClient, record_of
from seatrial.harness.workloads.kafka.librdkafka_settings import consumer_settings, split_key
from seatrial.history import Json, OpType

READ_S_MAX = 15.0
FIND_NODE_S_MAX = 5.0
_SERVED_BY = re.compile(r"from broker (\d+) reached end of partition")


class Unproven(Exception):
    """The read ended without proof that it is complete and that the chosen node served it."""


class FinalReadClient(ThreadedClient):
    """A client for final reads. Each read uses a new consumer, so no state carries over from another node.

    `racks` maps each node to its rack. A request without a node is served by the leader.
    """

    def __init__(self, servers: str, name: str, racks: dict[int, str]) -> None:
        self._servers = servers
        self._name = name
        self._racks = racks
        super().__init__(name)
        self._is_closing = threading.Event()

    async def close(self) -> None:
        """Close the client and abort any read in progress, so that an interrupted run does not wait for it."""
        self._is_closing.set()
        await super().close()

    def _perform(self, request: Request) -> Completion:
        rack = self._racks[request.node] if request.node is not None else None
        topic, partition = split_key(request.key)
        # librdkafka handles all pending statistics before it looks at a timeout. They are therefore parsed later: on a
        # busy host, parsing is slower than they arrive, and a read would never end.
        statistics: list[str] = []
        consumer = Consumer(consumer_settings(self._servers, self._name, rack=rack, statistics=statistics.append))
        try:
            records = self._read_proven(consumer, TopicPartition(topic, partition, 0), request.node, statistics)
        except KafkaException as error:
            return Completion(type=OpType.FAIL, error=f"incomplete: {error.args[0].str()}")
        except Unproven as error:
            return Completion(type=OpType.FAIL, error=str(error))
        finally:
            consumer.close()
        return Completion(type=OpType.OK, value=records, node=request.node)

    def _read_proven(
        self, consumer: Consumer, place: TopicPartition, node: int | None, statistics: list[str]
    ) -> list[Json]:
        """Read the whole partition, verify that `node` served it, and return the records in the order received.

        librdkafka appends to `statistics` during the read. Raises Unproven or KafkaException.
        """
        began = time.monotonic()
        _, high_watermark = consumer.get_watermark_offsets(place, timeout=2.0)
        consumer.assign([place])
        if node is not None:
            self._read_until(consumer, lambda server, _: server == node, f"node {node}", began + FIND_NODE_S_MAX)
            consumer.seek(place)
        statistics.clear()
        wanted = f"the high watermark {high_watermark}" + ("" if node is None else f" on node {node}")
        records = self._read_until(
            consumer,
            lambda server, end: end >= high_watermark and node in (None, server),
            wanted,
            began + READ_S_MAX,
        )
        if node is None:
            return records
        if others := {_broker_of(place, sample) for sample in statistics} - {node, -1}:
            raise Unproven(f"node {sorted(others)} served records that were requested from node {node}")
        return records

    def _read_until(
        self, consumer: Consumer, is_end: Callable[[int, int], bool], wanted: str, deadline: float
    ) -> list[Json]:
        """Read records until an end-of-partition event whose (server, offset) satisfies `is_end`."""
        records: list[Json] = []
        last = "the end of the partition was not reached"
        while (left := deadline - time.monotonic()) > 0 and not self._is_closing.is_set():
            for message in consumer.consume(1000, min(left, 0.2)):
                error = message.error()
                if error is None:
                    records.append(record_of(message))
                elif error.code() == KafkaError._PARTITION_EOF:
                    found = _SERVED_BY.search(error.str())
                    server = int(found[1]) if found else -1
                    if is_end(server, message.offset() or 0):
                        return records
                    last = f"broker {server} ended at offset {message.offset()}"
                else:
                    last = error.str()
        raise Unproven(f"the final read is incomplete: {wanted} was not reached in time; {last}")


def _broker_of(place: TopicPartition, statistics: str) -> int:
    """Return the broker from which librdkafka was fetching a partition, or -1."""
    partitions = json.loads(statistics)["topics"].get(place.topic, {}).get("partitions", {})
    return int(partitions.get(str(place.partition), {}).get("broker", -1))
