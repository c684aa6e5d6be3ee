"""Snapshots in parts: of the state as of the call, in small parts, and the same bytes as ever."""

from __future__ import annotations

import random
from collections.abc import Iterator
from hashlib import blake2b
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from seatrial.server.raft.ids import Index, Term
from seatrial.server.raft.messages import COMMAND, Entry
from seatrial.server.state.commands import MalformedCommand
from seatrial.server.state.groups import (
    CommitOffsets,
    GroupPhase,
    GroupRecord,
    GroupsMachine,
    MemberRecord,
    OffsetRecord,
    SaveGroup,
)
from seatrial.server.state.groups import encode_command as encode_group_command
from seatrial.server.state.kv import KeyValueMachine, Session, encode_delete, encode_put
from seatrial.server.state.metadata import CreateTopic, MetadataMachine, RegisterNode, SetBrokerConfigs, encode_command
from seatrial.server.state.ordered_map import LEAF_ITEMS_MAX, OrderedMap
from seatrial.server.state.partition_log import PartitionLog, encode_append, encode_trim
from seatrial.server.state.snapshot_chunks import with_last_list

ID = bytes(16)


def key_value(count: int) -> Iterator[bytes]:
    rng = random.Random(count)
    for number in range(count):
        key = b"k%d" % rng.randrange(count)
        session = None if number % 3 else Session(b"c%d" % (number % 40), number + 1)
        if number % 7 == 0:
            yield encode_delete(key, request_id=ID, session=session)
        else:
            value = rng.randbytes(rng.choice([0, 9, 300]))
            expected = number if number % 5 == 0 else None
            yield encode_put(key, value, request_id=ID, session=session, expected_version=expected)


def metadata(count: int) -> Iterator[bytes]:
    for node in (1, 2, 3):
        yield encode_command(RegisterNode(node, f"r:{node}", "k", node, "h:1"), request_id=ID)
    yield encode_command(SetBrokerConfigs("1", {"p": "1", "a": "2"}), request_id=ID)
    for number in range(count):
        topic = CreateTopic(f"t{number}", ((1, 2), (2, 3)), {"z": "1", "b": "2"})
        yield encode_command(topic, request_id=ID)


def partition_log(count: int) -> Iterator[bytes]:
    for number in range(count):
        if number == count // 2:
            yield encode_trim(count // 4)
        sequence = 0 if number < 11 else number // 11
        producer = {"producer_id": number % 11 - 1, "producer_epoch": 0, "base_sequence": sequence}
        yield encode_append(b"x" * (number % 9), record_count=1 + number % 3, max_timestamp=number, **producer)


def groups(count: int) -> Iterator[bytes]:
    for number in range(count):
        member = MemberRecord("m", None, "c", "h", 1, 2, (("range", b"x"),), b"a")
        record = GroupRecord(GroupPhase.STABLE, number, "consumer", "range", "m", (member,))
        yield encode_group_command(SaveGroup(f"g{number}", record, number))
        offsets = [(f"t{9 - at}", at, OffsetRecord(number, 1, "", number, ID)) for at in range(number % 7)]
        yield encode_group_command(CommitOffsets(f"g{number}", tuple(offsets)))


def fed(machine: Any, commands: Iterator[bytes]) -> Any:
    for command in commands:
        index = machine.applied_index + 1
        machine.apply(Entry(Term(1 + index // 50), Index(index), COMMAND, command))
    return machine


MACHINES: dict[str, tuple[Any, Any, str]] = {
    "key-value": (KeyValueMachine, key_value, "085000bfd8e0c196"),
    "metadata": (MetadataMachine, metadata, "5434e8a3675ae1aa"),
    "partition-log": (PartitionLog, partition_log, "41c48709102e5fff"),
    "groups": (GroupsMachine, groups, "4b61d4dd1ae1c49d"),
}


@pytest.mark.parametrize("name", MACHINES)
def test_the_bytes_are_those_that_every_release_wrote(name: str) -> None:
    """A node must be able to read what an older one stored, and, while a cluster is upgraded, what it sends."""
    make, commands, digest = MACHINES[name]
    machine = fed(make(), commands(700))
    assert blake2b(machine.snapshot(), digest_size=8).hexdigest() == digest


@pytest.mark.parametrize("name", MACHINES)
def test_parts_are_of_the_state_as_of_the_call_whatever_is_applied_before_they_are_read(name: str) -> None:
    make, commands, _ = MACHINES[name]
    machine = fed(make(), commands(60))
    whole, parts = machine.snapshot(), machine.snapshot_parts()
    begun = next(parts)
    fed(machine, commands(90))
    assert begun + b"".join(parts) == whole != machine.snapshot()


def test_no_part_is_larger_than_an_item() -> None:
    machine = fed(KeyValueMachine(), (encode_put(b"k%d" % n, bytes(5_000), request_id=ID) for n in range(50)))
    assert max(map(len, machine.snapshot_parts())) < 5_100


def test_a_large_state_is_restored_in_many_steps_and_replaced_by_the_last_one() -> None:
    sent = fed(KeyValueMachine(), (encode_put(b"k%d" % n, bytes(100_000), request_id=ID) for n in range(40)))
    machine = fed(KeyValueMachine(), iter([encode_put(b"old", b"state", request_id=ID)]))
    steps = 0
    for _ in machine.restoring(sent.snapshot()):
        steps += 1
        assert machine.keys() == [b"old"]
    assert steps >= 10
    assert machine.snapshot() == sent.snapshot()


def test_a_snapshot_that_is_cut_off_is_refused_and_changes_nothing() -> None:
    machine = fed(KeyValueMachine(), key_value(50))
    whole = machine.snapshot()
    for end in range(len(whole)):
        with pytest.raises(MalformedCommand):
            machine.restore(whole[:end])
    assert machine.snapshot() == whole


@pytest.mark.parametrize("count", [0, 15, 16, 65_535, 65_536])
def test_a_list_in_parts_is_packed_as_a_whole_one(count: int) -> None:
    items = {f"{number:05}": number for number in range(count)}
    packed = with_last_list(msgspec.msgpack.encode([7, []]), items, lambda _, item: msgspec.msgpack.encode(item))
    assert b"".join(packed) == msgspec.msgpack.encode([7, list(range(count))])


CHANGES = st.lists(st.tuples(st.integers(0, 4 * LEAF_ITEMS_MAX), st.integers(1, 300), st.booleans()), max_size=12)


@settings(max_examples=30, deadline=None)
@given(CHANGES, st.integers(0, 12))
def test_an_ordered_map_is_a_dictionary_in_order_and_its_copies_never_change(changes: Any, copied_at: int) -> None:
    """Changes are runs of keys that are put in or taken out, so that leaves are split, emptied and shared."""
    model: dict[bytes, int] = {}
    ordered = OrderedMap[int]()
    copy, expected = ordered.items(), list[tuple[bytes, int]]()
    for number, (first, length, removes) in enumerate(changes):
        if number == copied_at:
            copy, expected = ordered.items(), sorted(model.items())
        for key in (b"%04d" % at for at in range(first, first + length)):
            if not removes:
                model[key] = number
                ordered.put(key, number)
            elif key in model:
                del model[key]
                ordered.remove(key)
    assert list(ordered.items()) == sorted(model.items())
    assert len(ordered) == len(model)
    assert all(ordered.get(b"%04d" % at) == model.get(b"%04d" % at) for at in range(0, 3000, 7))
    assert list(copy) == expected
