"""No answer of a system crashes the harness. The answers are seeded mutations of real ones."""

import asyncio
import json
import os
import random
import signal
import struct
from contextlib import asynccontextmanager

import msgspec
import pytest
from fake_broker import FakeBroker, as_backend
from liars import HEADER, Liar, answer_of, etcd_api, listening, lying_http, own_api

from seatrial.checkers.base import Evidence, Validity, run_checkers
from seatrial.env import RealClock, Rng
from seatrial.harness.workloads.bad_answers import TolerantClient
from seatrial.harness.workloads.base import Endpoint, Request, SetupFailed
from seatrial.harness.workloads.kafka.aiokafka_final_reads import create_topic
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.registry import Settings, create
from seatrial.harness.workloads.runner import run_final, run_workload
from seatrial.lifetimes import cancellation
from seatrial.server.kafka.backend import BrokerSettings
from seatrial.server.kafka.dispatch import ClientContext, Dispatcher
from seatrial.server.kafka.protocol.apis import ApiKey
from seatrial.server.state.metadata import RegisterNode

SEED = int(os.environ.get("SEATRIAL_SEED", "1"))
MUTATIONS = int(os.environ.get("SEATRIAL_MUTATIONS", "60"))
ODD_VALUES = [None, True, -1, 1e400, 2**70, "", "x", "²", "\ud800", [], [[]], {}, {"key": 1}]


def mutated_bytes(body, rng):
    at = rng.randrange(len(body) or 1)
    word = rng.choice([b"\0\0\0\0", b"\xff\xff\xff\xff", b"\x7f\xff\xff\xff", rng.randbytes(1)])
    return rng.choice([body[:at], body[:at].ljust(len(body), b"\0"), body[:at] + word + body[at + len(word) :]])


def mutated_json(value, rng):
    if not isinstance(value, dict | list) or not value or rng.random() < 0.15:
        return rng.choice(ODD_VALUES)
    copy, place = value.copy(), rng.choice(list(value) if isinstance(value, dict) else range(len(value)))
    if rng.random() < 0.2:
        del copy[place]
    else:
        copy[place] = mutated_json(value[place], rng)
    return copy


@asynccontextmanager
async def broker(rewrite, **settings):
    """Serve one broker. `rewrite` receives the API key and the body of each answer, and returns the body to send."""
    backend = FakeBroker()
    backend.alive, backend.time_ms = [1], RealClock().wall_ms()
    dispatcher = Dispatcher(as_backend(backend), BrokerSettings(default_replication_factor=1, **settings))

    async def serve(reader, writer):
        client = ClientContext("test")
        while True:
            frame = await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
            key = HEADER.unpack_from(frame)[0]
            if key == ApiKey.CREATE_TOPICS and settings:
                answer = bytes(4) + frame[4:8]  # The request is not carried out.
            else:
                answer = await answer_of(dispatcher, frame, client)
            body = answer[4:8] + rewrite(key, answer[8:])
            writer.write(struct.pack(">i", len(body)) + body)

    async with listening(serve) as (host, port):
        backend.apply(RegisterNode(1, "raft1:1", host, port, "http1:1", "rack1"))
        yield [Endpoint(id=1, kafka=f"{host}:{port}")]


class Mutations:
    """Mutates one answer in `one_in`, and sets `enough` after MUTATIONS of them."""

    def __init__(self, one_in):
        self.rng, self.one_in, self.count, self.enough = random.Random(SEED), one_in, 0, asyncio.Event()

    def due(self):
        due = self.rng.randrange(self.one_in) == 0
        self.count += due
        if self.count >= MUTATIONS:
            self.enough.set()
        return due


async def survive(workload, endpoints, mutations):
    """Run a workload to its end, and return the errors of its operations."""
    record = Recorder(RealClock(), msgspec.json.encode)
    await workload.setup(endpoints, timeout=60)
    async with asyncio.timeout(120):
        await run_workload(workload, endpoints, record=record, rng=Rng(SEED), stop=mutations.enough)
    await run_final(workload, endpoints, record=record, rng=Rng(SEED), timeout=1)
    for verdict in run_checkers(workload.checkers(), Evidence(history=record.history, nodes=(1,))):
        assert not verdict.crashed, verdict.reason
    assert mutations.count >= MUTATIONS
    return [op.error for op in record.history if op.error]


@pytest.mark.full
@pytest.mark.parametrize(
    ("name", "use"),
    [("log", "test"), *((name, "run") for name in ("groups", "log", "consumers", "compacted", "transactions"))],
)
@pytest.mark.sampled(2)
def test_mutated_kafka_answers(name, use):
    async def run():
        mutations = Mutations(one_in=8)
        async with broker(lambda _, body: mutated_bytes(body, mutations.rng) if mutations.due() else body) as endpoints:
            return await survive(create(name, Settings(use=use, isolated=True), rate=500), endpoints, mutations)

    assert cancellation.run(run())


@pytest.mark.parametrize("api", [pytest.param(own_api, marks=pytest.mark.full), etcd_api])
def test_mutated_http_answers(api):
    async def run():
        liar, mutations = Liar(SEED), Mutations(one_in=2)
        liar.is_honest, honest = True, api(liar)

        def exchange(method, path, *request):
            status, headers, body = honest(method, path, *request)
            if "/kv/" not in path or not mutations.due():
                return status, headers, body
            if api is own_api:
                odd = json.dumps(mutated_json({"error": "busy", "definite": False}, mutations.rng)).encode()
                return mutations.rng.choice([200, 503]), {"ETag": "\xe9"}, mutations.rng.choice([odd, b"\xff"])
            return status, headers, json.dumps(mutated_json(json.loads(body), mutations.rng)).encode()

        async with lying_http(liar, exchange) as url:
            return await survive(create("kv", Settings(), rate=0), [Endpoint(id=1, http=url)], mutations)

    errors = cancellation.run(run())
    assert any(("cannot read the answer to kv/range {" if api is etcd_api else "HTTP 503") in error for error in errors)


@pytest.mark.full
@pytest.mark.parametrize("name", ["watch", "kv-txn"])
def test_mutated_answers_to_watches_and_transactions(name):
    header = {"cluster_id": "14841639068965178418", "member_id": "10276657743932975437", "revision": "7"}
    kv = {"key": "d2F0Y2guMDE=", "create_revision": "2", "mod_revision": "7", "version": "1", "value": "MQ=="}
    answers = {
        "watch": {"result": {"header": header, "events": [{"kv": kv}, {"type": "DELETE", "kv": kv}]}},
        "txn": {"header": header, "succeeded": True, "responses": [{"response_put": {"header": header}}]},
        "range": {"header": header, "kvs": [kv], "count": "1"},
        "compaction": {"header": header},
        "version": {"etcdserver": "3.5.1"},
    }

    async def run():
        liar, mutations = Liar(SEED), Mutations(one_in=2)
        liar.is_honest = True

        def exchange(method, path, *request):
            answer = answers.get(path.rpartition("/")[2])
            if answer and path != "/version" and mutations.due():
                answer = mutated_json(answer, mutations.rng)
            return 404 if path.startswith("/api") else 200, {}, json.dumps(answer).encode()

        async with lying_http(liar, exchange) as url:
            return await survive(create(name, Settings(), rate=300), [Endpoint(id=1, http=url)], mutations)

    assert cancellation.run(run())


@pytest.mark.full
def test_a_crash_of_librdkafka_costs_only_the_open_operations():
    async def run():
        async with broker(lambda _, body: body) as endpoints:
            workload = create("log", Settings(isolated=True))
            await workload.setup(endpoints, timeout=60)
            client = workload.client(endpoints, 0, Rng(1))

            async def append(value):
                return await client.perform(Request("append", "log/0", value))

            await append(1)
            os.kill((await workload.child())._process.pid, signal.SIGSEGV)
            crashed = await append(2)
            for value in range(3, 30):
                if (await append(value)).type == "ok":
                    return crashed
        raise AssertionError("no append succeeded after the crash")

    crashed = cancellation.run(run())
    assert (crashed.type, crashed.error[:26]) == ("info", "the client library crashed")


@pytest.mark.parametrize("kind", [SystemError, MemoryError, TypeError])
def test_an_answer_that_can_be_neither_decoded_nor_printed_leaves_a_write_open(kind):
    class Garbled:
        def __repr__(self):
            raise AttributeError("repr")

    class Library:
        async def perform(self, request, answer=Garbled()):  # noqa: B008
            raise kind("bad length")

        async def reconnect(self):
            pass

    completion = cancellation.run(TolerantClient(Library()).perform(Request("append", "log/0", 1)))
    assert completion.type == "info"
    assert completion.error.startswith(f"cannot read the answer to append Garbled ({kind.__name__}")


def no_topics(key, body):
    return bytes(8) if key == ApiKey.CREATE_TOPICS else body  # no throttling, and an empty list


def test_a_topic_that_is_created_automatically_replaces_an_empty_answer():
    async def run():
        async with broker(no_topics, auto_create_topics=True, default_partitions=3) as endpoints:
            workload, stop = create("log", Settings(use="test")), asyncio.Event()
            record = Recorder(RealClock(), lambda op: stop.set() if op.index > 60 else None)
            await workload.setup(endpoints, timeout=30)
            workload.rate = 0
            await run_workload(workload, endpoints, record=record, rng=Rng(1), stop=stop)
            await run_final(workload, endpoints, record=record, rng=Rng(1), timeout=30)
            return record.history, run_checkers(workload.checkers(), Evidence(history=record.history))

    history, (verdict,) = cancellation.run(run())
    assert verdict.validity is Validity.VALID
    assert {op.key for op in history if op.f == "final-read"} == {"log/0", "log/1", "log/2"}


@pytest.mark.full
@pytest.mark.parametrize(
    ("automatic", "message"),
    [(False, "0 of 1 partitions have a leader"), (True, "the automatically created topic has 1 replica; set")],
)
def test_set_up_shows_the_answer_if_the_fallback_fails(automatic, message):
    async def run():
        async with broker(no_topics, auto_create_topics=automatic) as endpoints:
            await create_topic(endpoints, "log", partitions=1, replication=3, timeout=2)

    with pytest.raises(SetupFailed, match=rf"CreateTopics was answered with .*topic_errors=\[\].*, and then {message}"):
        cancellation.run(run())
