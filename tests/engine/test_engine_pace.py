"""The engine ends a run that falls behind its virtual time, and no run whose work is answered or spread out."""

import subprocess
from pathlib import Path

import pytest

from seatrial.engine.control import Request
from seatrial.engine.execution import Settings, execute
from seatrial.harness.environments.exact.surroundings import shares
from seatrial.harness.trial.runners.pace import own_cpu_s

TOO_SLOW = "the engine is too slow for this system"
pytestmark = [pytest.mark.slow, pytest.mark.full]


@pytest.fixture(scope="module")
def run(engine, tmp_path_factory):
    program = tmp_path_factory.mktemp("pace") / "pace"
    numbers = [f"-D{request.name}={request.value}" for request in Request]
    subprocess.run(["cc", "-w", *numbers, "-o", program, Path(__file__).parent / "programs/pace.c"], check=True)

    def run(mode, **more):
        return execute([str(program), mode], Settings(seed=1, shares=shares([str(program)]), lag_s=1, **more))

    return run


@pytest.mark.parametrize("mode", ["polls", "polls-later", "computes"])
def test_a_node_that_falls_behind_ends_the_run(mode, run):
    execution = run(mode)
    assert execution.failure.startswith(TOO_SLOW)
    assert execution.calls < 40_000


@pytest.mark.parametrize("mode", ["works", "serves", "imports"])
def test_as_many_calls_are_allowed_over_time_for_requests_or_before_the_recording(mode, run):
    execution = run(mode)
    assert (execution.ending, execution.failure) == ("exited", "")


def test_the_cpu_time_of_a_node_that_the_engine_ends_is_counted(run):
    before_s = own_cpu_s()
    assert "has computed for 1 s" in run("counts", spin_s=1).failure
    assert own_cpu_s() - before_s >= 1
