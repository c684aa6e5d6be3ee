"""The pace of the clients around the faults of a plan, and what they probe."""

import asyncio
from dataclasses import replace

import pytest
from tests.harness.trial.live.in_memory import in_virtual_time, now

from seatrial.env import Rng
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.trial.settings.episode_load import load_shape_of
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve
from seatrial.history import FaultEvent


def test_the_workloads_of_a_search_probe_like_those_of_a_run():
    options = {"workloads": ("kv",), "faults": ("kill",), "environment": "local", "seed": 1}
    for trial in (resolve(options), Space.of(options).trial(1)):
        (workload,) = Prepared.of(trial).workloads
        assert workload.retry_pause_s and workload.single_writes


async def quiet_faults(*loads, is_handwritten=False, **settings):
    """Inject a kill with each load, and return the numbers of those at whose end the clients are silent."""
    faults = [
        {"kind": "kill", "target": "follower", "at_us": number, "duration_us": 2_000_000, "load": load}
        for number, load in enumerate(loads)
    ]
    trial = Trial(plan=tuple(faults) if is_handwritten else (), **settings)
    shape = load_shape_of(trial, FaultPlan.from_data(faults), 1.0, Rng(1))
    quiet = []
    for number in range(len(loads)):
        injection = FaultEvent(time_ns=0, type="inject", id=number, fault="kill", description="kill", targets=(2,))
        shape.on_fault(injection)
        await asyncio.sleep(2)
        quiet += [number] * shape.is_quiet(now())
        shape.on_fault(replace(injection, type="heal", bit=True))
    return quiet


@pytest.mark.parametrize(
    ("loads", "settings", "quiet"),
    [
        (["any", "any", "any"], {}, [2]),
        (["any", "any"], {"is_handwritten": True}, []),
        (["any", "any"], {"load_shape": "steady"}, []),
        (["any", "any"], {"nodes": 1}, []),
        (["any", "steady"], {}, []),
        (["any", "quiet-recovery", "steady"], {"is_handwritten": True}, [1]),
    ],
)
@in_virtual_time
async def test_the_clients_fall_silent_in_the_last_generated_fault_or_in_the_one_that_asks(loads, settings, quiet):
    assert await quiet_faults(*loads, **settings) == quiet


@pytest.mark.parametrize(
    ("kind", "target", "is_faster"), [("kill", "follower", True), ("kill", "leader", False), ("latency", "one", False)]
)
@in_virtual_time
async def test_an_absent_follower_gets_a_backlog(kind, target, is_faster):
    plan = FaultPlan.from_data([{"kind": kind, "target": target, "at_us": 0, "duration_us": 1, "load": "steady"}])
    shape = load_shape_of(Trial(load_shape="varied"), plan, 1.0, Rng(1))
    shape.on_fault(FaultEvent(time_ns=0, type="inject", id=0, fault=kind, description=kind, targets=(2,)))
    await asyncio.sleep(10)  # Any random burst is over by then.
    assert (shape.interval(1, now()) < 1) is is_faster
