"""Sends drawn commands to a real Redis, whose own description is the grammar."""

import asyncio
import shutil
import subprocess
from collections import Counter
from contextlib import suppress
from itertools import islice

import pytest

from seatrial.env import Rng
from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.cluster.ports import lease_addresses
from seatrial.harness.operations.resp.client import RespClient
from seatrial.harness.operations.resp.connection import Login
from seatrial.harness.operations.resp.source import RespSource
from seatrial.harness.operations.sources import Call
from seatrial.harness.workloads.user_client import Failed

pytestmark = [pytest.mark.external, pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server")]


@pytest.fixture
def with_redis(tmp_path):
    """Return a function that runs a test's coroutine with a source and its client."""
    lease = lease_addresses()
    address = Address.of(lease.address(1, 6379))
    command = ["redis-server", "--bind", address.host, "--dir", tmp_path, "--save", "", "--requirepass", "sesame"]

    async def run(test, omitted):
        client = RespClient.configured(login=Login(password="sesame"))()
        client.node = Node(id=1, ports={"peer": address})
        async with asyncio.timeout(120):
            while client._connection is None:
                with suppress(ConnectionError):
                    await client.open()
                await asyncio.sleep(0.01)
            (source := RespSource({}, omitted=omitted)).load()
            await source.connect(client)
            if "XADD" not in source.changes():
                pytest.skip("needs Redis 7, which has COMMAND DOCS")
            await test(source, client)
        await client.close()

    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
        yield lambda test, omitted=(): asyncio.run(run(test, omitted))
        server.kill()
    lease.close()


def test_drawn_changes_are_safe_never_block_and_are_mostly_accepted(with_redis):
    async def test(source, client):
        names, accepted = set(source.changes()), Counter()
        assert {"HSET", "BLPOP", "XGROUP CREATE"} <= names
        assert names.isdisjoint({"MIGRATE", "FLUSHALL", "RESTORE", "SORT", "EVAL", "CONFIG SET", "GET", "LPOS", "SET"})
        for number in range(400):
            length, calls = source.supply(Rng(number))
            for call in islice(calls, length):
                source.check(*call)
                with suppress(Failed):
                    await source.send(client, f"n{number}", call)
                    accepted[call.operation] += 1
        assert len(accepted) > 0.85 * len(names), names - set(accepted)

    with_redis(test, omitted=["SET"])  # Redis 8.8.0 answers one form of it twice.


def test_a_script_cannot_send_a_dangerous_command(with_redis):
    async def test(source, client):
        for name in ("FLUSHALL", "SORT", "NONSENSE"):
            with pytest.raises(Failed, match="not sent"):
                await source.send(client, "n2", Call(name, "{key}"))

    with_redis(test)


def test_the_read_shows_the_state_of_each_key_whatever_led_to_it(with_redis):
    async def test(source, client):
        async def state(key, *lines):
            for line in lines:
                await source.send(client, key, Call(*line.split(" ", 1)))
            return await source.read(client, key)

        assert await state("n1") is None
        direct = await state("n2", "SADD {key} a b c", "HSET {key}:b f 1")
        assert (direct["SMEMBERS"], direct["HGETALL"]) == ([["a", "b", "c"]], [{"f": "1"}])
        assert await state("n3", "SADD {key} d c b a", "HINCRBY {key}:b f 1", "SREM {key} d") == direct
        assert (await state("n3", "EXPIREAT {key} 4000000000"))["EXPIRETIME"] == [4000000000, -1]
        stream = await state("n4", "XADD {key} * f 1", "XADD {key} * f 2", "XDEL {key} {XADD:1}")
        assert stream["XINFO STREAM.first-entry"][0][1] == ["f", "2"]
        await source.send(client, "n4", Call("XGROUP CREATE", "{key} readers 0"))
        assert (await state("n4"))["XINFO STREAM.groups.name"] == ["readers"]
        assert [source.change(name).expires for name in ("PEXPIRE", "HSET", "XREADGROUP")] == [True, False, False]

    with_redis(test)
