"""The router and the clients behave as Maelstrom's do. Each test plays the nodes on their pipes."""

import asyncio
import codecs
import contextlib
import json

import pytest

from seatrial.env import Rng
from seatrial.harness.cluster.node import Node
from seatrial.harness.drivers.maelstrom import driver
from seatrial.harness.drivers.maelstrom.pipes import pipe_paths
from seatrial.harness.workloads.base import Request
from seatrial.harness.workloads.user_client import Session
from seatrial.history import OpType


class Peer:
    def __init__(self, name, reader, stdout):
        self.name, self.reader, self.stdout = name, reader, stdout

    async def receive(self):
        return json.loads(await self.reader.readline())

    def send(self, dest, src=None, **body):
        self.stdout.write(json.dumps({"src": src or self.name, "dest": dest, "body": body}).encode() + b"\n")

    async def answer(self, **fields):
        message = await self.receive()
        body = message["body"]
        self.send(message["src"], **{"type": body["type"] + "_ok", "in_reply_to": body["msg_id"], **fields})
        return message


class Network:
    """Four nodes, of which the first two have answered `init` once `play` runs its body."""

    def __init__(self, root):
        self.driver = driver.MaelstromDriver("maelstrom:node", None, {})
        self.nodes = [Node(id=number, directory=root / str(number) / "data") for number in range(1, 5)]

    def play(self, body):
        asyncio.run(self._play(body))

    async def _play(self, body):
        async with asyncio.timeout(60), contextlib.AsyncExitStack() as stack:
            self.router = await stack.enter_async_context(self.driver.routing(self.nodes, 1))
            peers = [await self._peer(node, stack) for node in self.nodes]
            await asyncio.gather(peers[0].answer(), peers[1].answer())
            while len(self.router.ready) < 2:
                await asyncio.sleep(0.001)
            await body(*peers)

    async def _peer(self, node, stack):
        (stdin, stdout), reader = pipe_paths(node), asyncio.StreamReader()
        connect = asyncio.get_running_loop().connect_read_pipe
        transport, _ = await connect(lambda: asyncio.StreamReaderProtocol(reader), stdin.open("rb", 0))
        stack.callback(transport.close)
        return Peer(f"n{node.id - 1}", reader, stack.enter_context(stdout.open("wb", 0)))

    def client(self, workload):
        return Session(self.driver.clients[workload], self.nodes[:1], Rng(1))


@pytest.fixture
def network(tmp_path):
    return Network(tmp_path)


def test_each_client_numbers_its_requests_and_the_network_its_messages(network):
    async def body(node, *_):
        first, second, seen = network.client("unique-ids"), network.client("unique-ids"), []
        for client in (first, second, first):
            seen += (await asyncio.gather(node.answer(id=1), client.perform(Request("generate"))))[:1]
        assert [message["body"]["msg_id"] for message in seen] == [1, 1, 2]
        assert len({message["id"] for message in seen}) == 3
        assert network.driver.reached() == {"messages_per_operation": 0}

    network.play(body)


def test_a_cas_creates_a_key_without_from(network):
    async def body(node, *_):
        node.send("lin-kv", type="cas", key=1, to=[], create_if_not_exists=True)
        assert (await node.receive())["body"]["type"] == "cas_ok"

    network.play(body)


def test_a_transaction_may_read_zero_from_an_empty_register(network):
    async def body(node, *_):
        reading = network.client("txn-rw-register").perform(Request("txn", value=[["r", "txn.1", None]]))
        done, _ = await asyncio.gather(reading, node.answer(txn=[["r", driver.key_number("txn.1"), 0]]))
        assert done.value == [["r", "txn.1", None]]

    network.play(body)


def test_a_node_can_ask_a_peer_before_it_answers_init(network):
    async def body(first, _, starting, __):
        await starting.receive()
        starting.send("n0", type="join", msg_id=1)
        await first.answer()
        assert (await starting.receive())["body"]["type"] == "join_ok"

    network.play(body)


def test_a_partition_goes_by_the_source_in_the_message(network):
    async def body(first, second, *_):
        async with network.router.applied("partition", {}, [(1, 2)]):
            first.send("n1", untyped="dropped")
            first.send("c0", type="gossip")
            first.send("n1", src="c9", untyped="forwarded")
            assert (await second.receive())["body"] == {"untyped": "forwarded"}
        assert network.router.failure is None

    network.play(body)


def test_the_neighbors_in_a_grid_have_maelstroms_order(network):
    async def body(first, second, *_):
        message, *_ = await asyncio.gather(first.answer(), second.answer(), network.router.send_topology())
        assert message["body"]["topology"]["n0"] == ["n2", "n1"]

    network.play(body)


def test_sets_are_judged_as_in_maelstrom_and_leniency_is_reported(network):
    async def body(node, *_):
        client = network.client("g-set")
        node.stdout.write(codecs.BOM_UTF8)
        read, _ = await asyncio.gather(client.perform(Request("read")), node.answer(value=[1, 1], extra=0))
        added, _ = await asyncio.gather(client.perform(Request("add", value=2)), node.answer(type="error", code=22))
        assert (read.value, added.type) == ([1], OpType.INFO)
        for phrase in ("byte-order mark", "extra fields of read_ok", "some add to succeed"):
            assert phrase in network.driver.reached()["leniency"]

    network.play(body)


@pytest.mark.parametrize(("service", "is_probed"), [("lin-kv", True), ("seq-kv", False)])
def test_no_read_refreshes_seq_kv_before_the_final_ones(network, monkeypatch, service, is_probed):
    monkeypatch.setattr(driver, "SILENCE_S", 0)
    limits = asyncio.Queue()

    async def body(writer, reader, *_):
        for value in range(20):
            writer.send(service, type="write", key=1, value=value)
            await writer.receive()
        await network.driver.clients["g-counter"].rest(network.nodes, 0, limits.put)
        reader.send(service, type="read", key=1)
        assert (await reader.receive())["body"].get("value") == (19 if is_probed else None)

    network.play(body)
    assert limits.qsize() == is_probed
