"""The audit of the recovery, against replicas in memory and in virtual time."""

import asyncio
import itertools
from dataclasses import replace

import pytest

from seatrial.api import Client, Failed
from seatrial.checkers.base import Validity
from seatrial.checkers.recovery_audit import verdict_of_audit
from seatrial.env import RealClock, Rng
from seatrial.harness.cluster.node import Node
from seatrial.harness.trial.live.audit import Audit, audit_recovery
from seatrial.harness.workloads.arrivals import Arrivals
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.runner import run_workload
from seatrial.harness.workloads.volleys import Volleys
from seatrial.history import OpType
from seatrial.sim import simulate

NODES = [Node(id=node) for node in (1, 2, 3)]
TIMEOUT = 4


def now():
    return asyncio.get_running_loop().time()


class Store:
    """Three replicas. A test replaces its functions to change how they behave."""

    def __init__(self, **behavior):
        self.replicas = {node.id: {} for node in NODES}
        self.accepts = self.answers = lambda node, key: True
        self.delay = lambda writer, replica: 0
        self.written, self.read = [], []
        self.healed_at = 0
        vars(self).update(behavior)

    def client(self, hides_nodes):
        store, turns = self, itertools.cycle(self.replicas)

        class Registers(Client):
            any_node = hides_nodes

            async def read(self, key):
                node = next(turns) if hides_nodes else self.node.id
                if not store.answers(node, key):
                    raise Failed("loading")
                store.read.append((node, key))
                return store.replicas[node].get(key)

            async def write(self, key, value):
                node = next(turns) if hides_nodes else self.node.id
                if not store.accepts(node, key):
                    raise Failed("read-only")
                store.written.append((node, key))
                for other, replica in store.replicas.items():
                    if delay := store.delay(node, other):
                        asyncio.get_running_loop().call_later(delay, replica.__setitem__, key, value)
                    else:
                        replica[key] = value

        return Registers


def audited(store=None, *, consistency="linearizable", hides_nodes=False, keys=4, shards=1, act=None, **later):
    """Run a short load, change the store's behavior to `later`, and return the verdict of the audit."""
    store = store or Store()

    async def main(_):
        kind = store.client(hides_nodes)
        workload = KvWorkload(kind=kind, open_http=LeanHttp, consistency=consistency, active=keys, reads=0)
        stop = asyncio.Event()
        asyncio.get_running_loop().call_later(0.1, stop.set)
        await run_workload(workload, NODES, record=Recorder(RealClock()), rng=Rng(1), stop=stop)
        vars(store).update(later, written=[], read=[], healed_at=now())
        if act is not None and (result := await act(workload)) is not None:
            return result
        record = await audit_recovery(
            [workload], NODES, rng=Rng(1), timeout=TIMEOUT, advise=lambda: "wait", shards=shards
        )
        verdict = verdict_of_audit(record)
        return replace(verdict, stats={**verdict.stats, "seconds": now() - store.healed_at})

    return simulate(main, seed=1).value


def test_each_key_is_written_through_each_node_and_read_from_each_without_a_wait():
    store = Store()
    verdict = audited(store)
    pairs = [(node, f"kv.{key}") for node in (1, 2, 3) for key in range(4)]
    assert sorted(store.written) == sorted(store.read) == pairs
    assert (verdict.validity, verdict.stats["keys"], verdict.stats["requests"]) == (Validity.VALID, 4, 24)
    assert verdict.stats["seconds"] < 0.01


@pytest.mark.parametrize(("keys", "shards", "sampled"), [(1, 1, 3), (60, 1, 24), (60, 5, 40)])
def test_the_sample_is_bounded_and_grows_with_the_nodes_and_shards(keys, shards, sampled):
    assert audited(keys=keys, shards=shards).stats["keys"] == sampled


@pytest.mark.parametrize(
    ("behavior", "reason"),
    [
        ({"accepts": lambda node, key: node != 2}, "node 2 accepted no write of kv."),
        ({"accepts": lambda node, key: node == 2}, "nodes 1 and 3 accepted no write of kv."),
        ({"accepts": lambda node, key: (node, key) != (3, "kv.1")}, "node 3 accepted no write of kv.1 for 4 s"),
        ({"accepts": lambda node, key: key != "kv.2"}, "no node accepted a write of kv.2 for 4 s"),
        ({"answers": lambda node, key: (node, key) != (1, "kv.3")}, "node 1 answered no read of kv.3 for 4 s"),
    ],
)
def test_a_node_or_key_that_refuses_is_named(behavior, reason):
    verdict = audited(**behavior)
    assert verdict.validity is Validity.UNKNOWN
    assert verdict.reason.startswith(reason) and "; " not in verdict.reason
    assert TIMEOUT <= verdict.stats["seconds"] < TIMEOUT + 2


def test_a_refusal_names_a_few_keys_and_the_error():
    reason = audited(keys=9, accepts=lambda node, key: False).reason
    assert reason.count("kv.") == 6 and " and 3 more " in reason and "(last error: read-only)" in reason


@pytest.mark.parametrize("failure", [{"type": OpType.INFO}, {"type": OpType.FAIL, "is_refusal": True}], ids=str)
@pytest.mark.parametrize(
    ("writers", "locked_at", "reason"),
    [
        ((1, 2, 3), (), ""),
        ((1, 2, 3), (2,), "node 2 accepted no write of kv.4 "),
        ((3,), (), ""),
        ((3,), (3,), "no node accepted a write of kv.4 "),
    ],
)
def test_every_failed_write_is_repeated_although_many_others_have_failed_since(failure, writers, locked_at, reason):
    async def fail_writes(workload):
        for _ in range(400):
            workload.registers.completed(workload.registers.single_write(None), Completion(node=2, **failure))
        workload.registers.completed(Request("write", "kv.4", -1), Completion(type=OpType.OK, value=-1, node=1))

    def accepts(node, key):
        return node in writers and not (key == "kv.4" and node in locked_at)

    store = Store(accepts=lambda node, key: node in writers)
    verdict = audited(store, act=fail_writes, accepts=accepts)
    assert verdict.validity is (Validity.UNKNOWN if reason else Validity.VALID)
    assert verdict.reason.startswith(reason)
    assert reason or verdict.stats["requests"] < 400 + 24 * 9


def audit_after_failures(workloads):
    async def act(workload):
        for _ in range(400):
            workload.registers.completed(workload.registers.single_write(None), Completion(type=OpType.INFO, node=2))
        how = {"rng": Rng(1), "timeout": TIMEOUT, "advise": lambda: "wait", "shards": 1}
        return verdict_of_audit(await audit_recovery([workload] * workloads, NODES, **how))

    return act


@pytest.mark.parametrize("workloads", [1, 2])
@pytest.mark.parametrize("writers", [(1, 2, 3), (3,)])
@pytest.mark.parametrize("per_node", [False, True])
@pytest.mark.full
def test_a_quota_that_only_the_repeated_writes_fill_is_no_lock(writers, workloads, per_node):
    def accepts(node, key):
        return node in writers and sum(at == node or not per_node for at, _ in store.written) < 24 * 3 * 2

    store = Store(accepts=lambda node, key: node in writers)
    verdict = audited(store, act=audit_after_failures(workloads), accepts=accepts)
    assert verdict.validity is Validity.VALID and verdict.stats["unchecked_writes"] > 0


def test_a_node_may_refuse_until_the_timeout():
    store = Store()
    verdict = audited(store, accepts=lambda node, key: node != 2 or now() > store.healed_at + TIMEOUT - 0.1)
    assert verdict.validity is Validity.VALID


@pytest.mark.parametrize(("writers", "validity"), [({3}, Validity.VALID), ({2, 3}, Validity.UNKNOWN)])
def test_one_node_is_enough_only_in_a_system_with_a_single_writer(writers, validity):
    store = Store(accepts=lambda node, key: node == 1)
    assert audited(store, accepts=lambda node, key: node in writers).validity is validity


async def send_volleys(workload):
    volleys = Volleys(workload, NODES, Recorder(RealClock()), Rng(1), overwrites=False)
    for _ in range(40):
        await volleys.send()


async def send_missed_requests(workload):
    stop = asyncio.Event()
    asyncio.get_running_loop().call_later(3, stop.set)
    await Arrivals(workload, NODES, Rng(1), lambda client, request: client.perform(request)).run(lambda: 100, stop)


@pytest.mark.parametrize("send", [send_volleys, send_missed_requests])
@pytest.mark.parametrize(("writers", "reason"), [({1, 2, 3}, "nodes 1 and 3 accepted no write"), ({3}, "")])
def test_writes_that_are_addressed_to_nodes_show_several_writers(send, writers, reason):
    """The ordinary clients have reached only one node, and only another one accepts writes in the end."""

    async def act(workload):
        assert not workload.registers.has_several_writers
        store.accepts = lambda node, key: node in writers
        await send(workload)
        store.accepts = lambda node, key: node == 2

    store = Store(accepts=lambda node, key: node == 3)
    verdict = audited(store, act=act)
    assert verdict.validity is (Validity.UNKNOWN if reason else Validity.VALID)
    assert verdict.reason.startswith(reason)


@pytest.mark.parametrize(("writers", "validity"), [({1, 2}, Validity.VALID), ({1}, Validity.UNKNOWN)])
def test_only_the_nodes_that_have_accepted_writes_must_accept_them_again(writers, validity):
    async def find_writers(workload):
        store.accepts = lambda node, key: node != 3
        await Audit(workload, NODES, Rng(1), TIMEOUT, lambda: "wait").find_writers()
        workload.registers.has_several_writers = True
        store.accepts = lambda node, key: node in writers

    store = Store(accepts=lambda node, key: node == 1)
    verdict = audited(store, act=find_writers)
    assert (verdict.validity, verdict.stats["read_only_nodes"]) == (validity, [3])


@pytest.mark.parametrize("hides_nodes", [False, True])
@pytest.mark.parametrize(("delay", "validity"), [(TIMEOUT - 0.1, Validity.VALID), (99, Validity.INVALID)])
def test_under_eventual_consistency_a_fresh_value_must_become_visible_in_time(delay, validity, hides_nodes):
    verdict = audited(consistency="eventual", hides_nodes=hides_nodes, delay=lambda _, node: delay * (node == 3))
    assert verdict.validity is validity
    assert all(anomaly.message.endswith("4 s later (wait)") for anomaly in verdict.anomalies)


@pytest.mark.parametrize("link", list(itertools.product((1, 2, 3), repeat=2)))
def test_under_linearizability_it_must_be_visible_at_once_over_every_link(link):
    anomaly, *_ = audited(delay=lambda *nodes: 0.01 * (nodes == link)).anomalies
    assert (anomaly.name, anomaly.detail["written_through"], anomaly.node) == ("invisible-write", *link)
    assert f"but node {link[1]} returned {anomaly.detail['read']} afterwards" in anomaly.message


@pytest.mark.parametrize(
    ("outcome", "times", "validity"),
    [(OpType.INFO, 1, Validity.VALID), (OpType.INFO, 99, Validity.INVALID), (OpType.FAIL, 1, Validity.INVALID)],
)
def test_a_write_with_an_unknown_outcome_may_overtake_the_fresh_value_once(outcome, times, validity):
    store, arrivals = Store(), iter(range(times))

    async def time_out(workload):
        workload.registers.completed(Request("write", "kv.0", -1), Completion(type=outcome))

    def arrive_late(node, key):
        if key == "kv.0" and next(arrivals, None) is not None:
            for replica in store.replicas.values():
                replica[key] = -1
        return True

    assert audited(store, act=time_out, answers=arrive_late).validity is validity


@pytest.mark.parametrize("refusing", [(), (2,)])
def test_the_audit_between_episodes_leaves_the_keys_in_use_alone(refusing):
    async def check(workload):
        audit = Audit(workload, NODES, Rng(1), TIMEOUT, lambda: "wait")
        await audit.check_spare_keys()
        return audit.refusals, set(workload.registers.keys)

    store = Store()
    refusals, in_use = audited(store, act=check, accepts=lambda node, key: node not in refusing)
    assert len(refusals) == len(refusing)
    assert store.written and in_use.isdisjoint(key for _, key in store.written)


@pytest.mark.parametrize(("accepts", "keys"), [(True, 8), (False, 4)])
def test_the_workloads_are_audited_until_one_fails(accepts, keys):
    def twice(workload):
        return audit_recovery([workload, workload], NODES, rng=Rng(1), timeout=TIMEOUT, advise=lambda: "wait", shards=1)

    assert audited(act=twice, accepts=lambda node, key: accepts).keys == keys
