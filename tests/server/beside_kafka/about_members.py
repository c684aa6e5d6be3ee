"""Members of classic groups and their offsets, in every version and with every mistake."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from about_records import Line, create
from conversation import Conversation, versions

TOPIC: Final = "read"


def members(talk: Conversation) -> Iterator[Line]:
    """One member after the other joins, is led, and leaves."""
    create(talk, {TOPIC: {}}, 2)
    for version in versions("FindCoordinator"):
        named = {"coordinator_keys": ["a", ""]} if version >= 4 else {"key": "a"}
        for kind in range(4 if version >= 6 else 2 if version else 1):
            answer = talk.hear("FindCoordinator", version, key_type=kind, **named)
            yield f"FindCoordinator {version}: of kind {kind}", answer
    for version in versions("JoinGroup"):
        yield from one_member(talk, version)
    for what, fields in {
        "no group": {"group_id": ""},
        "a session that is too long": {"session_timeout_ms": 2_000_000_000},
        "an unknown member": {"member_id": "nobody"},
        "no protocols": {"protocols": []},
        "no kind of protocols": {"protocol_type": ""},
    }.items():
        yield f"JoinGroup: {what}", talk.hear("JoinGroup", 5, **{**joining("wrong"), **fields})
    nobody = {"group_id": "none", "member_id": "nobody", "generation_id": 1}
    for version in versions("Heartbeat"):
        yield f"Heartbeat {version}: of nobody", talk.hear("Heartbeat", version, **nobody)
    for version in versions("SyncGroup"):
        yield f"SyncGroup {version}: of nobody", talk.hear("SyncGroup", version, **nobody)
    yield from administrated(talk)


def joining(group: str) -> dict[str, Any]:
    offered = [{"name": "range", "metadata": b"said"}]
    timeouts = {"session_timeout_ms": 30_000, "rebalance_timeout_ms": 60_000}
    return {"group_id": group, "protocol_type": "other", "protocols": offered, **timeouts}


def one_member(talk: Conversation, version: int) -> Iterator[Line]:
    """It speaks as old as its way to join."""
    group = f"one-{version}"

    def shown(answer: Any) -> Any:
        answer |= {name: bool(answer[name]) for name in ("member_id", "leader")}
        for one in answer["members"]:
            one["member_id"] = bool(one["member_id"])
        return answer

    asked = joining(group)
    first = talk.ask("JoinGroup", version, **asked)
    if first.error_code:
        first = talk.ask("JoinGroup", version, **asked, member_id=first.member_id)
    yield f"JoinGroup {version}: again", shown(talk.hear("JoinGroup", version, **asked, member_id=first.member_id))
    named = {"group_id": group, "member_id": first.member_id}
    own = [{"member_id": first.member_id, "assignment": b"all"}]
    kinds = {"protocol_type": "other", "protocol_name": "range"} if version >= 7 else {}
    old = min(version, 5)
    for generation in (first.generation_id + 1, 99):
        answer = talk.hear("SyncGroup", old, generation_id=generation, assignments=own, **named, **kinds)
        yield f"SyncGroup {old}: generation {generation} after joining by {version}", answer
        answer = talk.hear("Heartbeat", min(version, 4), generation_id=generation, **named)
        yield f"Heartbeat {min(version, 4)}: generation {generation} after joining by {version}", answer
    leaving = {"members": [{"member_id": first.member_id}, {"member_id": "nobody"}]} if old >= 3 else named
    answer = talk.hear("LeaveGroup", old, **{"group_id": group, **leaving})
    for one in answer["members"]:
        one["member_id"] = one["member_id"] == "nobody"
    yield f"LeaveGroup {old}: after joining by {version}", answer


def administrated(talk: Conversation) -> Iterator[Line]:
    """Offsets are committed, read and deleted, and groups described."""

    def commit(version: int, group: str = "offsets", topic: str = TOPIC, index: int = 0, **fields: Any) -> Any:
        part = {"partition_index": index, "committed_offset": version, "committed_metadata": fields.pop("said", "m")}
        named = {"topic_id": talk.topic_id(topic)} if version >= 10 else {"name": topic}
        return talk.hear("OffsetCommit", version, group_id=group, topics=[{**named, "partitions": [part]}], **fields)

    for version in versions("OffsetCommit"):
        yield f"OffsetCommit {version}: an offset", commit(version)
        yield f"OffsetCommit {version}: an unknown topic", commit(version, topic="none")
        yield f"OffsetCommit {version}: an unknown partition", commit(version, index=9)
        yield f"OffsetCommit {version}: of nobody", commit(version, member_id="nobody", generation_id_or_member_epoch=3)
    yield "OffsetCommit: no group", commit(7, "")
    yield "OffsetCommit: too much said", commit(7, said="m" * 5000)
    for version in versions("OffsetFetch"):
        yield from read(talk, version)
    for version in versions("DescribeGroups"):
        for group in ("offsets", "none", ""):
            yield f"DescribeGroups {version}: {group!r}", talk.hear("DescribeGroups", version, groups=[group])
    for version in versions("ListGroups"):
        for name, fields in {
            "all": {},
            "by state": {"states_filter": ["empty"]},
            "by kind": {"types_filter": ["Classic"]},
        }.items():
            if version >= {"all": 0, "by state": 4, "by kind": 5}[name]:
                answer = talk.hear("ListGroups", version, **fields)
                answer["groups"] = [one for one in answer["groups"] if one["group_id"] == "offsets"]
                yield f"ListGroups {version}: {name}", answer
    wanted = [
        {"name": TOPIC, "partitions": [{"partition_index": 0}]},
        {"name": "none", "partitions": [{"partition_index": 0}]},
    ]
    for group in ("offsets", "none", ""):
        answer = talk.hear("OffsetDelete", 0, group_id=group, topics=wanted)
        answer["topics"].sort(key=lambda told: str(told["name"]))
        yield f"OffsetDelete: of {group!r}", answer
    for version in versions("DeleteGroups"):
        commit(3, f"deleted-{version}")
        answer = talk.hear("DeleteGroups", version, groups_names=[f"deleted-{version}", "none", ""])
        answer["results"].sort(key=lambda told: str(told["group_id"]))
        yield f"DeleteGroups {version}: one, and two that are not there", answer


def read(talk: Conversation, version: int) -> Iterator[Line]:
    def named(topic: str) -> Mapping[str, Any]:
        return {"topic_id": talk.topic_id(topic)} if version >= 10 else {"name": topic}

    wanted = {"named": [(TOPIC, [0, 1, 9]), ("none", [0])], "none named": [], "all": None}
    for what, topics in wanted.items():
        if topics is None and version < 2:
            continue
        asked = topics and [{**named(name), "partition_indexes": parts} for name, parts in topics]
        for group in ("offsets", "none", ""):
            fields: Mapping[str, Any] = {"group_id": group, "topics": asked}
            fields = {"groups": [fields]} if version >= 8 else fields
            yield f"OffsetFetch {version}: of {group!r}, {what}", talk.hear("OffsetFetch", version, **fields)
