"""A node's data is evidence of the writes that it holds, and its log is not."""

import base64
import gzip

import pytest

from seatrial.harness.trial.judge.stored_writes import WrittenKeys, holds_all, storage_in
from seatrial.history import Op, OpType


def writes_of(values):
    return [
        Op(index=at, time_ns=at, client=0, type=OpType.INVOKE, f="write", key=f"kv.{at}", value=at) for at in values
    ]


@pytest.mark.parametrize("encode", [bytes, base64.b64encode])
@pytest.mark.parametrize(
    ("kept", "line", "is_shown"),
    [(9, "put kv.{0} {0};", True), (8, "put kv.{0} {0};", False), (9, "get kv.{0};", False)],
)
def test_files_show_replication_to_a_node_that_answers_no_read(tmp_path, encode, kept, line, is_shown):
    values = range(11, 20)
    (tmp_path / "wal").write_bytes(b"\n".join(encode(line.format(value).encode()) for value in values[:kept]))
    assert holds_all(tmp_path, writes_of(values)) == is_shown


@pytest.mark.parametrize(
    "line",
    ["WARN unknown peer: put kv.{0} {0};", "refused kv.{0} {0};", "INFO body=\1\4kv.{0} {0};", "\0\0INFO kv.{0} {0};"],
    ids=["level", "terse", "binary request", "hole"],
)
def test_a_log_of_refused_replication_requests_shows_nothing(tmp_path, line):
    values = range(11, 20)
    (tmp_path / "out").write_text("\n".join(map(line.format, values)))
    assert not holds_all(tmp_path, writes_of(values))
    assert storage_in(tmp_path, ["kv.11"], 0) == "nothing"


@pytest.mark.parametrize(
    ("name", "contents", "storage"),
    [
        ("raft.log", b"PUT kv.0 5\n", "keys"),
        ("wal", b"\0\4kv.0\1 error", "keys"),
        ("kv.0", b"5", "keys"),
        ("copy", gzip.compress(b"".join(b"kv.0 %d\n" % n for n in range(99)), mtime=0), "opaque"),
        ("copy", b"a3YuMA== NQ==\n" * 9, "keys"),
        ("copy", b"xi.0 5\n" * 9, "text"),
        ("out", b"waiting to join\n" * 9, "nothing"),
        ("out", b'"PUT /kv.0 HTTP/1.1" 503\nlevel=warn key=kv.0\n' * 9, "nothing"),
        ("out", b'{"path":"/kv.0","status":503}\nkey=kv.0 code=307\nPUT /kv.0 -> 421\n' * 9, "nothing"),
        ("raft.log", b"PUT kv.0 503\n", "keys"),
        ("term", bytes(16), "nothing"),
        ("out", b'PUT kv.0 failed\n{"key":"kv.0","err":"NotLeader"}\n', "nothing"),
        ("out", b"I0102 15:04:05 kv.0\n3:04PM INF kv.0\n[GIN] | 503 | kv.0\n", "nothing"),
        ("wal", b'{"key":"kv.0","error":null}\n', "keys"),
    ],
    ids=range(14),
)
def test_only_changed_files_count_by_their_contents(name, contents, storage, tmp_path):
    (file := tmp_path / name).write_bytes(contents)
    assert storage_in(tmp_path, ["kv.0"], 0) == storage
    assert storage_in(tmp_path, ["kv.0"], file.stat().st_mtime_ns) == "nothing"


@pytest.mark.parametrize(("name", "prefix"), [("write", ""), ("do:create", "operations.")])
@pytest.mark.parametrize(
    ("stored", "is_evidence"),
    [(range(10, 20), False), (range(20, 30), True), (range(20, 22), False)],
    ids=["refused", "copied", "by chance"],
)
def test_only_keys_that_no_client_sent_to_a_node_are_evidence(name, prefix, stored, is_evidence, tmp_path):
    keys = WrittenKeys()
    for numbers, node, outcome in ((range(10, 20), 2, OpType.FAIL), (range(10, 30), 1, OpType.OK)):
        for key in (f"{prefix}n{number}" for number in numbers):
            keys.add(Op(index=0, time_ns=0, client=0, type=outcome, f=name, key=key, value=1, node=node))
    (tmp_path / "out").write_text("".join(f"n{number}\n" for number in stored))
    assert (storage_in(tmp_path, keys.to_find_on(2), 0) == "keys") == is_evidence
