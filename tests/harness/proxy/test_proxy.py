"""The order in which proxies accept connections."""

import asyncio
import itertools
import socket
from contextlib import ExitStack

from seatrial.env import RealClock, Rng
from seatrial.harness.proxy.events import EventLog
from seatrial.harness.proxy.registry import Registry
from seatrial.harness.proxy.toxic_types import toxic_from_json

QUEUED = 20


async def queue_connections_at_two_cut_links():
    events = EventLog(RealClock())
    registry = Registry(rng=Rng(0), events=events, sources={})
    await registry.populate([{"name": name, "listen": "127.0.0.1:0", "upstream": "127.0.0.1:1"} for name in "ab"])
    with ExitStack() as stack:
        stack.callback(registry.close)
        for proxy in map(registry.get, "ab"):
            proxy.add_toxic(toxic_from_json({"type": "hold", "stream": "upstream"}))
            for _ in range(QUEUED):
                stack.enter_context(socket.create_connection(("127.0.0.1", int(proxy.listen.partition(":")[2]))))
        async with asyncio.timeout(60):
            while len(opened := [one for one in events.since(0) if one["event"] == "connection_opened"]) < 2 * QUEUED:
                await asyncio.sleep(0.01)
    await asyncio.sleep(0)
    return [event["proxy"] for event in opened]


def test_the_connections_that_queue_at_a_cut_link_do_not_keep_other_links_waiting():
    order = asyncio.run(queue_connections_at_two_cut_links())
    assert max(len(list(run)) for _, run in itertools.groupby(order)) <= 2
