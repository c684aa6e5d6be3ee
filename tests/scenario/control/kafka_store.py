"""A small Kafka broker without CreateTopics. Each topic has three partitions, of which the last has no leader.

Its arguments are its node's number and the addresses of all nodes. The value of a record selects a mistake.
A broker's id is 10 more than its node's number.
"""

import asyncio
import io
import pickle
import struct
import sys
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

from aiokafka.protocol import admin, fetch, metadata, offset, produce

NOT_ENOUGH_REPLICAS, REQUEST_TIMED_OUT = 19, 7
STALE_ANSWERS = 3
ID_OFFSET = 10
SUCCESSOR = Path(__file__).with_name("successor")
SHARED_LOGS = Path(__file__).with_name("logs")  # from which a new leader starts


class Broker:
    def __init__(self, node, addresses):
        self.node, self.addresses = node, [address.split(":") for address in addresses]
        self.leader, self.logs, self.has_fetched = 1, defaultdict(list), False
        self.stale_answers = 0
        self.handlers = {
            admin.ApiVersionRequest_v0: self.versions,
            metadata.MetadataRequest_v1: self.metadata,
            produce.ProduceRequest_v3: self.produce,
            offset.OffsetRequest_v2: self.high_watermark,
            fetch.FetchRequest_v4: self.fetch,
        }

    def versions(self):
        return 0, [(kind.API_KEY, kind.API_VERSION, kind.API_VERSION) for kind in self.handlers]

    def metadata(self, topics):
        brokers = [(node + ID_OFFSET, host, int(port), None) for node, (host, port) in enumerate(self.addresses, 1)]
        nodes = [node for node, *_ in brokers]
        leaders = [self.leader + ID_OFFSET] * 2 + [-1]
        partitions = [(0, number, leader, nodes, nodes) for number, leader in enumerate(leaders)]
        return brokers, nodes[0], [(0, topic, False, partitions) for topic in topics or ()]

    def produce(self, transaction, acks, timeout_ms, topics):
        [(topic, [(partition, batch)])] = topics
        if self.leader != self.node:  # It takes over. The old leader learns of that only after some requests.
            self.leader = self.node
            SUCCESSOR.write_text(str(self.node))
            if b"unreplicated" not in SHARED_LOGS.read_bytes():
                self.logs = pickle.loads(SHARED_LOGS.read_bytes())
        log = self.logs[topic, partition]
        for _ in range(2 if b"doubled" in batch else 0 if b"dropped" in batch else 1):
            log.append(struct.pack(">q", len(log)) + batch[8:])
        if b"leaked" in batch:
            self.logs["u", 0].append(struct.pack(">q", len(self.logs["u", 0])) + batch[8:])
        if b"truncates" in batch:
            self.logs["u", 0].clear()
        SHARED_LOGS.write_bytes(pickle.dumps(self.logs))
        error = NOT_ENOUGH_REPLICAS if b"refused" in batch else REQUEST_TIMED_OUT if b"doubled" in batch else 0
        return [(topic, [(partition, error, len(log) - 1, -1)])], 0

    def high_watermark(self, replica, isolation, topics):
        [(topic, [(partition, _)])] = topics
        self.stale_answers += SUCCESSOR.exists()
        if self.stale_answers == STALE_ANSWERS:
            self.leader = int(SUCCESSOR.read_text())
        return 0, [(topic, [(partition, 0, -1, len(self.logs[topic, partition]))])]

    def fetch(self, replica, wait_ms, bytes_min, bytes_max, isolation, topics):
        [(topic, [(partition, start, _)])] = topics
        log = self.logs[topic, partition]
        omitted = [b"hidden"] if self.has_fetched else [b"hidden", b"skipped"]
        self.has_fetched = True
        batches = [batch for batch in log[start:] if not any(word in batch for word in omitted)]
        return 0, [(topic, [(partition, 0, len(log), len(log), [], b"".join(batches))])]

    async def serve(self, reader, writer):
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                frame = await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
                key, _, number, name_length = struct.unpack_from(">hhih", frame)
                [kind] = (kind for kind in self.handlers if key == kind.API_KEY)
                fields = kind.SCHEMA.decode(io.BytesIO(frame[10 + max(name_length, 0) :]))
                body = struct.pack(">i", number) + kind.RESPONSE_TYPE.SCHEMA.encode(self.handlers[kind](*fields))
                writer.write(struct.pack(">i", len(body)) + body)


async def main(node, addresses):
    broker = Broker(int(node), addresses.split(","))
    host, _ = broker.addresses[broker.node - 1]
    async with await asyncio.start_server(broker.serve, host, 9092):
        await (await asyncio.start_server(broker.serve, host, 7000)).serve_forever()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
