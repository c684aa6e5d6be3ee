"""Sends generated requests to a real server directly, and again by recording and replay. It must see the same."""

import asyncio
import gzip
import lzma
import os
import random
import shutil
import socket
import subprocess
import time
import zlib
from contextlib import closing

import pytest
from tests.harness.recorder.servers import Replay, record, serving

from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.cluster.ports import lease_addresses
from seatrial.harness.operations.recorded.file import Alteration, RespExchange, rows_of
from seatrial.harness.operations.recorded.resp_slices import resp_slices_of
from seatrial.harness.operations.resp.client import RespClient
from seatrial.harness.operations.resp.commands import describe
from seatrial.harness.operations.resp.connection import Connection, Login
from seatrial.harness.operations.resp.framing import packed
from seatrial.harness.operations.resp.source import RespSource
from seatrial.harness.operations.resp.words import line_of
from seatrial.harness.recorder.resp_tap import KeyFinder
from seatrial.harness.workloads.http_outcomes import open_client
from seatrial.harness.workloads.lean_http import LeanHttp

pytestmark = pytest.mark.full
CASES = int(os.environ.get("SEATRIAL_TEST_RECORDINGS", "60"))
PATHS = [b"", b"/", b"/a%2Fb", b"/x//y", b"/%C3%A9;v=1", b"?", b"?a=1&a=2&b", b"?q=a+b%20c&e=", b"?t=%22x%22"]
HEADERS = [
    *(b"X-Tag: red", b"x-tag: blue", b"X-Empty:", b"X-Partition-Key: orders-12", "X-Name: Zoë".encode()),
    *(b"Content-Type: application/json", b"Range: bytes=0-1", b'If-None-Match: "a", W/"b"', b"X-Tab: a\tb"),
]
BODIES = [b"", b"a\r\nb ", b'{ "a" :1.50, "b": "\\u00e9\\/" }', b"a=1&b=%7E+", b"\xef\xbb\xbf[1]", b"\x89PNG\x00\xff"]
ENCODINGS = {b"gzip": gzip.compress, b"deflate": zlib.compress, b"xz": lzma.compress, b"identity": bytes}
# Each of these differs in the replay, for the reason that the summary must give.
ODD_HEADERS = {
    b"User-Agent: test": Alteration.CLIENT_HEADERS,
    b"X-Latin: \xe9": Alteration.UNREADABLE_HEADER,
    b"X-Api-Key: hunter-12": Alteration.CREDENTIAL_HEADER,
    b"X-Note: password=hunter": Alteration.REDACTED,
    b"X-Template: {key}": Alteration.PLACEHOLDER,
}


def http_request(rng):
    """Return the bytes of a request, and the alterations that it justifies."""
    odd = rng.sample(list(ODD_HEADERS), rng.choice([0, 0, 0, 1]))
    headers, body = (
        [b"Host: a", b"Connection: close", *rng.sample(HEADERS, rng.randint(0, 5)), *odd],
        rng.choice(BODIES),
    )
    alterations = {ODD_HEADERS[header] for header in odd}
    if body and rng.random() < 0.4:
        encoding = rng.choice(list(ENCODINGS))
        if encoding in (b"gzip", b"deflate") and b"\xff" not in body:
            alterations.add(Alteration.RECOMPRESSED)
        headers.append(b"Content-Encoding: " + encoding)
        body = ENCODINGS[encoding](body)
    if rng.random() < 0.3:
        trailer = rng.choice([b"", b"", b"X-Sum: 1\r\n"])
        alterations |= {Alteration.TRAILERS} if trailer else set()
        headers.append(b"Transfer-Encoding: chunked")
        body = b"".join(b"%x\r\n%b\r\n" % (len(part), part) for part in (body[:2], body[2:]) if part)
        body += b"0\r\n" + trailer + b"\r\n"
    else:
        headers.append(b"Content-Length: %d" % len(body))
    line = rng.choice([b"PUT", b"POST", b"PATCH"]) + b" /docs/n7" + rng.choice(PATHS) + b" HTTP/1.1"
    return b"\r\n".join([line, *headers, b"", body]), alterations


def sender_of(data):
    def send(address):
        with socket.create_connection((address.host, address.port), timeout=60) as connection:
            connection.sendall(data)
            while connection.recv(65536):
                pass

    return send


def comparable(seen, *, is_decoded):
    """Only the order of headers with the same name has a meaning."""
    headers = sorted(
        (one for one in seen.headers if one[0] not in ("host", "connection", "content-length")), key=lambda one: one[0]
    )
    return seen._replace(headers=headers, body=zlib.decompress(seen.body, wbits=47) if is_decoded else seen.body)


def bare_httpx():
    (client := open_client(60)).headers.clear()
    return client


@pytest.mark.parametrize("open_http", [lambda: LeanHttp(answer_s=60), bare_httpx], ids=["lean", "httpx"])
def test_an_http_server_sees_the_same_request_or_the_summary_says_why_not(tmp_path, open_http):
    seen = []
    with serving(lambda request: seen.append(request) or (200, [], b"")) as address:
        for seed in range(CASES):
            request, alterations = http_request(random.Random(seed))
            sender_of(request)(address)
            record(path := tmp_path / f"{seed}.jsonl", address, sender_of(request))
            (replay := Replay(path, address, open_http=open_http)).send("n7")
            direct, recorded, replayed = seen[-3:]
            assert (recorded, set(replay.found.altered)) == (direct, alterations), request
            if alterations <= {Alteration.RECOMPRESSED}:
                is_decoded = bool(alterations)
                assert comparable(replayed, is_decoded=is_decoded) == comparable(direct, is_decoded=is_decoded), request


@pytest.fixture
def redis(tmp_path):
    """Return the address of a new Redis."""
    with closing(lease_addresses()) as lease:
        address = Address.of(lease.address(1, 6379))
        command = ["redis-server", "--bind", address.host, "--dir", tmp_path, "--save", ""]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
            deadline_s = time.monotonic() + 60
            while time.monotonic() < deadline_s:
                with socket.socket() as probe:
                    if not probe.connect_ex((address.host, address.port)):
                        break
                time.sleep(0.01)
            yield address
            server.kill()


VALUES = [b"QUEUED", b"message", b"subscribe", b"OK", b"", b"a b", b"\r\n+OK\r\n", b"\xff\x00", b'"', b"{key}", b"n7"]


def resp_session(rng):
    """Return the bytes of a session, and its commands that change the key n7."""
    data, changes = rng.choice([b"", b"HELLO 3\r\nCLIENT TRACKING on\r\n"]), []

    def sent(*words):
        is_inline = rng.random() < 0.3
        return line_of(words).replace("'", "\\x27").encode() + b"\r\n" if is_inline else packed(words)

    def change(*, is_executed=True):
        words = rng.choice([b"RPUSH", b"LPUSH"]), b"n7", *rng.sample(VALUES, 3)
        changes.extend([words] if is_executed else [])
        return sent(*words)

    parts = [
        change,
        lambda: rng.choice([b"\r\n", b"\n", b"*0\r\n", b"PING\r\n", b"NOSUCH 1\r\n", b"EXEC\r\n"]),
        lambda: sent(b"LINDEX", b"n7", b"0") + sent(b"LRANGE", b"n7", b"0", b"2"),
        lambda: sent(b"MULTI") + change() + sent(b"LINDEX", b"n7", b"0") + change() + sent(b"EXEC"),
        lambda: sent(b"MULTI") + change(is_executed=False) + rng.choice([sent(b"DISCARD"), b"NOSUCH\r\nEXEC\r\n"]),
        lambda: b"SUBSCRIBE x y x\r\nPSUBSCRIBE p*\r\nPING\r\nUNSUBSCRIBE\r\nPUNSUBSCRIBE p* q\r\nUNSUBSCRIBE\r\n",
    ]
    data += change() + b"".join(rng.choice(parts)() for _ in range(8))
    return data + b"QUIT\r\n", changes


async def exchanged(address, *commands):
    with closing(await Connection.open(address, Login())) as connection:
        return await connection.exchange(commands)


def key_finder(address):
    return KeyFinder(asyncio.run(describe(lambda commands: exchanged(address, *commands))), address, Login())


async def replay_resp(address, steps):
    client, source = RespClient(), RespSource({})
    client.node = Node(id=1, ports={"peer": address})
    await client.open()
    await source.connect(client)
    for step in steps:
        await source.send(client, "n7", step.call)
    await client.close()


needs_redis = pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server")


@needs_redis
@pytest.mark.external
def test_redis_executes_the_same_changes_in_a_replay(tmp_path, redis):
    def executed(run):
        """Return the changes in the server's slow log, which has every command, and the key's value."""
        asyncio.run(exchanged(redis, [b"FLUSHALL"], [b"SLOWLOG", b"RESET"]))
        run()
        log, value = asyncio.run(exchanged(redis, [b"SLOWLOG", b"GET", b"999"], [b"DUMP", b"n7"]))
        return [tuple(entry[3]) for entry in reversed(log) if entry[3][0].endswith(b"PUSH")], value

    asyncio.run(exchanged(redis, [b"CONFIG", b"SET", b"slowlog-log-slower-than", b"0"]))
    keys = key_finder(redis)
    for seed in range(CASES // 3):
        (data, changes), path = resp_session(random.Random(seed)), tmp_path / f"{seed}.jsonl"
        direct = executed(lambda data=data: sender_of(data)(redis))
        recorder = record(path, redis, sender_of(data), keys)
        assert (direct[0], recorder.unparsed, recorder.unanswered) == (changes, 0, 0), data
        found = resp_slices_of(path)
        assert executed(lambda found=found: asyncio.run(replay_resp(redis, found.library.slices[0]))) == direct, data
        assert not any(row.is_rejected for _, row in rows_of(path, RespExchange)), data


@needs_redis
@pytest.mark.external
@pytest.mark.parametrize(
    ("line", "keys"),
    [("XREADGROUP GROUP a w STREAMS a >", (4,)), ("LMPOP 2 2 LEFT LEFT", (1, 2)), ("ZUNIONSTORE a 1 a", (0, 2))],
)
def test_keys_are_found_by_position_and_not_by_their_text(tmp_path, redis, line, keys):
    record(path := tmp_path / "requests.jsonl", redis, sender_of(f"{line}\r\nQUIT\r\n".encode()), key_finder(redis))
    assert next(rows_of(path, RespExchange))[1].keys == keys


@needs_redis
@pytest.mark.external
def test_the_summary_counts_a_blocking_command_because_its_replay_is_in_a_transaction(tmp_path, redis):
    session = sender_of(b"RPUSH a 1 2\r\nLPOP a\r\nBLPOP a 1\r\nQUIT\r\n")
    record(path := tmp_path / "requests.jsonl", redis, session, key_finder(redis))
    assert resp_slices_of(path).altered == {Alteration.BLOCKING: 1}
