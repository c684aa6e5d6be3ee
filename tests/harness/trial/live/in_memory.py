"""A live run on replicas in memory, and the means to test it in virtual time."""

import asyncio
from dataclasses import replace
from functools import wraps
from types import SimpleNamespace

from seatrial.api import Client, Failed
from seatrial.env import RealClock, Rng
from seatrial.harness.cluster.node import Node
from seatrial.harness.cluster.standings import Standings
from seatrial.harness.cluster.status import UP, NodeStatus
from seatrial.harness.faults.plan import PlannedFault
from seatrial.harness.faults.targets import Target
from seatrial.harness.trial.live.checks import LiveChecks, When
from seatrial.harness.trial.live.collected import Collected
from seatrial.harness.trial.live.context import RunContext
from seatrial.harness.trial.live.live_run import LiveRun
from seatrial.harness.trial.live.status_poller import StatusPoll
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import FaultEvent, OpType
from seatrial.sim import simulate

NODES = [Node(id=node) for node in (1, 2, 3)]
TIMEOUT = 8
KILL = PlannedFault(at_us=0, duration_us=1, kind="kill", target=Target.ONE)


def now():
    return asyncio.get_running_loop().time()


def in_virtual_time(test):
    @wraps(test)
    def run(**arguments):
        simulate(lambda _: test(**arguments), seed=1)

    return run


class Bench(Standings):
    """A store of three nodes under load, and its live checks. A test replaces the store's functions."""

    nodes = (1, 2, 3)
    driver = SimpleNamespace(gives_digests=True, sharded=False)
    answers_at_once = False
    has_engine = False
    probe_write = None
    stacks_recorded = 0
    silent = ()
    empty_nodes = ()
    value_bytes_max = 1 << 20

    def __init__(self, *, script=When.TRIAL, stops_load=True, **workload):
        self.values, self.requests, self.phases, self.overdue, self.tracked = {}, [], [], {}, []
        self.accepts = self.answers = lambda node, key: True
        self.state = lambda node: (1, "same")
        self.machines, self.digests, self.samples = self, 0, []
        self.collected = Collected(recorder=Recorder(RealClock(), lambda op: self.live.on_op(op)))
        self.shape, self.recorder = self.collected.shape, self.collected.recorder
        self.workload = KvWorkload(kind=self._client(), open_http=LeanHttp, **{"rate": 20, "clients": 2} | workload)
        self.run = RunContext(
            cluster=self,
            workloads=[self.workload],
            endpoints=NODES,
            collected=self.collected,
            poll=StatusPoll(self, self.samples.append, self.recorder.now_ns),
            rng=Rng(1),
            timeout=TIMEOUT,
            announce=self.phases.append,
        )
        self.checks = LiveChecks(self.run, script, stops_load=stops_load)
        self.live = LiveRun(self.checks)

    def _client(self):
        store = self

        class Registers(Client):
            async def read(self, key):
                store.requests.append(("read", self.node.id, key))
                if not store.answers(self.node.id, key):
                    raise Failed("loading")
                return None if self.node.id in store.empty_nodes else store.values.get(key)

            async def write(self, key, value):
                store.requests.append(("write", self.node.id, key))
                if not store.accepts(self.node.id, key):
                    raise Failed("locked")
                if len(str(value)) > store.value_bytes_max:
                    raise Failed("too large")
                store.values[key] = value

        return Registers

    async def status(self, node, *, digest, timeout):
        self.digests += digest
        if node in self.silent:
            return (NodeStatus(node=node, group="g", role=UP, error="timed out"),)
        applied, content = self.state(node)
        return (NodeStatus(node=node, group="g", role=UP, last_applied=applied, digest=content if digest else None),)

    async def wait_for_consensus(self, timeout):
        pass

    def record_stacks(self):
        self.stacks_recorded += 1

    def overdue_nodes(self):
        return self.overdue

    def node_state(self, node):
        return SimpleNamespace(state="running")

    def running(self):
        return self.nodes

    async def track_writes(self, nodes, seconds):
        self.tracked.append(nodes)

    async def __aenter__(self):
        self.live.start_load()
        await asyncio.sleep(1)
        return self

    async def __aexit__(self, *error):
        await self.stop()

    async def stop(self):
        self.shape.resume()
        await self.live.stop_load()
        self.live.load[0].result()

    def heal(self, **behavior):
        """Record three faults that have just ended, after which the store has this behavior."""
        for name in ("first", "second", "last"):
            event = FaultEvent(time_ns=self.recorder.now_ns(), type="heal", id=0, fault="kill", description=name)
            self.collected.faults += [event, replace(event, type="skip", description="skipped")]
        self.collected.recovery.since_ns = self.recorder.now_ns()
        self.requests.clear()
        vars(self).update(behavior)

    def write(self, key, outcome=OpType.OK, *, is_interrupted=False):
        client = self.recorder.new_client()
        self.recorder.invoke(client, Request("write", key, 1))
        if is_interrupted:
            self.collected.activity.on_fault(FaultEvent(time_ns=0, type="inject", id=0, fault="", description=""))
        if outcome is not None:
            self.recorder.complete(client, Completion(type=outcome))
        return client

    def nodes_of(self, f, key):
        return sorted(node for kind, node, other in self.requests if (kind, other) == (f, key))

    def reasons(self):
        return [stop.text for stop in self.collected.stops]

    def outage(self):
        return self.collected.observed.outage if self.collected.observed else ""


async def seconds_of(work):
    began = now()
    await work
    return now() - began
