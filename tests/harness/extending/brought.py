"""What the tests bring, as a user would: a client, a workload, a fault, checkers, a system."""

import json
import sys
from http.client import HTTPConnection
from pathlib import Path

from seatrial.api import Anomaly, Client, Driver, Effect, Failed, Fault, Request, Workload, linearizable

NODE = Path(__file__).parents[1] / "cluster" / "testdata" / "dummy_node.py"


class Dummy(Driver):
    ports = {"peer": 7000, "http": 8000}

    def configure(self, node):
        (node.directory / "configured").write_text(f"{node.id} of {len(node.peers)}")

    def start(self, node):
        assert (node.directory / "configured").exists()
        peers = ",".join(f"{peer}={address}" for peer, address in node.peers.items())
        return [
            sys.executable,
            "-I",
            "-S",
            NODE,
            node.id,
            node.directory,
            node.address("peer"),
            node.address("http"),
            peers,
        ]

    async def form(self, nodes):
        (nodes[0].directory / "formed").write_text("x" * len(nodes))

    async def leader(self, node):
        return 1


class Broken(Dummy):
    def start(self, node):
        return node.no_such_thing


class Registers(Client):
    """Registers of our own server, by blocking methods."""

    def read(self, key):
        return self.asked("GET", key)

    def write(self, key, value):
        self.asked("PUT", key, value)

    def asked(self, method, key, value=None):
        service = HTTPConnection(*self.node.address("http"), timeout=1)
        service.request(method, f"/api/v1/kv/{key}", body=None if value is None else str(value))
        answer = service.getresponse()
        text = answer.read().decode()
        service.close()
        if answer.status == 404:
            return None
        if answer.status != 200:
            raise OSError(text)
        return text


class Store(Dummy):
    """It says how it is to be tried."""

    clients = {"set": Registers, "kv": Registers}


class Forgetful(Client):
    """Says that it wrote what it did not write, now and then."""

    async def read(self, key):
        answer = await self.http.request("GET", f"{self.node.http}/api/v1/kv/{key}")
        assert answer.status_code in (200, 404), answer.status_code
        return answer.content.decode() if answer.status_code == 200 else None

    async def write(self, key, value):
        if value % 3:
            answer = await self.http.request("PUT", f"{self.node.http}/api/v1/kv/{key}", content=str(value).encode())
            assert answer.status_code == 200, answer.status_code


class Elements(Client):
    reads = {"has"}

    async def add(self, key, number):
        answer = await self.http.request("PUT", f"{self.node.http}/api/v1/kv/{key}-{number}", content=b"1")
        if answer.status_code == 400:
            raise Failed("refused")
        assert answer.status_code == 200, answer.status_code

    async def has(self, key, number):
        answer = await self.http.request("GET", f"{self.node.http}/api/v1/kv/{key}-{number}")
        assert answer.status_code in (200, 404), answer.status_code
        return [number, answer.status_code == 200]


class Losing(Elements):
    async def add(self, key, number):
        if number % 7:
            await super().add(key, number)


def nothing_lost(run):
    answered = [op for op in run.history if op.type == "ok"]
    added = {op.value: op.index for op in answered if op.f == "add"}
    for op in answered:
        if op.f == "has" and not op.value[1] and op.value[0] in added:
            yield Anomaly(name="lost-element", message=f"{op.value[0]} is lost", ops=(added[op.value[0]], op.index))


def led_all_along(run):
    assert run.statuses and run.faults and run.nodes, "a checker sees the whole run"
    if not any(said.role == "leader" for said in run.statuses):
        yield Anomaly(name="no-leader", message="nobody ever led")


def broken_checker(run):
    raise KeyError("x")


class Sets(Workload):
    client, checkers = Elements, [nothing_lost, led_all_along]

    def __init__(self):
        self.added = []

    def requests(self, rng):
        while True:
            self.added.append(len(self.added))
            ended = yield Request("add", "s", self.added[-1])
            assert ended.type in ("ok", "info", "fail")

    def final(self):
        return [Request("has", "s", number) for number in self.added]


class Counting(Workload):
    """Its generators fail after a while."""

    client = Elements

    def requests(self, rng):
        yield Request("add", "s", 1)
        raise LookupError("out of numbers")


class Snapshots(Fault):
    times: int = 3

    async def inject(self, cluster, nodes, rng):
        effect = Effect()
        http = cluster.open_http()
        for _ in range(self.times):
            for node in nodes:
                answer = await http.request("POST", f"{cluster.http_url(node)}/api/v1/raft/groups/kv/snapshot")
                effect.counted["snapshots"] += answer.status_code < 300
        yield effect
        await http.aclose()


class DoesNothing(Fault):
    async def inject(self, cluster, nodes, rng):
        yield Effect()


class Mistyped(Fault):
    async def inject(self, cluster, nodes, rng):
        await cluster.no_such_thing()
        yield


class FailsToUndo(Fault):
    async def inject(self, cluster, nodes, rng):
        effect = Effect()
        effect.counted["changes"] = 1
        yield effect
        await cluster.no_such_thing()


def step(state, f, value, answer):
    """A register."""
    if f == "write":
        return value
    return state if answer is ... or answer == state else None


register = linearizable(step, 0)


class Documents(Client):
    """Lists, a queue and a stream in one key of our own server, each change made on the version that it is of."""

    careful = True

    async def changed(self, change):
        url = f"{self.node.http}/api/v1/kv/documents"
        for _ in range(20):
            read = await self.http.request("GET", url)
            assert read.status_code in (200, 404), read.status_code
            document = json.loads(read.content) if read.status_code == 200 else {}
            answer = change(document)
            version = {"If-Match": read.headers["etag"]} if read.status_code == 200 else {"If-None-Match": "*"}
            headers = version if self.careful else {}
            written = await self.http.request("PUT", url, content=json.dumps(document).encode(), headers=headers)
            if written.status_code != 412:
                assert written.status_code == 200, written.status_code
                return answer
        raise Failed("others came first")

    async def txn(self, operations):
        def change(document):
            told = []
            for f, key, value in operations:
                values = document.setdefault(key, [])
                if f == "append":
                    values.append(value)
                told.append([f, key, value if f == "append" else [*values]])
            return told

        return await self.changed(change)

    async def enqueue(self, key, value):
        await self.changed(lambda document: document.setdefault(key, []).append(value))

    async def dequeue(self, key):
        return await self.changed(lambda document: document[key].pop(0) if document.get(key) else None)

    async def drain(self, key):
        return await self.changed(lambda document: document.pop(key, []))

    async def append(self, key, value):
        await self.enqueue(key, value)

    async def final_read(self, key):
        return await self.changed(lambda document: document.get(key, []))


class CarelessDocuments(Documents):
    """Writes over whatever is there by then."""

    careful = False
