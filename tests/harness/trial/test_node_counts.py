"""A trial on any number of nodes can end VALID: a partition has its replicas on some of them only."""

from __future__ import annotations

from pathlib import Path

import pytest

from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.simulated import run_simulated
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("nodes", [1, 2, 4, 5, 7])
@pytest.mark.sampled(1)
def test_a_sound_cluster_of_any_size_is_valid(nodes: int, tmp_path: Path) -> None:
    faults = ("kill", "partition") if nodes > 2 else ("pause",)
    trial = Trial(environment="sim", nodes=nodes, faults=faults, duration_s=3.0, rate=10.0, seed=nodes)
    verdict = run_simulated(Prepared.of(trial), RunDirectory(tmp_path / "run"), quiet=True)
    assert verdict["validity"] == "VALID", [c for c in verdict["checkers"] if c["validity"] != "VALID"]
    assert verdict["stats"]["acknowledged"]["append"] > 0
