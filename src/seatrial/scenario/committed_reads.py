"""One fetch as a `read_committed` consumer makes it (KIP-98)."""

from __future__ import annotations

from typing import Any, NamedTuple

from aiokafka import TopicPartition
from aiokafka.client import AIOKafkaClient
from aiokafka.errors import for_code
from aiokafka.protocol.fetch import FetchRequest
from aiokafka.record.memory_records import MemoryRecords

from seatrial.harness.workloads.kafka.aiokafka_final_reads import FETCH_BYTES, FETCH_WAIT_MS, Incomplete

READ_COMMITTED = 1


class Committed(NamedTuple):
    records: list[Any]
    next_offset: int
    high_watermark: int
    is_at_open_transaction: bool


async def fetch_committed(client: AIOKafkaClient, broker: int, place: TopicPartition, position: int) -> Committed:
    """Fetch the committed records of a partition from an offset on. Raises Incomplete or KafkaError."""
    topics = [(place.topic, [(place.partition, position, FETCH_BYTES)])]
    answer = await client.send(broker, FetchRequest(FETCH_WAIT_MS, 1, FETCH_BYTES, READ_COMMITTED, topics))
    _, error_code, watermark, *of_transactions, data = answer.topics[0][1][0]
    if error_code:
        name = for_code(error_code).__name__
        raise Incomplete(f"broker {broker} rejected the request for records from offset {position}: {name}")
    stable = of_transactions[0] if of_transactions else watermark
    aborted = next((field for field in of_transactions if isinstance(field, list)), [])  # Its place varies by version.
    ahead = sorted((first, producer) for producer, first in aborted)
    aborting: set[int] = set()  # the producers whose current transaction was aborted
    records: list[Any] = []
    batches = MemoryRecords(bytes(data or b""))
    while batches.has_next():
        batch = batches.next_batch()
        if not batch.validate_crc():
            raise Incomplete(f"broker {broker} returned a batch with a wrong checksum at or after offset {position}")
        while ahead and ahead[0][0] < batch.next_offset:
            aborting.add(ahead.pop(0)[1])
        if batch.is_control_batch:
            aborting.discard(batch.producer_id)
        elif not (batch.is_transactional and batch.producer_id in aborting):
            records += [record for record in batch if record.offset >= position]
        position = max(position, batch.next_offset)
    return Committed(records, position, watermark, 0 <= stable <= position and stable < watermark)
