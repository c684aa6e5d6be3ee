"""The verdict on an application that receives numbered requests."""

import asyncio
import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from types import SimpleNamespace
from uuid import UUID

import pytest

from seatrial.api import Failed
from seatrial.applications.conditions import CommittedTransactions, missed_transactions, quoted
from seatrial.applications.feed import Feed, number_in
from seatrial.applications.requests import feed as request_feed
from seatrial.applications.requests import results as request_results
from seatrial.applications.requests import verdict as request_verdict
from seatrial.applications.requests.feed import RequestFeed, Sent
from seatrial.applications.requests.findings import (
    WAYS,
    Commit,
    ExplorationLog,
    Explored,
    RequestExperiment,
    judge_exploration,
    ways_named,
)
from seatrial.applications.requests.results import Effects, ObservedEffects
from seatrial.applications.requests.verdict import check_requests, judge_requests
from seatrial.applications.shape import Shape
from seatrial.env import RealClock
from seatrial.harness.cluster.database_proxies import DatabaseProxy
from seatrial.harness.proxy.postgres import DIALECT
from seatrial.harness.proxy.proxy import Proxy
from seatrial.harness.proxy.sql_text import Transaction, statements_of
from seatrial.harness.scripted.errors import CheckFailed
from seatrial.harness.scripted.run_records import HistoryHandle, Records
from seatrial.history import FaultEvent, OpType

SECOND = 10**9
OUTCOMES = {"+": OpType.OK, "-": OpType.FAIL, "?": OpType.INFO}


def requests(outcomes, attempts=1):
    return {n: Sent(n * SECOND, n * SECOND + 1, OUTCOMES[sign], "why", attempts) for n, sign in enumerate(outcomes, 1)}


def judged(outcomes, effects, *, fault_at=1.5, bit=True, **arguments):
    sent = requests(outcomes)
    fault = {"id": 1, "fault": "kill", "description": "kill node 1", "time_ns": int(fault_at * SECOND)}
    faults = [FaultEvent(type="inject", **fault), FaultEvent(type="heal", bit=bit, evidence={"note": "TLS"}, **fault)]
    return judge_requests(sent, Counter(map(str, effects)), faults, **{"exactly_once": True, **arguments})


def test_a_request_of_unknown_outcome_may_be_applied_or_not():
    verdict = judged("+??-+", [1, 2, 5])
    assert verdict.validity.name == "VALID"
    assert verdict.reason == "2 of 5 requests acknowledged; the longest recovery took 3.5 s"


def test_the_verdict_names_and_counts_every_wrong_request():
    verdict = judged("+?-" + "+" * 100, [2, 2, 3, *range(4, 104), *range(4, 104)])
    assert verdict.stats["requests"] == {"lost": [1], "duplicated": [2, *range(4, 104)], "rejected-but-applied": [3]}
    assert "request 2, sent at 2.000 s, was applied 2 times" in str(CheckFailed([verdict]))
    assert str(CheckFailed([verdict])).endswith("and 98 more")
    assert [one.detail for one in verdict.anomalies[:2]] == [{"request": 1, "first_ns": SECOND + 1}, {"request": 2}]


@pytest.mark.parametrize(
    ("judge", "reason"),
    [
        (partial(judged, "??", []), "no request was acknowledged; the last error: why"),
        (partial(judged, "+??", [1]), "no request that was sent after 'kill node 1' began"),
        (partial(judged, "++", [1, 2], bit=False), "no kill had an observable effect: TLS"),
        (partial(judged, "++", [1, 2], fault_at=9), "no kill was injected while requests were being sent"),
        (partial(judged, "++", [1, 2], kinds=["pause"]), "no pause was injected"),
        (partial(judged, "++", [1], pending=3), "`pending` is still 3, with no effect yet for 1 acknowledged request:"),
        (partial(judged, "++", [1, 2], pending=1), "`pending` is still 1:"),
        (partial(judged, "++", ["p-1", "p-2"]), "must return request numbers, not 'p-1'"),
    ],
)
def test_a_test_that_proves_nothing_is_unknown(judge, reason):
    verdict = judge()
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
            assert outcomes_of(**arguments, count=4, acknowledged=[409]) == "++??"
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


def test_a_fault_that_ended_before_the_first_request_is_not_required():
    assert judged("++", [1, 2], fault_at=0.5, bit=False).validity.name == "VALID"


def test_the_figures_count_each_outcome_and_the_effects_of_unknown_requests():
    verdict = judged("+?-++", [1, 4, 4, 5, 77, 77, 78], exactly_once=False)
    figures = {
        "inputs": 5,
        "outputs": 4,
        "never_sent": 3,
        "acknowledged": 3,
        "rejected": 1,
        "unknown": 1,
        "repeated": 0,
    }
    assert verdict.validity.name == "VALID" and figures.items() <= verdict.stats.items()
    assert verdict.reason.endswith("3 effects of requests that were never sent")
    assert [*verdict.stats["not_checked"]] == ["duplicated"]
    assert verdict.stats["stood_still_ms"] == {"kill node 1": 2500}


@pytest.mark.parametrize(("attempts", "outcome"), [("+", "+"), ("-", "-"), ("??+", "+"), ("???", "?"), ("?-", "?")])
def test_a_request_is_repeated_only_while_its_outcome_is_unknown(attempts, outcome, monkeypatch):
    monkeypatch.setattr(request_feed, "BACKOFF_S", 0)
    left = [*attempts, "unused"]

    async def pay(number):
        return {"+": True, "-": False}[left.pop(0)]

    assert (outcomes_of(topic=pay, count=1, retries=2), left) == (outcome, ["unused"])


@pytest.mark.parametrize(
    ("readings", "anomalies"),
    [
        ([(None, [1, 2]), (None, [1, 2]), (None, [1, 2, 2])], ["duplicated"]),
        ([(None, [1, 1]), (None, [1, 1, 2])], ["duplicated"]),
        ([(1, [1, 1, 2]), (0, [1, 1, 2, 2])], ["duplicated", "duplicated"]),
        ([(1, [1]), (1, [1]), (0, [1]), (0, [1])], ["lost"]),
        ([(1, [1]), (0, [1, 2]), (0, [1, 2])], []),
    ],
)
@pytest.mark.parametrize("attempts", [1, 2])
def test_the_check_waits_for_late_effects(readings, anomalies, attempts, monkeypatch):
    monkeypatch.setattr(request_results, "PAUSE_S", 0)
    monkeypatch.setattr(request_results, "IDLE_S", 0)
    left = [*readings]
    pending = None if readings[0][0] is None else lambda: left[0][0]
    shape = Shape.of(None, None, None, results=lambda: left.pop(0)[1], pending=pending, settle_s=100)
    feed = RequestFeed(lambda: 0)
    feed.sent = requests("++", attempts)
    verdict = asyncio.run(
        check_requests(SimpleNamespace(database_proxies=[]), feed, [], shape, (), CommittedTransactions([]))
    )
    assert [anomaly.name for anomaly in verdict.anomalies] == anomalies and not left and feed.is_checked
    assert verdict.stats["not_checked"] == ({"repeats": "`feed` has no `retries`"} if attempts == 1 else {})
    assert ("repeats were not tested" in verdict.reason) == (attempts == 1 and not anomalies)
    assert all(("repeated by the client" in one.message) == (attempts > 1) for one in verdict.anomalies)


@pytest.mark.parametrize(
    ("hits", "ignore", "missed"),
    [
        ([("drop-response", ["a; b", "c"]), ("drop-response", ["d", "SET k"])], [], ""),
        ([("drop-response", ["a", "c", "d"])], ["set K"], "no drop-response hit `a; b`"),
        ([("request-error", ["a", "c", "d"])], [], ""),
        ([("request-error", ["b", "c", "d"])], [], "no request-error hit `a; b`"),
        ([("drop-request", ["d"])], [], "no drop-request hit `a; b`, `c`, `SET k`"),
        ([("request-error", "acd"), ("drop-request", [])], [], "no drop-request hit `a; b`, `c`, `d` and 1 more"),
    ],
)
def test_each_kind_of_commit_fault_must_hit_each_transaction(hits, ignore, missed):
    common = {"type": "heal", "id": 1, "description": "", "time_ns": 0}
    faults = [
        FaultEvent(fault=kind, evidence={"transactions": dict.fromkeys(names, 1)}, **common) for kind, names in hits
    ]
    sql = ["a; b", "c", "d"]
    assert missed_transactions(faults, [*sql, "SET k"], sql, ignore).partition(":")[0] == missed


PAY = Commit("INSERT INTO payments")
EXPERIMENTS = {1: RequestExperiment(PAY, WAYS[0]), 2: RequestExperiment(PAY, WAYS[5])}


def explored(effects, pending=None, sent=None, is_query=True, **observed):
    log = ExplorationLog(**{"commits": [PAY], "experiments": EXPERIMENTS, "left_work": [EXPERIMENTS[2]], **observed})
    outcome = ObservedEffects([Effects(Counter(map(str, effects)), is_query)], pending)
    return judge_exploration(Explored(log, sent or requests("+++"), outcome), [])


@pytest.mark.parametrize(
    ("effects", "observed", "validity", "reason"),
    [
        ([1, 2, 3], {"works_in_background": True}, "VALID", "2 faults at 1 commit"),
        ([1, 2, 3], {"untested": {"kills": "why"}}, "VALID", "kills were not tested (why)"),
        ([1, 3], {}, "INVALID", ""),
        ([1, 3], {"works_in_background": True, "pending": 0}, "INVALID", ""),
        ([1, 3], {"works_in_background": True}, "UNKNOWN", "has no effect yet: give `pending`"),
        ([1, 3], {"pending": 1}, "UNKNOWN", "has no effect yet; `pending` is still 1"),
        ([1, 2, 3], {"pending": 1}, "UNKNOWN", "`pending` is still 1"),
        ([1, 2, 3], {"unreadable": 1}, "UNKNOWN", "disable TLS"),
        ([1, 2, 3], {"experiments": {}}, "UNKNOWN", "no fault hit"),
        ([1, 2, 3], {"problems": ["missed"]}, "UNKNOWN", "missed"),
    ],
)
def test_an_exploration_tells_lost_work_from_pending_work(effects, observed, validity, reason):
    verdict = explored(effects, **observed)
    assert verdict.validity.name == validity and reason in verdict.reason
    assert len(verdict.stats["notes"]) == observed.get("pending", 0)


def test_a_finding_names_the_statement_the_faults_and_the_fix():
    verdict = explored([1, 1, 2, 2], problems=["missed"])
    lost, duplicated = verdict.anomalies
    assert lost.message.startswith("without a fault of its own, request 3 was acknowledged, but has no effect. Ack")
    assert duplicated.message.startswith(
        "after the response to `INSERT INTO payments` was lost, request 1 was applied 2 times. Store the request's key"
    )
    assert (duplicated.detail["faults"], verdict.stats["notes"]) == (["drop-response", "kill-after"], ["missed"])
    assert verdict.stats["duplicated"] == 2
    in_redis = explored([1, 1, 2, 3], experiments={1: RequestExperiment(Commit("RPUSH a", 2, is_sql=False), WAYS[1])})
    assert "`RPUSH a` (number 3)" in in_redis.anomalies[0].message and "script" in in_redis.anomalies[0].message


def test_the_faults_of_an_exploration_are_chosen_by_name():
    assert ways_named([]) == ways_named(["all"]) == [*WAYS]
    assert [way.name for way in ways_named(["kill", "drop-request"])] == ["drop-request", "kill-before", "kill-after"]
    with pytest.raises(ValueError, match="power"):
        ways_named(["power"])


def test_only_the_commits_since_the_first_request_must_be_hit():
    class Server(dict):
        """Real proxies by name, without the HTTP API in between."""

        async def watch_commits(self, proxy, is_on):
            self[proxy].watch_commits(is_on=is_on)

        async def counters(self, proxy):
            return self[proxy].counters.as_json()

    unused = dict.fromkeys(("listen", "upstream", "rng", "events", "segments", "callers", "sources"))

    async def check(kind):
        server = Server({name: Proxy(name=name, protocol=name, **unused) for name in ("postgres", "redis")})
        server["postgres"].counters.commits["earlier"] = 1
        proxies = [DatabaseProxy(server=server, name=name, protocol=name) for name in server]
        coverage = CommittedTransactions(proxies)
        await coverage.begin()
        for name, proxy in server.items():
            proxy.counters.commits[f"in {name}"] = int(proxy.counts_commits)
        fault = {"id": 1, "fault": kind, "description": ""}
        evidence = {} if kind == "kill" else {"transactions": {"other": 1}}
        faults = [
            FaultEvent(type="inject", time_ns=0, **fault),
            FaultEvent(type="heal", time_ns=2 * SECOND, bit=True, evidence=evidence, **fault),
        ]
        feed = RequestFeed(lambda: 0)
        feed.sent = requests("+")
        shape = Shape.of(None, None, None, results=[1])
        verdict = await check_requests(SimpleNamespace(database_proxies=proxies), feed, faults, shape, (), coverage)
        assert not server["redis"].counts_commits and verdict.stats["stood_still_ms"]
        return verdict.reason

    assert asyncio.run(check("drop-request")).startswith("no drop-request hit `in postgres`, `in redis`:")
    assert asyncio.run(check("request-error")).startswith("no request-error hit `in postgres`:")
    assert "single commits were not tested" in asyncio.run(check("kill"))


def with_second(**fields):
    return requests("+++") | {2: Sent(2 * SECOND, 2 * SECOND + 1, error="HTTP 409", attempts=7, **fields)}


@pytest.mark.parametrize(
    ("effects", "is_abandoned", "pending", "validity"),
    [
        ([1, 3], True, None, "INVALID"),
        ([1, 2, 3], True, None, "VALID"),
        ([1, 3], False, 0, "VALID"),
        ([1, 3], True, 1, "UNKNOWN"),
    ],
)
def test_a_request_that_keeps_failing_must_have_its_effect(effects, is_abandoned, pending, validity):
    verdict = explored(effects, pending, with_second(is_abandoned=is_abandoned))
    assert verdict.validity.name == validity
    assert verdict.stats["anomalies"] == ({"never-completes": 1} if validity == "INVALID" else {})


@pytest.mark.parametrize(
    ("responses", "validity"),
    [
        ([OSError, False, False], "INVALID"),
        ([OSError, False, True], "VALID"),
        ([OSError, False, OSError], "UNKNOWN"),
        ([False], "VALID"),
    ],
)
def test_the_check_of_a_feed_repeats_a_request_whose_repeat_was_refused(responses, validity, monkeypatch):
    monkeypatch.setattr(request_feed, "BACKOFF_S", 0)
    monkeypatch.setattr(request_verdict, "COMPLETION_S_MIN", 0)
    left, paid = [*responses], []

    async def pay(number):
        response = left.pop(0) if number == 1 else True
        if response is OSError:
            raise OSError
        paid.extend([number] * response)
        return response

    async def check():
        feed = RequestFeed(Records(RealClock()).now_ns)
        await (await feed.sending(Feed(pay, count=2, rate=1000, retries=3)))
        shape = Shape.of(None, None, None, results=lambda: paid, settle_s=0)
        return await check_requests(
            SimpleNamespace(database_proxies=[]), feed, [], shape, (), CommittedTransactions([])
        )

    assert (asyncio.run(check()).validity.name, left) == (validity, [])


@pytest.mark.parametrize(
    ("numbers", "validity"), [([], "VALID"), ([1, 2, 3], "INVALID"), ([1, 2], "UNKNOWN"), ([None], "UNKNOWN")]
)
def test_an_effect_without_a_request_is_a_finding_once_it_is_reproduced(numbers, validity):
    experiments = dict.fromkeys([1, 2, 3], EXPERIMENTS[1])
    verdict = explored([1, 2, 3], experiments=experiments, strays=[("null", number) for number in numbers])
    assert verdict.validity.name == validity
    assert [one.name for one in verdict.anomalies] == ["stray-effect"] * (validity == "INVALID")


def test_a_broken_invariant_names_the_fault_after_which_it_never_held_again():
    (anomaly,) = explored([1, 2, 3], violation="off by 5", violated_since=2).anomalies
    assert anomaly.name == "check-failed" and anomaly.detail["faults"] == ["kill-after"]
    assert "off by 5" in anomaly.message
    assert explored([1, 2, 3], pending=1, violation="off by 5", violated_since=2).validity.name == "UNKNOWN"


def test_every_cause_of_a_missing_effect_is_named_with_the_way_to_decide_it():
    experiments = {1: RequestExperiment(PAY, WAYS[1]), 2: RequestExperiment(Commit("DELETE FROM jobs"), WAYS[0])}
    reason = explored([3], experiments=experiments, works_in_background=True, late_commits=["UPDATE a"]).reason
    assert "`INSERT INTO payments` did not reach" in reason and "`DELETE FROM jobs` was lost" in reason
    assert "`UPDATE a` commits after the response" in reason and reason.endswith("`--pending 0` if there are none")


@pytest.mark.parametrize(
    ("way", "is_query", "fix"),
    [
        (WAYS[1], False, "^A rollback does not undo"),
        (WAYS[0], False, "^Store.*also send the key with it.$"),
        (WAYS[1], True, "^Store.*as its effect.$"),
    ],
)
def test_the_advice_fits_the_place_of_the_effect(way, is_query, fix):
    (anomaly,) = explored([1, 1, 2, 3], is_query=is_query, experiments={1: RequestExperiment(PAY, way)}).anomalies
    assert re.search(fix, anomaly.detail["fix"])


def test_a_uuid_is_distinct_for_each_request_and_leads_back_to_it():
    records = list(Feed("http://a/{uuid}", count=50, headers={"Key": "{uuid}"}).records())
    keys = [record.headers[0][1].decode() for record in records]
    assert [record.key.decode() for record in records] == [f"http://a/{key}" for key in keys]
    assert len({key[:8] for key in keys}) == 50 and {UUID(key).version for key in keys} == {4}
    assert [number_in(key.upper()) for key in keys] == [str(number) for number in range(1, 51)]
    assert number_in(foreign := str(UUID(int=1))) == foreign and records[0].value is None


COLUMNS = ", ".join(f'"shop_order"."column{letter}"' for letter in "abcdefghijklmnopqrstuvwxyz")


@pytest.mark.parametrize(
    ("sql", "shown"),
    [
        ("INSERT INTO payments VALUES (1)", "INSERT INTO payments VALUES (?)"),
        (f"insert into a({COLUMNS}) values (1) on conflict (b) do update set c = 1", "insert into a …"),
        (f'SELECT {COLUMNS} FROM "a" JOIN b ON c FOR UPDATE SKIP LOCKED', 'SELECT … FROM "a" … JOIN b …'),
        (f"WITH x AS (DELETE FROM a RETURNING {COLUMNS}) UPDATE b SET c = 1", "WITH … DELETE FROM a … UPDATE b …"),
    ],
)
def test_a_long_statement_is_shown_by_its_verbs_and_tables(sql, shown):
    transaction = Transaction()
    transaction.add(*statements_of(sql.encode(), DIALECT))
    assert quoted(transaction.name) == f"`{shown}`"
