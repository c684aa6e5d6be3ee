"""Records that are sent from their files are those that would be read: on every replica, whatever the log holds."""

from __future__ import annotations

import asyncio
import random
import sys
from pathlib import Path
from typing import Any

import pytest
from node_cluster import NodeCluster
from secure_nodes import RawClient
from server_processes import leased_network

sys.path.append(str(Path(__file__).parents[1] / "kafka"))
from kafka_records import batch

from seatrial.server.kafka.backend import RecordsRead
from seatrial.server.kafka.protocol.apis import ApiKey
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.records import marker
from seatrial.server.partitions.partition import HostedPartition
from seatrial.server.state.metadata import CreateTopic, encode_command
from seatrial.server.state.partition_log import encode_append, encode_end
from seatrial.server.storage.file_regions import FileRegion
from seatrial.server.storage.scrubber import Scrubber

pytestmark = pytest.mark.slow
SIZES = (10, 3_000, 16_300, 16_500, 60_000, 300_000)  # of batches; those below 16 KB are read


class Topic:
    def __init__(self, cluster: NodeCluster) -> None:
        self.cluster = cluster
        self.rng = random.Random(5)
        self.sequence = 0

    async def create(self) -> None:
        broker = self.cluster.nodes[1].broker
        command = encode_command(CreateTopic("t", ((1, 2, 3),), {}), request_id=broker.new_request_id())
        await broker.propose_metadata(command, 20)
        await self.cluster.until(lambda: any(part.is_established for part in self.parts()), self.cluster.readiness)

    def parts(self) -> list[HostedPartition]:
        return [p for node in self.cluster.nodes.values() if (p := node.broker.partition("t", 0)) is not None]

    @property
    def leader(self) -> HostedPartition:
        return next(part for part in self.parts() if part.is_established)

    def records(self, **fields: int) -> bytes:
        return batch([self.rng.randbytes(self.rng.choice(SIZES)) for _ in range(self.rng.choice((1, 1, 3)))], **fields)

    async def write(self, count: int) -> None:
        """Batches of all sizes; of an idempotent producer some twice; some of transactions, half of them aborted."""
        led = self.leader
        for number in range(count):
            stored = self.records()
            records = int.from_bytes(stored[57:61], "big")
            if number % 5 == 1:
                command = encode_append(
                    stored, record_count=records, producer_id=7, producer_epoch=0, base_sequence=self.sequence
                )
                self.sequence += records
                await led.put(command)
            elif number % 5 == 3:
                ids = {"producer_id": 9, "producer_epoch": 0}
                command = encode_append(stored, record_count=records, transaction=number, base_sequence=0, **ids)
                await led.put(command)
                commits = number % 2 == 0
                ended = marker(**ids, commits=commits, coordinator_epoch=0, timestamp=1000)
                command = encode_end(ended, **ids, transaction=number, commits=commits, timestamp=1000)
            else:
                command = encode_append(stored, record_count=records)
            await led.put(command)

    async def agreed(self) -> None:
        await self.cluster.until(
            lambda: len({part.machine.digest for part in self.parts()}) == 1, lambda: "replicas that differ"
        )


def joined(read: RecordsRead) -> bytes:
    return b"".join(part.read() if isinstance(part, FileRegion) else part for part in read.parts)


@pytest.fixture
def run(tmp_path: Path) -> Any:
    def start(scenario: Any) -> None:
        async def whole(prefix: str) -> None:
            cluster = NodeCluster(tmp_path, prefix, 3)
            try:
                await cluster.start_founders()
                topic = Topic(cluster)
                await topic.create()
                await scenario(cluster, topic)
            finally:
                await cluster.close()

        with leased_network() as prefix:
            asyncio.run(whole(prefix))

    return start


@pytest.mark.full
def test_zero_copy_fetches_match_ordinary_reads_from_any_offset_on_any_replica(run: Any) -> None:
    async def scenario(cluster: NodeCluster, topic: Topic) -> None:
        await topic.write(80)
        await topic.leader.trim(11)
        await topic.agreed()
        for part in topic.parts():
            lent = 0
            for offset in range(part.log_start_offset, part.high_watermark):
                for end in {part.high_watermark, min(offset + 5, part.high_watermark)}:
                    for limit in (0, 20_000, 400_000):
                        sent = part.read(offset, limit, end=end, from_files=True)
                        read = part.read(offset, limit, end=end)
                        assert joined(sent) == joined(read)
                        assert sent[1:] == read[1:] == (len(joined(read)), read.end)
                        lent += sum(isinstance(one, FileRegion) for one in sent.parts)
            assert lent > 100

    run(scenario)


@pytest.mark.full
@pytest.mark.parametrize("isolation", [0, 1], ids=["uncommitted", "committed"])
def test_consumers_of_leader_and_followers_are_sent_the_same_bytes(run: Any, isolation: int) -> None:
    async def scenario(cluster: NodeCluster, topic: Topic) -> None:
        await topic.write(40)
        await topic.agreed()
        told = []
        codec = message("FetchRequest")

        def make(name: str, **fields: Any) -> Any:
            return codec.structure(name)(**fields)

        for number in cluster.nodes:
            client = RawClient(*await asyncio.open_connection(f"{cluster.prefix}.{number}", 9092))
            part = cluster.nodes[number].broker.partition("t", 0)
            assert part is not None
            offset, records, aborted = 0, b"", []
            while offset < part.high_watermark:
                wanted = make("FetchPartition", partition=0, fetch_offset=offset, partition_max_bytes=500_000)
                of_topic = make("FetchTopic", topic_id=part.topic_id, partitions=[wanted])
                answer = await client.ask(
                    ApiKey.FETCH, topics=[of_topic], isolation_level=isolation, max_bytes=500_000, max_wait_ms=0
                )
                answer = answer.responses[0].partitions[0]
                assert answer.error_code == 0
                read = part.read(offset, 500_000, end=part.last_stable_offset)
                assert bytes(answer.records) == joined(read)
                records += answer.records
                aborted += [(one.producer_id, one.first_offset) for one in answer.aborted_transactions or ()]
                offset = read.end
            told.append((records, aborted))
            client.close()
        assert told[0] == told[1] == told[2]
        assert bool(told[0][1]) == bool(isolation)

    run(scenario)


@pytest.mark.full
def test_a_node_tells_of_a_stored_record_that_has_rotted(run: Any) -> None:
    async def scenario(cluster: NodeCluster, topic: Topic) -> None:
        await topic.leader.put(encode_append(batch([b"sound" * 10_000]), record_count=1))
        await topic.agreed()
        node, replica = cluster.nodes[2], topic.parts()[1].replica
        found = replica.storage.stored(replica.last_applied, 50)
        assert found is not None
        (path,) = (cluster.root / "node2" / "groups" / str(replica.group)).glob("*.log")
        with path.open("r+b") as file:
            file.seek(found.rest.offset + 10_000)
            file.write(b"rotten")
        node.scrubber = Scrubber(node.files, node.multiraft.storage.open_groups, node._found_damaged, first_s=0)
        node._spawn(node.scrubber.run())
        await cluster.until(lambda: node.scrubber.rounds, lambda: node.damaged_entries)
        told = {"group": "t/0", "index": replica.last_applied, "file": str(path)}
        assert node.info()["damaged_entries"] == [told]
        assert [line for line in cluster.events(2, "entry_damaged") if told.items() <= line.items()]

    run(scenario)
