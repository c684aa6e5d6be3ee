"""A history that stays in its file behaves like one in memory."""

import math
import tracemalloc
from dataclasses import replace
from random import Random

import pytest

from seatrial.checkers.availability import Availability
from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.kafka.partition_log import PartitionLog
from seatrial.harness.output.record_file import FileHistory, RecordFile, stream_pairs
from seatrial.harness.output.report.html import longest_gap
from seatrial.harness.output.report.loading import Operation
from seatrial.history import History, MalformedRecord, Op, OpType, to_json

BATCH_EVENTS = 200


def random_ops(count):
    random, active, ops = Random(1), {}, []
    for index in range(count):
        client = random.randrange(8)
        kind = random.choice([OpType.OK, OpType.FAIL]) if client in active else OpType.INVOKE
        key = active.pop(client) if client in active else active.setdefault(client, random.choice("ab"))
        ops.append(
            Op(index=index, time_ns=index // 2 * 1000, client=client, type=kind, f="write", key=key, value=index)
        )
    return ops


def write(path, ops, tail=""):
    path.write_text("".join(to_json(op) + "\n" for op in ops) + tail)
    return path


def test_a_file_history_and_its_selections_equal_those_in_memory(tmp_path):
    ops = random_ops(3000)
    whole = History(ops), FileHistory(RecordFile(write(tmp_path / "history", ops), Op))
    for memory, file in (whole, [history.select(lambda op: op.key == "a") for history in whole]):
        assert len(file) == len(memory)
        assert list(file) == list(memory)
        assert list(file.pairs()) == list(memory.pairs())
        assert list(file.answered()) == list(memory.answered())
        assert list(file.since(700_000)) == list(memory.since(700_000))
        assert file.first_of() == memory.first_of()
        assert [file[op.index] for op in memory] == list(memory)
        assert (file[-1], file[-2]) == (memory[-1], memory[-2])
    with pytest.raises(IndexError):
        file[next(op.index for op in ops if op.key == "b")]


def test_a_torn_last_line_is_dropped_and_an_earlier_one_is_named(tmp_path):
    ops = random_ops(2000)
    assert list(RecordFile(write(tmp_path / "history", ops, '{"index":2000,"ti'), Op)) == ops
    with pytest.raises(MalformedRecord, match="history:2001: not a Op record"):
        RecordFile(write(tmp_path / "history", ops, '{"index":2000,"ti\n'), Op)


@pytest.mark.parametrize("value", [math.inf, "\ud800", 10**40])
def test_every_value_that_can_be_recorded_is_read_back(tmp_path, value):
    op = Op(index=0, time_ns=0, client=0, type=OpType.OK, f="read", value=value)
    assert list(RecordFile(write(tmp_path / "history", [op]), Op)) == [op]


@pytest.mark.slow
@pytest.mark.full
def test_checking_a_file_history_does_not_load_it(tmp_path, monkeypatch):
    monkeypatch.setattr("seatrial.harness.output.record_file.BLOCK_BYTES", 8 << 10)
    # With long values, a loaded history would be far larger than what the checker keeps of each operation.
    path = write(tmp_path / "history", [replace(op, value=f"{op.value:500}") for op in random_ops(6_000)])
    tracemalloc.start()
    try:
        history = FileHistory(RecordFile(path, Op)).select(lambda op: True)
        assert Availability().check(Evidence(history=history)).validity is Validity.VALID
        assert sum(1 for _ in history.pairs()) > 2_800
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < path.stat().st_size / 3


def test_the_report_does_not_count_a_quiet_period_as_a_gap():
    def gap(*spans):
        ops = [
            Op(index=0, time_ns=int(seconds * 1e9), client=0, type=kind, f="write")
            for span in spans
            for seconds, kind in zip(span, (OpType.INVOKE, OpType.OK), strict=True)
        ]
        return longest_gap(Operation(*pair) for pair in stream_pairs(ops))

    assert gap((0, 1), (1, 10)) == (9e9, 1e9)
    assert gap((0, 1), (9, 10), (10, 12)) == (2e9, 10e9)


@pytest.mark.parametrize("lost", [0, 2])
def test_a_long_log_gets_the_same_verdict_in_batches(tmp_path, monkeypatch, lost):
    monkeypatch.setattr("seatrial.checkers.kafka.partition_log.BATCH_EVENTS", BATCH_EVENTS)
    ops, logs = [], {"t/0": [], "t/1": [], "t/2": []}

    def record(f, key, sent, received):
        for kind, value in ((OpType.INVOKE, sent), (OpType.OK, received)):
            ops.append(Op(index=len(ops), time_ns=len(ops), client=0, type=kind, f=f, key=key, value=value))

    for value in range(BATCH_EVENTS // 2 + 1):
        key = f"t/{value % 3}"
        logs[key].append([len(logs[key]), value])
        record("append", key, value, logs[key][-1])
    for key, log in logs.items():
        record("final-read", key, None, log[: len(log) - (lost if key == "t/1" else 0)])
    verdict = PartitionLog().check(Evidence(history=FileHistory(RecordFile(write(tmp_path / "history", ops), Op))))
    assert verdict == PartitionLog().check(Evidence(history=History(ops)))
    assert verdict.stats["anomalies"] == ({"lost-write": 2} if lost else {})
