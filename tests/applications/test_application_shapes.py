"""Each shape of application, correct and with a planted bug, checked from Python and through the control API.

The applications run to their end before the check, so no result depends on timing.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import itertools
import json
import sqlite3
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import httpx
import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import NewTopic, RecordsToDelete

from seatrial.applications.application import Applications
from seatrial.applications.shape import Shape
from seatrial.applications.topic_reader import Topic, administered
from seatrial.scenario import CheckFailed, ScenarioCluster, WaitTimeout, eventually, local
from seatrial.scenario.control.api import ControlApi
from seatrial.scenario.control.planned_faults import PlannedFaults

pytestmark = pytest.mark.slow

COUNT = 12
NUMBERS = range(1, COUNT + 1)
Outputs = list[tuple[str, bytes | None, bytes | None]]  # topic, key, value
both = pytest.mark.parametrize("has_bug", [False, True])
_names = itertools.count()


class Bench:
    """The topics and the group of one application on the shared cluster."""

    def __init__(self, cluster: ScenarioCluster, run: Callable[[Any], Any]) -> None:
        self.cluster, self.run = cluster, run
        self.group = f"app{next(_names)}"
        self.source, self.second, self.out, self.dead = (f"{self.group}-{end}" for end in ("in", "in2", "out", "dead"))
        self.api = ControlApi(cluster)
        self.control = httpx.AsyncClient(transport=httpx.ASGITransport(self.api.app), base_url="http://127.0.0.1")
        run(create(cluster, [self.source, self.second, self.out, self.dead]))

    def feed(self, topic: str | None = None, **settings: Any) -> None:
        async def send() -> None:
            async with self.cluster.feed(topic or self.source, **{"count": COUNT, "rate": 5000, "keys": 3} | settings):
                pass

        self.run(send())

    @contextlib.asynccontextmanager
    async def clients(self, **producing: Any) -> AsyncIterator[tuple[list[Any], Any, Any]]:
        """Yield all input records, a consumer that commits for the group, and a producer."""
        servers = self.cluster.bootstrap_servers
        topics = [Topic(servers, name) for name in (self.source, self.second)]
        for topic in topics:
            await topic.read_on()
        consumer = AIOKafkaConsumer(bootstrap_servers=servers, group_id=self.group, enable_auto_commit=False)
        async with consumer, AIOKafkaProducer(bootstrap_servers=servers, **producing) as producer:
            consumer.assign([TopicPartition(topic.name, 0) for topic in topics])
            yield [record for topic in topics for record in topic.records], consumer, producer

    def work(self, process: Callable[[Any], Outputs], *, commits: str = "after", order: Any = list) -> None:
        """Process the whole input. Outputs keep the timestamp of their input."""

        async def application() -> None:
            async with self.clients() as (records, consumer, producer):
                if commits == "before":
                    await consumer.commit(past(records))
                for record in order(records):
                    for topic, key, value in process(record):
                        await producer.send_and_wait(topic, value, key=key, timestamp_ms=record.timestamp)
                if commits != "before":
                    await consumer.commit(past(records if commits == "after" else records[:1]))

        self.run(application())

    def copy(self, record: Any) -> Outputs:
        return [(self.out, record.key, record.value)]

    def post(self, path: str, **body: Any) -> httpx.Response:
        response: httpx.Response = self.run(self.control.post(path, json=body))
        return response

    def check(self, *, over_http: dict[str, Any] | None = None, **arguments: Any) -> tuple[str, set[str]]:
        """Return the validity and the anomalies, on which Python and the control API must agree."""
        arguments = {"input": self.source, "output": self.out, "group": self.group, "settle_s": 0} | arguments
        self.answer = self.post("/verdict", **arguments | (over_http or {})).json()
        try:
            verdict = self.run(self.cluster.check_application(arguments.pop("input"), **arguments))
        except CheckFailed as failed:
            (verdict,) = failed.verdicts
        found = verdict.validity.name, {anomaly.name for anomaly in verdict.anomalies}
        assert found == (self.answer.get("validity"), {a["name"] for a in self.answer.get("anomalies", [])}), (
            self.answer
        )
        return found


def past(records: list[Any]) -> dict[TopicPartition, int]:
    return {TopicPartition(record.topic, record.partition): record.offset + 1 for record in records}


def outcome(has_bug: bool, *anomalies: str) -> tuple[str, set[str]]:
    return ("INVALID", set(anomalies)) if has_bug else ("VALID", set())


async def create(cluster: ScenarioCluster, names: list[str], **configs: str) -> None:
    async with administered(cluster.bootstrap_servers) as admin:
        topics = [NewTopic(name, 1, len(cluster.nodes), topic_configs=configs) for name in names]
        await admin.create_topics(topics, timeout_ms=60_000)
    for name in names:
        await cluster.wait_for_leader(60, group=f"{name}/0")


@pytest.fixture(scope="module")
def shared() -> Iterator[tuple[ScenarioCluster, Callable[[Any], Any]]]:
    stack = contextlib.AsyncExitStack()
    with asyncio.Runner() as runner:
        try:
            cluster = runner.run(stack.enter_async_context(local(nodes=1, options={"durability": "os"})))
            runner.run(cluster.wait_for_leader(60))
            for first in range(0, 50, 10):
                runner.run(create(cluster, [f"idle{n}" for n in range(first, first + 10)]))
            yield cluster, runner.run
        finally:
            runner.run(stack.aclose())


@pytest.fixture
def app(shared: tuple[ScenarioCluster, Callable[[Any], Any]]) -> Bench:
    return Bench(*shared)


@pytest.mark.full
@both
def test_a_commit_before_the_work_is_found_although_timestamps_are_kept(app: Bench, has_bug: bool) -> None:
    app.feed()
    app.work(app.copy, commits="before" if has_bug else "after")
    assert app.check() == outcome(has_bug, "early")
    assert app.answer["not_checked"] == app.answer["approximate"] == {}


@pytest.mark.full
@both
def test_offsets_in_a_transaction_count_when_it_commits(app: Bench, has_bug: bool) -> None:
    async def application() -> None:
        async with app.clients(transactional_id=app.group) as (records, _, producer):
            await producer.begin_transaction()
            await producer.send_offsets_to_transaction(past(records), app.group)
            await (producer.commit_transaction() if has_bug else producer.abort_transaction())
            async with producer.transaction():
                await producer.send_offsets_to_transaction(past(records), app.group)
                for record in records:
                    await producer.send_and_wait(app.out, record.value, key=record.key)

    app.feed()
    app.run(application())
    assert app.check(exactly_once=True, settle_s=30) == outcome(has_bug, "early")


@pytest.mark.full
@both
def test_without_a_journal_commits_are_sampled_and_the_verdict_says_so(app: Bench, has_bug: bool) -> None:
    sampled = Applications(app.cluster, app.cluster.records, None)
    servers = app.cluster.bootstrap_servers

    async def sample() -> None:
        sampled.begin(servers)
        await eventually(lambda: sampled.watch.commits(app.group), 60)
        await sampled.watch.end()

    app.feed()
    app.work((lambda record: []) if has_bug else app.copy)
    app.run(sample())
    if has_bug:
        app.work(app.copy)
    verdict = app.run(sampled.verdict(servers, Shape(inputs=(app.source,), outputs=(app.out,), group=app.group)))
    assert (verdict.validity.name, {anomaly.name for anomaly in verdict.anomalies}) == outcome(has_bug, "early")
    assert "sampled" in verdict.stats["approximate"]["early"] and "stood_still_ms" in verdict.stats["not_checked"]


@pytest.mark.full
def test_a_stall_is_measured_by_the_broker_although_timestamps_are_kept(app: Bench) -> None:
    async def stall() -> None:
        async with app.cluster.inject("slow-clients", 1):
            await Topic(app.cluster.bootstrap_servers, app.source).read_on()  # so that the fault has an effect
            await asyncio.sleep(0.5)

    app.run(stall())  # a fault before the first input does not count
    app.feed()
    app.run(stall())
    app.work(app.copy)
    assert app.check() == outcome(False)
    (stall_ms,) = app.answer["stood_still_ms"].values()
    assert 450 <= stall_ms < 600_000


@pytest.mark.full
def test_each_kind_of_fault_must_take_effect(app: Bench) -> None:
    app.feed()
    app.work(app.copy)
    fault = {"fault": "fence-producer", "target": "all", "duration_s": 0.01}
    app.run(app.control.post("/faults", json=fault)).raise_for_status()
    assert app.check()[0] == "UNKNOWN" and app.answer["reason"] == "no fence-producer had an observable effect"
    app.api.planned = PlannedFaults(app.cluster, None, [("kill", "app")])
    app.run(app.api.planned.stop(for_good=True))
    assert app.check()[0] == "UNKNOWN" and app.answer["reason"].startswith("no kill was injected")


@pytest.mark.full
@pytest.mark.full
def test_the_evidence_of_an_active_fault_is_read_at_the_check() -> None:
    stack = contextlib.AsyncExitStack()
    with asyncio.Runner() as runner:
        try:
            cluster = runner.run(stack.enter_async_context(local(nodes=2, options={"durability": "os"})))
            runner.run(cluster.wait_for_leader(60))
            app = Bench(cluster, runner.run)
            runner.run(stack.enter_async_context(cluster.inject("latency", "all", latency_ms=1)))
            app.feed()
            app.work(app.copy)
            assert app.check()[0] == "VALID" and "latency" not in app.answer["reason"]
            runner.run(cluster.kill(2))
            runner.run(cluster.kill(1))
            runner.run(stack.enter_async_context(cluster.inject("bandwidth", [1, 2])))
            assert [event.bit for event in runner.run(cluster._faults.as_if_healed())] == [True, False]
        finally:
            runner.run(stack.aclose())


@pytest.mark.full
def test_commits_in_an_earlier_topic_of_the_same_name_do_not_count(app: Bench) -> None:
    async def recreate() -> None:
        async with administered(app.cluster.bootstrap_servers) as admin:
            await admin.delete_topics([app.source], timeout_ms=60_000)
        await create(app.cluster, [app.source])

    app.feed()
    app.work(lambda record: [])
    app.run(recreate())
    app.feed()
    app.work(app.copy)
    assert app.check() == outcome(False)


def test_a_misspelt_group_is_an_error(app: Bench) -> None:
    app.feed()
    app.work(app.copy)
    response = app.post("/verdict", input=app.source, output=app.out, group="nobody", settle_s=0)
    assert response.status_code == 400 and "no consumer group 'nobody'" in response.json()["error"]


@pytest.mark.full
def test_exactly_once_is_undecided_until_the_input_is_committed(app: Bench) -> None:
    app.feed()
    app.work(app.copy, commits="first")
    assert app.check(exactly_once=True) == ("UNKNOWN", set())
    with pytest.raises(WaitTimeout, match=f"offset 1 in .*, whose end offset is {COUNT}"):
        app.run(app.cluster.wait_for_commits(app.source, app.group, timeout=0))
    app.work(app.copy)  # the replay after a crash
    assert app.check(exactly_once=True) == outcome(True, "duplicated")


def test_keys_in_turn_reveal_reordering(app: Bench) -> None:
    app.feed()
    app.work(app.copy, order=reversed)
    assert app.check() == outcome(True, "reordered")


@both
def test_a_filter(app: Bench, has_bug: bool) -> None:
    app.feed()
    app.work(lambda record: app.copy(record) if int(record.value) % 2 or (has_bug and record.value == b"4") else [])
    found = app.check(expect=lambda record: int(record.value) % 2, over_http={"expect": list(NUMBERS[::2])})
    assert found == outcome(has_bug, "unexpected")


@pytest.mark.full
@both
def test_a_dead_letter_topic(app: Bench, has_bug: bool) -> None:
    def route(record: Any) -> str:
        return app.out if int(record.value) % 5 else app.dead

    app.feed()
    app.work(lambda r: [(app.dead if has_bug and r.value == b"7" else route(r), r.key, r.value)])
    assert app.check(output=[app.out, app.dead]) == outcome(False)
    by_topic = {app.out: [n for n in NUMBERS if n % 5], app.dead: [5, 10]}
    found = app.check(output=[app.out, app.dead], expect=route, over_http={"expect": by_topic})
    assert found == outcome(has_bug, "lost", "unexpected")


@pytest.mark.full
@both
def test_two_inputs(app: Bench, has_bug: bool) -> None:
    app.feed(value='{"order": {"id": {n}}}')
    app.feed(app.second, value='{"order": {"id": {n}}}', first=101)

    def process(record: Any) -> Outputs:
        id = json.loads(record.value)["order"]["id"]
        return [] if has_bug and id == 103 else [(app.out, record.key, str(id).encode())]

    app.work(process)
    assert app.check(input=[app.source, app.second], id="json:order.id", output_id="value") == outcome(has_bug, "lost")


@pytest.mark.full
@both
def test_an_aggregate(app: Bench, has_bug: bool) -> None:
    totals: Counter[bytes] = Counter()

    def process(record: Any) -> Outputs:
        totals[record.key] += int(record.value)
        return [(app.out, record.key, json.dumps({"total": totals[record.key]}).encode())]

    app.feed(value="5")
    app.work(process, order=lambda records: records + records[-1:] * has_bug)
    found = app.check(final={f"key-{k}": 20 for k in range(3)}, final_value="json:total")
    assert found == outcome(has_bug, "wrong-value")


@pytest.mark.full
def test_the_check_waits_for_a_repartition_topic_of_the_group(app: Bench) -> None:
    async def commit_through(count: int) -> None:
        async with app.clients() as (records, consumer, _):
            await consumer.commit(past(records[:count]))

    app.feed(count=2, keys=1)
    app.feed(app.second, count=2)  # the repartition topic
    app.work(lambda record: [(app.out, b"count", b"2")], commits="first")
    app.run(commit_through(3))
    assert app.check(final={"count": 2}) == outcome(False)
    assert app.second in app.answer["approximate"]["wrong-value"]
    app.run(commit_through(4))
    assert app.check(final={"count": 2}) == outcome(False)
    assert app.answer["approximate"] == {}


@both
def test_an_input_that_arrives_during_the_check_is_not_invented(app: Bench, has_bug: bool) -> None:
    async def results() -> list[int]:
        async with app.cluster.feed(app.source, count=1, first=100):
            return [*NUMBERS, 101 if has_bug else 100]

    app.feed()
    shape = Shape(inputs=(app.source,), outputs=(), results=results, settle_s=0)
    verdict = app.run(app.cluster.applications.verdict(app.cluster.bootstrap_servers, shape))
    assert (verdict.validity.name, {anomaly.name for anomaly in verdict.anomalies}) == outcome(has_bug, "invented")


@pytest.mark.full
@both
def test_a_compacted_output(app: Bench, has_bug: bool) -> None:
    async def is_compacted() -> bool:
        async with AIOKafkaProducer(bootstrap_servers=app.cluster.bootstrap_servers) as producer:
            await producer.send_and_wait(app.out, b"12", key=b"key-0")  # a new segment lets the cleaner run
        topic = Topic(app.cluster.bootstrap_servers, app.out)
        await topic.read_on()
        return b"1" not in [record.value for record in topic.records]

    app.out += "-table"
    configs = {"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0"}
    app.run(create(app.cluster, [app.out], **configs))
    app.feed()
    app.work(lambda record: [] if has_bug and record.value == b"11" else app.copy(record))
    app.run(eventually(is_compacted, 60, every=0.3))
    assert app.check() == outcome(has_bug, "lost")
    assert "compaction" in app.answer["approximate"]["lost"]
    assert app.check(final={"key-0": 12, "key-1": 10, "key-2": 11}) == outcome(has_bug, "wrong-value")


@pytest.mark.full
@both
def test_a_sql_table(app: Bench, has_bug: bool) -> None:
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        db.execute("create table paid (id integer)")

        def process(record: Any) -> Outputs:
            if not (has_bug and record.value == b"7"):
                db.execute("insert into paid values (?)", (int(record.value),))
            return []

        app.feed()
        app.work(process)
        assert app.post("/drain", input=app.source, group=app.group).status_code == 200
        ids = [id for (id,) in db.execute("select id from paid")]
        found = app.check(output=None, results=lambda: db.execute("select id from paid"), over_http={"results": ids})
        assert found == outcome(has_bug, "lost")
        assert "early" in app.answer["not_checked"]
        assert app.check(output=None, results={"rows": len(ids)}, final={"rows": COUNT}) == outcome(
            has_bug, "wrong-value"
        )


def test_results_taken_before_the_application_finished_decide_nothing(app: Bench) -> None:
    app.feed()
    app.work(lambda record: [], commits="first")
    assert app.check(output=None, results=[]) == ("UNKNOWN", set())


@pytest.mark.full
@both
def test_binary_values_and_headers(app: Bench, has_bug: bool) -> None:
    values = [base64.b64encode(bytes([0xFF, 0, n])).decode() for n in range(3)]
    response = app.post("/records", topic=app.source, values=values, encoding="base64", headers={"id": "{n}"})
    assert response.status_code == 202
    app.run(eventually(lambda: _has(app, 3), 60))
    app.feed(first=4, count=2, value=lambda n: bytes([0xFF, 0, n - 1]), headers={"id": "{n}"})

    def process(record: Any) -> Outputs:
        assert (record.value, list(record.headers)) == (
            bytes([0xFF, 0, record.offset]),
            [("id", b"%d" % (record.offset + 1))],
        )
        return [(app.out, record.key, b"\xfe\0\1" if has_bug and record.offset == 1 else record.value)]

    app.work(process)
    assert app.check() == outcome(has_bug, "lost", "invented")


async def _has(app: Bench, count: int) -> bool:
    return await Topic(app.cluster.bootstrap_servers, app.source).read_on() == count


@pytest.mark.full
@both
def test_an_input_whose_beginning_was_deleted(app: Bench, has_bug: bool) -> None:
    async def delete() -> None:
        async with administered(app.cluster.bootstrap_servers) as admin:
            await admin.delete_records({TopicPartition(app.source, 0): RecordsToDelete(5)})

    app.feed()
    app.work(lambda record: [] if has_bug and record.value == b"9" else app.copy(record))
    app.run(delete())
    assert app.check() == outcome(has_bug, "lost")
    assert "deleted" in app.answer["not_checked"]["invented"]


@pytest.mark.full
@pytest.mark.parametrize(
    ("path", "body", "says"),
    [
        ("/verdict", {"input": "idle0"}, "either the output topics"),
        ("/verdict", {"input": [], "output": "idle1"}, "at least one input"),
        ("/verdict", {"input": "idle0", "output": "idle1", "expect": {"idle2": []}}, "no output topic 'idle2'"),
        ("/verdict", {"input": "idle0", "output": "idle1", "final": {}, "final_value": "total"}, "not by 'total'"),
        ("/records", {"topic": "idle0", "keys": 0}, "at least 1"),
        ("/records", {"topic": "idle0", "keys": 3, "key": "one"}, "requires a {k}"),
        ("/records", {"topic": "idle0", "value": "same"}, "must contain {n}"),
        ("/records", {"topic": "idle0", "values": ["?"], "encoding": "base64"}, "not base64"),
    ],
)
def test_a_bad_request_names_its_cause(app: Bench, path: str, body: dict[str, Any], says: str) -> None:
    response = app.post(path, **body)
    assert (response.status_code, says in response.json()["error"]) == (400, True), response.text
