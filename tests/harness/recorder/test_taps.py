import asyncio
import gzip
import json
from base64 import b64encode

import pytest

from seatrial.harness.cluster.node import Address
from seatrial.harness.operations.recorded.file import MESSAGE_BYTES_MAX, HttpExchange, line_of_row, rows_of
from seatrial.harness.operations.resp.framing import packed
from seatrial.harness.recorder.http_rows import HttpRows
from seatrial.harness.recorder.http_tap import HttpTap
from seatrial.harness.recorder.relay import Recorder
from seatrial.harness.recorder.resp_tap import DISCARDED, RespTap


def fed(tap, requests, responses, size):
    for feed, data in ((tap.from_client, requests), (tap.from_server, responses)):
        for start in range(0, len(data), size):
            feed(data[start : start + size])
    tap.from_server(b"")


def http_rows(requests, responses, size=1 << 20):
    rows = []
    fed(HttpTap(HttpRows(), rows.append), requests, responses, size)
    return rows


def request(line, body=b"", *headers):
    head = "\r\n".join([f"{line} HTTP/1.1", "Host: a", f"Content-Length: {len(body)}", *headers])
    return head.encode() + b"\r\n\r\n" + body


def response(body=b"", *headers):
    return "\r\n".join(["HTTP/1.1 200 OK", f"Content-Length: {len(body)}", *headers]).encode() + b"\r\n\r\n" + body


@pytest.mark.parametrize("size", [1, 7, 1 << 20])
def test_pipelined_http_is_parsed_however_it_is_split(size):
    requests = (
        b"PUT /a HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n"
    )
    requests += request("HEAD /a") + request("POST /a", b"\xff", "X-Kind: b") + request("GET /a")
    responses = b"HTTP/1.1 100 Continue\r\n\r\n" + response(b"1") + b"HTTP/1.1 404 No\r\nContent-Length: 9\r\n\r\n"
    responses += response(gzip.compress(b"3"), "Content-Encoding: gzip") + b"HTTP/1.0 200 OK\r\n\r\nto the end"
    rows = http_rows(requests, responses, size)
    assert [(row.method, row.headers, row.body or row.binary, row.status, row.response) for row in rows] == [
        ("PUT", {"transfer-encoding": "chunked"}, "hi", 200, "1"),
        ("HEAD", {}, b"", 404, ""),
        ("POST", {"x-kind": "b"}, b"\xff", 200, "3"),
        ("GET", {}, b"", 200, "to the end"),
    ]


def test_a_large_body_is_not_stored():
    large = b"x" * (MESSAGE_BYTES_MAX + 1)
    first, second = http_rows(request("PUT /a", large) + request("GET /a"), response() + response(large), 4096)
    assert (first.is_cut, first.body, second.is_cut, second.response) == (True, "", False, "")


def test_no_credential_is_stored():
    body = json.dumps(
        {"user": "ada", "password": "hunter-1", "peer": "http://ada:hunter-2@b/", "n": {"apiKey": "hunter-3"}}
    )
    requests = request(
        "POST /login?access_token=hunter-4&page_token=7", body.encode(), "Authorization: Bearer hunter-5"
    )
    requests += request("POST /keys/hunter-5", b"name=ada&passwd=hunter-6", "X-Api-Key: hunter-7", "Cookie: a=hunter-8")
    responses = response(b'{"token": "hunter-9"}', "Set-Cookie: a=hunter-8") + response(b'["hunter-7"]')
    text = b"".join(map(line_of_row, http_rows(requests, responses))).decode()
    assert "hunter" not in text
    assert all(kept in text for kept in ("page_token=7", "name=ada", '\\"user\\": \\"ada\\"'))


@pytest.mark.parametrize(
    "body",
    [
        '--x\r\nContent-Disposition: form-data; name="password"\r\n\r\nhunter\r\n--x\r\n\r\nada',
        "<login><password>hunter</password><user>ada</user></login>",
        "password: hunter\nuser: ada\n",
        "password=hunter&user=ada Zoë\n",
        '\ufeff{"password": "hunter", "user": "ada"}',
        '\ufeff{"credentials": {"value": "hunter"}, "user": "ada"}',
        '{"user": "ada", "password": "hunter',
        json.dumps({"settings": json.dumps({"password": "hunter"}), "user": "ada"}),
        '{"peer": "http://me:a@hunter@b/", "user": "ada"}',
    ],
)
def test_a_named_credential_is_removed_from_any_text(body):
    (row,) = http_rows(request("POST /a", body.encode()), response(body.encode(), "Location: /b?token=hunter"))
    assert b"hunter" not in line_of_row(row)
    assert "ada" in row.body


@pytest.mark.parametrize("secret", ["hunter", "]}", 98765432, 0, -12, 1.5e30])
@pytest.mark.parametrize("shape", ["%s", '{"value": %s}', '[{"a": {}, "b": [[], %s]}]', '{"a": {"b": null}, "c": %s}'])
def test_every_value_inside_a_secret_field_is_removed_and_no_other(shape, secret):
    template = f'[{{"before": -1.5, "credentials": {shape}, "value": 7}}, "after"]'
    body = (template % json.dumps(secret)).encode()
    (row,) = http_rows(request("POST /a", body), response(body))
    assert row.body == row.response == template % '"REDACTED"'


@pytest.mark.parametrize(
    ("header", "answer"),
    [
        ("Authorization: Bearer hunter-12", b""),
        (f"Authorization: Basic {b64encode(b'me:hunter-12').decode()}", b""),
        ("Cookie: theme=standard; sid=hunter-12", b""),
        ("Accept: text/plain", b'{"credentials": {"value": "hunter-12"}}'),
        ("Accept: text/plain", b'{"token": "hunter-12", "tokenizer": "standard"}'),
    ],
)
def test_a_known_credential_is_removed_under_any_name(header, answer):
    requests = request("GET /a", b"", header) + request("PUT /b/hunter-12", b"standard", "X-User: hunter-12")
    _, row = http_rows(requests, response(answer) + response(b'{"error": "hunter-12 is wrong"}'))
    assert b"hunter" not in line_of_row(row)
    assert row.body == "standard"


def test_a_credential_is_also_removed_from_the_response_that_issued_it(tmp_path):
    async def serve(reader, writer):
        for answer in (b'{"key": "hunter-12"}', b""):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(response(answer))
        writer.close()

    async def record():
        recorder = Recorder(tmp_path / "requests.jsonl", None)
        async with asyncio.timeout(60), await asyncio.start_server(serve, "127.0.0.1") as server, recorder.running():
            address = await recorder.listen(Address("127.0.0.1", 0), Address(*server.sockets[0].getsockname()))
            reader, writer = await asyncio.open_connection(address.host, address.port)
            writer.write(request("POST /login"))
            await reader.readuntil(b"}")
            writer.write(request("GET /a", b"", "Authorization: Token hunter-12"))
            await reader.read()
            writer.close()

    asyncio.run(record())
    (path,) = tmp_path.iterdir()
    assert [row.response for _, row in rows_of(path, HttpExchange)] == ['{"key": "REDACTED"}', ""]


def test_another_protocol_ends_the_parsing():
    with pytest.raises(ValueError, match=r"(?i)illegal|request line"):
        http_rows(b"\x16\x03\x01 a handshake of TLS\r\n\r\n", b"")


@pytest.mark.parametrize("size", [1, 1 << 20])
def test_resp_commands_get_their_replies_also_in_transactions(size):
    commands = ["GET q", "MULTI", "INCR a", "EXEC", "MULTI", "INCR b", "DISCARD", "SELECT 1", "GET a"]
    replies = b"+QUEUED\r\n+OK\r\n+QUEUED\r\n*1\r\n:1\r\n+OK\r\n+QUEUED\r\n+OK\r\n"
    replies += b"+OK\r\n>2\r\n+invalidate\r\n_\r\n$1\r\n1\r\n"
    performed = []
    fed(RespTap(performed.append), b"".join(packed(line.encode().split()) for line in commands), replies, size)
    assert [tuple(one) for one in performed if one.words[0] in (b"GET", b"INCR")] == [
        ([b"GET", b"q"], b"QUEUED", ()),
        ([b"INCR", b"a"], 1, ("transaction",)),
        ([b"INCR", b"b"], DISCARDED, ("transaction",)),
        ([b"GET", b"a"], b"1", ("database",)),
    ]


@pytest.mark.parametrize("name", ["X-Partition-Key", "X-Routing-Key", "Idempotency-Key", "X-Author", "X-Page-Token"])
def test_a_header_that_is_no_credential_is_kept(name):
    (row,) = http_rows(request("PUT /a/orders-12", b"", f"{name}: orders-12"), response())
    assert (row.path, row.headers, row.altered) == ("/a/orders-12", {name.lower(): "orders-12"}, ())


@pytest.mark.parametrize("name", ["X-Meili-Key", "X-Auth", "X-Authorization", "X-Session-Id", "X-Secret-Row-Key"])
def test_any_other_key_is_still_removed_and_counted(name):
    (row,) = http_rows(request("PUT /a", b"", f"{name}: hunter-12"), response())
    assert (row.headers, row.altered) == ({}, ("credential-header",))


@pytest.mark.parametrize("encoding", ["gzip", "gzip, identity"])
def test_a_credential_is_removed_from_a_compressed_body(encoding):
    body = gzip.compress(b'{"password": "hunter", "max_tokens": 5}')
    (row,) = http_rows(request("PUT /a", body, f"Content-Encoding: {encoding}"), response())
    assert (row.body, row.binary) == ('{"password": "REDACTED", "max_tokens": 5}', b"")
    assert row.altered == (("recompressed",) if encoding == "gzip" else ("decompressed",))
