"""The reads of NATS JetStream: a stream's settings and counts, its messages, its consumers and each replica."""

import asyncio
import json
from base64 import b64decode
from collections.abc import Iterable
from itertools import islice
from typing import Any

from seatrial.api import abridged, operation
from seatrial.systems.nats_requests import PREFIX, JetStreamClient, Rejected, parsed, subject_of

SUBJECTS = ("a", "b", "c")
DURABLES = ("reader", "worker")
COPY = "_copy"  # After a key, this names the stream's mirror.
SAMPLED_MAX = 2  # messages from each end of a stream
SETTLING_S = 0.1  # A server shows a change within milliseconds of its response. A mirror can take longer.
WRONG_SEQUENCE = "wrong last sequence: "
STREAM_SETTINGS = (
    *("subjects", "retention", "discard", "discard_new_per_subject", "compression", "description", "sealed"),
    *("max_msgs", "max_bytes", "max_age", "max_msgs_per_subject", "max_msg_size", "deny_delete", "num_replicas"),
)
CONSUMER_SETTINGS = (
    *("ack_policy", "deliver_policy", "opt_start_seq", "filter_subject", "filter_subjects", "max_deliver"),
    *("max_ack_pending", "description", "pause_until"),
)
UNSET = (None, 0, -1, "", "none")  # Releases differ in how they show a setting without a value.


def settings_in(config: Any, names: Iterable[str]) -> dict[str, Any]:
    settings = {name: config[name] for name in names if config.get(name) not in UNSET}
    if "description" in settings:
        settings["description"] = abridged(settings["description"])
    return settings


def stream_in(info: Any) -> dict[str, Any]:
    """Return what both the API and the monitoring endpoint report. An empty stream has no first message."""
    state = info["state"]
    counts = {name: state[name] for name in ("messages", "bytes", "last_seq")}
    first = state["first_seq"] if state["messages"] else None
    return counts | {"first_seq": first, "config": settings_in(info["config"], STREAM_SETTINGS)}


def sampled_sequences(state: Any) -> list[int]:
    """Return the sequences of the first and the last messages that the stream claims to have."""
    if not state["messages"]:
        return []
    deleted, span = set(state.get("deleted") or ()), range(state["first_seq"], state["last_seq"] + 1)
    sample: set[int] = set()
    for order in (span, reversed(span)):
        sample.update(islice((seq for seq in order if seq not in deleted), SAMPLED_MAX))
    return sorted(sample)


class StreamReads(JetStreamClient):
    @operation(reads=True, grows=["last_seq"], settles_within=SETTLING_S)
    async def stream(self, key: str) -> Any:
        if (info := await self.find("STREAM.INFO", key, {"subjects_filter": ">"})) is None:
            return None
        counts = sorted((info["state"].get("subjects") or {}).items())
        subjects = abridged(f"{name.rpartition('.')[2]}={count}" for name, count in counts)
        return stream_in(info) | {"subjects": subjects}

    @operation(reads=True, settles_within=SETTLING_S)
    async def messages(self, key: str) -> Any:
        if (info := await self.find("STREAM.INFO", key, {"deleted_details": True})) is None:
            return None
        get = self.get_from_replica if info["config"].get("allow_direct") else self.get_from_leader
        newest = await asyncio.gather(*(get(key, {"last_by_subj": subject_of(key, one)}) for one in SUBJECTS))
        known = {seq for seq, _ in filter(None, newest)}
        others = [seq for seq in sampled_sequences(info["state"]) if seq not in known]
        sample = await asyncio.gather(*(get(key, {"seq": seq}) for seq in others))
        expected = await self.expected_sequence(key, info["state"]["last_seq"])
        return {"older": abridged(sample), "newest_by_subject": abridged(newest), "expected_seq": expected}

    async def get_from_leader(self, key: str, query: Any) -> tuple[int, bytes] | None:
        found = await self.find("STREAM.MSG.GET", key, query)
        return (found["message"]["seq"], b64decode(found["message"].get("data", ""))) if found else None

    async def get_from_replica(self, key: str, query: Any) -> tuple[int, bytes] | None:
        response = await self.exchange(f"$JS.API.DIRECT.GET.{PREFIX}{key}", json.dumps(query).encode())
        if response.headers.get("Status") == "404":
            return None
        if "Status" in response.headers:
            raise RuntimeError(f"a direct get has the status {response.headers['Status']}")
        return int(response.headers["Nats-Sequence"]), response.data

    async def expected_sequence(self, key: str, last_seq: int) -> int:
        """Return the sequence that a conditional publish must name. The rejection of a wrong one states it."""
        try:
            parsed(await self.exchange(subject_of(key, "a"), b"", {"Nats-Expected-Last-Sequence": str(1 << 60)}))
        except Rejected as rejection:
            _, is_stated, sequence = str(rejection).partition(WRONG_SEQUENCE)  # A limit may reject the message first.
            return int(sequence) if is_stated else last_seq
        raise RuntimeError("a message with a wrong expected sequence was accepted")

    @operation(reads=True, after=["create-consumer"], settles_within=SETTLING_S)
    async def consumer_state(self, key: str) -> Any:
        """The positions in the stream are omitted, because a server may move them past messages that are gone."""
        answer = {}
        for name in DURABLES:
            if info := await self.find("CONSUMER.INFO", key, consumer=name):
                answer[name] = {
                    "config": settings_in(info["config"], CONSUMER_SETTINGS),
                    "deliveries": info["delivered"]["consumer_seq"],
                    "unacknowledged": info["num_ack_pending"],
                    "undelivered": info["num_pending"],
                }
        return answer or None

    @operation(reads=True, grows=["last_seq"], settles_within=SETTLING_S)
    async def replica_state(self, key: str) -> Any:
        if replica := await self.local_replica(key):
            consumers = [consumer["name"] for consumer in replica.get("consumer_detail", ())]
        elif replica := await self.placed_elsewhere(key):
            consumers = (await self.ask("CONSUMER.NAMES", key))["consumers"] or []
        else:
            return None
        return stream_in(replica) | {"consumers": [name for name in DURABLES if name in consumers]}

    @operation(reads=True, after=["create-copy"])
    async def replica_of_copy(self, key: str) -> Any:
        replica = await self.local_replica(key + COPY) or await self.placed_elsewhere(key + COPY)
        return replica and {"copied": replica["state"]["messages"]}

    async def placed_elsewhere(self, key: str) -> Any:
        """Return the leader's description of a stream, if not every server should have a replica of it."""
        info = await self.find("STREAM.INFO", key)
        return info if info and info["config"]["num_replicas"] < len(self.nodes) else None
