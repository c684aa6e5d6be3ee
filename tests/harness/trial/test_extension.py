"""How long a trial is extended when its plan runs late, measured in virtual time."""

import asyncio

import pytest

from seatrial.harness.trial.live.phases import Collected, _time_is_up
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import FaultEvent
from seatrial.sim import simulate


def healed(fault, effective):
    return FaultEvent(time_ns=0, type="heal", id=0, fault=fault, description=fault, bit=effective)


@pytest.mark.parametrize(
    ("events", "seconds"),
    [
        ([healed("kill", True), healed("pause", True)], 200),
        ([healed("kill", True), healed("pause", False)], 800),
        ([healed("kill", True)], 800),
    ],
)
def test_a_trial_is_extended_while_a_kind_has_had_no_effect(events, seconds):
    async def main(_):
        loop = asyncio.get_running_loop()
        began, trial = loop.time(), Trial(faults=("kill:leader", "pause"), duration_s=200)
        await _time_is_up(trial, loop.create_future(), asyncio.Event(), Collected(recorder=None, faults=events))
        return loop.time() - began

    assert simulate(main, seed=1).value == pytest.approx(seconds, abs=2)
