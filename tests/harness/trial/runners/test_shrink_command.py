"""`seatrial run --shrink`: fewer faults that still show the same."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from seatrial.harness.trial.settings.model import Trial

LAUNCH = [sys.executable, "-c", "from seatrial.cli.launcher import main; main()"]


@pytest.mark.slow
@pytest.mark.full
def test_a_trial_that_failed_is_left_with_the_faults_that_it_takes(tmp_path: Path) -> None:
    words = ["--env", "sim", "--workload", "kv", "--faults", "partition", "--option", "unsafe=stale-reads"]
    words += ["--duration", "6s", "--seed", "2", "--out", "run", "--shrink"]
    done = subprocess.run([*LAUNCH, "run", *words], cwd=tmp_path, capture_output=True, text=True, timeout=400)
    assert done.returncode == 1, done.stderr
    smallest = Trial.load(tmp_path / "run" / "smallest.toml")
    assert len(smallest.plan) == 1 and smallest.duration_s < 6
    assert "1 of 2 faults, found again in " in done.stdout and "seatrial verify run/smallest" in done.stdout
    again = subprocess.run(
        [*LAUNCH, "run", "run/smallest.toml", "--out", "again"], cwd=tmp_path, capture_output=True, timeout=60
    )
    assert again.returncode == 1
