"""LeanHttp reads each response as httpx does."""

import asyncio
import itertools

import httpx
import pytest

from seatrial.harness.workloads.http_outcomes import open_client
from seatrial.harness.workloads.lean_http import LeanHttp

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
