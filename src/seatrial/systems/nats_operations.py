"""The operations of NATS JetStream on streams and consumers, from its API reference.

seatrial search --system nats --workload kv,operations
"""

import json
from typing import Any

from nats import connect

from seatrial.api import Client, Failed, operation

PREFIX = "OPERATIONS_"  # of the names of the streams


class StreamOperations(Client):
    """Each key stands for a stream with one durable consumer."""

    async def open(self) -> None:
        self.server = await connect(f"nats://{self.node.address('client')}", allow_reconnect=False, connect_timeout=1)

    async def close(self) -> None:
        await self.server.close()

    async def request(self, subject: str, body: Any = None) -> Any:
        payload = b"" if body is None else json.dumps(body).encode()
        answer = json.loads((await self.server.request(subject, payload, timeout=self.timeout)).data)
        if error := answer.get("error"):
            raise (Failed if 400 <= error["code"] < 500 else RuntimeError)(error["description"])
        return answer

    async def describe(self, subject: str) -> Any:
        try:
            return await self.request(subject)
        except Failed as rejection:
            return {"error": str(rejection)}

    def config(self, key: str) -> dict[str, Any]:
        return {"name": PREFIX + key, "subjects": [f"operations.{key}"], "num_replicas": min(3, len(self.nodes))}

    @operation()
    async def create_stream(self, key: str, value: int) -> None:
        await self.request(f"$JS.API.STREAM.CREATE.{PREFIX}{key}", self.config(key))

    @operation()
    async def publish(self, key: str, value: int) -> None:
        await self.request(f"$JS.API.STREAM.INFO.{PREFIX}{key}")  # Without a stream, nothing rejects a message.
        for _ in range(value):
            await self.request(f"operations.{key}", value)

    @operation()
    async def purge(self, key: str, value: int) -> None:
        await self.request(f"$JS.API.STREAM.PURGE.{PREFIX}{key}", {"keep": value} if value % 3 == 0 else None)

    @operation()
    async def limit_messages(self, key: str, value: int) -> None:
        await self.request(f"$JS.API.STREAM.UPDATE.{PREFIX}{key}", self.config(key) | {"max_msgs": value})

    @operation()
    async def create_consumer(self, key: str, value: int) -> None:
        body = {"stream_name": PREFIX + key, "config": {"durable_name": "reader", "ack_policy": "explicit"}}
        await self.request(f"$JS.API.CONSUMER.DURABLE.CREATE.{PREFIX}{key}.reader", body)

    @operation()
    async def delete_consumer(self, key: str, value: int) -> None:
        await self.request(f"$JS.API.CONSUMER.DELETE.{PREFIX}{key}.reader")

    @operation()
    async def delete_stream(self, key: str, value: int) -> None:
        await self.request(f"$JS.API.STREAM.DELETE.{PREFIX}{key}")

    @operation(reads=True)
    async def stream_state(self, key: str) -> Any:
        answer = await self.describe(f"$JS.API.STREAM.INFO.{PREFIX}{key}")
        if "error" in answer:
            return answer
        return {name: answer["state"][name] for name in ("messages", "last_seq", "consumer_count")}

    @operation(reads=True)
    async def consumer_state(self, key: str) -> Any:
        answer = await self.describe(f"$JS.API.CONSUMER.INFO.{PREFIX}{key}.reader")
        return answer if "error" in answer else {"pending": answer["num_pending"]}
