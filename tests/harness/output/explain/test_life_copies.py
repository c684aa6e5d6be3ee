"""The copies that are found in generated files are the ones that were written, whatever their format."""

import base64
import json
import math
import pickle
import random
import struct
import zlib

import msgspec
import pytest

from seatrial.harness.output.explain.life.copies import Disks
from seatrial.harness.output.explain.life.events import Event, Kind, Write
from seatrial.harness.output.explain.life.mentions import Keys


def varint(number):
    return bytes([number]) if number < 128 else bytes([number % 128 + 128]) + varint(number // 128)


def sized(text):
    return varint(len(str(text))) + str(text).encode()


def command(write):
    return json.dumps({"key": write.key, "id": 7 ** (write.value % 9), "old": write.expected, "value": write.value})


def base64_of(text):
    return base64.b64encode(str(text).encode()).decode()


FORMATS = {
    "struct": lambda w, index: struct.pack("<qqq16s", index, w.value, w.expected or 0, w.key.encode()),
    "big-endian": lambda w, index: struct.pack(">q16sq", index, w.key.encode(), w.value),
    "text": lambda w, index: f"{index} {w.key} {f'{w.expected} ' if w.expected else ''}{w.value}\n".encode(),
    "joined": lambda w, index: struct.pack("<HH", 1, index) + f"{w.key}{w.value}".encode(),
    "json": lambda w, index: f'{{"index":{index},"command":{command(w)}}}\n'.encode(),
    "base64": lambda w, index: json.dumps([index, base64_of(" " * (index % 3) + command(w))]).encode(),
    "base64-fields": lambda w, index: json.dumps([index, base64_of(w.key), base64_of(w.value)]).encode(),
    "hex": lambda w, index: f"{index} {command(w).encode().hex()}\n".encode(),
    "array": lambda w, index: msgspec.json.encode([index, list(command(w).encode())]),
    "protobuf": lambda w, index: b"\x08%b\x12%b\x18%b" % (varint(index), sized(w.key), varint(w.value)),
    "protobuf-text": lambda w, index: b"\x0a%b\x12%b\x30%b" % (sized(w.key), sized(w.value), varint(index)),
    "msgpack": lambda w, index: msgspec.msgpack.encode([index, w.key, w.value]),
    "pickle": lambda w, index: pickle.dumps((index, w.key, w.value)),
}


def generated(rng, count):
    """Return writes to a few registers and to keys of their own."""
    writes, latest = [], {}
    for value in sorted(rng.sample(range(1, 300), count)):
        key = f"kv.{rng.randrange(3) if rng.random() < 0.7 else 3 + len(writes)}"
        writes.append(Write(key, value, 100 * value - 500, latest.get(key) if rng.random() < 0.3 else None))
        latest[key] = value
    return writes


def disks_of(events, writes):
    return Disks(events, Keys(write.key for write in writes), writes)


@pytest.mark.parametrize("name", FORMATS)
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=[pytest.mark.slow, pytest.mark.full]) for seed in (1, 3, 8))]
)
@pytest.mark.sampled(8)
def test_each_copy_is_found_and_none_is_invented(name, seed):
    rng = random.Random(seed)
    writes = generated(rng, 40 + 15 * seed)
    events, stored, size = [], {}, 0
    for write in writes:
        if rng.random() < 0.8:
            record = FORMATS[name](write, write.value + rng.randrange(4))  # Its index is often another write's value.
            cut = rng.randrange(len(record)) if rng.random() < 0.3 else 0
            stored[write] = 100 * write.value
            for part in (record[:cut], record[cut:]):
                events.append(Event(Kind.WRITE, stored[write], 1, channel=1, position=size, data=part))
                size += len(part)
    disks = disks_of(events, writes)
    for write in writes:
        found = [copy.written.time_ns for copy in disks.certain(write)]
        if write not in stored:
            assert not found, write
        elif found != [stored[write]]:
            assert not found and stored[write] in [copy.written.time_ns for copy in disks.doubtful(write)], write
    assert sum(bool(disks.certain(write)) for write in stored) >= 0.9 * len(stored)


WRITES = [Write(f"kv.{number}", 10 + number, 0) for number in range(5)]
PAGE = b"".join(FORMATS["text"](write, 0) for write in WRITES)


def on_file(kind, time_ns, channel=1, **more):
    return Event(kind, time_ns, 1, channel=channel, **more)


@pytest.mark.parametrize(
    ("later", "periods"),
    [
        ([on_file(Kind.SYNC, 12, synced_up_to_ns=9)], [(10, math.inf, math.inf)]),
        ([on_file(Kind.SYNC, 12, synced_up_to_ns=11)], [(10, 12, math.inf)]),
        ([on_file(Kind.SYNC, 12, channel=2, synced_up_to_ns=11)], [(10, math.inf, math.inf)]),
        ([on_file(Kind.SYNC, 12, channel=0, synced_up_to_ns=12)], [(10, 12, math.inf)]),
        ([on_file(Kind.TRUNCATE, 12, position=len(PAGE))], [(10, math.inf, math.inf)]),
        ([on_file(Kind.TRUNCATE, 12, position=9), on_file(Kind.SYNC, 14, synced_up_to_ns=13)], [(10, math.inf, 12)]),
        ([on_file(Kind.RENAME, 11), on_file(Kind.DELETE, 12)], [(10, math.inf, 12)]),
        ([on_file(Kind.WRITE, 12, data=PAGE)], [(10, math.inf, math.inf)]),
        ([on_file(Kind.WRITE, 12, data=PAGE, synced_up_to_ns=12)], [(10, 12, math.inf)]),
        (
            [on_file(Kind.WRITE, 11, position=4096, data=PAGE), on_file(Kind.WRITE, 12, data=bytes(4096))],
            [(10, math.inf, 12), (11, math.inf, math.inf)],
        ),
    ],
)
def test_a_copy_follows_the_calls_on_its_file(later, periods):
    copies = disks_of([on_file(Kind.WRITE, 10, data=PAGE), *later], WRITES).certain(WRITES[-1])
    assert [(copy.written.time_ns, copy.synced_ns, copy.removed_ns) for copy in copies] == periods


def test_a_compressed_file_may_hold_any_value():
    data = zlib.compress(" ".join(map(command, generated(random.Random(1), 50))).encode())
    disks = disks_of([on_file(Kind.WRITE, 10, data=data), on_file(Kind.WRITE, 11, 2, data=b"term 3\n" * 50)], WRITES)
    assert not disks.certain(WRITES[0])
    assert [copy.written.time_ns for copy in disks.doubtful(WRITES[0])] == [10]


def test_a_mapped_file_matters_if_it_has_keys_or_is_synced():
    lock = on_file(Kind.MAP, 10, data=bytes(64))
    assert not disks_of([lock], WRITES).mapped
    assert disks_of([lock, on_file(Kind.SYNC, 12, synced_up_to_ns=11)], WRITES).mapped
    assert disks_of([on_file(Kind.MAP, 10, data=PAGE)], WRITES).mapped
