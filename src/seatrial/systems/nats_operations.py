"""The operations of NATS JetStream for a driver without an edition. nats_changes.py has those of the edition 0.7."""

import asyncio
import json
from contextlib import suppress
from typing import Any

from seatrial.api import Client, Failed, operation
from seatrial.systems.nats_requests import PREFIX, TENANT, Rejected
from seatrial.systems.nats_streams import connected

RETENTIONS = ("limits", "limits", "interest", "workqueue")
MESSAGE_LIMITS = (-1, -1, -1, -1, 2, 3, 4, 3)  # of a new stream; -1 is none
SETTLEMENTS = (b"+ACK", b"-NAK", b"+ACK", b"+TERM")  # of a delivered message
FIRST_WITH_CONSUMER_NAMES = (2, 9)  # Before, only a durable consumer has a name, and its own endpoint.
WRONG_SEQUENCE = "wrong last sequence: "
SIZE_FACTOR = 3  # between successive messages, so that the last ones can exceed a quota
REPLICAS_MAX = 5
SECOND_NS = 10**9
REPORT_S = 0.2  # A server reports all its streams at once, so one report answers the reads of this period.


class StreamOperations(Client):
    """Each key stands for a stream with a durable consumer and temporary ones."""

    report: tuple[float, dict[str, Any]] | None = None  # its time, and the node's replicas by name

    async def open(self) -> None:
        login = {"user": TENANT, "password": TENANT} if TENANT in self.node.endpoints else {}
        self.server = await connected(self.node, **login)

    async def close(self) -> None:
        await self.server.close()

    async def request(self, subject: str, body: Any = None, headers: dict[str, str] | None = None) -> Any:
        if self.server.is_closed:
            raise Failed("the connection has been closed", reconnect=True)
        payload = b"" if body is None else json.dumps(body).encode()
        answer = json.loads((await self.server.request(subject, payload, self.timeout, headers=headers)).data)
        if error := answer.get("error"):
            is_rejected = 400 <= error["code"] < 500 or error["description"] == "maximum messages exceeded"
            raise (Rejected if is_rejected else RuntimeError)(error["description"])
        return answer

    async def update(self, key: str, **settings: Any) -> None:
        config = (await self.request(f"$JS.API.STREAM.INFO.{PREFIX}{key}"))["config"]
        await self.request(f"$JS.API.STREAM.UPDATE.{PREFIX}{key}", config | settings)

    async def add_consumer(self, key: str, name: str, **settings: Any) -> None:
        body = {"stream_name": PREFIX + key, "config": {"name": name, **settings}}
        version = self.server.connected_server_version
        if (version.major, version.minor) >= FIRST_WITH_CONSUMER_NAMES:
            await self.request(f"$JS.API.CONSUMER.CREATE.{PREFIX}{key}.{name}", body)
        elif "durable_name" in settings:
            await self.request(f"$JS.API.CONSUMER.DURABLE.CREATE.{PREFIX}{key}.{name}", body)
        else:
            await self.request(f"$JS.API.CONSUMER.CREATE.{PREFIX}{key}", body)

    @operation()
    async def create_stream(self, key: str, value: int) -> Any:
        config = {
            "name": PREFIX + key,
            "subjects": [f"operations.{key}"],
            "retention": RETENTIONS[value % len(RETENTIONS)],
            "max_msgs": MESSAGE_LIMITS[value % len(MESSAGE_LIMITS)],
            "num_replicas": min(REPLICAS_MAX, len(self.nodes)),
        }
        await self.request(f"$JS.API.STREAM.CREATE.{PREFIX}{key}", config)
        try:
            return await self.publish(key, 1)  # Most operations do nothing on an empty stream.
        except Failed:  # The stream exists nevertheless.
            return None

    @operation()
    async def publish(self, key: str, value: int) -> Any:
        """Publish ever larger messages until one is rejected. The operation has failed only if none was stored."""
        await self.request(f"$JS.API.STREAM.INFO.{PREFIX}{key}")  # Without a stream, nothing rejects a message.
        acknowledgement = await self.request(f"operations.{key}", "x")
        with suppress(Failed):
            for number in range(1, value):
                acknowledgement = await self.request(f"operations.{key}", "x" * SIZE_FACTOR**number)
        return {"last_seq": acknowledgement["seq"]}

    @operation()
    async def purge(self, key: str, value: int) -> None:
        await self.request(f"$JS.API.STREAM.PURGE.{PREFIX}{key}", {"keep": value} if value % 3 == 0 else None)

    @operation()
    async def delete_message(self, key: str, value: int) -> None:
        await self.request(f"$JS.API.STREAM.MSG.GET.{PREFIX}{key}", {"seq": value})  # This rejects a missing one.
        await self.request(f"$JS.API.STREAM.MSG.DELETE.{PREFIX}{key}", {"seq": value, "no_erase": value % 2 == 0})

    @operation()
    async def limit_messages(self, key: str, value: int) -> None:
        await self.update(key, max_msgs=value, discard="old" if value % 2 else "new")

    @operation(expires=True)
    async def limit_age(self, key: str, value: int) -> None:
        await self.update(key, max_age=value * SECOND_NS, duplicate_window=SECOND_NS)

    @operation()
    async def create_consumer(self, key: str, value: int) -> None:
        await self.add_consumer(key, "reader", durable_name="reader", ack_policy="explicit" if value % 3 else "none")

    @operation(expires=True)
    async def create_temporary_consumer(self, key: str, value: int) -> None:
        """The server pushes messages to this connection, and deletes the consumer some time after it has closed."""
        inbox = await self.server.subscribe(self.server.new_inbox())
        settings = {"deliver_subject": inbox.subject, "inactive_threshold": value * SECOND_NS}
        await self.add_consumer(key, f"guest{value}", ack_policy="explicit" if value % 2 else "none", **settings)

    @operation(expires=True)  # A server stores acknowledgements later, and may deliver their messages again.
    async def consume(self, key: str, value: int) -> None:
        consumer = await self.request(f"$JS.API.CONSUMER.INFO.{PREFIX}{key}.reader")
        inbox = await self.server.subscribe(self.server.new_inbox())
        pull = json.dumps({"batch": value, "no_wait": True}).encode()
        await self.server.publish(f"$JS.API.CONSUMER.MSG.NEXT.{PREFIX}{key}.reader", pull, reply=inbox.subject)
        for number in range(value):
            message = await inbox.next_msg(self.timeout)
            if not message.reply:  # This is a status, such as "no messages".
                break
            if consumer["config"]["ack_policy"] != "none":
                settlement = SETTLEMENTS[(value + number) % len(SETTLEMENTS)]
                await self.server.request(message.reply, settlement, timeout=self.timeout)
        await inbox.unsubscribe()

    @operation()
    async def delete_consumer(self, key: str, value: int) -> None:
        await self.request(f"$JS.API.CONSUMER.DELETE.{PREFIX}{key}.reader")

    @operation()
    async def back_up(self, key: str, value: int) -> None:
        await self.request(f"$JS.API.STREAM.INFO.{PREFIX}{key}")  # Without a stream, no server would respond.
        inbox = await self.server.subscribe(self.server.new_inbox())
        await self.request(f"$JS.API.STREAM.SNAPSHOT.{PREFIX}{key}", {"deliver_subject": inbox.subject})
        while (chunk := await inbox.next_msg(self.timeout)).data:
            if chunk.reply:
                await chunk.respond(b"")
        await inbox.unsubscribe()

    @operation(resets=True)
    async def delete_stream(self, key: str, value: int) -> None:
        await self.request(f"$JS.API.STREAM.DELETE.{PREFIX}{key}")

    @operation(reads=True, grows=["last_seq"])
    async def replica_state(self, key: str) -> Any:
        """Ask the monitoring endpoint, because only a stream's leader answers the API."""
        now = asyncio.get_running_loop().time()
        if self.report is None or now - self.report[0] > REPORT_S:
            response = await self.http.get(f"http://{self.node.address('monitor')}/jsz?consumers=true")
            accounts = response.raise_for_status().json().get("account_details", ())
            streams = [stream for account in accounts for stream in account.get("stream_detail", ())]
            self.report = now, {stream["name"]: stream for stream in streams}
        if (replica := self.report[1].get(PREFIX + key)) is None:
            if len(self.nodes) > REPLICAS_MAX:
                raise Failed("another server may have the replica")
            return None
        consumers = [consumer["name"] for consumer in replica.get("consumer_detail", ())]
        return {name: replica["state"][name] for name in ("messages", "last_seq")} | {"reader": "reader" in consumers}

    @operation(reads=True)
    async def consumer_state(self, key: str) -> Any:
        try:
            return {"pending": (await self.request(f"$JS.API.CONSUMER.INFO.{PREFIX}{key}.reader"))["num_pending"]}
        except Rejected as rejection:
            return {"error": str(rejection)}

    @operation(reads=True)
    async def expected_sequence(self, key: str) -> Any:
        """Return the sequence that a conditional publish must name. The rejection of a wrong one states it."""
        await self.request(f"$JS.API.STREAM.INFO.{PREFIX}{key}")  # Without a stream, nothing rejects a message.
        try:
            return await self.request(f"operations.{key}", 0, {"Nats-Expected-Last-Sequence": str(1 << 60)})
        except Rejected as rejection:
            if not str(rejection).startswith(WRONG_SEQUENCE):  # A limit may reject the message first.
                raise
            # The leader of several replicas also counts its proposals, which may never commit.
            counter = "last_seq" if len(self.nodes) == 1 else "proposed_seq"
            return {counter: int(str(rejection).removeprefix(WRONG_SEQUENCE))}
