"""Compacted topics on complete nodes: all replicas hold the same records despite elections, restarts and moves."""

from __future__ import annotations

import asyncio
import random
import sys
from pathlib import Path
from typing import Any

import pytest
from node_cluster import NodeCluster
from server_processes import leased_network

sys.path.append(str(Path(__file__).parents[1] / "kafka"))
from kafka_records import batch

from seatrial import marks
from seatrial.server.broker import COMPACTION
from seatrial.server.kafka.backend import BackendError
from seatrial.server.kafka.compaction import records_in
from seatrial.server.kafka.protocol.record_contents import unpacked
from seatrial.server.kafka.protocol.records import HEADER
from seatrial.server.partitions import compaction_run
from seatrial.server.partitions.partition import HostedPartition
from seatrial.server.state.metadata import AssignReplicas, CreateTopic, SetTopicConfigs, encode_command
from seatrial.server.state.partition_log import encode_append

BEGINNING_GONE = "a replica was sent the state before the first record that is kept"
pytestmark = pytest.mark.slow
COMPACT = {"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "0"}
Record = tuple[bytes, bytes | None]


class Keyed:
    """A compacted topic, and what was acknowledged to its one writer."""

    def __init__(self, cluster: NodeCluster) -> None:
        self.cluster = cluster
        self.time_ms = 1000
        self.acknowledged: dict[bytes, tuple[int, bytes | None]] = {}  # by key, its last record with its offset
        self.unclear: dict[bytes, set[bytes | None]] = {}  # what may have been written since

    async def create(self, *replicas: int, **configs: str) -> None:
        named = {**COMPACT, **{name.replace("_", "."): value for name, value in configs.items()}}
        await self.propose(CreateTopic("t", (replicas,), named))
        await self.cluster.until(lambda: self.leader() is not None, self.cluster.readiness)

    async def propose(self, command: Any) -> Any:
        broker = next(iter(self.cluster.nodes.values())).broker
        return await broker.propose_metadata(encode_command(command, request_id=broker.new_request_id()), 20)

    async def move(self, *replicas: int) -> bool:
        """False where that cannot be yet."""
        made = self.cluster.partition(next(iter(self.cluster.nodes)), "t")
        topic_id = next(iter(self.cluster.nodes.values())).broker.metadata.topics["t"].topic_id
        if made.replicas == replicas:
            return True
        return not (await self.propose(AssignReplicas(topic_id, 0, replicas, override=True))).error

    async def moved(self, *replicas: int) -> None:
        def is_settled() -> bool:
            made = self.cluster.partition(2, "t")
            return bool(made.settled) and not made.lingering

        await self.cluster.until(is_settled, self.states)
        assert await self.move(*replicas)
        await self.cluster.until(is_settled, self.states)

    def parts(self) -> list[HostedPartition]:
        return [p for node in self.cluster.nodes.values() if (p := node.broker.partition("t", 0)) is not None]

    def leader(self) -> HostedPartition | None:
        return next((part for part in self.parts() if part.is_established), None)

    async def write(self, key: bytes, value: bytes | None) -> int | None:
        """The offset at which it was acknowledged; each record is younger than the one before by 10 ms."""
        led = self.leader()
        if led is None:
            await asyncio.sleep(0.01)
            return None
        self.time_ms += 10
        stored = batch([value], keys=[key], times=[self.time_ms])
        try:
            appended = led.append(encode_append(stored, record_count=1, max_timestamp=self.time_ms))
            outcome = await asyncio.wait_for(asyncio.shield(appended), 2)
        except (BackendError, TimeoutError):
            self.unclear.setdefault(key, set()).add(value)
            return None
        self.acknowledged[key] = outcome.base_offset, value
        self.unclear.pop(key, None)
        return outcome.base_offset

    def states(self) -> list[tuple[int, int, str]]:
        return [(p.replica.last_applied, p.machine.compacted.end, p.machine.digest) for p in self.parts()]

    async def agreed(self, replicas: int) -> None:
        await self.cluster.until(lambda: len(self.states()) == replicas and len(set(self.states())) == 1, self.states)

    async def compacted_to(self, end: int) -> None:
        await self.cluster.until(lambda: all(at >= end for _, at, _ in self.states()), self.states)


def shown(part: HostedPartition, first: int = 0) -> dict[int, Record]:
    """(key, value) by offset, as this replica shows them."""
    found: dict[int, Record] = {}
    offset = max(first, part.log_start_offset)
    while offset < part.high_watermark:
        buffers, *_ = part.read(offset, 1 << 20, end=part.high_watermark)
        for head, rest in zip(buffers[::2], buffers[1::2], strict=True):
            stored = memoryview(bytes(head) + bytes(rest))
            fields = HEADER.unpack_from(stored)
            contents = unpacked(stored, fields[5])
            assert contents is not None
            for one in records_in(contents, fields[12]):
                assert one.key is not None
                value = contents[one.start : one.end].rsplit(one.key, 1)[1][1:-1] if one.has_value else None
                assert fields[0] + one.offset_delta not in found
                found[fields[0] + one.offset_delta] = one.key, value
            offset = fields[0] + fields[6] + 1
    return {at: record for at, record in found.items() if at >= first}


@pytest.fixture
def run(tmp_path: Path) -> Any:
    def start(scenario: Any) -> None:
        async def whole(prefix: str) -> None:
            cluster = NodeCluster(tmp_path, prefix, 3)
            try:
                await cluster.start_founders()
                await scenario(cluster, Keyed(cluster))
            finally:
                await cluster.close()

        with leased_network() as prefix:
            asyncio.run(whole(prefix))

    return start


@pytest.mark.full
def test_every_replica_shows_the_last_record_of_each_key_and_frees_its_disk(run: Any) -> None:
    async def scenario(cluster: NodeCluster, topic: Keyed) -> None:
        await topic.create(1, 2, 3)
        for number in range(60):
            assert await topic.write(b"key%d" % (number % 7), b"%d" % number) == number
        await topic.compacted_to(59)
        await topic.agreed(3)
        expected = {at: (b"key%d" % (at % 7), b"%d" % at) for at in range(52, 60)}
        del expected[52]  # displaced by 59, which is in the newest segment and so displaces nothing yet
        for part in topic.parts():
            found = shown(part)
            assert {at: record for at, record in found.items() if at > 52} == expected
            assert shown(part, 20) == found, "from an offset in a gap"
            assert part.log_start_offset == 0
        led = topic.leader()
        assert led is not None
        assert led.offset_for_time(0) == (52, 1530)
        assert led.offset_for_time(1531) == (53, 1540)
        assert led.offset_for_time(1600) == (59, 1600)
        assert led.offset_of_max_timestamp() == (59, 1600)
        for node in cluster.nodes.values():
            node.retaining.free_bytes = 1
        await cluster.until(lambda: all(p.replica.storage.first_index > 16 for p in topic.parts()), topic.states)
        assert shown(led) == shown(topic.parts()[0])

    run(scenario)


@pytest.mark.full
def test_a_deleted_key_is_gone_with_its_tombstone(run: Any) -> None:
    async def scenario(cluster: NodeCluster, topic: Keyed) -> None:
        await topic.create(1, 2, 3)
        await topic.write(b"gone", b"1")
        await topic.write(b"gone", None)
        await topic.write(b"here", b"1")
        await topic.compacted_to(2)
        await topic.write(b"here", b"2")
        await topic.compacted_to(3)
        await topic.write(b"here", b"3")
        await topic.compacted_to(4)
        for part in topic.parts():
            assert b"gone" not in dict(shown(part).values())

    run(scenario)


@pytest.mark.full
def test_a_partition_waits_for_replicas_of_a_release_that_does_not_know_compaction(run: Any) -> None:
    async def scenario(cluster: NodeCluster, topic: Keyed) -> None:
        known = cluster.nodes[3].introductions._knowing
        told = known.pop(COMPACTION)  # as if node 3 were of an older release
        others = [cluster.nodes[number].broker for number in (1, 2)]
        await cluster.until(lambda: all(3 not in broker.knowing[COMPACTION] for broker in others), cluster.readiness)
        await topic.create(1, 2, 3)
        for node in cluster.nodes.values():
            node.compacting.look_s = 0.01
        await topic.write(b"key", b"1")
        await topic.write(b"key", b"2")
        await asyncio.sleep(0.3)
        assert {end for _, end, _ in topic.states()} == {0}
        known[COMPACTION] = told
        await topic.compacted_to(1)

    run(scenario)


@pytest.mark.full
def test_nothing_is_compacted_while_the_disk_is_nearly_full(run: Any) -> None:
    """It takes room before it frees any; and a setting counts from the moment on when it is changed."""

    async def scenario(cluster: NodeCluster, topic: Keyed) -> None:
        await topic.create(1, 2, 3, min_cleanable_dirty_ratio="1")
        for value in (b"1", b"2", b"3"):
            await topic.write(b"key", value)
        cluster.free_bytes = dict.fromkeys(cluster.nodes, 1)
        await cluster.until(lambda: all(node.room.is_short for node in cluster.nodes.values()), topic.states)
        marks.counts.pop("a compaction broke off, and left everything as it was", None)
        described = cluster.nodes[1].broker.metadata.topics["t"]
        await topic.propose(SetTopicConfigs(described.topic_id, COMPACT))
        await cluster.until(
            lambda: "a compaction broke off, and left everything as it was" in marks.counts, topic.states
        )
        assert {end for _, end, _ in topic.states()} == {0}
        cluster.free_bytes = {}
        await topic.compacted_to(2)

    run(scenario)


@pytest.mark.full
def test_a_run_that_meets_too_many_keys_leaves_the_rest_to_the_next(run: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compaction_run, "KEYS_MAX", 3)
    monkeypatch.setattr(compaction_run, "STEP_BYTES", 1)

    async def scenario(cluster: NodeCluster, topic: Keyed) -> None:
        await topic.create(1, 2, 3, min_cleanable_dirty_ratio="1")
        for number in range(20):
            await topic.write(b"key%d" % (number % 10), b"%d" % number)
        described = cluster.nodes[1].broker.metadata.topics["t"]
        await topic.propose(SetTopicConfigs(described.topic_id, COMPACT))
        await cluster.until(lambda: 0 < topic.states()[0][1] < 19, topic.states)
        await topic.compacted_to(19)
        for part in topic.parts():
            assert sorted(shown(part)) == [9, *range(10, 20)], "9 is displaced by 19 alone, which is not compacted yet"
        assert "a compaction ended early, because it had met as many keys as it may note" in marks.counts

    run(scenario)


@pytest.mark.full
def test_nothing_is_lost_and_nothing_comes_back_while_nodes_restart_and_replicas_move(run: Any) -> None:
    """Also while records are deleted from the front, and with leaders that are lost in the middle of a compaction."""

    async def scenario(cluster: NodeCluster, topic: Keyed) -> None:
        chance = random.Random(20261221)
        await cluster.start(4, join=(1,))
        await cluster.ready()
        await topic.create(1, 2, 3)
        for _ in range(8):
            await topic.move(*chance.sample([1, 2, 3, 4], chance.randint(2, 4)))
            victim = chance.choice([1, 2, 3, 4]) if chance.random() < 0.6 else None
            if victim is not None:
                await cluster.stop(victim)
            for number in range(chance.randint(20, 60)):
                key = b"key%d" % chance.randint(0, 9)
                await topic.write(key, None if chance.random() < 0.2 else b"%d" % number)
                for node in cluster.nodes.values():
                    node.retaining.free_bytes, node.compacting.look_s = 1, 0.02
                    node.retaining.enforce()
            if victim is not None:
                await cluster.start(victim, join=(1, 2, 3) if victim == 4 else None)
                await cluster.ready()
        await topic.compacted_to(1)
        for _ in range(10):  # until those that come find the beginning of the log gone
            for replicas in ((1, 2), (3, 4), (1, 2, 3, 4)):
                await topic.moved(*replicas)
            if BEGINNING_GONE in marks.counts:
                break
            for node in cluster.nodes.values():
                node.retaining.enforce()
        await topic.agreed(4)
        found = [shown(part) for part in topic.parts()]
        assert all(part == found[0] for part in found)
        latest = dict(found[0][at] for at in sorted(found[0]))
        for key, (_, value) in topic.acknowledged.items():
            assert latest.get(key) in {value, *topic.unclear.get(key, ())}, key
        assert BEGINNING_GONE in marks.counts

    run(scenario)
