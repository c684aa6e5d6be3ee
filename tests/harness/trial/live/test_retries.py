"""The deliberate retry, against an HTTP store that keeps, forgets or expires its sessions."""

import asyncio

import httpx
import pytest

from seatrial.checkers.recovery_audit import AuditRecord, verdict_of_audit
from seatrial.env import Rng
from seatrial.harness.cluster.node import Node
from seatrial.harness.trial.live.retries import RetryCheck
from seatrial.harness.workloads.detect_protocol import Dialect
from seatrial.harness.workloads.kv_register import KvWorkload

NODES = [Node(id=node, http=f"http://127.0.0.{node}:1", sessions=True) for node in (1, 2)]


def anomalies_of(check):
    return verdict_of_audit(AuditRecord(retries=check.observed)).anomalies


class Store:
    def __init__(self):
        self.values = {}
        self.sessions = {}

    def respond(self, request):
        if request.url.host == "127.0.0.1":
            return httpx.Response(503, json={"error": "not the leader", "definite": True})
        if request.method == "GET":
            return httpx.Response(200, content=self.values[request.url.path])
        session = request.headers["Seatrial-Client-Id"], request.headers["Seatrial-Sequence"]
        if session not in self.sessions:
            self.values[request.url.path] = request.content
            self.sessions[session] = 200
        return httpx.Response(self.sessions[session], json={"definite": True})


@pytest.mark.parametrize(
    ("after_failover", "expected"),
    [(dict, []), (lambda sessions: dict.fromkeys(sessions, 409), []), (lambda _: {}, ["retry-applied-twice"])],
    ids=["keeps", "expires", "forgets"],
)
def test_only_a_retry_that_is_applied_again_is_an_anomaly(after_failover, expected):
    store = Store()
    transport = httpx.MockTransport(store.respond)
    workload = KvWorkload(dialect=Dialect.SEATRIAL, open_http=lambda: httpx.AsyncClient(transport=transport))
    workload.generator(Rng(1))

    async def retried():
        check = RetryCheck(workload, NODES, Rng(1), lambda: 0)
        await check.prepare()
        store.sessions = after_failover(store.sessions)
        await check.retry("a failover")
        return check

    check = asyncio.run(retried())
    assert len(check.observed) == 1
    assert [anomaly.name for anomaly in anomalies_of(check)] == expected


def test_a_session_that_is_forgotten_only_in_a_later_episode_is_noticed():
    store = Store()
    transport = httpx.MockTransport(store.respond)
    workload = KvWorkload(dialect=Dialect.SEATRIAL, open_http=lambda: httpx.AsyncClient(transport=transport))
    workload.generator(Rng(1))

    async def two_episodes():
        check = RetryCheck(workload, NODES, Rng(1), lambda: 0)
        await check.prepare()
        await check.retry("the first")
        store.sessions = {}
        await check.prepare()
        await check.retry("the second")
        return check

    (anomaly,) = anomalies_of(asyncio.run(two_episodes()))
    assert anomaly.message.startswith("after the second")
