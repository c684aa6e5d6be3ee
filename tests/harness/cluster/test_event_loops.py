"""What our processes are on asyncio's own event loop, where uvloop is not installed, they are on uvloop's too."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable

import pytest
import uvloop

from seatrial.harness.proxy.addresses import Address as ProxyAddress
from seatrial.harness.proxy.addresses import listen
from seatrial.server.option_parsers import Address
from seatrial.server.process import _bind


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize(
    "listening",
    [lambda: listen(ProxyAddress("127.0.0.1", 0)), lambda: _bind("kafka", Address("127.0.0.1", 0), listens=True)],
    ids=["proxy", "server"],
)
def test_no_accepted_connection_keeps_small_answers_back(
    listening: Callable[[], socket.socket], new_loop: Callable[[], asyncio.AbstractEventLoop]
) -> None:
    """With Nagle's algorithm on, each second small answer may be late by 40 ms."""

    async def accepted_nodelay() -> int:
        loop = asyncio.get_running_loop()
        made: asyncio.Future[int] = loop.create_future()

        class Accepted(asyncio.Protocol):
            def connection_made(self, transport: asyncio.BaseTransport) -> None:
                opened = transport.get_extra_info("socket")
                made.set_result(opened.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY))

        sock = listening()
        sock.setblocking(False)
        server = await loop.create_server(Accepted, sock=sock)
        with socket.create_connection(sock.getsockname()):
            nodelay = await asyncio.wait_for(made, 10)
        server.close()
        return nodelay

    with asyncio.Runner(loop_factory=new_loop) as runner:
        assert runner.run(accepted_nodelay()) == 1
