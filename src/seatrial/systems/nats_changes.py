"""The changes of NATS JetStream's streams, messages and consumers, from its API reference.

An older server ignores the settings and the headers that it does not know.
"""

import asyncio
import json
from contextlib import suppress
from typing import Any

from seatrial.api import Failed, operation
from seatrial.systems.nats_reads import COPY, DURABLES, SUBJECTS, StreamReads
from seatrial.systems.nats_requests import PREFIX, Message, subject_of

FIRST_WITH_CONSUMER_NAMES = (2, 9)  # Before, only a durable consumer has a name, and its own endpoint.
FIRST_WITH_PAUSES = (2, 11)
REPLICAS_MAX = 5
MILLISECOND_NS = 10**6
DAY_NS = 86_400 * 10**9
RESTORE_FAILED = 10062
POLL_S = 0.05
SETTLEMENTS = {"ack": b"+ACK", "nak": b"-NAK", "term": b"+TERM", "progress": b"+WPI"}

SUBJECT = "|".join(SUBJECTS)
BODY = "text 0..20|text 0..2000|text 4000..33_000"
POSITION = "{stream.first_seq}..{stream.last_seq}"
CONSUMER = "{create-consumer.name}"
MESSAGE_LIMIT = "1..8|2..1000"
SUBJECT_LIMIT = "1|1..20"
BYTE_LIMIT = "40_000..127_000|100..16_000_000"  # Below 128 kB, a stream has blocks of only 32 kB.


def filters_of(key: str, tokens: str) -> dict[str, Any]:
    """Return a consumer's settings for a filter such as "a" or "a,b"."""
    subjects = [subject_of(key, token) for token in tokens.split(",") if token]
    return {"filter_subjects": subjects} if len(subjects) > 1 else {"filter_subject": "".join(subjects)}


class StreamChanges(StreamReads):
    """Each key stands for a stream with its consumers."""

    @property
    def release(self) -> tuple[int, int]:
        version = self.server.connected_server_version
        return version.major, version.minor

    @property
    def replicas(self) -> int:
        return min(REPLICAS_MAX, len(self.nodes))

    async def config(self, key: str) -> Any:
        """Return a stream's settings. This rejects a missing stream, about which some requests get no response."""
        return (await self.ask("STREAM.INFO", key))["config"]

    async def update(self, key: str, **settings: Any) -> None:
        await self.change("STREAM.UPDATE", key, await self.config(key) | settings)

    @operation(
        arguments={
            "max_bytes": f"-1|-1|{BYTE_LIMIT}",
            "max_msgs": f"optional {MESSAGE_LIMIT}",
            "max_msgs_per_subject": f"optional {SUBJECT_LIMIT}",
            "retention": "optional workqueue|interest",
            "discard": "optional old|new",
            "compression": "optional none|s2",
            "first_seq": "optional 0|2..100_000",
            "allow_direct": "optional true",
        },
        weight=0.3,
    )
    async def create_stream(self, key: str, **settings: Any) -> None:
        config = {"name": PREFIX + key, "subjects": [subject_of(key, "*")], "num_replicas": self.replicas}
        await self.change("STREAM.CREATE", key, config | {"allow_rollup_hdrs": True} | settings)

    # -- messages

    @operation(arguments={"subjects": f"list 1..16 of a|{SUBJECT}", "body": BODY}, weight=8, atomic=False)
    async def publish(self, key: str, subjects: list[str], body: str) -> Any:
        return await self.store_in_turn(key, [Message(subject, body.encode()) for subject in subjects])

    @operation(arguments={"count": "2..1000", "subjects": "1..300", "body": "text 0..2000"}, weight=0.7, atomic=False)
    async def publish_burst(self, key: str, count: int, subjects: int, body: str) -> Any:
        tokens, data = [*SUBJECTS, *map(str, range(subjects))], body.encode()
        return await self.store_at_once(key, [Message(tokens[number % subjects], data) for number in range(count)])

    @operation(
        arguments={"subjects": f"list 1..10 of {SUBJECT}", "body": "text 30_000..1_048_576"}, weight=0.15, atomic=False
    )
    async def publish_large(self, key: str, subjects: list[str], body: str) -> Any:
        return await self.publish(key, subjects, body)

    @operation(arguments={"subject": SUBJECT, "ids": "list 1..4 of 1..4", "body": BODY}, weight=0.5, atomic=False)
    async def publish_once(self, key: str, subject: str, ids: list[int], body: str) -> Any:
        return await self.store_in_turn(key, [Message(subject, body.encode(), {"Nats-Msg-Id": str(id)}) for id in ids])

    @operation(
        arguments={"subject": SUBJECT, "of": "stream|subject", "last": "{stream.last_seq}|0..{stream.last_seq}"},
        weight=0.5,
    )
    async def publish_if(self, key: str, subject: str, of: str, last: int) -> Any:
        header = "Nats-Expected-Last-Sequence" if of == "stream" else "Nats-Expected-Last-Subject-Sequence"
        return await self.store_in_turn(key, [Message(subject, b"conditional", {header: str(last)})])

    @operation(
        arguments={"subjects": f"list 1..30 of {SUBJECT}", "body": BODY, "id": "text 16"}, weight=0.4, atomic=False
    )
    async def publish_atomically(self, key: str, subjects: list[str], body: str, id: str) -> Any:
        headers = [{"Nats-Batch-Id": id, "Nats-Batch-Sequence": str(number + 1)} for number in range(len(subjects))]
        headers[-1]["Nats-Batch-Commit"] = "1"
        await self.update(key, allow_atomic=True)  # No read shows this setting, so a rejected batch changes nothing.
        return await self.store_in_turn(key, map(Message, subjects, [body.encode()] * len(subjects), headers))

    @operation(arguments={"subject": SUBJECT, "ttl": "1s|2s|never"}, expires=True, weight=0.15)
    async def publish_expiring(self, key: str, subject: str, ttl: str) -> Any:
        await self.update(key, allow_msg_ttl=True)
        return await self.store_in_turn(key, [Message(subject, b"expiring", {"Nats-TTL": ttl})])

    @operation(
        arguments={"subject": SUBJECT, "scope": "sub|all", "body": BODY}, after=["publish"], weight=0.7, atomic=False
    )
    async def roll_up(self, key: str, subject: str, scope: str, body: str) -> Any:
        return await self.store_in_turn(key, [Message(subject, body.encode(), {"Nats-Rollup": scope})])

    @operation(
        arguments={"seqs": f"list 1..4 of {POSITION}", "erase": "optional true"},
        after=["publish"],
        weight=3,
        atomic=False,
    )
    async def delete_messages(self, key: str, seqs: list[int], erase: bool = False) -> Any:
        deleted, rejection = [], Failed()
        for seq in dict.fromkeys(seqs):
            try:
                await self.change("STREAM.MSG.DELETE", key, {"seq": seq, "no_erase": not erase})
                deleted.append(seq)
            except Failed as error:
                rejection = error
        if not deleted:
            raise rejection
        return {"deleted": deleted}

    @operation(arguments={"subject": f"optional {SUBJECT}|*"}, after=["publish"], weight=1.5)
    async def purge(self, key: str, subject: str = "", **extent: int) -> Any:
        only = {"filter": subject_of(key, subject)} if subject else {}
        return {"purged": (await self.change("STREAM.PURGE", key, {**only, **extent}))["purged"]}

    @operation(arguments={"seq": f"{POSITION}|{POSITION}|1..100", "subject": f"optional {SUBJECT}"}, after=["publish"])
    async def purge_below(self, key: str, seq: int, subject: str = "") -> Any:
        return await self.purge(key, subject, seq=seq)

    @operation(arguments={"keep": "1..20", "subject": f"optional {SUBJECT}"}, after=["publish"])
    async def purge_all_but(self, key: str, keep: int, subject: str = "") -> Any:
        return await self.purge(key, subject, keep=keep)

    # -- settings

    @operation(arguments={"limit": f"-1|{MESSAGE_LIMIT}"}, weight=0.6)
    async def limit_messages(self, key: str, limit: int) -> None:
        await self.update(key, max_msgs=limit)

    @operation(arguments={"limit": f"-1|{SUBJECT_LIMIT}"}, weight=0.8)
    async def limit_each_subject(self, key: str, limit: int) -> None:
        await self.update(key, max_msgs_per_subject=limit)

    @operation(arguments={"limit": f"-1|1..{{stream.bytes}}|{BYTE_LIMIT}"}, weight=0.5)
    async def limit_bytes(self, key: str, limit: int) -> None:
        await self.update(key, max_bytes=limit)

    @operation(arguments={"ms": "100..8000"}, expires=True, after=["publish"], weight=0.3)
    async def limit_age(self, key: str, ms: int) -> None:
        await self.update(key, max_age=ms * MILLISECOND_NS, duplicate_window=ms * MILLISECOND_NS)

    @operation(
        arguments={
            "discard": "optional old|new",
            "compression": "optional none|s2",
            "max_msg_size": "optional -1|100..100_000",
            "description": "optional text 1..4096",
            "allow_direct": "optional false|true",
        },
        weight=0.6,
    )
    async def configure_stream(self, key: str, **settings: Any) -> None:
        await self.update(key, **settings)

    @operation(
        arguments={"retention": "limits|interest"}, after=["create-consumer"], deferred=True, weight=0.2, atomic=False
    )
    async def change_retention(self, key: str, retention: str) -> None:
        await self.update(key, retention=retention)

    @operation(arguments={"flag": "deny_delete|sealed|discard_new_per_subject"}, after=["publish"], weight=0.2)
    async def restrict(self, key: str, flag: str) -> None:
        await self.update(key, **{flag: True, "discard": "new"})

    # -- consumers

    async def put_consumer(self, key: str, name: str, config: Any) -> None:
        body = {"stream_name": PREFIX + key, "config": config | {"name": name}}
        if self.release >= FIRST_WITH_CONSUMER_NAMES:
            await self.change("CONSUMER.CREATE", key, body, name)
        elif "durable_name" in config:
            await self.change("CONSUMER.DURABLE.CREATE", key, body, name)
        else:
            await self.change("CONSUMER.CREATE", key, body)

    @operation(
        arguments={
            "name": DURABLES,
            "subjects": f"optional {SUBJECT}|a,b|*",
            "start": f"optional last|new|last_per_subject|{POSITION}",
            "ack_policy": "optional all|none",
            "max_deliver": "optional 1..4",
            "max_ack_pending": "optional 1..1000",
        },
        weight=1.5,
    )
    async def create_consumer(self, key: str, name: str, subjects: str = "", start: Any = "all", **limits: Any) -> Any:
        if await self.find("CONSUMER.INFO", key, consumer=name):
            raise Failed("the consumer exists")
        config = {"durable_name": name, "ack_policy": "explicit", "ack_wait": DAY_NS, "deliver_policy": start} | limits
        if (await self.config(key))["retention"] == "workqueue":  # It allows no other policies.
            config |= {"ack_policy": "explicit", "deliver_policy": "all"}
        elif isinstance(start, int):
            config |= {"deliver_policy": "by_start_sequence", "opt_start_seq": start}
        elif start == "last_per_subject":  # It requires a filter.
            subjects = subjects or "*"
        await self.put_consumer(key, name, config | filters_of(key, subjects))
        return {"name": name}

    @operation(
        arguments={"name": CONSUMER, "replies": "list 1..30 of ack|ack|ack|none|nak|term|progress"},
        after=["publish"],
        deferred=True,  # A server stores deliveries and acknowledgements later, and may deliver their messages again.
        weight=2.5,
        atomic=False,
    )
    async def consume(self, key: str, name: str, replies: list[str]) -> Any:
        """Fetch a message for each of the replies, and then send those."""
        config = (await self.ask("CONSUMER.INFO", key, consumer=name))["config"]
        if config.get("pause_until"):
            raise Failed("the consumer is paused")
        with self.changing(key):
            messages = await self.fetch(key, name, len(replies))
            for message, reply in zip(messages, replies, strict=False):
                if reply in SETTLEMENTS and config["ack_policy"] != "none":
                    await self.server.request(message.reply, SETTLEMENTS[reply], self.timeout)
        return {"delivered": [message.metadata.sequence.stream for message in messages]}

    async def fetch(self, key: str, name: str, count: int) -> list[Any]:
        messages: list[Any] = []
        async with self.inbox() as inbox:
            pull = json.dumps({"batch": count, "no_wait": True, "expires": 100 * MILLISECOND_NS}).encode()
            await self.server.publish(f"$JS.API.CONSUMER.MSG.NEXT.{PREFIX}{key}.{name}", pull, inbox.subject)
            # A status, such as "no messages", expects no reply.
            while len(messages) < count and (message := await inbox.next_msg(None)).reply:
                messages.append(message)
        return messages

    @operation(
        arguments={"name": CONSUMER, "description": "text 1..100", "max_ack_pending": "optional 1..1000"}, weight=0.3
    )
    async def configure_consumer(self, key: str, name: str, **settings: Any) -> None:
        config = (await self.ask("CONSUMER.INFO", key, consumer=name))["config"]
        await self.put_consumer(key, name, config | settings)

    @operation(arguments={"name": CONSUMER, "subjects": f"{SUBJECT}|a,b|*"}, deferred=True, weight=0.3, atomic=False)
    async def filter_consumer(self, key: str, name: str, subjects: str) -> None:
        unfiltered = {"filter_subject": "", "filter_subjects": None}
        await self.configure_consumer(key, name, **unfiltered | filters_of(key, subjects))

    @operation(arguments={"name": CONSUMER, "paused": "true|false"}, weight=0.15)
    async def pause_consumer(self, key: str, name: str, paused: bool) -> None:
        if self.release < FIRST_WITH_PAUSES:
            raise Failed("this release cannot pause a consumer")
        await self.change("CONSUMER.PAUSE", key, {"pause_until": "2200-01-01T00:00:00Z"} if paused else None, name)

    @operation(arguments={"name": CONSUMER}, weight=0.5)
    async def delete_consumer(self, key: str, name: str) -> None:
        await self.change("CONSUMER.DELETE", key, consumer=name)

    @operation(
        arguments={"idle_ms": "500..8000", "ack_policy": "explicit|none"}, expires=True, volatile=["*"], weight=0.2
    )
    async def create_temporary_consumer(self, key: str, idle_ms: int, ack_policy: str) -> None:
        """The server pushes messages to this connection, and deletes the consumer some time after it has closed."""
        inbox = await self.server.subscribe(self.server.new_inbox())
        config = {"deliver_subject": inbox.subject, "inactive_threshold": idle_ms * MILLISECOND_NS}
        await self.put_consumer(key, f"guest{idle_ms}", config | {"ack_policy": ack_policy})

    # -- whole streams

    @operation(arguments={"kind": "mirror|source"}, after=["publish"], expires=True, volatile=["*"], weight=0.15)
    async def create_copy(self, key: str, kind: str) -> None:
        origin = {"name": PREFIX + key}
        link = {"mirror": origin} if kind == "mirror" else {"sources": [origin]}
        config = {"name": PREFIX + key + COPY, "num_replicas": self.replicas, **link}
        await self.change("STREAM.CREATE", key + COPY, config)

    @operation(arguments={}, after=["publish"], weight=0.2)
    async def back_up(self, key: str) -> None:
        await self.snapshot(key)

    async def snapshot(self, key: str) -> tuple[Any, list[bytes]]:
        await self.config(key)
        chunks = []
        async with self.inbox() as inbox:
            described = await self.ask("STREAM.SNAPSHOT", key, {"deliver_subject": inbox.subject})
            while (chunk := await inbox.next_msg(None)).data:
                chunks.append(chunk.data)
                if chunk.reply:
                    await chunk.respond(b"")
        return {name: described[name] for name in ("config", "state")}, chunks

    @operation(arguments={}, after=["publish"], resets=True, weight=0.15, atomic=False)
    async def restore_backup(self, key: str) -> Any:
        """The response says whether the server took its own backup. Either way, the stream has been changed."""
        described, chunks = await self.snapshot(key)
        await self.change("STREAM.DELETE", key)
        try:
            with self.changing(key):
                subject = (await self.ask("STREAM.RESTORE", key, described))["deliver_subject"]
                for chunk in chunks:
                    await self.exchange(subject, chunk)
                result = await self.exchange(subject, b"")
        except Failed as error:
            raise RuntimeError(f"the stream was deleted, but not restored: {error}") from error
        failure = json.loads(result.data).get("error")
        if failure and failure.get("err_code") != RESTORE_FAILED:
            raise RuntimeError(f"the stream was deleted, and may not be restored: {failure['description']}")
        return {"restored": not failure}

    # Meanwhile, one lost disk loses the stream.
    @operation(arguments={}, after=["publish"], resets=True, weight=0.2, atomic=False)
    async def replace_followers(self, key: str) -> None:
        if self.replicas == 1:
            raise Failed("the stream has no followers")
        await self.update(key, num_replicas=1)
        try:
            while (await self.ask("STREAM.INFO", key))["cluster"].get("replicas"):
                await asyncio.sleep(POLL_S)
            await self.update(key, num_replicas=self.replicas)
        except Failed as error:
            raise RuntimeError(f"the stream keeps one replica: {error}") from error

    @operation(arguments={}, resets=True, weight=0.3)
    async def delete_stream(self, key: str) -> None:
        await self.change("STREAM.DELETE", key)
        with suppress(Failed):
            await self.change("STREAM.DELETE", key + COPY)
