"""Redirects, and responses that a user's client cannot parse, from servers on loopback."""

import asyncio
from contextlib import AsyncExitStack, closing

import pytest

from seatrial.api import Client
from seatrial.env import Rng
from seatrial.harness.cluster.node import Node
from seatrial.harness.workloads.base import Request
from seatrial.harness.workloads.http_outcomes import open_client
from seatrial.harness.workloads.kv_client import KvClient
from seatrial.harness.workloads.node_choice import NodeChoice
from seatrial.harness.workloads.unreadable import UNPARSABLE
from seatrial.harness.workloads.user_client import Session


class OverHttp(Client):
    timeout = 30

    async def read(self, key):
        return int((await self.http.get(f"{self.node.http}/{key}")).content)


class OverLines(Client):
    timeout = 30

    async def open(self):
        self.reader, self.writer = await asyncio.open_connection("127.0.0.1", self.node.http.rpartition(":")[2])

    async def read(self, key):
        self.writer.write(b"read\n")
        line = await self.reader.readline()
        if line == b"busy\n":
            raise ValueError("the node is busy")
        return int(line)

    async def close(self):
        self.writer.close()


def response(status, body="", location=None):
    header = "" if location is None else f"location: {{{location}}}/k\r\n"
    return f"HTTP/1.1 {status} X\r\n{header}content-length: {len(body)}\r\n\r\n{body}"


def read(kind, *responses, nodes=2):
    """Start one server for each response, and read from the first. Only the first `nodes` belong to the cluster."""
    urls = []

    def server_of(text):
        async def serve(reader, writer):
            with closing(writer):
                await reader.read(4096)
                writer.write(text.format(*urls).encode())
                writer.write_eof()
                await reader.read()

        return asyncio.start_server(serve, "127.0.0.1", 0)

    async def main():
        async with AsyncExitStack() as stack:
            for text in responses:
                server = await stack.enter_async_context(await server_of(text))
                urls.append(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
            endpoints = [Node(id=node, http=url) for node, url in enumerate(urls[:nodes], start=1)]
            patient = {"open_http": lambda: open_client(30)}
            if kind is KvClient:
                client = KvClient(NodeChoice(endpoints, Rng(1)), Rng(1), session=False, **patient)
            else:
                client = Session(kind, endpoints, Rng(1), **patient)
            stack.push_async_callback(client.close)
            return await client.perform(Request("read", "k", node=1))

    return asyncio.run(main())


@pytest.mark.parametrize("kind", [KvClient, OverHttp])
@pytest.mark.parametrize(("status", "location", "value"), [(307, 1, 7), (307, 2, None), (307, 0, None), (303, 1, None)])
def test_a_redirect_is_followed_only_to_another_node(kind, status, location, value):
    assert read(kind, response(status, location=location), response(200, "7"), response(200, "8")).value == value


@pytest.mark.parametrize("kind", [KvClient, OverHttp])
def test_the_node_that_answered_is_the_one_after_the_redirects(kind):
    assert read(kind, response(200, "7"), response(200, "8")).node == 1
    assert read(kind, response(307, location=1), response(307, location=2), response(200, "8"), nodes=3).node == 3


@pytest.mark.parametrize(
    ("kind", "text", "is_unparsable"),
    [
        (OverHttp, response(200), True),
        (OverHttp, response(200, "seven"), True),
        (OverHttp, response(503, "no leader"), False),
        (OverHttp, response(200, "77")[:-1], False),
        (OverHttp, "HTTP/1.0 200 OK\r\n\r\n", False),
        (OverLines, "\n7\n", True),
        (OverLines, "", False),
        (OverLines, "busy\n7\n", False),
    ],
)
def test_an_unparsable_response_differs_from_an_error_and_from_a_closed_connection(kind, text, is_unparsable):
    completion = read(kind, text)
    assert (completion.type, completion.error.startswith(UNPARSABLE)) == ("fail", is_unparsable)
