"""`--workload groups` in simulation: aiokafka's own group members on the server as shipped, whose coordinators die."""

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
def test_a_group_loses_nothing_while_nodes_are_killed_and_cut_off_and_the_run_can_be_repeated(tmp_path: Path) -> None:
    trial = Trial(environment="sim", workloads=("groups",), faults=("cut", "kill", "isolate"), duration_s=5.0, seed=2)
    first, again = RunDirectory(tmp_path / "first"), RunDirectory(tmp_path / "again")
    verdict = run_simulated(Prepared.of(trial), first, quiet=True)
    assert verdict["validity"] == "VALID", verdict["checkers"]
    assert verdict["faults"]["bit"]["kill"] > 0
    history = first.load_history()
    for f in ("append", "consume", "offset-commit", "late-commit", "offset-fetch", "drain"):
        assert any(op.f == f and op.type is OpType.OK for op in history), f"no {f} was answered"
    assert_no_violation_in_a_beginning(first)
    run_simulated(Prepared.of(trial), again, quiet=True)
    assert first.history.read_bytes() == again.history.read_bytes()
