"""The episodes and the quiet check of a live run, against replicas in memory and in virtual time."""

import asyncio
from dataclasses import replace
from functools import wraps
from types import SimpleNamespace

import pytest

from seatrial.api import Client, Failed, Workload
from seatrial.env import RealClock, Rng
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.cluster.node import Node
from seatrial.harness.cluster.status import UP, NodeStatus
from seatrial.harness.faults.plan import Load, PlannedFault
from seatrial.harness.faults.targets import Target
from seatrial.harness.trial.live import final_phase
from seatrial.harness.trial.live.collected import Collected
from seatrial.harness.trial.live.live_run import LiveRun
from seatrial.harness.trial.live.quiet_check import QuietCheck, _narrowed, convergence_timeout
from seatrial.harness.trial.live.retries import RetryCheck
from seatrial.harness.trial.live.status_poller import StatusPoll
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.runner import GRACE_S
from seatrial.harness.workloads.user_workload import UserWorkload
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


class Bench:
    """A store of three nodes under load, and its quiet check. A test replaces the store's functions."""

    nodes = (1, 2, 3)
    answers_at_once = False
    stacks_recorded = 0
    silent = ()

    def __init__(self, *, stops_load=True, **workload):
        self.values, self.requests, self.phases, self.overdue, self.tracked = {}, [], [], {}, []
        self.accepts = self.answers = lambda node, key: True
        self.state = lambda node: (1, "same")
        self.machines, self.digests, self.samples = self, 0, []
        self.collected = Collected(recorder=Recorder(RealClock(), lambda op: self.live.on_op(op)))
        self.shape, self.recorder = self.collected.shape, self.collected.recorder
        self.workload = KvWorkload(kind=self._client(), open_http=LeanHttp, **{"rate": 20, "clients": 2} | workload)
        self.quiet = QuietCheck(
            cluster=self,
            workloads=[self.workload],
            endpoints=NODES,
            collected=self.collected,
            poll=StatusPoll(self, self.samples.append, self.recorder.now_ns),
            rng=Rng(1),
            timeout=TIMEOUT,
            announce=self.phases.append,
        )
        self.live = LiveRun(self.quiet, stops_load=stops_load)

    def _client(self):
        store = self

        class Registers(Client):
            async def read(self, key):
                store.requests.append(("read", self.node.id, key))
                if not store.answers(self.node.id, key):
                    raise Failed("loading")
                return store.values.get(key)

            async def write(self, key, value):
                store.requests.append(("write", self.node.id, key))
                if not store.accepts(self.node.id, key):
                    raise Failed("locked")
                store.values[key] = value

        return Registers

    async def status(self, node, *, digest, timeout):
        self.digests += digest
        if node in self.silent:
            return (NodeStatus(node=node, group="g", role=UP, error="timed out"),)
        applied, content = self.state(node)
        return (NodeStatus(node=node, group="g", role=UP, last_applied=applied, digest=content if digest else None),)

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

    def outage(self):
        return self.collected.observed.outage if self.collected.observed else ""


async def seconds_of(work):
    began = now()
    await work
    return now() - began


@pytest.mark.parametrize(
    ("chosen", "failover", "start", "expected"),
    [(None, None, None, 30), (None, 20, 50, 60), (None, 1, 50, 50), (2, 20, 50, 2)],
)
def test_the_wait_fits_the_system_unless_the_user_sets_it(chosen, failover, start, expected):
    driver = type("Store", (Driver,), {"failover_time": failover, "start_timeout": start})()
    assert convergence_timeout(Trial(convergence_timeout_s=chosen), driver) == expected


@in_virtual_time
async def test_a_sound_store_is_read_and_written_at_once_and_the_load_resumes():
    async with Bench() as bench:
        bench.write("kv.last")
        bench.write("other.last")
        bench.write("kv.doubtful", OpType.INFO, is_interrupted=True)
        bench.write("other.doubtful", OpType.INFO, is_interrupted=True)
        bench.heal()
        assert await seconds_of(bench.live.after_episode()) < 1
        assert set(bench.nodes_of("read", "kv.last")) == {1, 2, 3}
        assert bench.nodes_of("read", "kv.doubtful") == [1, 1, 1, 2, 2, 2, 3, 3, 3]
        assert len(bench.nodes_of("write", "kv.doubtful")) == 1
        assert not [key for _, _, key in bench.requests if key.startswith("other.")]
        assert not (bench.shape.is_held or bench.collected.unfinished or bench.phases or bench.collected.faults_ns)
        assert 0.3 <= await seconds_of(bench.live.before_episode(KILL)) < 1


@in_virtual_time
async def test_a_weak_store_is_neither_read_back_nor_overwritten():
    async with Bench(consistency="eventual") as bench:
        await bench.stop()
        bench.write("kv.last")
        bench.write("kv.doubtful", OpType.INFO, is_interrupted=True)
        bench.heal()
        await bench.live.check()
        assert not {"kv.last", "kv.doubtful"} & {key for _, _, key in bench.requests}


class Writes(Workload):
    rate, clients = 20, 2

    def requests(self, rng):
        while True:
            yield Request("write", "key", 1)


@pytest.mark.parametrize("accepts", [True, False])
@in_virtual_time
async def test_idle_clients_of_any_workload_show_whether_a_cluster_without_a_leader_accepts_writes(accepts):
    bench = Bench()
    bench.driver = SimpleNamespace(tells_leader=True)
    bench.quiet.workloads = [UserWorkload(Writes(), client=bench.workload.kind, threads=False)]
    async with bench:
        bench.shape.hold()
        await bench.quiet.drained()
        bench.heal(state=lambda node: (node, "same"), accepts=lambda node, key: accepts)
        await bench.live.check()
        assert "did not converge" in bench.collected.unfinished[-1] and bench.shape.is_held
        assert ("no write of writes" in bench.outage()) is not accepts


@pytest.mark.parametrize(
    ("state", "is_recording", "seconds"),
    [(lambda node: (node, "same"), False, TIMEOUT), (lambda node: (1, str(node)), True, 0)],
    ids=["behind", "diverged"],
)
@in_virtual_time
async def test_replicas_that_differ_end_the_run_and_are_left_alone(state, is_recording, seconds):
    async with Bench() as bench:
        bench.heal(state=state)
        healed_ns = bench.recorder.now_ns()
        assert seconds <= await seconds_of(bench.live.after_episode()) < seconds + 2
        (reason,) = bench.collected.unfinished
        assert "did not converge while the clients were idle after the fault 'last'" in reason
        assert bench.collected.diverged and bench.collected.enough.is_set() and bench.shape.is_held
        assert bench.quiet.poll.is_recording is is_recording
        assert bench.digests == (9 if is_recording else 3)
        assert bench.collected.faults_ns == pytest.approx(healed_ns, abs=10**7)
        assert bench.phases == ["waiting for the replicas to agree and accept writes"] * bool(seconds)


@in_virtual_time
async def test_a_slow_replica_is_awaited_and_the_wait_is_announced():
    async with Bench() as bench:
        until = now() + 6
        bench.heal(state=lambda node: (1 if now() > until else node, "same"))
        await bench.live.after_episode()
        assert not bench.collected.unfinished
        assert bench.phases == ["waiting for the replicas to agree and accept writes", "under faults"]


@pytest.mark.parametrize(
    ("behavior", "reason"),
    [
        ({"accepts": lambda node, key: key != "kv.x"}, "no node accepted a write of kv.x for 8 s"),
        ({"answers": lambda node, key: key != "kv.x"}, "a read of kv.x got no response for 8 s"),
        ({"accepts": lambda node, key: node != 2}, "node 2 accepted no write"),
    ],
)
@in_virtual_time
async def test_a_key_or_node_that_refuses_ends_the_run(behavior, reason):
    async with Bench() as bench:
        await bench.live.before_episode(KILL)
        await bench.stop()
        bench.write("kv.x", OpType.INFO, is_interrupted=True)
        bench.heal(**behavior)
        assert TIMEOUT <= await seconds_of(bench.live.check()) < 2 * TIMEOUT
        (found,) = bench.collected.unfinished
        assert found.startswith(f"after the fault 'last', {reason}") and bench.outage() == found
        assert bench.collected.enough.is_set() and bench.stacks_recorded == 1


@in_virtual_time
async def test_the_only_writer_is_found_once_and_then_tried_first():
    bench = Bench()
    bench.accepts = lambda node, key: node == 3
    async with bench:
        await bench.live.before_episode(KILL)
        await bench.stop()
        for key in ("kv.a", "kv.b"):
            bench.write(key, OpType.INFO, is_interrupted=True)
        bench.heal()
        await bench.live.check()
        assert (bench.nodes_of("write", "kv.a"), bench.nodes_of("write", "kv.b")) == ([1, 2, 3], [3])
        assert not bench.collected.unfinished


@pytest.mark.parametrize("has_written", [True, False])
@in_virtual_time
async def test_a_cluster_that_refuses_all_writes_is_an_outage_only_if_it_accepted_some(has_written):
    bench = Bench()
    bench.accepts = lambda node, key: has_written
    async with bench:
        bench.heal(accepts=lambda node, key: False)
        recovery = asyncio.ensure_future(seconds_of(bench.live.after_episode()))
        await asyncio.sleep(1)
        assert not bench.shape.is_eased
        await asyncio.sleep(3)
        assert bench.shape.is_eased
        assert TIMEOUT <= await recovery < TIMEOUT + 1
        (reason,) = bench.collected.unfinished
        assert "no write of kv." in reason and "within 8 s after the fault 'last' (last error: " in reason
        assert bool(bench.outage()) is has_written
        assert bench.phases == ["waiting for recovery"] and not bench.shape.is_eased


@pytest.mark.parametrize("refused", ["accepts", "answers"])
@in_virtual_time
async def test_after_the_last_fault_only_refused_writes_are_an_outage(refused):
    async with Bench() as bench:
        bench.heal(**{refused: lambda node, key: False})
        assert TIMEOUT <= await seconds_of(bench.quiet.await_final_recovery()) < TIMEOUT + 1
        assert bench.outage().startswith("no write of kv was acknowledged") is (refused == "accepts")


@in_virtual_time
async def test_between_episodes_reads_are_not_awaited_and_a_steady_load_is_not_stopped():
    async with Bench(stops_load=False) as bench:
        bench.heal(answers=lambda node, key: False, state=lambda node: (node, ""))
        assert await seconds_of(bench.live.after_episode()) < 1
        assert await seconds_of(bench.live.before_episode(replace(KILL, load=Load.IDLE))) < 1
        assert not bench.collected.unfinished


@in_virtual_time
async def test_clients_that_send_nothing_are_awaited_only_briefly():
    async with Bench() as bench:
        await bench.stop()
        await asyncio.sleep(1)
        bench.heal()
        began = now()
        assert await bench.quiet.await_recovery() == {}
        assert 3 <= now() - began < 3.2
        assert 3 <= await seconds_of(bench.live.before_episode(KILL)) < 3.2
        bench.shape.hold()
        assert await seconds_of(bench.live.before_episode(KILL)) < 0.1
        assert await seconds_of(bench.live.after_episode()) < 0.1


@pytest.mark.parametrize("obstacle", ["unfinished", "overdue", "in flight"])
@in_virtual_time
async def test_nothing_is_checked_while_the_result_would_mean_nothing(obstacle):
    async with Bench() as bench:
        await bench.stop()
        bench.heal(state=lambda node: (node, ""), overdue={1: "starting"} if obstacle == "overdue" else {})
        bench.collected.unfinished += ["failed"] if obstacle == "unfinished" else []
        bench.write("kv.x", None if obstacle == "in flight" else OpType.OK)
        waited_s = await seconds_of(bench.live.check())
        assert waited_s == pytest.approx(GRACE_S if obstacle == "in flight" else 0, abs=0.1)
        assert not (bench.requests or bench.collected.diverged or bench.shape.is_held)


@in_virtual_time
async def test_an_episode_at_rest_follows_one_acknowledged_write():
    async with Bench() as bench:
        bench.heal(accepts=lambda node, key: node != 1)
        await bench.live.before_episode(replace(KILL, load=Load.AT_REST))
        assert [(f, node) for f, node, _ in bench.requests[-2:]] == [("write", 1), ("write", 2)]
        assert bench.shape.is_quiet(now())


@in_virtual_time
async def test_the_other_loads_of_an_episode():
    async with Bench(single_writes=7) as bench:
        await bench.live.before_episode(replace(KILL, load=Load.SINGLE_WRITES))
        assert bench.workload.registers.only_single_writes == 7 and not bench.shape.is_quiet(now())
        await bench.live.check()
        assert bench.workload.registers.only_single_writes == 0
        assert await seconds_of(bench.live.before_episode(replace(KILL, load=Load.IDLE))) > 2
        assert bench.shape.is_quiet(now())


@pytest.mark.parametrize(
    ("changes", "is_tracked"),
    [({}, True), ({"kind": "kill"}, False), ({"load": Load.ANY}, False), ({"target": Target.ONE}, False)],
)
@in_virtual_time
async def test_writes_are_tracked_before_a_power_failure_of_all_nodes(changes, is_tracked):
    async with Bench() as bench:
        fault = replace(KILL, kind="power-failure", load=Load.STEADY, target=Target.ALL)
        await bench.live.before_episode(replace(fault, **changes))
        assert bench.tracked == [bench.nodes] * is_tracked


@in_virtual_time
async def test_replicas_that_differ_are_not_read_or_written():
    async with Bench() as bench:
        await bench.stop()
        bench.heal(state=lambda node: (1, str(node)))
        await bench.live.check()
        assert not bench.requests


@in_virtual_time
async def test_the_nodes_that_accept_writes_are_found_only_before_the_first_fault():
    async with Bench(reads=1.0) as bench:
        assert await seconds_of(bench.live.before_episode(KILL)) < 0.1  # No write of the load is awaited.
        assert {node for f, node, _ in bench.requests if f == "write"} == {1, 2, 3}
        bench.heal()
        await bench.live.before_episode(KILL)
        assert not [node for f, node, _ in bench.requests if f == "write"]
        bench.heal(accepts=lambda node, key: False)
        bench.write("kv.x", OpType.FAIL)
        await bench.quiet.await_final_recovery()
        assert bench.outage()


@in_virtual_time
async def test_a_weak_workload_does_not_end_the_checks_of_the_others_and_few_keys_are_rewritten():
    async with Bench() as bench:
        await bench.stop()
        weak = KvWorkload(kind=bench.workload.kind, open_http=LeanHttp, consistency="eventual", prefix="weak.")
        await weak.setup(NODES, timeout=1)
        weak.generator(Rng(1))
        bench.quiet.workloads = [weak, bench.workload]
        keys = [f"kv.d{number}" for number in range(6)]
        for key in keys:
            bench.write(key, OpType.INFO, is_interrupted=True)
        bench.heal()
        await bench.live.check()
        assert [len(bench.nodes_of("write", key)) for key in keys] == [0, 0, 1, 1, 1, 1]
        assert bench.nodes_of("read", keys[0]) == [1, 1, 2, 2, 3, 3]


@in_virtual_time
async def test_the_latest_twenty_keys_are_read_back():
    async with Bench() as bench:
        await bench.stop()
        keys = [f"kv.w{number}" for number in range(30)]
        for key in keys:
            bench.write(key, is_interrupted=True)
        bench.heal()
        await bench.live.check()
        assert [key for key in keys if bench.nodes_of("read", key)] == keys[-20:]


def test_a_read_of_many_keys_is_narrowed_to_those_written_last():
    read = Request("read", keys=("a", "b"))
    assert (_narrowed(read, ["b", "c"]).keys, _narrowed(read, ["c"]).keys) == (("b",), ("a", "b"))


@pytest.mark.parametrize(("content", "diverged"), [("same", False), ("other", True)])
@in_virtual_time
async def test_a_follower_that_is_ahead_is_compared_again_after_the_writes(content, diverged):
    async def status(node, *, digest, timeout):
        has_new_write = any(kind == "write" for kind, _, _ in bench.requests)
        applied = 9 if has_new_write else 5 + (node == 3)
        state = (content if node == 3 else "same") if digest else None
        role = "leader" if node == 1 else "follower"
        return (NodeStatus(node=node, group="g", role=role, leader=1, last_applied=applied, digest=state),)

    async with Bench() as bench:
        bench.heal(status=status)
        await bench.live.check()
        assert bench.collected.diverged is diverged


@pytest.mark.parametrize(
    ("behavior", "outage"),
    [
        ({}, ""),
        ({"accepts": lambda node, key: node == 3}, ""),
        ({"accepts": lambda node, key: False}, "after the fault 'last', no node accepted a write"),
        ({"answers": lambda node, key: False}, "no read of kv was answered after the fault 'last'"),
    ],
    ids=["serves", "one node serves", "no writes", "no reads"],
)
@in_virtual_time
async def test_a_cluster_that_never_serves_again_is_an_outage_although_the_clients_were_idle(behavior, outage):
    async with Bench() as bench:
        bench.shape.hold()
        await asyncio.sleep(1)
        bench.heal(state=lambda node: (node, "same"), **behavior)
        await bench.live.after_episode()
        assert bench.collected.diverged and not bench.outage()
        await bench.live.stop_load()
        await bench.live.finish()
        await final_phase.look_for_outage(bench.quiet)
        assert bench.outage().startswith(outage) and bool(bench.outage()) is bool(outage)


@pytest.mark.parametrize(("stops_load", "last_seen"), [(True, 1), (False, 2)], ids=["episodes", "steady load"])
@in_virtual_time
async def test_final_reads_do_not_hide_a_replica_that_stayed_behind_after_the_last_episode(stops_load, last_seen):
    async def no_consensus(timeout):
        await asyncio.sleep(timeout)
        raise DeadlineExceeded("consensus of all nodes", timeout, {})

    async with Bench(stops_load=stops_load) as bench:
        await bench.live.stop_load()
        bench.heal(state=lambda node: (1 if node == 3 and not bench.requests else 2, "same"))
        bench.wait_for_consensus = no_consensus
        await bench.live.finish()
    assert bench.requests
    assert [sample.last_applied for sample in bench.samples if sample.node == 3][-1] == last_seen


@in_virtual_time
async def test_a_retry_that_was_applied_twice_counts_without_the_final_audit():
    async with Bench() as bench:
        bench.quiet.retries = RetryCheck(bench.workload, NODES, Rng(1), lambda: 0)  # This store has no sessions.
        await bench.live.before_episode(KILL)
        bench.heal()
        await bench.live.after_episode()
        assert [anomaly.name for anomaly in bench.collected.observed.audit.anomalies] == ["retry-applied-twice"]


@pytest.mark.parametrize(("back_after_s", "outage"), [(TIMEOUT - 2, ""), (99, "node 2 gave no status within 8 s")])
@in_virtual_time
async def test_a_running_node_that_never_answers_again_is_an_outage(back_after_s, outage):
    async with Bench() as bench:
        await bench.quiet.statuses()
        await asyncio.sleep(1)
        bench.heal(silent=[2])
        asyncio.get_running_loop().call_later(back_after_s, bench.silent.clear)
        await bench.quiet.check()
    assert bench.collected.outage.partition(" after ")[0] == outage
    assert bench.stacks_recorded == bool(outage)


@pytest.mark.parametrize("accepts", [True, False])
@in_virtual_time
async def test_a_run_whose_large_values_are_all_refused_ends_before_its_first_fault(accepts):
    bench = Bench()
    bench.accepts = lambda node, key: accepts
    bench.live.start_load(value_size=5000)
    await asyncio.sleep(1)
    await bench.live.before_episode(KILL)
    await bench.stop()
    assert (bench.collected.enough.is_set(), bench.collected.outage) == (not accepts, "")
