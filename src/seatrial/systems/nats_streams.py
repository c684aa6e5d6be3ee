"""Clients for streams and queues of NATS JetStream. The driver is in nats_jetstream.py.

seatrial run --system nats --workload stream --faults kill,partition
"""

import asyncio
from contextlib import suppress
from typing import Any

from nats import connect
from nats.errors import TimeoutError as FetchTimeout
from nats.js.api import AckPolicy, ConsumerConfig, RetentionPolicy, StreamConfig
from nats.js.errors import BadRequestError

from seatrial.api import Client, Failed, Node

OTHER_CONFIGURATION = 10058  # JetStream's error code for a stream that exists with other settings


async def connected(node: Node, **login: str) -> Any:
    """Connect to a node. Fail at once if its port is closed, whereas the library would retry after two seconds."""
    _, writer = await asyncio.open_connection(*node.address("client"))
    writer.close()
    return await connect(f"nats://{node.address('client')}", allow_reconnect=False, connect_timeout=1, **login)


class Stream(Client):
    """The client for the workload `stream`."""

    name, retention = "records", RetentionPolicy.LIMITS
    timeout = 10

    async def open(self) -> None:
        self.server = await connected(self.node)
        self.stream = self.server.jetstream(timeout=2)
        subjects = [f"{'queue' if self.name == 'jobs' else 'stream'}.>"]
        config = StreamConfig(self.name, subjects=subjects, retention=self.retention, num_replicas=len(self.nodes))
        try:
            await self.stream.add_stream(config)
        except BadRequestError as error:
            if error.err_code != OTHER_CONFIGURATION:  # The fault `maintenance` changes it.
                raise

    async def append(self, key: str, value: int) -> Any:
        return (await self.stream.publish(key, str(value).encode())).seq

    async def final_read(self, key: str) -> list[Any]:
        last = (await self.stream.stream_info(self.name)).state.last_seq
        reader = await self.stream.pull_subscribe(
            key, stream=self.name, config=ConsumerConfig(ack_policy=AckPolicy.NONE)
        )
        records: list[tuple[int, bytes]] = []
        while not records or records[-1][0] < last:
            if not last:
                return []
            for message in await reader.fetch(500, timeout=2):
                records.append((message.metadata.sequence.stream, message.data))
        return records

    async def close(self) -> None:
        await self.server.close()


class Queue(Stream):
    """The client for the workload `queue`. A message that is not acknowledged within a second is delivered again."""

    name, retention = "jobs", RetentionPolicy.WORK_QUEUE

    async def open(self) -> None:
        await super().open()
        config = ConsumerConfig(ack_wait=1)
        self.jobs = await self.stream.pull_subscribe("queue.>", "workers", stream=self.name, config=config)

    async def enqueue(self, key: str, value: int) -> None:
        await self.append(key, value)

    async def dequeue(self, key: str) -> Any:
        try:
            message = await self.next_message()
        except Exception as error:  # Nothing was acknowledged, so every message stays in the queue.
            raise Failed(repr(error), reconnect=True) from error
        if message is None:
            return None
        await message.ack_sync()
        return message.data

    async def drain(self, key: str) -> Any:
        taken = []
        while (message := await self.next_message(wait_for_redelivery=True)) is not None:
            await message.ack_sync()
            taken.append(message.data)
        return taken

    async def next_message(self, *, wait_for_redelivery: bool = False) -> Any:
        """Return the next message, or None if the server confirms that the queue is empty.

        A fetch that times out is retried, because a timeout does not prove that the queue is empty. With
        `wait_for_redelivery`, unacknowledged messages also count as queued.
        """
        while True:
            with suppress(FetchTimeout):
                return (await self.jobs.fetch(1, timeout=0.5))[0]
            consumer = await self.jobs.consumer_info()
            if not consumer.num_pending and not (wait_for_redelivery and consumer.num_ack_pending):
                return None
