"""The comparisons of replicas, against a store in memory and in virtual time."""

import asyncio
from types import SimpleNamespace

import pytest
from tests.harness.trial.live.in_memory import TIMEOUT, Bench, in_virtual_time, now, seconds_of

from seatrial.api import Workload
from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.replica_equality import ReplicaEquality
from seatrial.checkers.stops import StopKind
from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.cluster.status import NodeStatus
from seatrial.harness.trial.live.serving import drained
from seatrial.harness.workloads.base import Request
from seatrial.harness.workloads.user_workload import UserWorkload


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
    bench.run.workloads = [UserWorkload(Writes(), client=bench.workload.kind, threads=False)]
    async with bench:
        bench.shape.hold()
        await drained(bench.run)
        bench.heal(state=lambda node: (node, "same"), accepts=lambda node, key: accepts)
        await bench.live.check()
        assert "did not converge" in bench.reasons()[-1] and bench.shape.is_held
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
        (reason,) = bench.reasons()
        assert "did not converge while the clients were idle after the fault 'last'" in reason
        assert "--convergence-timeout" not in reason, "no replica was making progress"
        assert bench.collected.have_replicas_differed and bench.collected.stop_faults.is_set() and bench.shape.is_held
        assert bench.run.poll.is_recording is is_recording
        assert bench.digests == (9 if is_recording else 3)
        assert bench.collected.faults_ns == pytest.approx(healed_ns, abs=10**7)
        assert bench.phases == ["waiting for the replicas to agree and accept writes"] * bool(seconds)


@in_virtual_time
async def test_replicas_that_differ_are_not_read_or_written():
    async with Bench() as bench:
        await bench.stop()
        bench.heal(state=lambda node: (1, str(node)))
        await bench.live.check()
        assert not bench.requests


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
        assert bench.collected.have_replicas_differed is diverged


@pytest.mark.parametrize(("back_after_s", "outage"), [(TIMEOUT - 2, ""), (99, "node 2 gave no status within 8 s")])
@in_virtual_time
async def test_a_running_node_that_never_answers_again_is_an_outage(back_after_s, outage):
    async with Bench() as bench:
        await bench.checks.replicas.statuses()
        await asyncio.sleep(1)
        bench.heal(silent=[2])
        asyncio.get_running_loop().call_later(back_after_s, bench.silent.clear)
        await bench.live.check()
    assert bench.collected.outage.partition(" after ")[0] == outage
    assert bench.stacks_recorded == bool(outage)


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


@pytest.mark.parametrize(("content", "validity"), [("same", Validity.VALID), ("other", Validity.INVALID)])
@in_virtual_time
async def test_replicas_are_compared_although_background_work_spoiled_their_first_digests(content, validity):
    def state(node):
        poll = (bench.digests - 1) // len(bench.nodes)
        return (poll, None) if poll < 2 else (2, content if node == 3 else "same")

    async def consensus(timeout):
        pass

    async with Bench() as bench:
        await bench.live.stop_load()
        bench.heal(state=state, wait_for_consensus=consensus)
        await bench.live.finish()
    evidence = Evidence(history=bench.recorder.history, statuses=bench.samples)
    assert ReplicaEquality().check(evidence).validity is validity


def crawling(node):
    """Return the state of a cluster in which node 3 is far behind, but applies an entry every second."""
    return (int(now()) % 10**6 if node == 3 else 10**7), "same"


@pytest.mark.parametrize(("state", "is_slow"), [(crawling, True), (lambda node: (node, "same"), False)])
@in_virtual_time
async def test_only_a_replica_that_advances_gets_a_second_wait_and_the_advice_to_wait_longer(state, is_slow):
    async with Bench() as bench:
        assert bench.run.timeout_for_stale_reads() == bench.run.timeout_for_statuses() == TIMEOUT
        bench.heal(state=state)
        await bench.live.after_episode()
        assert ("--convergence-timeout" in bench.reasons()[0]) is is_slow
        assert bench.run.timeout_for_stale_reads() == (TIMEOUT if is_slow else 1)


@pytest.mark.parametrize(("timeout", "second_wait_s"), [(30, 1), (20, 8)])
@in_virtual_time
async def test_after_an_outage_the_statuses_are_awaited_only_until_a_replica_counts_as_stuck(timeout, second_wait_s):
    async with Bench() as bench:
        bench.run.timeout = timeout
        bench.heal(accepts=lambda node, key: False, state=lambda node: (node, "same"))
        await bench.checks.replicas.statuses()
        await bench.live.after_episode()
        assert bench.outage()
        assert await seconds_of(bench.checks.replicas.record_last_statuses()) == pytest.approx(second_wait_s, abs=1)
        assert bench.run.timeout_for_stale_reads() == timeout


@pytest.mark.parametrize("tells_leader", [True, False])
@in_virtual_time
async def test_a_known_outage_shortens_the_wait_for_a_leader_but_not_for_a_replica_that_lags(tells_leader):
    bench = Bench()
    bench.driver = SimpleNamespace(tells_leader=tells_leader, gives_digests=True)
    bench.run.outage_wait_s = 2
    async with bench:
        bench.heal(state=lambda node: (node, "same"))
        seconds = await seconds_of(bench.checks.replicas.require_agreement())
        assert seconds == pytest.approx(2 if tells_leader else TIMEOUT, abs=1.5)
        assert bool(bench.collected.stops_of(StopKind.OUTAGE_CUT_SHORT)) is tells_leader
