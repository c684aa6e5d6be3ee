"""ProxyClient against the built-in proxy."""

from __future__ import annotations

import asyncio
import socket
from typing import Any
from unittest import mock

import httpx
import pytest

from seatrial.harness.proxy.client import ProxyClient, ProxyError


@pytest.fixture
def client(ours: Any) -> ProxyClient:
    return ProxyClient(f"http://{ours.host}:{ours.port}")


NO_SERVER = "127.0.0.1:1"


def test_it_creates_proxies(client: ProxyClient) -> None:
    (shown,) = asyncio.run(client.populate([{"name": "n1->n2", "listen": "127.0.0.1:0", "upstream": NO_SERVER}]))
    assert shown["name"] == "n1->n2" and not shown["listen"].endswith(":0")
    assert asyncio.run(client.counters("n1->n2"))["connections_accepted"] == 0
    assert asyncio.run(client.populate([])) == []
    assert asyncio.run(client.create("b", "127.0.0.1:0", NO_SERVER))["enabled"]
    asyncio.run(client.update("b", enabled=False))
    assert not httpx.get(f"http://{client.address}/proxies/b", trust_env=False).json()["enabled"]


def test_a_refusal_carries_the_servers_words(client: ProxyClient, ours: Any, make_link: Any) -> None:
    with pytest.raises(ProxyError, match="404 proxy not found") as caught:
        asyncio.run(client.counters("none"))
    assert caught.value.status == 404
    with pytest.raises(ProxyError, match="no key 'latnecy'; did you mean 'latency'"):
        asyncio.run(
            client.add_toxic(make_link(ours).name, "latency", "upstream", {"latnecy": 5}, name="a", caller=None)
        )


@pytest.mark.parametrize("reset", [False, True])
def test_it_adds_and_removes_toxics(client: ProxyClient, ours: Any, make_link: Any, tools: Any, reset: bool) -> None:
    link = make_link(ours)
    near, far = link.connect()
    asyncio.run(client.add_toxic(link.name, "hold", "upstream", {}, name="cut", caller=None))
    near.sendall(b"x")
    assert tools.silent(far, 0.05)
    asyncio.run(client.reset() if reset else client.remove_toxic(link.name, "cut"))
    assert far.recv(1) == b"x"
    assert asyncio.run(client.counters(link.name))["connections_accepted"] == 1


def test_new_callers_are_an_event(client: ProxyClient) -> None:
    asyncio.run(client.set_callers({"nobody": [2**30]}))
    assert "callers_set" in httpx.get(f"http://{client.address}/events", trust_env=False).text.splitlines()[-1]


def test_no_server_is_an_error_that_says_so() -> None:
    with pytest.raises(ProxyError, match=r"cannot reach 127.0.0.1:1"):
        asyncio.run(ProxyClient(NO_SERVER).check_ready())


def test_a_silent_server_is_given_up_after_the_timeout() -> None:
    async def scenario(silent: socket.socket) -> None:
        client = ProxyClient(f"127.0.0.1:{silent.getsockname()[1]}", timeout=0.05)
        loop = asyncio.get_running_loop()
        began = loop.time()
        # Stop the loop's clock until the request has arrived.
        with mock.patch.object(loop, "time", lambda: began):
            request = asyncio.ensure_future(client.check_ready())
            accepted, _ = await asyncio.to_thread(silent.accept)
            accepted.settimeout(30)
            await asyncio.to_thread(accepted.recv, 1)
        with accepted, pytest.raises(ProxyError, match=r"no response from .* within 0\.05 s") as caught:
            await request
        assert caught.value.status is None

    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(30)
        asyncio.run(scenario(silent))


def test_an_address_without_port_is_refused() -> None:
    with pytest.raises(ValueError, match="host:port"):
        ProxyClient("localhost")
