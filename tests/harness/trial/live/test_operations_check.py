"""The checks of declared operations, against replicas in memory and in virtual time."""

import asyncio
from copy import deepcopy
from itertools import count

import httpx
import pytest

from seatrial.api import Client, Driver, Evidence, Failed, Node, operation
from seatrial.checkers.assumed import check_if_assumed
from seatrial.checkers.operations import Operations
from seatrial.checkers.problems import OmissionKind
from seatrial.env import RealClock, Rng
from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.cluster.driver_calls import ask, fetch
from seatrial.harness.operations.operations_workload import OperationsWorkload
from seatrial.harness.trial.live.collected import Collected
from seatrial.harness.trial.live.operations_check import OperationsCheck
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import FaultEvent, History
from seatrial.sim import simulate

NODES = [Node(id=node) for node in (1, 2, 3)]


def now():
    return asyncio.get_running_loop().time()


class Store:
    """Tables on three replicas. `extra` adds fields to an answer."""

    def __init__(self, *, extra=lambda node: {}, ignore=(), survives=("kill",), grows=(), resets=False):
        self.replicas = {node.id: {} for node in NODES}
        self.has_engine = False
        self.driver = type("Tables", (Driver,), {"survives_on_all_nodes": survives})()
        self.extra, self.purge_s, self.snapshot_s = extra, 0, 0
        self.purge_forgets, self.purged = False, set()
        store = self

        class Tables(Client):
            @operation()
            async def create(self, key, value):
                for tables in store.replicas.values():
                    tables.setdefault(key, {"rows": [], "next": 1})

            @operation()
            async def add_row(self, key, value):
                for table in store.copies(key):
                    table["rows"].append(value)
                    table["next"] += 1
                return {"next": table["next"]}

            @operation(resets=resets)
            async def purge(self, key, value):
                store.purged.add(key)
                await asyncio.sleep(store.purge_s)
                for table in store.copies(key):
                    table["rows"].clear()
                    table["next"] = 1 if store.purge_forgets else table["next"]

            @operation(reads=True, ignore=ignore, grows=grows)
            async def describe(self, key):
                table = store.replicas[self.node.id].get(key)
                return table and deepcopy(table) | store.extra(self.node.id)

        self.workload = OperationsWorkload(kind=Tables, open_http=LeanHttp)

    def copies(self, key):
        if key not in self.replicas[1]:
            raise Failed("no such table")
        return [tables[key] for tables in self.replicas.values()]

    async def maintain(self, operation, node, timeout):
        await asyncio.sleep(min(self.snapshot_s, 2))
        if self.snapshot_s > 2:
            raise NoAnswer("no response") from TimeoutError()

    def forget_counters(self, *nodes):
        for node in nodes:
            for table in self.replicas[node].values():
                table["next"] = 1

    def after(self, fault, events=()):
        """Run two episodes, of which the second has this fault. Return the verdict, omissions and ignored parts."""
        collected = Collected(recorder=None)

        async def run(_):
            collected.recorder = Recorder(RealClock())  # It must start in virtual time.
            await self.workload.setup(NODES, timeout=5)
            check = OperationsCheck(self, [self.workload], NODES, collected, Rng(1), timeout=30, advice="wait longer")
            await check.prepare_episode()
            await check.prepare_episode()
            await check.check()
            await asyncio.sleep(40)
            fault(self)
            for event in events:
                check.on_fault(event)
            await check.prepare_episode()
            await check.check(is_final=True)

        simulate(run, seed=1)
        checker, evidence = Operations(collected.observed.operations), Evidence(history=History())
        verdict, omissions, *_ = check_if_assumed(checker, evidence)
        fields = [entry for entry in checker.account(evidence, verdict) if entry.kind is OmissionKind.FIELD]
        return verdict, omissions, [field.text.removeprefix("not compared: ") for field in fields]


def names_in(verdict):
    return [anomaly.name for anomaly in verdict.anomalies]


def test_a_sound_store_passes_with_every_field_compared():
    verdict, omissions, ignored = Store().after(lambda store: None)
    assert verdict.stats["compared"] and verdict.stats["recalled"]
    assert not (verdict.anomalies or omissions or ignored)


def test_a_replica_that_differs_is_shown_with_both_answers_and_their_difference():
    store = Store(extra=lambda node: {"node": node, "time": now()})
    verdict, _, ignored = store.after(lambda store: store.forget_counters(3))
    (anomaly,) = verdict.anomalies
    assert (anomaly.name, anomaly.detail["nodes"], anomaly.detail["paths"]) == ("different-answers", [1, 3], ["next"])
    assert f"next differs ({anomaly.detail['answers'][0]['next']} and 1)" in anomaly.message
    assert "node" in ignored[0]


def test_a_replica_may_lag():
    def lag(store):
        end = now() + 20
        store.extra = lambda node: {"loading": True} if node == 3 and now() < end else {}

    verdict, _, ignored = Store().after(lag)
    assert not (verdict.anomalies or ignored)


def test_a_field_that_begins_to_vary_later_is_reported_as_ignored():
    def count_requests(store, numbers=count()):  # noqa: B008
        store.extra = lambda node: {"requests": next(numbers)}

    verdict, _, ignored = Store().after(count_requests)
    assert not verdict.anomalies
    assert ignored == ["requests of describe, which differed without a fault"]


@pytest.mark.parametrize(("ignore", "names"), [((), ["different-answers"]), (["stats"], [])])
def test_a_field_that_a_restart_changes_can_be_declared(ignore, names):
    store = Store(extra=lambda node: {"stats": {"starts": 1}}, ignore=ignore)
    verdict, _, _ = store.after(lambda store: vars(store).update(extra=lambda node: {"stats": {"starts": node}}))
    assert names_in(verdict) == names


def test_the_order_of_a_list_is_reported_and_not_compared():
    verdict, _, ignored = Store(extra=lambda node: {"peers": [1, 2] if node == 1 else [2, 1]}).after(lambda _: None)
    assert (names_in(verdict), ignored) == ([], ["the order of peers of describe, which differed without a fault"])


@pytest.mark.parametrize(("survives", "names"), [(("kill",), ["answer-changed"]), ((), [])])
def test_answers_must_survive_only_if_the_system_claims_durability(survives, names):
    verdict, omissions, _ = Store(survives=survives).after(lambda store: store.forget_counters(1, 2, 3))
    assert (names_in(verdict), bool(omissions)) == (names, not survives)


@pytest.mark.parametrize(
    ("declared", "forgets", "names"),
    [
        ({"grows": ["next"]}, True, ["answer-changed"]),
        ({"grows": ["next"]}, False, []),
        ({"grows": ["next"], "resets": True}, True, []),
        ({}, True, []),
    ],
)
def test_a_declared_counter_may_fall_only_after_a_change_that_resets_it(declared, forgets, names):
    verdict, _, _ = Store(**declared).after(lambda store: vars(store).update(purge_forgets=forgets))
    assert names_in(verdict) == names
    assert all("next differs" in anomaly.message for anomaly in verdict.anomalies)


@pytest.mark.parametrize("resets", [True, False])
def test_old_keys_are_reset_if_a_change_can_and_that_is_no_anomaly(resets):
    store = Store(resets=resets)
    assert not store.after(lambda store: None)[0].anomalies
    assert ("n2" in store.purged) == resets  # No random change gets the first key.


@pytest.mark.full
def test_a_lost_table_and_a_fallen_counter_are_different_problems():
    def lose_tables(store):
        store.replicas = {node.id: {} for node in NODES}

    faults = (lose_tables, lambda store: store.forget_counters(1, 2, 3))
    errors = [Store(grows=["next"]).after(fault)[0].anomalies[0].detail["error"] for fault in faults]
    assert errors == ["describe is gone", "describe: next"]


def test_a_counter_may_be_low_while_all_nodes_recover():
    def replay_logs(store):
        for table in (table for tables in store.replicas.values() for table in tables.values()):
            asyncio.get_running_loop().call_later(20, table.update, {"next": table["next"]})
            table["next"] = 0

    assert not Store(grows=["next"]).after(replay_logs)[0].anomalies


def test_a_changed_answer_is_dated_from_the_earlier_one_so_that_the_faults_between_can_explain_it():
    (anomaly,) = Store().after(lambda store: store.forget_counters(1, 2, 3))[0].anomalies
    assert anomaly.detail["last_ns"] - anomaly.detail["first_ns"] >= 40e9


@pytest.mark.parametrize(("seconds", "names"), [(10, []), (1000, ["request-hangs"])])
def test_a_request_may_be_slow_but_must_end(seconds, names):
    verdict, _, _ = Store().after(lambda store: vars(store).update(purge_s=seconds))
    assert (names_in(verdict), verdict.stats["repeated"]) == (names, 1)


@pytest.mark.slow
@pytest.mark.parametrize(("objects", "seconds", "hangs"), [(30, 65, False), (30, 1000, True), (8, 65, True)])
def test_a_request_gets_more_time_in_a_cohort_with_more_objects(objects, seconds, hangs):
    store = Store()
    store.workload.objects = objects
    verdict, _, _ = store.after(lambda store: vars(store).update(purge_s=seconds))
    assert verdict.stats["repeated"]
    assert names_in(verdict) == ["request-hangs"] * hangs


def test_a_request_that_is_lost_while_its_shard_recovers_does_not_hang():
    def drop_purges_for_a_while(store):
        store.purge_s = 1000
        asyncio.get_running_loop().call_later(20, setattr, store, "purge_s", 0)

    verdict, _, _ = Store().after(drop_purges_for_a_while)
    assert (names_in(verdict), verdict.stats["repeated"]) == ([], 1)


@pytest.mark.parametrize(("seconds", "names"), [(1, []), (1000, ["request-hangs"])])
def test_maintenance_that_timed_out_must_end_in_the_healthy_cluster(seconds, names):
    evidence = {"unanswered": {"snapshot": 2}}
    heal = FaultEvent(time_ns=0, type="heal", id=0, fault="maintenance", description="", evidence=evidence)
    verdict, _, _ = Store().after(lambda store: vars(store).update(snapshot_s=seconds), [heal])
    assert (names_in(verdict), verdict.stats["repeated"]) == (names, 1)


@pytest.mark.parametrize(
    ("seconds", "has_engine", "is_allowed", "hangs"),
    [
        (400, True, False, False),
        (10**6, True, False, True),
        (10**6, True, True, False),
        (40, False, False, True),
        (40, False, True, False),
    ],
)
def test_only_virtual_time_or_a_declaration_tells_a_hang_from_a_slow_request(seconds, has_engine, is_allowed, hangs):
    store = Store()
    store.has_engine, store.driver.allows_slow_operations = has_engine, is_allowed
    verdict, omissions, _ = store.after(lambda store: vars(store).update(purge_s=seconds))
    assert (names_in(verdict), bool(omissions)) == (["request-hangs"] * hangs, is_allowed)
    assert all("--option allows_slow_operations=true" in one.message for one in verdict.anomalies)


@pytest.mark.parametrize("is_locked", [True, False])
def test_a_refusal_does_not_show_that_the_request_which_timed_out_has_ended(is_locked):
    async def maintain(operation, node, timeout):
        if is_locked:
            raise NoAnswer("HTTP 409: already running")

    async def run(_):
        store, collected = Store(), Collected(recorder=Recorder(RealClock()))
        store.maintain = maintain
        check = OperationsCheck(store, [], NODES, collected, Rng(1), timeout=30, advice="")
        check.on_fault(
            FaultEvent(time_ns=0, type="heal", id=0, fault="", description="", evidence={"unanswered": {"backup": 2}})
        )
        await check.check()
        checker, evidence = Operations(collected.observed.operations), Evidence(history=History())
        account = checker.account(evidence, checker.check(evidence))
        assert [entry.subject for entry in account] == ["request-hangs of backup"] * is_locked

    simulate(run, seed=1)


@pytest.mark.parametrize(("status", "names"), [(200, []), (500, []), (504, ["request-hangs"])])
def test_queued_backups_do_not_hang_unless_the_server_ends_them_with_its_own_timeout(status, names):
    queue = []

    async def respond(request):
        queue.append(max([now(), *queue]) + 250)  # It keeps working on a backup that its client has abandoned.
        await asyncio.sleep(queue[-1] - now())
        return httpx.Response(status)

    store, http = Store(), httpx.AsyncClient(transport=httpx.MockTransport(respond), trust_env=False)
    store.has_engine, store.maintain = True, lambda *_: ask(http, fetch, "POST", "http://127.0.0.1/backup")
    heal = FaultEvent(time_ns=0, type="heal", id=0, fault="", description="", evidence={"unanswered": {"backup": 2}})
    assert names_in(store.after(lambda store: None, [heal])[0]) == names


def test_the_example_of_a_read_shows_an_object_that_exists():
    workload = Store().workload
    simulate(lambda _: workload.setup(NODES, timeout=5), seed=1)
    assert workload.log.outcomes["ask:describe"].value["next"] == 1
