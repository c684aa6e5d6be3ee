"""Splits the TCP transport of hashicorp/raft into messages, for message filters.

A request is one byte for its type and a MessagePack map. A response is two MessagePack values: an error and a result.
"""

from typing import Any

import msgpack

TYPES = ("AppendEntries", "RequestVote", "InstallSnapshot", "TimeoutNow", "RequestPreVote")


def split(data: bytes, stream: Any) -> tuple[str, int] | None:
    unanswered = stream.state.setdefault("unanswered", [])
    values = msgpack.Unpacker(raw=True)
    values.feed(data)
    try:
        first, fields = values.unpack(), values.unpack()
    except msgpack.OutOfData:
        return None
    if stream.is_reply:
        return unanswered.pop(0) + ":reply", values.tell()
    name = TYPES[first]
    if name == "AppendEntries" and not fields[b"Entries"]:
        name = "Heartbeat"
    unanswered.append(name)
    return name, values.tell() + fields.get(b"Size", 0)  # A snapshot's data follows its request.
