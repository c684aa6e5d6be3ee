"""`seatrial run --shrink`: fewer faults that still show the same."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from seatrial.harness.trial.settings.model import Trial

LAUNCH = [sys.executable, "-c", "from seatrial.cli.launcher import main; main()"]
# A worker is a fork of the command, so the two have the same command line.
COUNTS_WORKERS = """
import os, pathlib
from seatrial.api import Anomaly

def is_fork(pid):
    try:
        return pathlib.Path(f"/proc/{pid}/cmdline").read_bytes() == pathlib.Path("/proc/self/cmdline").read_bytes()
    except OSError:
        return False

def judge(run):
    siblings = pathlib.Path(f"/proc/{os.getppid()}/task/{os.getppid()}/children").read_text().split()
    with open("HERE/counts", "a") as counts:
        print(sum(map(is_fork, siblings)), file=counts)
    yield Anomaly(name="mine", message="always")
"""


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


@pytest.mark.slow
@pytest.mark.full
def test_shrinking_uses_as_many_workers_as_jobs_says(tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text(COUNTS_WORKERS.replace("HERE", str(tmp_path)))
    words = "run --env local --nodes 1 --workload kv --faults none --duration 1s --seed 1 --checker mine.py:judge"
    command = [*LAUNCH, *words.split(), "--rate", "5", "--shrink", "--jobs", "2"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=400)
    assert done.returncode == 1, done.stderr
    assert max(map(int, (tmp_path / "counts").read_text().split())) == 2
