"""LeanHttp reads each response as httpx does."""

import asyncio
import gzip
import itertools
import random
import zlib

import httpx
import pytest

from seatrial.harness.workloads.http_outcomes import CONNECT_S, open_client
from seatrial.harness.workloads.lean_http import LeanHttp, SpareConnections

STATUSES = ["HTTP/1.1 200 OK", "HTTP/1.0 404 Not Found", "HTTP/1.1 200", "HTTP/1.1 503 ", "HTTP/1.1 204 No Content"]
BODIES = [
    (["Content-Length: 2"], "17"),
    (["content-length:2", "ETag:  7 "], "17"),
    (["Content-Length: 2", "Content-Length: 2"], "17"),
    (["Content-Length: 2"], "17\n"),
    (["Content-Length: 1"], "17"),
    (["Content-Length: 3"], "17"),
    (["Content-Length: 0", "Connection: close"], ""),
    ([], "17"),
    (["Transfer-Encoding: chunked"], "1\r\n1\r\n1\r\n7\r\n0\r\n\r\n"),
    (["Transfer-Encoding: chunked"], "1\r\n1\r\n"),
]


async def exchange(client, response):
    targets = []

    async def respond(reader, writer):
        targets.append((await reader.readuntil(b"\r\n\r\n")).split()[1])
        writer.write(response.encode())
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        try:
            answer = await client.request("GET", f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/a?b=1")
        except httpx.HTTPError as error:
            return type(error)
        finally:
            await client.aclose()
    return targets, answer.status_code, answer.content, answer.headers.get("etag")


@pytest.mark.parametrize(("headers", "body"), BODIES)
def test_it_agrees_with_httpx(headers, body):
    for status, newline in itertools.product(STATUSES, ["\r\n", "\n"]):
        response = newline.join([status, *headers, "", body])
        expected = asyncio.run(exchange(open_client(60), response))
        assert asyncio.run(exchange(LeanHttp(answer_s=60, reuse=False), response)) == expected, response


INTERIM = [b"HTTP/1.1 100 Continue", b"HTTP/1.1 102 Processing", b"HTTP/1.1 103 Early Hints\r\nETag: early"]
HEADERS = [
    *(b'ETag: "3"', b"ETag: 4", b"etag:\t5\t", b"ETag: a\r\n  b", b"ETag:\r\n\t6", b"ETag:", "ETag: é".encode()),
    *(b"ETag: \xff", b"X.y!: 1", b"Bad Name: 1", b"No-Colon", b"Connection: keep-alive", b"Connection: Close"),
    *(b"Content-Length: 2, 2", b"Content-Length: -1", b"Connection: upgrade\r\nUpgrade: h2c"),
]
ENCODINGS = [
    *[(b"", bytes)] * 3,
    (b"gzip", gzip.compress),
    (b"GZip", gzip.compress),
    (b"deflate", zlib.compress),
    (b"gzip, deflate", lambda body: zlib.compress(gzip.compress(body))),
    (b"identity", bytes),
    (b"gzip", bytes),
]


def generated_response(rng):
    """Return the pieces in which a server sends a random response, which may be malformed."""
    encoding, encode = rng.choice(ENCODINGS)
    body = encode(rng.choice([b"", b"17", b"17\r\n", b"x" * 70_000]))
    lines = rng.sample(HEADERS, rng.randrange(3)) + [b"Content-Encoding: " + encoding] * bool(encoding)
    framing = rng.choice(["length", "length", "chunked", "both", "close"])
    if framing in ("length", "both"):
        lines.append(b"Content-Length: %d" % len(body))
    if framing in ("chunked", "both"):
        lines.append(b"Transfer-Encoding: Chunked")
        body = (
            b"%x;a=b\r\n%b\r\n" % (len(body), body) * bool(body)
            + b"0\r\n"
            + rng.choice([b"", b"ETag: 9\r\n"])
            + b"\r\n"
        )
    status = rng.choice([*STATUSES, "HTTP/1.1 304 Same", "HTTP/1.1 101 Switch", "HTTP/1.1 799 X"]).encode()
    heads = [*rng.sample(INTERIM, rng.choice([0, 0, 1, 2])), b"\r\n".join([status, *lines])]
    whole = b"".join(head + b"\r\n\r\n" for head in heads) + body
    whole = whole[: rng.randrange(len(whole))] if rng.random() < 0.1 else whole
    cuts = sorted(rng.randrange(len(whole) + 1) for _ in range(rng.randrange(3)))
    return [whole[begin:end] for begin, end in itertools.pairwise([0, *cuts, len(whole)])]


@pytest.mark.full
@pytest.mark.slow
def test_it_agrees_with_httpx_on_generated_responses():
    rng, pieces = random.Random(1), []

    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        for piece in pieces:
            writer.write(piece)
            for _ in range(5):  # Let the client read each piece alone.
                await asyncio.sleep(0)
        writer.close()

    async def outcome(client, method, url):
        try:
            answer = await client.request(method, url)
        except httpx.HTTPError as error:
            return type(error)
        return answer.status_code, answer.content, answer.headers.get("etag")

    async def compare():
        kinds = set()
        async with await asyncio.start_server(respond, "127.0.0.1", 0) as server, open_client(60) as original:
            url, lean = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/", LeanHttp(answer_s=60, reuse=False)
            for _ in range(400):
                pieces[:], method = generated_response(rng), rng.choice(["GET"] * 5 + ["HEAD"])
                expected = await outcome(original, method, url)
                assert await outcome(lean, method, url) == expected, [piece[:300] for piece in pieces]
                kinds.add(expected if isinstance(expected, type) else expected[1][:2])
        return kinds

    assert asyncio.run(compare()) >= {b"17", b"xx", httpx.RemoteProtocolError, httpx.DecodingError}


@pytest.mark.parametrize(
    "chunks",
    [
        *("0\r\n\r\n", "2\r\n17\r\n0\r\n\r\nmore", "A\r\n0\r\n\r\n0\r\n\r\n\r\n0\r\n\r\n", "02\r\n17\r\n00\r\n\r\n"),
        *("2;x=1\r\n17\r\n0\r\n\r\n", "2\r\n17\r\n0\r\nETag: 1\r\n\r\n", "2\r\n17\r\n0\r\n", "1\r\n17\r\n0\r\n\r\n"),
    ],
)
def test_it_reads_chunks_as_httpx_does(chunks):
    response = f"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}"
    expected = asyncio.run(exchange(open_client(60), response))
    assert asyncio.run(exchange(LeanHttp(answer_s=60, reuse=False), response)) == expected


def test_a_busy_event_loop_does_not_turn_an_accepted_connection_into_a_timeout():
    class BusyLoop(asyncio.SelectorEventLoop):
        """A loop whose clock advances only with its turns."""

        now = 0.0

        def time(self):
            return self.now

        def turn(self):
            self.now += 0.6 * CONNECT_S
            self.call_soon(self.turn)

    async def busy_exchange():
        asyncio.get_running_loop().turn()
        return await exchange(LeanHttp(answer_s=1e9, reuse=False), "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n17")

    with asyncio.Runner(loop_factory=BusyLoop) as runner:
        assert runner.run(busy_exchange()) == ([b"/a?b=1"], 200, b"17", None)


def test_a_client_takes_over_the_connection_of_one_that_has_just_ended_and_the_last_is_closed():
    async def connections_of_three_clients():
        opened, closed = [], asyncio.Event()

        async def respond(reader, writer):
            opened.append(writer)
            while await reader.read(1000):
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            closed.set()
            writer.close()

        async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
            spares = SpareConnections()
            for _ in range(3):
                client = LeanHttp(answer_s=60, spares=spares)
                await client.request("GET", f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/")
                await client.aclose()
            await asyncio.wait_for(closed.wait(), 60)
        return len(opened)

    assert asyncio.run(connections_of_three_clients()) == 1


def test_the_headers_of_the_client_are_sent_unless_a_request_has_its_own():
    async def head_of_request():
        heads, client = [], LeanHttp(answer_s=60)
        client.headers.update({"Authorization": "a", "X-Kind": "b"})

        async def respond(reader, writer):
            heads.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(b"HTTP/1.0 200 OK\r\n\r\n")
            writer.close()

        async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            await client.request("GET", f"http://127.0.0.1:{port}/", headers={"x-kind": "c"})
        return heads[0]

    assert asyncio.run(head_of_request()).endswith(b"\r\nauthorization: a\r\nx-kind: c\r\n\r\n")
