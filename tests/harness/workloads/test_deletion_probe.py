"""The registers are deleted only in a store whose deletion does what the checkers expect."""

import asyncio
from itertools import permutations

import pytest

from seatrial.api import Client, Failed, Node
from seatrial.checkers.base import Evidence, Validity, merge, run_checkers
from seatrial.env import RealClock, Rng
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.runner import run_final, run_workload
from seatrial.sim import simulate

NODES = [Node(id=node) for node in (1, 2, 3)]


def requests_to(meaning, **settings):
    """Return the first requests to a store whose deletion has this meaning."""
    replicas, banned = {node.id: {} for node in NODES}, set()

    class Registers(Client):
        async def read(self, key):
            return replicas[self.node.id].get(key)

        async def write(self, key, value):
            if key in banned:
                raise Failed("gone")
            for values in replicas.values():
                values[key] = value

        async def delete(self, key):
            if meaning == "refused":
                raise Failed("not allowed")
            banned.update([key] if meaning == "forever" else [])
            for values in [replicas[self.node.id]] if meaning == "local" else replicas.values():
                doomed = {"ignored": [], "prefix": [other for other in values if other.startswith(key)]}
                for other in doomed.get(meaning, [key]):
                    values.pop(other, None)

    workload = KvWorkload(kind=Registers, open_http=LeanHttp, deletes=True, **settings)
    simulate(lambda _: workload.setup(NODES, timeout=5), seed=1)
    generator = workload.generator(Rng(1))
    return [generator.next(0) for _ in range(300)]


def test_a_deleted_key_was_written_once_and_is_not_written_again():
    requests = requests_to("exact")
    deleted = [request.key for request in requests if request.f == "delete"]
    assert deleted
    for key in deleted:
        assert [request.f for request in requests if request.key == key] == ["write", "delete"]


@pytest.mark.parametrize("meaning", ["ignored", "refused", "prefix", "local", "forever"])
def test_a_deletion_with_another_meaning_is_not_used(meaning):
    assert "delete" not in {request.f for request in requests_to(meaning)}


class Replicated:
    """Registers in which the last writer wins, and whose replicas exchange their state every 2 s."""

    def __init__(self, habit):
        self.habit, self.replicas = habit, {node.id: {} for node in NODES}

    def put(self, node, key, value):
        replica = self.replicas[node]
        if value is None and self.habit == "no tombstone":
            replica.pop(key, None)
            return
        skew_s = 10 * node if self.habit == "skewed clocks" else 0
        self.merge(replica, key, (asyncio.get_running_loop().time() + skew_s, value))

    def merge(self, replica, key, version):
        if key not in replica or version[0] >= replica[key][0]:
            replica[key] = version

    async def exchange(self):
        while True:
            await asyncio.sleep(2)
            for source, target in permutations(self.replicas.values(), 2):
                for key, version in source.items():
                    self.merge(target, key, version)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("habit", "level", "anomalies"),
    [
        ("sound", "eventual", set()),
        ("sound", "sessions", set()),
        ("skewed clocks", "eventual", set()),
        ("no tombstone", "eventual", {"lost-delete"}),
        ("no tombstone", "sessions", {"lost-delete"}),
    ],
)
def test_a_deleted_key_must_not_return_although_reads_may_be_stale(habit, level, anomalies):
    store = Replicated("sound")

    class Registers(Client):
        async def read(self, key):
            return store.replicas[self.node.id].get(key, (0, None))[1]

        async def write(self, key, value):
            store.put(self.node.id, key, value)

        async def delete(self, key):
            store.put(self.node.id, key, None)

    workload = KvWorkload(kind=Registers, open_http=LeanHttp, deletes=True, consistency=level, rate=20, clients=6)
    verdicts = []

    async def run(_):
        exchanging, stop, record = asyncio.ensure_future(store.exchange()), asyncio.Event(), Recorder(RealClock())
        await workload.setup(NODES, timeout=5)
        store.habit = habit
        asyncio.get_running_loop().call_later(15, stop.set)
        await run_workload(workload, NODES, record=record, rng=Rng(1), stop=stop)
        await run_final(workload, NODES, record=record, rng=Rng(2), timeout=5)
        exchanging.cancel()
        assert any(op.f == "delete" for op in record.history)
        verdicts.extend(run_checkers(workload.checkers(), Evidence(history=record.history)))

    simulate(run, seed=1)
    assert {anomaly.name for verdict in verdicts for anomaly in verdict.anomalies} == anomalies
    assert merge(verdicts) is (Validity.INVALID if anomalies else Validity.VALID)


@pytest.mark.parametrize(("checkers", "deletes"), [((), True), (("register",), False)])
def test_the_trial_of_a_search_deletes_unless_it_has_further_checkers(checkers, deletes):
    (workload,) = Prepared.of(Trial(workloads=("kv",), load_shape="bursts", checkers=checkers)).workloads
    assert workload.deletes is deletes
