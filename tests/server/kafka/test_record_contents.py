"""A batch's contents must match its header with every codec, and its maximum timestamp must match its records."""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any

import cramjam
import pytest
from hypothesis import given
from hypothesis import strategies as st
from kafka_records import batch, record

from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.protocol.primitives import MalformedMessage
from seatrial.server.kafka.protocol.record_contents import COUNTED, LOOKED_AT, XERIAL, record_times, with_latest_time
from seatrial.server.kafka.protocol.records import InvalidRecords, check_batch


def xerial(data: bytes) -> bytes:
    """As Java clients pack: blocks of 32 KB."""
    blocks = [bytes(cramjam.snappy.compress_raw(data[at : at + 32768])) for at in range(0, len(data), 32768)]
    return XERIAL + struct.pack(">ii", 1, 1) + b"".join(struct.pack(">i", len(block)) + block for block in blocks)


Pack = Callable[[bytes], bytes]
PACKS: dict[str, tuple[int, Pack]] = {
    "none": (0, bytes),
    "gzip": (1, lambda data: bytes(cramjam.gzip.compress(data))),
    "snappy": (2, lambda data: bytes(cramjam.snappy.compress_raw(data))),
    "snappy-java": (2, xerial),
    "lz4": (3, lambda data: bytes(cramjam.lz4.compress(data))),
    "zstd": (4, lambda data: bytes(cramjam.zstd.compress(data))),
}
EACH = pytest.mark.parametrize(("codec", "pack"), PACKS.values(), ids=PACKS)


def refusal(data: bytes) -> ErrorCode:
    with pytest.raises(InvalidRecords) as caught:
        with_latest_time(memoryview(data))
    return caught.value.error


@EACH
def test_the_latest_time_is_the_records_own(codec: int, pack: Pack) -> None:
    times = [1_000_000, 1_000_500, 999_000, 1_070_000, 1_000_001]
    values = [b"a", b"b" * 100, b"", b"c" * 40_000, b"d"]
    right = batch(values, times=times, attributes=codec, pack=pack)
    assert with_latest_time(memoryview(right)) == (right, 1_070_000)
    for wrong in (-1, 1_000_000, 2**62):
        corrected, latest = with_latest_time(
            memoryview(batch(values, times=times, attributes=codec, pack=pack, max_time=wrong))
        )
        assert (bytes(corrected), latest) == (right, 1_070_000), "with its checksum"
        check_batch(corrected, len(corrected))
    assert record_times(memoryview(right)) == times


@pytest.mark.full
@given(st.lists(st.tuples(st.integers(-(2**50), 2**50), st.binary(max_size=200)), min_size=1, max_size=20))
def test_times_and_sizes_of_every_length_are_read(records: list[tuple[int, bytes]]) -> None:
    times = [2**51 + time for time, _ in records]
    data = memoryview(batch([value for _, value in records], times=times, max_time=-1))
    assert with_latest_time(data)[1] == max(times)
    assert record_times(data) == times


@EACH
@pytest.mark.parametrize("count", [1, 2, 4])
def test_a_count_that_is_not_the_number_of_records_is_refused(codec: int, pack: Pack, count: int) -> None:
    lie = batch([b"x" * 300] * 3, attributes=codec, pack=pack, count=count, last_delta=count - 1)
    assert refusal(lie) == ErrorCode.INVALID_RECORD


@EACH
def test_invalid_records_are_rejected(codec: int, pack: Pack) -> None:
    for garbage in (b"", b"\0", b"garbage that calls itself compressed", b"\xff" * 30, bytes(50)):
        assert refusal(batch(attributes=codec, pack=lambda _, g=garbage: g)) == ErrorCode.INVALID_RECORD
        assert refusal(batch(attributes=codec, pack=lambda _, g=garbage: pack(g))) == ErrorCode.INVALID_RECORD
        with pytest.raises(MalformedMessage):
            record_times(memoryview(batch(attributes=codec, pack=lambda _, g=garbage: pack(g))))


def test_every_cut_is_noticed() -> None:
    for name in ("none", "gzip", "lz4", "zstd", "snappy-java"):
        codec, pack = PACKS[name]
        whole = pack(record(0, 0, b"value") + record(1, 5, b"another"))
        for length in range(len(whole)):
            data = batch([b"", b""], attributes=codec, pack=lambda _, cut=whole[:length]: cut)
            assert refusal(data) == ErrorCode.INVALID_RECORD, (name, length)


@pytest.mark.parametrize("codec", [5, 6, 7])
def test_an_unknown_compression_is_refused(codec: int) -> None:
    assert refusal(batch(attributes=codec)) == ErrorCode.UNSUPPORTED_COMPRESSION_TYPE


@pytest.mark.parametrize("name", ["gzip", "snappy", "snappy-java", "lz4", "zstd"])
def test_more_than_is_looked_at_is_taken_by_its_header(name: str) -> None:
    codec, pack = PACKS[name]
    data: Any = memoryview(batch([bytes(LOOKED_AT)], attributes=codec, pack=pack, max_time=77))
    assert with_latest_time(data) == (data, 77)
    assert record_times(data) is None


@pytest.mark.full
def test_more_records_than_are_counted_are_taken_by_the_header() -> None:
    data = memoryview(batch([b""] * (COUNTED + 1), max_time=77))
    assert with_latest_time(data) == (data, 77)


def test_times_that_a_broker_gave_are_all_the_same() -> None:
    assert record_times(memoryview(batch([b"a", b"b"], times=[1, 9], attributes=0x08))) == [9, 9]
