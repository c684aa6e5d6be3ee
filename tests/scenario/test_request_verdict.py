"""The verdict on an application that receives numbered requests."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest

from seatrial.api import Failed
from seatrial.env import RealClock
from seatrial.history import FaultEvent, OpType
from seatrial.scenario.errors import CheckFailed
from seatrial.scenario.feed import Feed
from seatrial.scenario.request_feed import RequestFeed, Sent
from seatrial.scenario.request_verdict import judge_requests
from seatrial.scenario.run_records import HistoryHandle, Records

SECOND = 10**9
OUTCOMES = {"+": OpType.OK, "-": OpType.FAIL, "?": OpType.INFO}


def judged(outcomes, effects, *, fault_at=1.5, bit=True):
    sent = {n: Sent(n * SECOND, n * SECOND + 1, OUTCOMES[sign], "why") for n, sign in enumerate(outcomes, 1)}
    fault = {"id": 1, "fault": "kill", "description": "kill node 1", "time_ns": int(fault_at * SECOND)}
    faults = [FaultEvent(type="inject", **fault), FaultEvent(type="heal", bit=bit, evidence={"note": "TLS"}, **fault)]
    return judge_requests(sent, Counter(map(str, effects)), faults, exactly_once=True)


def test_a_request_of_unknown_outcome_may_be_applied_or_not():
    verdict = judged("+??-+", [1, 2, 5])
    assert verdict.validity.name == "VALID"
    assert verdict.reason == "2 of 5 requests acknowledged; the longest recovery took 3.5 s"


def test_the_verdict_names_and_counts_every_wrong_request():
    verdict = judged("+?-" + "+" * 100, [2, 2, 3, *range(4, 104), *range(4, 104)])
    assert verdict.stats["requests"] == {"lost": [1], "duplicated": [2, *range(4, 104)], "rejected-but-applied": [3]}
    assert "request 2, sent at 2.000 s, was applied 2 times" in str(CheckFailed([verdict]))
    assert str(CheckFailed([verdict])).endswith("and 98 more")


@pytest.mark.parametrize(
    ("verdict", "reason"),
    [
        (judged("??", []), "no request was acknowledged; the last error: why"),
        (judged("+??", [1]), "no request that was sent after 'kill node 1' began"),
        (judged("++", [1, 2], bit=False), "no kill had an observable effect: TLS"),
        (judged("++", [1, 2], fault_at=9), "no kill was injected while requests were being sent"),
        (judged("++", ["p-1", "p-2"]), "must return request numbers, not 'p-1'"),
    ],
)
def test_a_test_that_proves_nothing_is_unknown(verdict, reason):
    assert verdict.validity.name == "UNKNOWN" and reason in verdict.reason


def outcomes_of(**arguments):
    async def feed():
        feed = RequestFeed(Records(RealClock()).now_ns)
        await (await feed.sending(Feed(rate=1000, **arguments)))
        return "".join("+-?"[[*OUTCOMES.values()].index(feed.sent[number].outcome)] for number in sorted(feed.sent))

    return asyncio.run(feed())


def test_a_function_rejects_a_request_only_by_saying_so():
    def pay(number):
        if number > 2:
            raise (Failed if number == 3 else OSError)("no")
        return None if number == 1 else False

    assert outcomes_of(topic=pay, count=4) == "+--?"


@pytest.mark.slow
def test_an_http_status_decides_the_outcome():
    class Statuses(BaseHTTPRequestHandler):
        def do_PUT(self):
            assert self.headers["content-type"] == "application/json"
            self.send_response_only((204, 409, 500, 503)[int(self.rfile.read(3)[1:2]) - 1])
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Statuses) as server:
        Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            arguments = {"topic": f"http://127.0.0.1:{server.server_port}", "method": "PUT", "value": "[{n}]"}
            assert outcomes_of(**arguments, count=4) == "+-??"
            assert outcomes_of(**arguments, count=4, rejected=[503]) == "+??-"
        finally:
            server.shutdown()


def test_threads_can_record_operations():
    history = HistoryHandle(Records(RealClock()))

    def client(name):
        for number in range(2000):
            with history.record("write", key=name, value=number, client=name) as operation:
                operation.ok()

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(client, "abcd"))
    assert [op.index for op in history.ops] == list(range(16_000))


@pytest.mark.parametrize(("fault", "validity"), [("kill", "VALID"), ("drop-response", "UNKNOWN")])
def test_a_fault_that_is_still_active_counts_only_if_its_effect_is_certain(fault, validity):
    began = FaultEvent(type="inject", id=1, fault=fault, description="", time_ns=0)
    verdict = judge_requests({1: Sent(1, 2, OpType.OK)}, {"1": 1}, [began], exactly_once=True)
    assert verdict.validity.name == validity
