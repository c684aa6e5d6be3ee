"""`seatrial run --workload log --read-from followers`, whole: what readers at followers are told, and who notices."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from tests.harness.trial.beginnings import assert_no_violation_in_a_beginning

from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.simulated import run_simulated
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.history import OpType

pytestmark = pytest.mark.slow

# A bug is planted before anything else is imported, so in a process of its own.
PLANTED = """
import json, sys
from pathlib import Path
from seatrial.simtest.mutants.mutation import plant
from seatrial.simtest.mutants.registry import MUTANTS
plant(MUTANTS[sys.argv[1]])
from seatrial.sim.sandbox import install
install()
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.runners.simulated import SimulationOrder, in_replayable_process
run = RunDirectory(Path(sys.argv[3]))
verdict = in_replayable_process(SimulationOrder(trial=Trial.load(Path(sys.argv[2])), root=str(run.root), quiet=True))
print(json.dumps(verdict))
"""


def reading(seed: int, *faults: str, **more: Any) -> Trial:
    return Trial(environment="sim", workloads=("log",), read_from="followers", faults=faults, seed=seed, **more)


@pytest.mark.full
def test_a_trial_that_reads_from_followers_is_judged_by_the_log_and_by_its_sessions(tmp_path: Path) -> None:
    run = RunDirectory(tmp_path / "run")
    verdict = run_simulated(Prepared.of(reading(3, "partition", "kill", duration_s=5.0)), run, quiet=True)
    assert verdict["validity"] == "VALID", verdict["checkers"]
    checkers = {checker["checker"]: checker for checker in verdict["checkers"]}
    assert checkers["log-sessions (log)"]["stats"]["tails"] > 20
    assert checkers["partition-log (log)"]["stats"]["acknowledged"] > 50
    tails = [op for op in run.load_history() if op.f == "tail" and op.type is OpType.OK]
    assert {op.node for op in tails} == {1, 2, 3}
    polled = [op for op in run.load_history() if op.f == "poll" and op.type is OpType.OK and op.value]
    assert polled
    assert_no_violation_in_a_beginning(run)


@pytest.mark.full
@pytest.mark.parametrize(
    ("mutant", "kind", "anomalies"),
    [
        # A follower with a slow disk applies each entry long after the others have committed it.
        ("read-before-applied", "slow-disk", {"monotonic-tail", "read-your-writes", "stale-tail"}),
        # On slow links, each entry is durable long before it is committed. A fetch shows what is applied.
        ("applied-before-committed", "latency", {"applied-beyond-commit", "monotonic-tail"}),
    ],
)
def test_a_planted_bug_is_found(mutant: str, kind: str, anomalies: set[str], tmp_path: Path) -> None:
    plan = [{"kind": kind, "target": [node], "at_us": (node - 1) * 10**6, "duration_us": 10**6} for node in (1, 2, 3)]
    trial = reading(1, duration_s=3.0, plan=tuple(plan))
    root = tmp_path / "run"
    root.mkdir()
    file = tmp_path / "trial.toml"
    trial.save(file)
    told = subprocess.run(
        [sys.executable, "-c", PLANTED, mutant, str(file), str(root)],
        capture_output=True,
        text=True,
        timeout=110,
        env={**os.environ, "PYTHONHASHSEED": "0", "AIOKAFKA_NO_EXTENSIONS": "1"},
        check=True,
    )
    verdict = json.loads(told.stdout)
    found = {anomaly["name"] for checker in verdict["checkers"] for anomaly in checker["anomalies"]}
    assert verdict["validity"] == "INVALID"
    assert found & anomalies, found
