"""The table of live checks and its loop, against a store in memory and in virtual time."""

import asyncio

import pytest
from tests.harness.trial.live.in_memory import KILL, NODES, Bench, in_virtual_time, seconds_of

from seatrial.assumptions import Assumption, Check, given_by
from seatrial.checkers.stops import StopKind
from seatrial.env import Rng
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.trial.judge.rounds import omitted_checks
from seatrial.harness.trial.live.checks import Row, When
from seatrial.harness.trial.live.phases import _await_recovery
from seatrial.harness.trial.live.retries import RetryCheck
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.sizing import convergence_timeout
from seatrial.harness.workloads.runner import GRACE_S
from seatrial.history import FaultEvent, OpType
from seatrial.inputs.plugins import BadExtension
from seatrial.lifetimes.cancellation import cancel_and_wait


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
        assert not (bench.shape.is_held or bench.reasons() or bench.phases or bench.collected.faults_ns)
        assert 0.3 <= await seconds_of(bench.live.before_episode(KILL)) < 1


@pytest.mark.parametrize("obstacle", ["unfinished", "overdue", "in flight"])
@in_virtual_time
async def test_nothing_is_checked_while_the_result_would_mean_nothing(obstacle):
    async with Bench() as bench:
        await bench.stop()
        bench.heal(state=lambda node: (node, ""), overdue={1: "starting"} if obstacle == "overdue" else {})
        if obstacle == "unfinished":
            bench.collected.stop(StopKind.HARNESS_FAILED, "failed")
        bench.write("kv.x", None if obstacle == "in flight" else OpType.OK)
        waited_s = await seconds_of(bench.live.check())
        assert waited_s == pytest.approx(GRACE_S if obstacle == "in flight" else 0, abs=0.1)
        assert not (bench.requests or bench.collected.have_replicas_differed or bench.shape.is_held)
        (omission,) = omitted(bench)
        assert omission.startswith("not tested after 1 group of faults: convergence, reads of the last writes, ")


@in_virtual_time
async def test_a_retry_that_was_applied_twice_counts_without_the_final_audit():
    async with Bench() as bench:
        bench.checks.retries = RetryCheck(bench.workload, NODES, Rng(1), lambda: 0)  # This store has no sessions.
        await bench.live.before_episode(KILL)
        bench.heal()
        await bench.live.after_episode()
        assert [anomaly.name for anomaly in bench.collected.observed.audit_verdict.anomalies] == ["retry-applied-twice"]


def omitted(bench):
    return [omission.text for omission in omitted_checks(bench.collected.rounds)]


async def run_episode(bench):
    await bench.live.before_episode(KILL)
    for step in ("inject", "heal"):
        bench.live.on_fault(FaultEvent(time_ns=bench.recorder.now_ns(), type=step, id=0, fault="kill", description=""))


@pytest.mark.parametrize("script", [When.TRIAL, When.TEST])
@in_virtual_time
async def test_a_sound_run_makes_every_check_that_it_plans(script):
    async with Bench(script=script) as bench:
        await run_episode(bench)
        assert bench.collected.is_episode_unchecked
        await bench.live.after_episode()
        await asyncio.sleep(2)
    await bench.live.finish()
    episode, final = bench.collected.rounds
    assert episode.made == [
        "convergence",
        "reads of the last writes",
        "writes through each node",
        "writes to keys in use",
    ]
    assert final.made[-3:] == ["final reads", "fresh values", "convergence"]
    assert not omitted(bench)


@pytest.mark.parametrize("position", range(8))
@in_virtual_time
async def test_checks_that_are_cut_short_at_any_row_are_repeated_with_the_same_keys(position):
    async with Bench() as bench:
        slow = Row(Check("slow", given_by("")), When.EPISODE, lambda: asyncio.sleep(5))
        bench.checks.table.insert(position, slow)
        bench.write("kv.x", OpType.INFO, is_interrupted=True)
        await run_episode(bench)
        checking = asyncio.ensure_future(bench.live.after_episode())
        await asyncio.sleep(3)
        await cancel_and_wait([checking])
        assert omitted(bench)[0].startswith("not tested after 1 group of faults: slow")
        bench.requests.clear()
        await _await_recovery(bench.live)
        assert not omitted(bench) and bench.nodes_of("write", "kv.x")


@pytest.mark.parametrize("script", [When.TRIAL, When.TEST])
@pytest.mark.parametrize(("holds", "reason"), [(True, "the client failed"), (False, "it is denied")])
@in_virtual_time
async def test_a_new_row_that_is_not_made_is_named(script, holds, reason):
    async def fail():
        raise BadExtension("a mistake")

    async with Bench(script=script) as bench:
        assumption = Assumption(statement="", otherwise="it is denied", declared=holds)
        bench.checks.table.append(Row(Check("new", assumption), When.END, fail))
    await bench.live.finish()
    (omission,) = omitted(bench)
    assert omission.startswith("not tested at the end: new, because") and reason in omission
    assert bench.reasons() == ["a mistake"] * holds
