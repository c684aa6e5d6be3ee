"""The state that the phases of a run share."""

import asyncio

from tests.harness.trial.live.in_memory import in_virtual_time

from seatrial.checkers.stops import StopKind
from seatrial.env import RealClock
from seatrial.harness.trial.judge.conditions import Claims
from seatrial.harness.trial.live.collected import Collected
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import FaultEvent


@in_virtual_time
async def test_only_the_first_reason_to_end_the_faults_leaves_the_run_incomplete():
    collected = Collected(recorder=Recorder(RealClock()))
    await asyncio.sleep(2.5)
    collected.give_up(StopKind.FAULT_FAILED, "a fault was left active")
    collected.give_up(StopKind.FAULT_FAILED, "of its consequence")
    assert collected.stop_faults.is_set()
    assert [stop.text for stop in collected.stops] == ["ended after 2.5 s, because a fault was left active"]


@in_virtual_time
async def test_a_later_observation_keeps_an_outage():
    collected = Collected(recorder=Recorder(RealClock()))
    collected.note_outage("no write")
    collected.note_probes(Claims(bypasses=["node 1 connects directly"]))
    assert (collected.outage, collected.observed.bypasses) == ("no write", ["node 1 connects directly"])


@in_virtual_time
async def test_the_progress_line_gets_a_group_of_faults_in_plain_words():
    collected = Collected(recorder=Recorder(RealClock()))
    for number, (kind, text) in enumerate([("storm", "storm"), ("rounds", "rounds"), ("kill", "kill node 1")]):
        collected.note_fault(FaultEvent(time_ns=0, type="inject", id=number, fault=kind, description=text))
    assert list(collected.active.values()) == ["overlapping faults", "fault-and-write steps", "kill node 1"]
