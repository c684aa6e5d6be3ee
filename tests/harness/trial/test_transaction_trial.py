"""`--workload transactions` in simulation: aiokafka's transactional producers on the server as shipped."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.harness.trial.beginnings import assert_no_violation_in_a_beginning

from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.simulated import run_simulated
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.history import OpType

pytestmark = pytest.mark.slow


@pytest.mark.full
def test_each_input_has_its_effect_once_while_nodes_are_killed_and_cut_off(tmp_path: Path) -> None:
    faults = ("cut", "kill", "isolate")
    trial = Trial(environment="sim", workloads=("transactions",), faults=faults, duration_s=5.0, seed=1)
    directory = RunDirectory(tmp_path / "run")
    verdict = run_simulated(Prepared.of(trial), directory, quiet=True)
    assert verdict["validity"] == "VALID", verdict["checkers"]
    assert verdict["faults"]["bit"]["kill"] > 0
    history = directory.load_history()
    for f in ("append", "transform", "poll", "finish"):
        assert any(op.f == f and op.type is OpType.OK for op in history), f"no {f} was answered"
    ended = [
        op.value["commits"] for op in history if op.f == "transform" and op.type is OpType.OK and op.value["inputs"]
    ]
    assert {True, False} == set(ended)
    assert_no_violation_in_a_beginning(directory)
