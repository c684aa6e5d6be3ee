"""The quiet check of a live run, against replicas in memory and in virtual time."""

import asyncio
from types import SimpleNamespace

import pytest
from tests.harness.trial.live.in_memory import KILL, NODES, TIMEOUT, Bench, in_virtual_time, seconds_of

from seatrial.api import Workload
from seatrial.env import Rng
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.status import NodeStatus
from seatrial.harness.trial.live.quiet_check import _narrowed, convergence_timeout
from seatrial.harness.trial.live.retries import RetryCheck
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.workloads.base import Request
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.harness.workloads.runner import GRACE_S
from seatrial.harness.workloads.user_workload import UserWorkload
from seatrial.history import OpType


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
    bench.driver = SimpleNamespace(tells_leader=True, gives_digests=True)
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
async def test_replicas_that_differ_are_not_read_or_written():
    async with Bench() as bench:
        await bench.stop()
        bench.heal(state=lambda node: (1, str(node)))
        await bench.live.check()
        assert not bench.requests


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
