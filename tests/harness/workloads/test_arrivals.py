"""Requests keep arriving at every node while the clients wait for one that does not respond. Time is virtual."""

import asyncio
from collections import Counter
from itertools import pairwise

import pytest

from seatrial.env import Rng
from seatrial.harness.cluster.cues import Cue, CueKind
from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.trial.settings.episode_load import follow_cue
from seatrial.harness.workloads import arrivals
from seatrial.harness.workloads.base import Completion
from seatrial.harness.workloads.handovers import Errand, Need
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.load import LoadShape
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.runner import run_workload
from seatrial.history import FaultEvent, OpType
from seatrial.sim import simulate

NODES = [Node(id=node, directory=None, ports={"http": Address("node", node)}, http="http://node") for node in (1, 2, 3)]


class LoopClock:
    def now_us(self):
        return round(asyncio.get_running_loop().time() * 1e6)


class Store(KvWorkload):
    """Node 1 gets every request that names no node. From the first second on, it takes `stall_s` to fail."""

    stall_s = 2.0

    def __post_init__(self):
        super().__post_init__()
        self.pending = self.most_pending = 0
        self.began = asyncio.get_running_loop().time()

    def client(self, endpoints, number, rng):
        return self

    async def perform(self, request):
        if request.node in (2, 3) or asyncio.get_running_loop().time() < self.began + 1 or not self.stall_s:
            await asyncio.sleep(0.001)
            return Completion(type=OpType.OK, value=request.value, node=request.node or 1)
        self.pending += request.node == 1
        self.most_pending = max(self.most_pending, self.pending)
        await asyncio.sleep(self.stall_s)
        self.pending -= request.node == 1
        return Completion(type=OpType.INFO, node=1)

    async def reconnect(self):
        pass

    async def close(self):
        pass


def run(*, has_spares=True, stall_s=2.0, rate=300.0, in_storm=False, cue=None, load=1):
    """Run the workload for five seconds. The cue is emitted every tenth of a second."""

    async def main(network):
        store, stop, recorder = Store(has_spares=has_spares, rate=rate), asyncio.Event(), Recorder(LoopClock())
        store.stall_s = stall_s
        shape, loop = LoadShape(), asyncio.get_running_loop()
        if in_storm:
            shape.storm_loads = {0: load}
            shape.on_fault(FaultEvent(time_ns=0, type="inject", id=0, fault="storm", description="storm", targets=()))
        for tenth in range(1, 50) if cue else ():
            loop.call_later(tenth / 10, follow_cue, shape, cue)
        loop.call_later(5, stop.set)
        await run_workload(store, NODES, record=recorder, rng=Rng(1), stop=stop, shape=shape)
        return store, list(recorder.history)

    return simulate(main, seed=1).value


def test_the_other_nodes_get_requests_throughout_a_stall():
    _, history = run()
    for node in (2, 3):
        times = [1.0, *(op.time_ns / 1e9 for op in history if op.type is OpType.OK and op.node == node), 5.0]
        assert max(later - earlier for earlier, later in pairwise(times)) < 0.35
    assert {op.f for op in history if op.node == 2} == {"read", "write"}


@pytest.mark.parametrize("settings", [{"has_spares": False}, {"stall_s": 0}])
def test_there_are_no_spare_requests_without_a_stall_or_with_explicit_clients(settings):
    _, history = run(**settings)
    assert {op.node for op in history} == {None, 1}


def test_the_pending_requests_of_a_node_are_bounded_and_all_get_an_outcome():
    store, history = run(stall_s=60)
    assert store.most_pending == arrivals.PENDING_MAX
    types = Counter(op.type for op in history)
    assert types[OpType.INVOKE] == types[OpType.OK] + types[OpType.INFO]


def test_a_spare_write_has_a_key_of_its_own():
    _, history = run()
    writes = [op for op in history if op.type is OpType.INVOKE and op.f != "read"]
    uses = Counter(op.key for op in writes)
    assert {uses[op.key] for op in writes if op.node is not None} == {1}


def spare_requests(**settings):
    _, history = run(**settings)
    return Counter(op.node for op in history if op.type is OpType.INVOKE and op.node is not None)


@pytest.mark.parametrize(("load", "expected"), [(0.3, {"read"}), (1, {"read", "write"})])
def test_a_new_leader_is_read_and_only_a_busy_storm_gives_it_entries_of_its_own_term(load, expected):
    _, history = run(stall_s=0, cue=Cue(CueKind.ELECTION, 2), in_storm=True, load=load)
    assert {op.f for op in history if op.node == 2} == expected
    assert not spare_requests(stall_s=0, cue=Cue(CueKind.ELECTION, 2))


def test_a_storm_sends_fewer_spare_requests_while_nothing_commits():
    usual = spare_requests(rate=20).total()
    assert spare_requests(rate=20, in_storm=True, cue=Cue(CueKind.COMMIT, 2)).total() == usual
    assert 0 < spare_requests(rate=20, in_storm=True).total() < usual / 2


def test_clients_keep_no_connection_that_a_long_check_may_need():
    connected = set()

    class Connection:
        def __init__(self, store):
            self.store = store

        async def perform(self, request):
            connected.add(self)
            return await self.store.perform(request)

        async def reconnect(self):
            connected.discard(self)

        close = reconnect

    class Pooled(Store):
        def client(self, endpoints, number, rng):
            return Connection(self)

    async def main(network):
        store, stop, shape = Pooled(has_spares=True), asyncio.Event(), LoadShape()
        shape.disconnect_after_s = 1
        run = run_workload(store, NODES, record=Recorder(LoopClock()), rng=Rng(1), stop=stop, shape=shape)
        load = asyncio.ensure_future(run)
        await asyncio.sleep(2.5)
        counts = [len(connected)]
        store.stall_s = 0
        for step, seconds in ((shape.resume, 3), (shape.hold, 0.5), (shape.hold, 1), (shape.resume, 1)):
            step()
            await asyncio.sleep(seconds)
            counts.append(len(connected))
        stop.set()
        await load
        return counts

    during_stall, *later = simulate(main, seed=1).value
    assert during_stall > 12 and later == [12, 12, 0, 12]


def test_an_errand_may_take_an_idle_client_while_another_one_disconnects():
    class SlowToDisconnect:
        async def reconnect(self):
            await asyncio.sleep(1)

        async def close(self):
            pass

    async def main(network):
        store, stop, sent = Store(), asyncio.Event(), []
        store.client = lambda endpoints, number, rng: SlowToDisconnect()
        store.generator(Rng(1))

        async def perform(client, request):
            sent.append(request)
            await asyncio.sleep(0.01 if len(sent) <= 2 else 2)
            return Completion(type=OpType.FAIL)

        spares, loop = arrivals.Arrivals(store, NODES, Rng(1), perform), asyncio.get_running_loop()
        for at_s in (0, 0, 0.9):
            loop.call_later(at_s, spares.send_errand, Errand(Need.WRITE, 1))
        loop.call_later(3, stop.set)
        await spares.run(lambda: 0, stop)
        assert len(sent) == 3

    simulate(main, seed=1)
