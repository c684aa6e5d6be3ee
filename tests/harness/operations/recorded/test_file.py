import os

import pytest

from seatrial.harness.operations.recorded.file import FILE_BYTES_MAX, HttpExchange, RespExchange, rows_of

ROW = {"method": "PUT", "path": "/a", "body": "é", "status": 201}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", " \n\n"])
def test_a_file_is_read_however_an_editor_saved_it(recording, encoding, line_end):
    path = recording("http", [ROW, ROW])
    path.write_bytes(path.read_text().replace("\n", line_end).encode(encoding))
    assert [row for _, row in rows_of(path, HttpExchange)] == [HttpExchange(**ROW)] * 2


@pytest.mark.parametrize(
    ("row", "error"),
    [
        (ROW | {"status": "ok"}, r"line 3: Expected `int`, got `str` - at `\$.status`"),
        ({"path": "/a", "status": 200}, "line 3: .*missing required field `method`"),
        (ROW | {"path": "/a HTTP/1.1\r\nhost: b"}, r"line 3: .*\$.path"),
        (ROW | {"headers": {"a": "b\r\nc: d"}}, r"line 3: .*\$.headers"),
        (ROW | {"bodyy": "a"}, "line 3: .*unknown field `bodyy`"),
        ([1], "line 3: Expected `object`"),
    ],
)
def test_a_malformed_request_is_named_by_its_line(recording, row, error):
    with pytest.raises(ValueError, match=error):
        list(rows_of(recording("http", [ROW, row]), HttpExchange))


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "is not a recording"),
        ('{"log": {"entries": []}}', "is not a recording"),
        ("[" * 100_000, "is not a recording"),
        ('{"format": "seatrial-recording", "version": 3, "new": 1}\n{"new": 1}', "version 3, but this release reads 1"),
        ('{"format": "seatrial-recording", "version": 1, "protocol": "http"}', "records the protocol 'http'"),
        ('{"format": "seatrial-recording", "version": 1, "protocol": "resp"}\n{"comm', "line 2: .*truncated"),
    ],
    ids=["empty", "other-json", "nested", "later", "other-protocol", "truncated"],
)
def test_another_file_is_rejected(tmp_path, text, error):
    (path := tmp_path / "requests.jsonl").write_text(text)
    with pytest.raises(ValueError, match=error):
        list(rows_of(path, RespExchange))


def test_a_missing_or_oversized_file_is_rejected_unread(tmp_path):
    path = tmp_path / "requests.jsonl"
    with pytest.raises(ValueError, match="create it with `seatrial up --record`"):
        list(rows_of(path, HttpExchange))
    path.touch()
    os.truncate(path, FILE_BYTES_MAX + 1)
    with pytest.raises(ValueError, match="larger than 256 MiB"):
        list(rows_of(path, HttpExchange))


def test_an_invalid_byte_is_named_by_its_line(recording):
    path = recording("http", [ROW])
    path.write_bytes(path.read_bytes() + b'{"body": "\xe9"}\n')
    with pytest.raises(ValueError, match="line 3: byte 0xe9 is not UTF-8"):
        list(rows_of(path, HttpExchange))
