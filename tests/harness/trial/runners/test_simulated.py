"""`seatrial run --env sim`, whole: the same run directory as on processes, the same again from the same seed."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from tests.harness import in_process
from tests.harness.trial.beginnings import assert_no_violation_in_a_beginning

from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.simulated import run_simulated
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve
from seatrial.history import OpType

pytestmark = pytest.mark.slow


def seatrial(*arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    program = "import sys; from seatrial.cli.parser import run_arguments; sys.exit(run_arguments(sys.argv[1:]))"
    command = [sys.executable, "-c", program, *arguments]
    return subprocess.run(
        command, capture_output=True, text=True, timeout=110, env={**os.environ, **environment}, check=False
    )


@pytest.mark.full
def test_the_same_trial_gives_the_same_history_in_another_process_watched_or_not(tmp_path: Path) -> None:
    trial = resolve(
        {"environment": "sim", "faults": ("kill", "messages"), "duration_s": 4.0, "seed": 11, "rate": 40.0}, None
    )
    quiet = RunDirectory(tmp_path / "quiet")
    verdict = run_simulated(Prepared.of(trial), quiet, quiet=True)
    assert verdict["validity"] == "VALID", verdict["checkers"]
    assert verdict["faults"]["bit"]["kill"] > 0 and verdict["faults"]["bit"]["messages"] > 0
    assert_no_violation_in_a_beginning(quiet)
    told = seatrial(
        *("run", str(quiet.trial), "--out", str(tmp_path / "watched")),
        PYTHONHASHSEED="77",
        SOME_OTHER_VARIABLE="x" * 999,
    )
    assert told.returncode == 0, told.stderr
    assert "VALID" in told.stdout and "under faults" in told.stderr
    watched = RunDirectory(tmp_path / "watched")
    for one, other in [
        (quiet.history, watched.history),
        (quiet.faults, watched.faults),
        (quiet.status, watched.status),
        (quiet.trial, watched.trial),
    ]:
        assert one.read_bytes() == other.read_bytes(), one.name
    assert "<html" in watched.report.read_text()[:200].lower()
    history = watched.load_history()
    for f in ("append", "poll", "final-read", "read", "write", "cas"):
        assert any(op.f == f and op.type is OpType.OK for op in history), f"no {f} was answered"
    assert {sample.node for sample in watched.load_statuses()} == {1, 2, 3}


@pytest.mark.full
def test_a_machine_without_a_c_compiler_simulates_too(tmp_path: Path) -> None:
    """No shim, so compiled clients would see the real time: the server refused their records, and runs differed."""
    without = {"PATH": str(tmp_path), "XDG_CACHE_HOME": str(tmp_path)}
    told = seatrial(
        "run",
        "--env",
        "sim",
        "--workload",
        "log",
        "--faults",
        "none",
        "--duration",
        "4s",
        "--seed",
        "3",
        "--out",
        str(tmp_path / "run"),
        **without,
    )
    assert told.returncode == 0, told.stdout + told.stderr
    told = seatrial("sim", "--seeds", "2", **without)
    assert told.returncode == 0, told.stdout + told.stderr


@pytest.mark.full
def test_a_planted_bug_is_found_and_the_exit_status_says_so(tmp_path: Path) -> None:
    """The isolated leader answers reads for seconds after its successor has accepted writes."""
    isolation = {"kind": "isolate", "target": "leader", "at_us": 300_000, "duration_us": 5_000_000}
    (tmp_path / "plan.json").write_text(json.dumps([isolation]))
    told = in_process.run(
        tmp_path,
        *("run", "--env", "sim", "--workload", "kv", "--plan", "plan.json", "--duration", "5.5s", "--seed", "2"),
        *("--option", "unsafe=stale-reads", "--json", "--out", str(tmp_path / "run")),
    )
    verdict: dict[str, Any] = json.loads(told.stdout)
    assert (told.returncode, verdict["validity"]) == (1, "INVALID"), told.stderr
    found = {anomaly["name"] for checker in verdict["checkers"] for anomaly in checker["anomalies"]}
    assert "nonlinearizable" in found, found


@pytest.mark.full
def test_a_client_of_the_user_s_that_answers_what_it_may_not_ends_the_run_with_what_is_wrong(tmp_path: Path) -> None:
    client = tmp_path / "mine.py"
    client.write_text("""
from seatrial.api import Client

class Registers(Client):
    async def read(self, key):
        return "seven"

    async def write(self, key, value):
        pass
""")
    words = ("--env", "sim", "--workload", "kv", "--client", f"{client}:Registers", "--duration", "1s")
    told = in_process.run(
        tmp_path, "run", "--faults", "none", "--nodes", 1, "--seed", 1, *words, "--json", "--out", tmp_path / "run"
    )
    assert told.returncode == 2
    reasons = [checker["reason"] for checker in json.loads(told.stdout)["checkers"]]
    assert any(
        reason.startswith(
            "Registers.read returned 'seven'; this workload writes integers, so return an integer, or None for"
        )
        for reason in reasons
    ), reasons


@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({"system": "etcd"}, "--env local"),
        ({"workloads": ("kv-txn",)}, "kv-txn"),
        ({"options": {"durability": "wishes"}}, "not one of fsync, os"),
        ({"options": {"colour": "red"}}, "colour"),
    ],
)
def test_what_cannot_be_simulated_is_refused_before_anything_is_run(changes: dict[str, Any], says: str) -> None:
    with pytest.raises(BadTrial, match=says):
        Prepared.of(Trial(environment="sim", **{"workloads": ("kv",), **changes}))


@pytest.mark.full
def test_a_fault_that_fell_into_a_silence_of_the_clients_is_repeated_under_load(tmp_path: Path) -> None:
    pause = {"kind": "pause", "target": [2], "at_us": 0, "duration_us": 8_000_000, "ordered": True, "episode": 0}
    load = {"workloads": ("kv",), "load_shape": "bursts", "rate": 20.0}
    trial = resolve({"environment": "sim", "plan": (pause,), "duration_s": 1.0, "seed": 1, **load}, None)
    verdict = run_simulated(Prepared.of(trial), RunDirectory(tmp_path / "run"), quiet=True)
    assert (verdict["validity"], verdict["faults"]["bit"]) == ("VALID", {"pause": 2})
