"""The start of a trial, and how long it is extended when its plan runs late, measured in virtual time."""

import asyncio
from io import StringIO
from types import SimpleNamespace
from typing import Any, cast

import pytest

from seatrial.harness.cluster.errors import DeadlineExceeded, NodeExited
from seatrial.harness.output.report.console import Console
from seatrial.harness.trial.live.phases import Collected, CouldNotRun, _time_is_up, prepare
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
        plan = ({"kind": "kill", "target": "one", "at_us": 0, "duration_us": 1000},)
        began, trial = loop.time(), Trial(faults=("kill:leader", "pause"), plan=plan, duration_s=200)
        await _time_is_up(trial, loop.create_future(), asyncio.Event(), Collected(recorder=None, faults=events))
        return loop.time() - began

    assert simulate(main, seed=1).value == pytest.approx(seconds, abs=2)


@pytest.mark.parametrize(("episodes", "seconds"), [(1, 70), (4, 250), (40, 910)])
def test_each_written_episode_of_a_slow_system_gets_its_time(episodes, seconds):
    kill = {"kind": "kill", "target": "one", "duration_us": 1000, "ordered": True}
    plan = tuple(kill | {"at_us": 2000 * episode, "episode": episode} for episode in range(episodes))

    async def main(_):
        loop = asyncio.get_running_loop()
        began, trial = loop.time(), Trial(plan=plan, duration_s=10)
        await _time_is_up(trial, loop.create_future(), asyncio.Event(), Collected(recorder=None))
        return loop.time() - began

    assert simulate(main, seed=1).value == pytest.approx(seconds, abs=2)


def test_a_cluster_that_died_at_its_start_is_told_by_what_a_node_said_last() -> None:
    class Dead:
        driver = SimpleNamespace(tells_leader=True)

        async def wait_for_leader(self, timeout: float) -> int:
            raise DeadlineExceeded("leader", timeout, {1: "down"})

        def crashes(self) -> list[NodeExited]:
            return [NodeExited("node 1", 15, "listening\nFile too large")]

    with pytest.raises(CouldNotRun) as caught:
        asyncio.run(prepare(cast(Any, Dead()), [], Console(StringIO())))
    assert str(caught.value) == "node 1 exited with status 15: File too large"
