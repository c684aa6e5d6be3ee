"""The timetable, the limit on outages and the spare faults, in virtual time."""

import asyncio

import pytest

from seatrial.env import Rng
from seatrial.harness.faults.nemesis import run_plan
from seatrial.harness.faults.observer import Observer
from seatrial.harness.faults.outages import CALM_S, Never, Outages
from seatrial.harness.faults.plan import FaultPlan, PlannedFault, parse_kinds, spare_faults
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.timetable import Timetable, end_of, start_of

pytestmark = pytest.mark.slow
SECOND_US = 1_000_000


def planned(kind="pause", at_s=0, target=Target.ONE, **rest):
    return PlannedFault(at_us=at_s * SECOND_US, duration_us=SECOND_US, kind=kind, target=target, **rest)


def clock_of(cluster):
    began_us = cluster.clock.now_us()
    return lambda: (cluster.clock.now_us() - began_us) * 1000


def test_a_late_step_postpones_the_next_by_as_much(simulate):
    async def scenario(cluster):
        first, second, now_ns = planned(ordered=True), planned(at_s=3, ordered=True), clock_of(cluster)
        timetable = Timetable([first, second], now_ns, asyncio.Event())
        timetable.reach(start_of(0, first))
        await timetable.until_end(0, first, None)
        assert now_ns() / 1e9 == pytest.approx(1, abs=0.05)
        await asyncio.sleep(4)  # the node is slow to restart
        timetable.reach(end_of(0, first))
        assert await timetable.due_ns(start_of(1, second)) / 1e9 == pytest.approx(7, abs=0.05)

    simulate(scenario)


def test_an_outage_waits_for_the_one_before_and_never_takes_a_majority(simulate):
    async def scenario(cluster):
        now_ns, one, two = clock_of(cluster), planned(), planned(target=(1, 2))
        outages = Outages(cluster, now_ns, asyncio.Event(), 10)
        await outages.choose(0, one, one.build(), Rng(1), 10**10)
        waiting = asyncio.ensure_future(outages.choose(1, one, one.build(), Rng(2), 10**10))
        await asyncio.sleep(2)
        assert not waiting.done()
        outages.healed(0)
        healed_ns = now_ns()
        assert len(await waiting) == 1 and now_ns() - healed_ns >= CALM_S * 1e9
        outages.healed(1)
        with pytest.raises(Never, match="nodes 1 and 2 unavailable, but the members 1, 2, 3 can spare only 1"):
            await outages.choose(2, two, two.build(), Rng(3), 10**10)

    simulate(scenario)


@pytest.mark.parametrize(
    ("kind", "tells_leader", "target"),
    [("bridge", True, "leader"), ("bridge", False, "half"), ("bridge:one", True, "one")],
)
def test_a_spare_split_cuts_a_link_of_the_leader_unless_another_target_was_requested(kind, tells_leader, target):
    assert [spare.target for spare in spare_faults(parse_kinds(kind), 1, tells_leader)] == [target]


def test_a_spare_fault_runs_only_if_its_kind_has_had_no_effect(simulate):
    async def scenario(cluster):
        events, spares = [], spare_faults(parse_kinds("pause,isolate"), 1, True)
        plan = FaultPlan((planned("pause"),))
        await run_plan(plan, cluster, events.append, now_ns=clock_of(cluster), rng=Rng(1), spares=spares)
        assert [event.fault for event in events if event.bit] == ["pause", "isolate"]

    simulate(scenario)


@pytest.mark.parametrize(("idle_faults", "retries"), [(0, []), (1, [1]), (9, [1, 2, 3])])
def test_a_fault_on_named_nodes_is_repeated_only_until_clients_have_sent_during_one(simulate, idle_faults, retries):
    class Clients(Observer):
        def were_clients_idle(self, begin_ns, end_ns):
            return sum(event.type == "inject" and event.time_ns < end_ns for event in events) <= idle_faults

        def before_retry(self, number):
            announced.append(number)

    async def scenario(cluster):
        plan = FaultPlan((planned("pause", target=(2,)),))
        await run_plan(plan, cluster, events.append, now_ns=clock_of(cluster), rng=Rng(1), observer=Clients())
        assert [(event.id, event.targets) for event in events if event.bit] == [(n, (2,)) for n in (0, *retries)]

    events, announced = [], []
    simulate(scenario)
    assert announced == retries
