"""No client ever says `fail` of what was done, nor `ok` of what was not, whatever a sound server may answer.

`SEATRIAL_OPERATIONS=10000 pytest -o timeout=0 tests/harness/workloads/test_outcomes.py` tries so many with each client.
"""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from importlib.util import find_spec
from types import SimpleNamespace
from typing import Any

import pytest
from aiokafka import AIOKafkaProducer
from liars import Exchange, Liar, LyingBroker, etcd_api, lying_http, lying_zookeeper, own_api

from seatrial.checkers.base import Evidence, Validity, run_checkers
from seatrial.env import RealClock, Rng
from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.drivers.registry import by_name
from seatrial.harness.scripted.errors import OperationError
from seatrial.harness.scripted.run_records import Records
from seatrial.harness.workloads.base import Completion, Endpoint, Request, Workload
from seatrial.harness.workloads.etcd.watch import WatchWorkload
from seatrial.harness.workloads.http_outcomes import open_client
from seatrial.harness.workloads.kafka import group_clients
from seatrial.harness.workloads.kafka.group_clients import GroupMemberClient
from seatrial.harness.workloads.kafka.log import LogWorkload
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.harness.workloads.queues import Queue
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.runner import run_workload
from seatrial.harness.workloads.user_workload import UserWorkload
from seatrial.history import History, OpType
from seatrial.scenario.key_value import KeyValue
from seatrial.scenario.log import Log

pytestmark = pytest.mark.slow
OPERATIONS = int(os.environ.get("SEATRIAL_OPERATIONS", "200"))  # of each client that change something
SEED = int(os.environ.get("SEATRIAL_SEED", "1"))
CHANGES = ("write", "cas", "append", "change", "enqueue")


def assert_honest(history: History, liar: Liar) -> None:
    """Against what was really done; each value is written by one operation."""
    ends = dict.fromkeys((OpType.OK, OpType.FAIL, OpType.INFO), 0)
    for begun, over in history.pairs():
        if begun.f not in CHANGES:
            continue
        assert over is not None
        ends[over.type] += 1
        values = begun.value.values() if begun.f == "change" else begun.value[1:] if begun.f == "cas" else [begun.value]
        times = {liar.done[value] for value in values if value is not None}
        allowed: set[int] = {OpType.OK: {1}, OpType.FAIL: {0}, OpType.INFO: {0, 1}}[over.type]
        assert times <= allowed, f"{begun} was done {times} times, and ended as {over}"
    assert all(ends.values()), f"nothing was tried: {ends}"


async def worked(workload: Workload, endpoints: list[Endpoint], liar: Liar) -> Recorder:
    """The workload until it has tried to change so much, and the server is done with all of it."""
    record, stop = Recorder(RealClock()), asyncio.Event()
    running = asyncio.ensure_future(run_workload(workload, endpoints, record=record, rng=Rng(SEED), stop=stop))
    while not running.done() and sum(record.counts[f, OpType.INVOKE] for f in CHANGES) < OPERATIONS:
        await asyncio.sleep(0.05)
    stop.set()
    await running
    await liar.settled()
    return record


@pytest.mark.full
@pytest.mark.parametrize(
    ("api", "sessions", "open_http"),
    [
        pytest.param(own_api, False, open_client, id="each write sent once"),
        pytest.param(own_api, True, open_client, id="sessions"),
        pytest.param(own_api, True, LeanHttp, id="the simulator's client"),
        pytest.param(etcd_api, False, open_client, id="etcd"),
    ],
)
def test_registers(api: Callable[[Liar], Exchange], sessions: bool, open_http: Callable[[], Any]) -> None:
    async def scenario() -> None:
        # The simulator's client speaks to our own server alone, and keeps its connections: none may answer twice.
        liar = Liar(SEED, without="twice" if open_http is LeanHttp else "")
        async with lying_http(liar, api(liar)) as url:
            endpoints = [Endpoint(id=node, http=url, sessions=sessions) for node in (1, 2)]
            workload = KvWorkload(clients=40, rate=0.0, open_http=open_http)
            await workload.setup(endpoints, timeout=20.0)
            record = await worked(workload, endpoints, liar)
        assert_honest(record.history, liar)
        (verdict,) = run_checkers(workload.checkers(), Evidence(history=record.history))
        assert verdict.validity is not Validity.INVALID, verdict

    asyncio.run(scenario())


@pytest.mark.full
@pytest.mark.skipif(find_spec("kazoo") is None, reason="kazoo is not installed: pip install kazoo")
def test_registers_in_zookeeper() -> None:
    async def scenario() -> None:
        liar = Liar(SEED, without="twice")  # TCP does not, and its library ends its thread over it
        async with lying_zookeeper(liar) as address:
            endpoints = [Node(id=node, ports={"client": Address(*address)}) for node in (1, 2)]
            client = by_name("zookeeper", None, {}).clients["kv"]
            workload = KvWorkload(kind=client, clients=40, rate=0.0)
            await workload.setup(endpoints, timeout=20.0)
            record = await worked(workload, endpoints, liar)
        assert_honest(record.history, liar)
        (verdict,) = run_checkers(workload.checkers(), Evidence(history=record.history))
        assert verdict.validity is not Validity.INVALID, verdict

    asyncio.run(scenario())


@pytest.mark.full
@pytest.mark.skipif(find_spec("aio_pika") is None, reason="aio-pika is not installed: pip install aio-pika")
def test_messages_of_rabbitmq() -> None:
    from lying_rabbitmq import lying_rabbitmq

    async def scenario() -> None:
        liar = Liar(SEED, without="twice")
        async with lying_rabbitmq(liar) as address:
            endpoints = [Node(id=node, ports={"client": Address(*address)}) for node in (1, 2)]
            workload = UserWorkload(Queue(), client=by_name("rabbitmq", None, {}).clients["queue"], rate=0.0)
            await workload.setup(endpoints, timeout=20.0)
            record = await worked(workload, endpoints, liar)
        assert_honest(record.history, liar)

    asyncio.run(scenario())


@pytest.mark.skipif(find_spec("aio_pika") is None, reason="aio-pika is not installed: pip install aio-pika")
@pytest.mark.parametrize("operation", ["dequeue", "drain"])
def test_a_get_that_rabbitmq_rejects_cannot_excuse_a_lost_message(operation: str, monkeypatch) -> None:
    from lying_rabbitmq import ANSWERS, Basic, Channel, lying_rabbitmq

    async def scenario() -> None:
        async with lying_rabbitmq(Liar(SEED)) as address:
            workload = UserWorkload(Queue(), client=by_name("rabbitmq", None, {}).clients["queue"])
            session = workload.client([Node(id=1, ports={"client": Address(*address)})], 0, Rng(1))
            with monkeypatch.context() as patch:
                patch.setitem(ANSWERS, Basic.Get, Channel.Close(541, "INTERNAL_ERROR", 60, 70))
                assert (await session.perform(Request(operation, "main"))).type is OpType.FAIL
            assert (await session.perform(Request("dequeue", "main"))).type is OpType.OK
            await session.close()

    asyncio.run(scenario())


@pytest.mark.full
def test_transactions_of_etcd_that_are_watched() -> None:
    async def scenario() -> None:
        liar = Liar(SEED)
        async with lying_http(liar, etcd_api(liar)) as url:
            endpoints = [Endpoint(id=node, http=url) for node in (1, 2)]
            record = await worked(WatchWorkload(writers=40, watchers=0, rate=0.0), endpoints, liar)
        assert_honest(record.history, liar)

    asyncio.run(scenario())


@pytest.mark.full
@pytest.mark.parametrize("threads", [True, False], ids=["librdkafka", "aiokafka"])
def test_appends(threads: bool) -> None:
    """Idempotent and plain ones, half of each."""

    async def scenario() -> None:
        liar = Liar(SEED)
        broker = LyingBroker(liar)
        async with broker.listening() as address:
            endpoints = [Endpoint(id=1, kafka=address)]
            workload = LogWorkload(appenders=40, pollers=0, rate=0.0, threads=threads)
            record = await worked(workload, endpoints, liar)
        liar.done = broker.values()
        assert_honest(record.history, liar)

    asyncio.run(scenario())


@pytest.mark.full
def test_offset_commits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each member has a group of its own, so that nobody else commits for it."""
    monkeypatch.setattr(group_clients, "RECORDS_MAX", 1)  # so that there is something to commit each time
    members = 20
    ends: Counter[OpType] = Counter()

    async def member(address: str, broker: LyingBroker, number: int) -> None:
        client = GroupMemberClient(address, f"member-{number}", group=f"group-{number}", topic="log")
        try:
            for turn in range(OPERATIONS // members):
                await client.perform(Request(f="consume"))
                if turn % 5 == 4:
                    await client.perform(Request(f="rejoin"))
                commit = Request(f="late-commit" if turn % 5 == 4 else "offset-commit")
                before = broker.requests
                completion = await client.perform(commit)
                await observe(broker, f"member-{number}", before, completion)
                if completion.type is OpType.INFO:
                    await client.reconnect()
        finally:
            await client.close()

    async def observe(broker: LyingBroker, name: str, before: int, completion: Completion) -> None:
        names = (name, f"{name}-late")
        done = [offsets for number, (who, offsets) in broker.commits.items() if number > before and who in names]
        ends[completion.type] += bool(completion.value)
        expected = [completion.value] if completion.type is OpType.OK and completion.value else []
        assert completion.type is OpType.INFO or done == expected, f"{done} was committed, and it ended as {completion}"

    async def scenario() -> None:
        liar = Liar(SEED)
        broker = LyingBroker(liar)
        async with broker.listening() as address:
            await fill(address, liar, 2 * OPERATIONS // members + 100)
            await asyncio.gather(*(member(address, broker, number) for number in range(members)))
            await liar.settled()
        assert all(ends[kind] for kind in (OpType.OK, OpType.FAIL, OpType.INFO)), ends

    asyncio.run(scenario())


class Nodes:
    """What the clients of a scenario want to know of its cluster."""

    nodes = (1, 2)
    data_reach = SimpleNamespace(watching_write=nullcontext)  # These servers have no files.

    def __init__(self, address: str) -> None:
        self.records = Records(RealClock())
        self._address = address

    def running(self) -> tuple[int, ...]:
        return self.nodes

    def http_url(self, node: int) -> str:
        return self._address

    def open_http(self) -> Any:
        return open_client(120.0)

    def addresses(self, node: int) -> Node:
        return Node(id=node, kafka=self._address)


async def changed(change: Callable[[int, int], Awaitable[object]]) -> None:
    """Many clients at once; change: (client, value) -> nothing; what it raises of an operation is in the history."""

    async def client(number: int) -> None:
        for value in range(number, OPERATIONS, 40):
            with suppress(OperationError):
                await change(number, value + 1)

    await asyncio.gather(*map(client, range(40)))


@pytest.mark.full
@pytest.mark.parametrize(("system", "api"), [("own", own_api), ("etcd", etcd_api)])
def test_registers_of_a_scenario(system: str, api: Callable[[Liar], Exchange]) -> None:
    async def scenario() -> None:
        liar = Liar(SEED)
        async with lying_http(liar, api(liar)) as url:
            nodes = Nodes(url)
            nodes.system = system
            store = KeyValue(nodes, Rng(SEED))

            async def change(client: int, value: int) -> None:
                key, retries = f"k{client % 7}", value % 3 > 0
                if value % 2:
                    await store.put(key, value, timeout=2.0, retries=retries)
                else:
                    old = await store.get(key, timeout=2.0)
                    await store.compare_and_set(key, old, value, timeout=2.0, retries=retries)

            await changed(change)
            await store.close()
            await liar.settled()
        assert_honest(nodes.records.history, liar)

    asyncio.run(scenario())


@pytest.mark.full
def test_appends_of_a_scenario() -> None:
    async def scenario() -> None:
        liar = Liar(SEED)
        broker = LyingBroker(liar)
        async with broker.listening() as address:
            nodes = Nodes(address)
            log = Log(nodes, "log", partitions=4, replication=1)
            await changed(
                lambda client, value: log.append(value, partition=client % 4, timeout=2.0, retries=value % 3 > 0)
            )
            await log.close()
            await liar.settled()
        liar.done = broker.values()
        assert_honest(nodes.records.history, liar)

    asyncio.run(scenario())


async def fill(address: str, liar: Liar, records: int) -> None:
    """So many records in one partition, all of them appended."""
    liar.is_honest = True
    producer = AIOKafkaProducer(bootstrap_servers=address)
    await producer.start()
    for value in range(records):
        await producer.send("log", str(value).encode(), partition=0)
    await producer.stop()
    liar.is_honest = False
